//! `completion`.

use cli::{Command, print_completion};

pub(super) static COMMAND: Command = Command {
    name: "completion",
    usage: "[bash|zsh|fish|powershell]",
    short: "Prints a shell completion script",
    choices: &["bash", "zsh", "fish", "powershell"],
    run: Some(print_completion),
    ..Command::EMPTY
};

#[cfg(test)]
mod tests {
    use cli::{Read, read};

    use crate::command::TOOL;

    /// Scripts from before a change of programs stay where they are. They offered nothing but files.
    #[test]
    fn scripts_of_gos_tools_get_answers() {
        for (line, answer) in [
            ("__complete sn", "snapshot\tChecks and restores snapshots\n:4\n"),
            ("__completeNoDesc sn", "snapshot\n:4\n"),
            ("__completeNoDesc snapshot --write-out=json ", "restore\nstatus\n:4\n"),
            ("__completeNoDesc snapshot restore --name m --wal", "--wal-dir\n:4\n"),
            ("__complete snapshot restore ", ":0\n"),
            ("__complete nosuch", ":4\n"),
            ("__complete snapshot restore --data-dir ", ":16\n"),
            ("__complete snapshot status -w j", "json\n:4\n"),
            ("__complete snapshot status --write-out=t", "table\n:4\n"),
            ("__complete snapshot restore --name ", ":4\n"),
        ] {
            let words = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let Ok(Read::Help(text)) = read(&TOOL, words) else { panic!("{line} gets no answer") };
            assert_eq!(text, answer, "{line}");
        }
    }
}
