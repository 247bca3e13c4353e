//! The help and usage texts, made from the flag table.

use super::flags::{GATES, SECTIONS};

/// The text before the flags. It is printed to standard error.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Run a member.

  etcd --version
    Print the version.

  etcd -h | --help
    Print this help.

  etcd --config-file
    Read all settings from a file. Flags and environment variables are then ignored, except
    for those in the section Mainstay, which apply unless the file has their key.
    Durations in the file, such as watch-progress-notify-interval, are integers in nanoseconds
    (600000000000 for ten minutes); only those in the section Mainstay also accept \"10m\".
    heartbeat-interval and election-timeout are in milliseconds.

  etcd gateway
    Run the forwarding TCP proxy.

  etcd grpc-proxy
    Run the gRPC proxy.
";

/// All flags by section. They are printed to standard output.
pub fn flags() -> String {
    let mut text = String::new();
    for (section, flags) in SECTIONS {
        text.push_str(&format!("\n{section}:\n"));
        for flag in *flags {
            let space = if flag.shown.is_empty() { "" } else { " " };
            text.push_str(&format!("  --{}{space}{}\n    {}\n", flag.name, flag.shown, flag.help));
            if flag.name == "feature-gates" {
                for (gate, stage, on) in GATES {
                    text.push_str(&format!("    {gate}=true|false ({stage} - default={on})\n"));
                }
            }
        }
        if *section == "Unsafe feature" {
            text.push_str("\nUnsafe flags can violate the guarantees of the consensus protocol.\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;

    /// `docs/reference/flags.md` is generated from the table of flags: `UPDATE_EXPECT=1 cargo test -p config` rewrites
    /// it.
    #[test]
    fn the_page_of_flags_is_up_to_date() {
        let mut page = "# Server flags

This page is generated from the server's table of flags; `etcd --help` prints the same. Each flag has an environment variable
(`--listen-client-urls` is `ETCD_LISTEN_CLIENT_URLS`) and a key in the file given by `--config-file`. Setting both a flag and its
environment variable is an error. With `--config-file`, both are ignored. The exceptions are [Mainstay's own](#mainstay): their
flag or variable applies unless the file has that key. Flags of older etcd releases still work; see [Differences from etcd](differences.md#configuration).
"
        .to_owned();
        for (section, flags) in SECTIONS {
            let _ = write!(
                page,
                "\n## {section}\n\n| flag | default | configuration file key | description |\n|---|---|---|---|\n"
            );
            for flag in *flags {
                let default =
                    if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
                let key = flag.yaml.map_or(String::new(), |key| format!("`{key}`"));
                let mut help = flag.help.replace('|', "\\|").replace('<', "&lt;");
                if flag.name == "feature-gates" {
                    let gates = GATES.iter().map(|(gate, stage, on)| format!("`{gate}` ({stage}, {on})"));
                    let _ = write!(help, " {}.", gates.collect::<Vec<_>>().join(", "));
                }
                let _ = writeln!(
                    page,
                    "| `--{}` | {} | {key} | {help} |",
                    flag.name,
                    default.replace('|', "\\|")
                );
            }
        }
        expect_test::expect_file!["../../../../docs/reference/flags.md"].assert_eq(&page);
    }
}
