//! `completion`.

use cli::{Command, print_completion};

pub(super) static COMMAND: Command = Command {
    name: "completion",
    usage: "[bash|zsh|fish|powershell]",
    short: "Prints a shell completion script",
    long: "Prints a script that completes commands and flags in a shell.

To enable completion in the current session:

  bash:        source <(etcdctl completion bash)
  zsh:         source <(etcdctl completion zsh)
  fish:        etcdctl completion fish | source
  PowerShell:  etcdctl completion powershell | Out-String | Invoke-Expression

To enable it in every session, save the script where the shell loads it from:

  bash:        /etc/bash_completion.d/etcdctl
  zsh:         _etcdctl in a directory in $fpath
  fish:        ~/.config/fish/completions/etcdctl.fish
  PowerShell:  a file that the profile sources",
    group: super::UTILITY,
    choices: &["bash", "zsh", "fish", "powershell"],
    run: Some(print_completion),
    ..Command::EMPTY
};
