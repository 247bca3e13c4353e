//! `options`.

use cli::{Command, flag_lines, out};

pub(super) static COMMAND: Command = Command {
    name: "options",
    short: "Shows the global flags, which apply to all commands",
    group: super::UTILITY,
    run: Some(|_| {
        out(format!("These flags apply to all commands:\n\n{}", flag_lines(crate::global::FLAGS, "etcdctl")))
    }),
    ..Command::EMPTY
};
