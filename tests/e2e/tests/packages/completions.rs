//! Real shells complete command lines with the scripts that the tools print.

use std::path::Path;
use std::process::Command;

use harness::{PATIENCE, ours, output_with_input, say};

use super::{has, succeed};

/// What is typed before Tab, and the last word afterwards. The working directory has the directories `state` and
/// `my data`, and the files `stamp.db` and `ca.pem`.
const CASES: [(&str, &str); 18] = [
    ("etcdctl endp", "endpoint"),
    ("etcdctl --endpoints get memb", "member"),
    ("etcdctl --endpoints=http://a:1 member prom", "promote"),
    ("etcdctl get --keys", "--keys-only"),
    ("etcdctl get -w j", "json"),
    ("etcdctl get --prefix --write-out t", "table"),
    ("etcdctl get --write-out=f", "--write-out=fields"),
    ("etcdctl get --sort-by MO", "MODIFY"),
    ("etcdctl get --cacert c", "ca.pem"),
    ("etcdctl get --key c", "ca.pem"),
    ("etcdctl get c", "c"),
    ("etcdctl backup verify sta", "state"),
    ("etcdctl backup my", "my data"),
    ("etcdctl snapshot save stam", "stamp.db"),
    ("etcdutl snapshot restore --data-dir sta", "state"),
    ("etcdutl snapshot restore --data-dir=sta", "--data-dir=state"),
    ("etcdutl snapshot restore --name c", "c"),
    ("etcdutl snapshot status -w pro", "protobuf"),
];

/// A working directory, with the scripts for `shell` in `.etcdctl` and `.etcdutl`.
fn directory(shell: &str) -> tempfile::TempDir {
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let write =
        |name: &str, text: &str| std::fs::write(scratch.path().join(name), text).expect("it is writable");
    for name in ["state", "my data"] {
        std::fs::create_dir(scratch.path().join(name)).expect("scratch is writable");
    }
    write("stamp.db", "");
    write("ca.pem", "");
    let ours = ours();
    for name in ["etcdctl", "etcdutl"] {
        let tool = ours.etcdctl.with_file_name(name);
        write(&format!(".{name}"), &succeed(Command::new(tool).args(["completion", shell])).0);
    }
    scratch
}

/// Types each case into an interactive shell on a terminal. The tools are replaced by functions that record their
/// last argument.
fn type_cases(directory: &Path, shell: &str, setup: &str) -> Vec<String> {
    let mut keys = format!("{setup}\nsource ./.etcdctl; source ./.etcdutl\n");
    keys += "etcdctl() { printf '%s\\n' \"${@: -1}\" >> .typed; }; etcdutl() { etcdctl \"$@\"; }\n";
    keys.extend(CASES.iter().map(|(line, _)| format!("{line}\t\n")));
    keys += "exit\n";
    let mut script = Command::new("script");
    script
        .args(["-qc", shell, "/dev/null"])
        .current_dir(directory)
        .env("HOME", directory)
        .env("TERM", "vt100");
    let output = output_with_input(&mut script, &keys, PATIENCE);
    let typed = std::fs::read_to_string(directory.join(".typed"));
    let typed = typed.unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stdout)));
    typed.lines().map(str::to_owned).collect()
}

fn assert_completed(shell: &str, words: &[String]) {
    let words: Vec<&str> = words.iter().map(|word| word.trim_end_matches('/')).collect();
    assert_eq!(words, CASES.map(|(_, expected)| expected));
    say(&format!("{shell}: {} command lines completed", CASES.len()));
}

#[test]
fn bash_completes_commands_flags_formats_and_paths() {
    if has("script") {
        assert_completed("bash", &type_cases(directory("bash").path(), "bash --norc -i", ""));
    }
}

#[test]
fn zsh_completes_commands_flags_formats_and_paths() {
    if has("script") && has("zsh") {
        let setup = "autoload -U compinit; compinit -u -D";
        assert_completed("zsh", &type_cases(directory("zsh").path(), "zsh -f -i", setup));
    }
}

#[test]
fn fish_completes_commands_flags_formats_and_paths() {
    if !has("fish") {
        return;
    }
    let directory = directory("fish");
    let complete = |(line, _): (&str, &str)| {
        let script = format!("source .etcdctl; source .etcdutl; complete -C '{line}'");
        let mut fish = Command::new("fish");
        let (offered, errors) =
            succeed(fish.args(["-Nc", &script]).current_dir(&directory).env("HOME", directory.path()));
        assert_eq!(errors, "", "{line}");
        let typed = line.rsplit(' ').next().unwrap_or_default();
        // fish also lists fuzzy matches, which it uses only if nothing starts with the typed text.
        let words =
            offered.lines().filter_map(|line| line.split('\t').next()).filter(|word| word.starts_with(typed));
        Some(words.collect::<Vec<_>>().join(", "))
            .filter(|words| !words.is_empty())
            .unwrap_or_else(|| typed.to_owned())
    };
    assert_completed("fish", &CASES.map(complete));
}
