//! Decides which values a shell offers for a flag or an argument.
//!
//! Flags and usage lines follow naming conventions, so a new `--output-dir` or `<data directory>` is completed without
//! a declaration of its own.

use crate::{Command, Flag, Kind};

/// Flags that accept a fixed set of words.
const CHOICES: [(&str, &[&str]); 7] = [
    ("consistency", &["l", "s"]),
    ("load", &["s", "m", "l", "xl"]),
    ("order", &["ASCEND", "DESCEND"]),
    ("sort-by", &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
    ("target-version", &["3.5", "3.6", "3.7"]),
    ("usage", &["client", "peer", "server"]),
    ("write-out", &["fields", "json", "protobuf", "simple", "table"]),
];
/// The last word in the name of a flag that takes a file.
const FILE_FLAGS: [&str; 6] = ["cacert", "cert", "file", "identity", "output", "snapshot"];
/// Words in a usage line that stand for a file, or for a directory.
const FILE_ARGUMENTS: [&str; 5] = ["database", "file", "filename", "segment", "snapshot"];
const DIRECTORY_ARGUMENTS: [&str; 4] = ["dir", "directory", "folder", "repository"];

/// What a shell offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Values {
    /// Nothing, because the value is a key, a name or a number.
    Unknown,
    /// Files, and the directories that lead to them.
    Files,
    Directories,
    Words(&'static [&'static str]),
}

impl Values {
    /// The values of a flag, or `None` if it takes none. `siblings` are the flags declared with it.
    pub(super) fn of_flag(flag: &Flag, siblings: &[Flag]) -> Option<Values> {
        let last_word = flag.name.rsplit('-').next().unwrap_or(flag.name);
        // `--key` is a file where there is a `--cert`. Elsewhere it is a key in the store.
        let is_private_key = flag.name.strip_suffix("key").is_some_and(|prefix| {
            prefix == "ca-"
                || siblings.iter().any(|sibling| sibling.name.strip_suffix("cert") == Some(prefix))
        });
        Some(match CHOICES.iter().find(|(name, _)| *name == flag.name) {
            _ if flag.kind == Kind::Bool => return None,
            Some((_, words)) => Values::Words(words),
            None if last_word == "dir" || flag.name == "backup" => Values::Directories,
            None if is_private_key || FILE_FLAGS.contains(&last_word) => Values::Files,
            None => Values::Unknown,
        })
    }

    /// The values of a command's arguments.
    pub(super) fn of_arguments(command: &Command) -> Values {
        // What follows the first flag in a usage line describes that flag.
        let arguments = command.usage.split("--").next().unwrap_or_default().to_lowercase();
        let mentions =
            |words: &[&str]| arguments.split(|c: char| !c.is_alphabetic()).any(|word| words.contains(&word));
        if mentions(&FILE_ARGUMENTS) {
            Values::Files
        } else if mentions(&DIRECTORY_ARGUMENTS) {
            Values::Directories
        } else {
            Values::Unknown
        }
    }

    /// The form in the tables of the scripts: a kind, followed by the words if there are any.
    pub(super) fn encode(self) -> String {
        match self {
            Values::Unknown => "unknown".to_owned(),
            Values::Files => "files".to_owned(),
            Values::Directories => "directories".to_owned(),
            Values::Words(words) => format!("words {}", words.join(" ")),
        }
    }
}
