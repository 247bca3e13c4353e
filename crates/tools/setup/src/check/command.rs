//! Builds the arguments of a unit's command as systemd does. See "Command lines" in systemd.service(5).

use std::collections::BTreeMap;

use config::flags::{self, Kind};

use crate::settings;

type Variables = BTreeMap<String, String>;

/// The command of `ExecStart=`.
#[derive(Debug, Default)]
pub(super) struct Command {
    /// The characters before the program, which change how it is run.
    pub(super) prefixes: String,
    pub(super) program: String,
    arguments: Vec<String>,
    /// References to variables that the unit does not set. They stay in the arguments, because the service manager may
    /// set them.
    pub(super) unknown: Vec<String>,
    /// Words such as `$DIR/file`, which systemd takes for the name of a variable, and so omits.
    pub(super) omitted: Vec<String>,
}

pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

impl Command {
    pub(super) fn parse(line: &str, variables: &Variables) -> Command {
        let rest = line.trim_start_matches(['@', '-', ':', '+', '!']);
        let mut words = settings::words(rest).into_iter();
        let (prefixes, program) =
            (line[..line.len() - rest.len()].to_owned(), words.next().unwrap_or_default());
        let mut command = Command { prefixes, program, ..Command::default() };
        // With "@", the next word is the name of the process.
        for word in words.skip(usize::from(command.prefixes.contains('@'))) {
            match word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
                _ if command.prefixes.contains(':') => command.arguments.push(word),
                Some(name) if is_name(name) => {
                    command
                        .arguments
                        .extend(variables.get(name).into_iter().flat_map(|it| settings::words(it)));
                }
                Some(_) => command.omitted.push(word),
                None => {
                    let argument = command.expand(&word, variables);
                    command.arguments.push(argument);
                }
            }
        }
        command
    }

    /// Replaces `${NAME}` and `$$`. The result is one argument, and is not expanded again.
    fn expand(&mut self, mut word: &str, variables: &Variables) -> String {
        let mut done = String::new();
        while let Some((before, after)) = word.split_once('$') {
            done += before;
            let braced =
                after.strip_prefix('{').and_then(|it| it.split_once('}')).filter(|(name, _)| is_name(name));
            let Some((name, rest)) = braced else {
                done.push('$');
                word = after.strip_prefix('$').unwrap_or(after);
                continue;
            };
            let reference = format!("${{{name}}}");
            done += variables.get(name).unwrap_or(&reference);
            self.unknown.extend((!variables.contains_key(name)).then_some(reference));
            word = rest;
        }
        done + word
    }

    pub(super) fn runs_etcd(&self) -> bool {
        self.program == "etcd" || self.program.ends_with("/etcd")
    }

    /// The flags with values, by the names of their variables, and the first argument that is not a flag of etcd.
    pub(super) fn flags(&self) -> (Variables, Option<&str>) {
        let (mut found, mut stray, mut arguments) = (Variables::new(), None, self.arguments.iter());
        while let Some(argument) = arguments.next() {
            let flag = argument.strip_prefix("--").or(argument.strip_prefix('-')).unwrap_or_default();
            let (name, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let is_bool = (flags::find(name).map(|flag| flag.kind == Kind::Bool))
                .or(flags::find_dropped(name).map(|flag| flag.is_bool));
            let value = value
                .or_else(|| (is_bool == Some(false)).then(|| arguments.next()).flatten().map(String::as_str));
            if is_bool.is_none() || is_bool == Some(false) && value.is_none() {
                // The value may be a password.
                stray = stray.or(argument.split('=').next());
            }
            found.extend(value.map(|value| (settings::variable(name), value.to_owned())));
        }
        (found, stray)
    }
}
