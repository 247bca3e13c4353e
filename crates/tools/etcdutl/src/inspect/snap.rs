//! Prints the contents of `.snap` files.

use std::path::{Path, PathBuf};

use api::raftpb::SnapshotMetadata;
use cli::json::{Writer, quoted};
use cli::{Exit, Outcome, out};

use super::Output;
use datadir::database::disk;

/// Prints every readable file, and then fails if there were others.
pub(crate) fn snapshots(files: &[PathBuf], output: Output) -> Outcome {
    let mut unreadable = Vec::new();
    for file in files {
        match wal::snap::load(&*disk(), file) {
            Ok(snapshot) => {
                if files.len() > 1 && output == Output::Text {
                    out(format!("{}:\n", file.display()))?;
                }
                out(describe(file, snapshot.metadata.unwrap_or_default(), output))?;
            }
            Err(wal::Error::Corrupt { what, .. }) => unreadable.push(format!("{}: {what}", file.display())),
            Err(wal::Error::Disk(error)) => return Err(datadir::target::failed("read", file, &error.source)),
            Err(error) => return Err(Exit::error(error)),
        }
    }
    if unreadable.is_empty() { Ok(()) } else { Err(Exit::error(unreadable.join("\n"))) }
}

fn describe(file: &Path, metadata: SnapshotMetadata, output: Output) -> String {
    let (index, term) = (metadata.index(), metadata.term());
    let state = metadata.conf_state.unwrap_or_default();
    let hex = |ids: &[u64]| ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>();
    let (voters, learners) = (hex(&state.voters), hex(&state.learners));
    if output == Output::Json {
        let mut object = Writer::object();
        object.text("path", &file.to_string_lossy()).field("index", index).field("term", term);
        object.items("voters", voters.iter().map(|id| quoted(id)));
        object.items("learners", learners.iter().map(|id| quoted(id)));
        return object.end() + "\n";
    }
    let learners =
        if learners.is_empty() { String::new() } else { format!("learners: {}\n", learners.join(", ")) };
    format!("index {index}, term {term}\nvoters: {}\n{learners}", voters.join(", "))
}
