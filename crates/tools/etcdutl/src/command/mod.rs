//! The commands, one file for each.

mod check;
mod completion;
mod defrag;
mod hashkv;
mod inspect;
mod migrate;
mod repair;
mod snapshot;
mod version;

pub use crate::copy::{IfRunning, copy_member};
pub use defrag::defrag_dir;
pub use snapshot::{RESTORE, STATUS, restore_config, restore_request};

use cli::{Command, Flag, Kind, Tool};

/// `etcdutl` as a table of commands.
pub static TOOL: Tool = Tool {
    root: &ROOT,
    shows_globals: true,
    describes: false,
    footer: "This is Mainstay's etcdutl.\n",
    repeats_errors: true,
};

static ROOT: Command = Command {
    name: "etcdutl",
    short: "Operates on the files of a stopped etcd member.",
    persistent: &[
        Flag::new(
            Kind::Duration,
            "timeout",
            "10s",
            "how long to wait for the lock on the database file (0 waits indefinitely)",
        ),
        Flag::text("write-out", "simple", "output format (fields, json, protobuf, simple, table)")
            .letter('w'),
    ],
    children: &[
        &check::COMMAND,
        &completion::COMMAND,
        &defrag::COMMAND,
        &hashkv::COMMAND,
        &HELP,
        &inspect::COMMAND,
        &migrate::COMMAND,
        &repair::COMMAND,
        &snapshot::COMMAND,
        &version::COMMAND,
    ],
    ..Command::EMPTY
};

static HELP: Command = Command { name: "help", short: "Shows help for a command", ..Command::EMPTY };

#[cfg(test)]
mod tests {
    #[test]
    fn the_help_names_mainstay() {
        assert!(cli::command_help(&super::TOOL, &[&super::ROOT]).contains("Mainstay"));
    }

    #[test]
    fn the_reference_page_is_current() {
        let introduction = "# etcdutl

`etcdutl` operates on snapshots and on the files of a stopped member. This page is generated from its table of commands;
`etcdutl COMMAND --help` prints the same. For a running cluster, use [etcdctl](etcdctl.md).

";
        let page = introduction.to_owned() + &cli::reference(&super::TOOL);
        expect_test::expect_file!["../../../../../docs/reference/etcdutl.md"].assert_eq(&page);
    }
}
