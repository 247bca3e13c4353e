//! `backup verify`.

use etcdutl::cli::{Command, Exit, Invocation, Outcome, out};

use super::existing;
use crate::backup::{Life, Store, lives, past};
use crate::global::block_on;

pub(super) static COMMAND: Command = Command {
    name: "verify",
    usage: "<folder | s3://bucket/prefix>",
    short: "Reads a whole backup and compares its checksums",
    run: Some(verify),
    ..Command::EMPTY
};

fn verify(invocation: &Invocation) -> Outcome {
    let store = existing(invocation)?;
    block_on(async {
        let (mut files, mut damaged) = (files_of(&store).await?, Vec::new());
        for name in &files {
            if let Err(exit) = past::verify(&store, name).await {
                damaged.push((name.clone(), exit.message.unwrap_or_default()));
            }
        }
        if !damaged.is_empty() {
            // A backup that goes on beside this removes what is old.
            let left = files_of(&store).await?;
            damaged.retain(|(name, _)| left.contains(name));
            files.retain(|name| left.contains(name));
        }
        for (_, why) in &damaged {
            out(format!("{why}\n"))?;
        }
        match (files.len(), damaged.len()) {
            (0, _) => Err(Exit::error("there is no backup here")),
            (files, 0) => out(format!("{files} files are whole\n")),
            (files, damaged) => {
                Err(Exit::error(format!("{damaged} of {files} files are damaged or cannot be read")))
            }
        }
    })
}

/// Paths of all files of a backup.
async fn files_of(store: &Store) -> Result<Vec<String>, Exit> {
    Ok(lives(&store.list().await?).iter().flat_map(Life::files).collect())
}
