//! `compaction`.

use api::etcdserverpb::{CompactionRequest, StatusRequest};
use cli::{Command, Exit, Flag, Invocation, Outcome, out, parse_int};

use crate::global::{Session, block_on};

pub(super) static COMMAND: Command = Command {
    name: "compaction",
    usage: "[options] <revision>",
    short: "Discards the key history before a revision",
    group: super::KEYS,
    flags: &[Flag::switch("physical", "wait until the compacted revisions are removed from the database")],
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    let [revision] = &invocation.arguments[..] else {
        return Err(Exit::arguments("compaction command needs 1 argument"));
    };
    let revision = parse_int(&String::from_utf8_lossy(revision), 10).map_err(Exit::error)?;
    let physical = invocation.switch("physical");
    let session = Session::open(invocation)?;
    block_on(async {
        let client = session.client().await?;
        // Without a leader there is nothing to wait for.
        let context = if physical { session.context_if_given().with_leader() } else { session.context() };
        if physical {
            // The removal may take long, so it has no deadline unless one was given. This finds out whether
            // there is anybody to wait for.
            client.call(StatusRequest {}, session.context()).await.map_err(Exit::error)?;
        }
        client.call(CompactionRequest { revision, physical }, context).await.map_err(Exit::error)?;
        out(format!("compacted revision {revision}\n"))
    })
}
