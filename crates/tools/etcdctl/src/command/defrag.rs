//! `defrag`: defragment members.

use std::time::Instant;

use api::etcdserverpb::DefragmentRequest;
use cli::progress::Busy;
use cli::{Command, ERROR, Exit, Flag, Invocation, Outcome, err, out};
use gotext::quantity;

use super::endpoint::endpoints;
use crate::global::{Session, block_on};

pub(super) static COMMAND: Command = Command {
    name: "defrag",
    short: "Defragments members' databases to release unused disk space",
    group: super::MAINTENANCE,
    flags: &[
        Flag::switch("cluster", "use the endpoints of all members in the member list"),
        Flag::text(
            "data-dir",
            "",
            "defragment this data directory of a stopped member instead of the endpoints",
        ),
    ],
    run: Some(run),
    ..Command::EMPTY
};

fn run(invocation: &Invocation) -> Outcome {
    // Go's etcdctl did this before 3.6, and guides tell of it.
    if !invocation.text("data-dir").is_empty() {
        return etcdutl::command::defrag_dir(invocation);
    }
    let session = Session::open(invocation)?;
    block_on(async {
        let endpoints = endpoints(&session).await?;
        let client = session.client().await?;
        let mut failures = 0;
        for endpoint in endpoints {
            let started = Instant::now();
            let one = session.only(&client, &endpoint)?;
            let busy = Busy::new(format!("defragmenting {endpoint}"));
            let result = one.call(DefragmentRequest {}, session.context()).await;
            drop(busy);
            let took = quantity::duration(started.elapsed());
            match result {
                Ok(_) => out(format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n"))?,
                Err(error) => {
                    failures += 1;
                    err(&format!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})\n"));
                }
            }
        }
        if failures == 0 { Ok(()) } else { Err(Exit::silent(ERROR)) }
    })
}
