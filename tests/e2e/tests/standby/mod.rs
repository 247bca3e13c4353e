//! `etcdctl standby`: a real source, backup and follower. The repository is `bk`, and the standby is `sb`.

mod crash;
mod follow;
mod histories;
mod problems;
mod promote;

use harness::{Binaries, Member, Options, Process, ours};
use serde_json::Value;

use crate::backup::writer::{Site, eventually};

const CATCH_UP: &str = "standby follow bk --dir=sb --once";
const PROMOTE: &str = "standby promote --dir=sb --data-dir=new --yes";
const BUMP: i64 = 1_000_000_000;

/// A source with the key `a` at revision 2, its backup, and a stopped standby that has caught up.
fn with_standby() -> Site {
    let site = Site::new();
    save(&site, "put a 1");
    site.log_of(CATCH_UP);
    site
}

/// Runs a command on the source, and then the backup.
fn save(site: &Site, command: &str) {
    site.log_of(command);
    site.log_of("backup bk --once");
}

fn start_follower(site: &Site, arguments: &str) -> Process {
    let arguments = format!("standby follow --dir=sb --poll-every=100ms {arguments}");
    let arguments: Vec<String> = arguments.trim().split(' ').map(str::to_owned).collect();
    Process::start(&ours().etcdctl, &arguments, &site.path("standby.log"))
}

/// Null if there is no standby yet.
fn status(site: &Site) -> Value {
    serde_json::from_str(&site.ctl("standby status --dir=sb -w json").stdout).unwrap_or_default()
}

fn await_revision(site: &Site, revision: i64) {
    eventually(&format!("the standby is healthy at revision {revision}"), || {
        let status = status(site);
        status["revision"] == revision && status["ok"] == true
    });
}

fn await_problem(site: &Site, id: &str) {
    eventually(&format!("the standby reports {id}"), || status(site)["problem"]["id"] == id);
}

/// Starts a member on the data directory `new`.
fn start_promoted(site: &Site, server: &Binaries) -> Member {
    Member::start(server, &site.path("new"), Options::default())
}

fn on(site: &Site, member: &Member, arguments: &str) -> harness::Output {
    site.run(ours().etcdctl, &format!("--endpoints={} {arguments}", member.endpoint()))
}

/// The response to a range request for all keys.
fn everything(site: &Site, member: &Member, flags: &str) -> Value {
    let response = on(site, member, format!("get --from-key a -w json {flags}").trim()).ok();
    serde_json::from_str(&response).expect("it prints JSON")
}

fn etcdutl(site: &Site, arguments: &str) -> String {
    site.run(ours().etcdutl.expect("it is built"), arguments).ok()
}
