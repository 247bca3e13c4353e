//! Completion scripts for shells: a template for each shell, filled with tables made from the commands.

mod values;

use self::values::Values;
use super::{Command, Exit, Flag, Invocation, Outcome, Tool, out};

/// The directives of cobra's completion protocol.
const OFFER_FILES: u32 = 0;
const OFFER_NO_FILES: u32 = 4;
const OFFER_DIRECTORIES: u32 = 16;

/// A command, and what may follow it.
struct Place {
    /// The names of the commands below the root.
    path: String,
    /// Commands and flags, with their descriptions.
    words: Vec<(String, String)>,
    /// Each spelling of the flags that take a value. Those of all commands are listed at the root only.
    flags: Vec<(String, Values)>,
    arguments: Values,
}

impl Place {
    fn list(&self) -> String {
        self.words.iter().map(|(word, _)| word.as_str()).collect::<Vec<_>>().join(" ")
    }
}

fn places(tool: &Tool) -> Vec<Place> {
    let mut places = Vec::new();
    collect(&mut vec![tool.root], &mut places);
    places
}

fn collect(path: &mut Vec<&'static Command>, places: &mut Vec<Place>) {
    let command = path[path.len() - 1];
    let mut words: Vec<(String, String)> =
        command.children.iter().map(|child| (child.name.to_owned(), child.short.to_owned())).collect();
    words.extend(command.choices.iter().map(|choice| ((*choice).to_owned(), String::new())));
    for flag in command.flags.iter().chain(path.iter().flat_map(|above| above.persistent)) {
        let word = format!("--{}", flag.name);
        if !words.iter().any(|(known, _)| *known == word) {
            words.push((word, flag.help.to_owned()));
        }
    }
    words.push(("--help".into(), "show help".into()));
    let inherited = path.iter().skip(usize::from(path.len() > 1)).rev().map(|above| above.persistent);
    let mut flags: Vec<(String, Values)> = Vec::new();
    for (spelling, values) in [command.flags].into_iter().chain(inherited).flat_map(flags_with_values) {
        // A command's own flag hides an inherited one of the same name.
        if !flags.iter().any(|(known, _)| *known == spelling) {
            flags.push((spelling, values));
        }
    }
    let arguments = Values::of_arguments(command);
    places.push(Place { path: super::parse::names(&path[1..]), words, flags, arguments });
    for child in command.children {
        path.push(child);
        collect(path, places);
        path.pop();
    }
}

fn flags_with_values(flags: &[Flag]) -> Vec<(String, Values)> {
    let mut found = Vec::new();
    for flag in flags {
        if let Some(values) = Values::of_flag(flag, flags) {
            found.push((format!("--{}", flag.name), values));
            found.extend(flag.short.map(|letter| (format!("-{letter}"), values)));
        }
    }
    found
}

/// The command `completion` of either tool: prints the script for the shell that its argument names.
pub fn print_completion(invocation: &Invocation) -> Outcome {
    let shell = invocation.argument(0).unwrap_or_default();
    match script(invocation.tool, &shell) {
        Some(script) => out(script),
        None => Err(Exit::error(format!("no script for {shell}"))),
    }
}

/// How one shell's script is written.
struct Syntax {
    template: &'static str,
    /// A row of the table of commands.
    words: fn(&Place) -> String,
    /// A row of the table of values, from its key and its value.
    values: fn(&str, &str) -> String,
}

const BASH: Syntax = Syntax {
    template: include_str!("completion/script.bash"),
    words: |place| format!("'{}') echo '{}' ;;", place.path, place.list()),
    values: |key, value| format!("'{key}') echo '{value}' ;;"),
};
const ZSH: Syntax = Syntax {
    template: include_str!("completion/script.zsh"),
    words: |place| format!("'/{}' '{}'", place.path, place.list()),
    values: |key, value| format!("'{key}' '{value}'"),
};
const FISH: Syntax = Syntax {
    template: include_str!("completion/script.fish"),
    words: |place| {
        let escape = |help: &str| help.replace('\\', "\\\\").replace('\'', "\\'").replace('\n', " ");
        let pairs: Vec<String> =
            place.words.iter().map(|(word, help)| format!("{word} '{}'", escape(help))).collect();
        format!("case '{}'; printf '%s\\t%s\\n' {}", place.path, pairs.join(" "))
    },
    values: |key, value| format!("case '{key}'; echo '{value}'"),
};
const POWERSHELL: Syntax = Syntax {
    template: include_str!("completion/script.ps1"),
    words: |place| format!("'{}' = '{}'", place.path, place.list()),
    values: |key, value| format!("'{key}' = '{value}'"),
};

/// The script for `bash`, `zsh`, `fish` or `powershell`; `None` for any other shell.
fn script(tool: &Tool, shell: &str) -> Option<String> {
    let syntax = match shell {
        "bash" => BASH,
        "zsh" => ZSH,
        "fish" => FISH,
        "powershell" => POWERSHELL,
        _ => return None,
    };
    let (mut words, mut values) = (Vec::new(), Vec::new());
    for place in places(tool) {
        words.push((syntax.words)(&place));
        let arguments = (place.arguments != Values::Unknown).then_some((String::new(), place.arguments));
        for (flag, kind) in place.flags.into_iter().chain(arguments) {
            values.push((syntax.values)(&format!("{}|{flag}", place.path), &kind.encode()));
        }
    }
    let table = |rows: Vec<String>| format!("        {}", rows.join("\n        "));
    let script = syntax.template.replace("@NAME@", tool.root.name);
    Some(script.replace("@VALUES@", &table(values)).replace("@WORDS@", &table(words)))
}

/// Responds to the completion scripts of upstream's tools, which may still be installed. Lists the words that may follow
/// those `before` and start with what is `begun`. The last line is a directive about file names.
pub(super) fn next_words(tool: &Tool, before: &[Vec<u8>], begun: &[u8], with_help: bool) -> String {
    let places = places(tool);
    let values_of = |place: &Place, flag: &str| {
        place.flags.iter().chain(&places[0].flags).find(|(name, _)| name == flag).map(|(_, values)| *values)
    };
    let (mut here, mut expected) = (&places[0], None);
    for word in before.iter().map(|word| String::from_utf8_lossy(word)) {
        if expected.take().is_none() {
            expected = values_of(here, &word);
            let path = format!("{} {word}", here.path);
            here = places.iter().find(|place| place.path == path.trim_start()).unwrap_or(here);
        }
    }
    let typed = String::from_utf8_lossy(begun);
    let is_flag = |word: &str| word.starts_with('-');
    let (mut begun, mut lines) = (&*typed, Vec::new());
    if let (None, Some((flag, value))) = (expected, begun.split_once('=').filter(|_| is_flag(begun))) {
        (expected, begun) = (Some(values_of(here, flag).unwrap_or(Values::Unknown)), value);
    }
    for (word, help) in &here.words {
        if expected.is_none() && word.starts_with(begun) && is_flag(word) == is_flag(begun) {
            lines.push(if with_help {
                format!("{word}\t{help}").trim_end().to_owned()
            } else {
                word.clone()
            });
        }
    }
    let of_arguments = if is_flag(begun) || !lines.is_empty() { Values::Unknown } else { here.arguments };
    let directive = match expected.unwrap_or(of_arguments) {
        Values::Files => OFFER_FILES,
        Values::Directories => OFFER_DIRECTORIES,
        Values::Unknown => OFFER_NO_FILES,
        Values::Words(words) => {
            lines.extend(words.iter().filter(|word| word.starts_with(begun)).map(|word| (*word).to_owned()));
            OFFER_NO_FILES
        }
    };
    lines.push(format!(":{directive}\n"));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    static ROOT: Command = Command { name: "etcdutl", ..Command::EMPTY };
    static TOOL: Tool =
        Tool { root: &ROOT, shows_globals: true, describes: false, footer: "", repeats_errors: true };

    /// The first Tab of each shell did nothing: it loaded the function, and nobody called it.
    #[test]
    fn the_function_for_zsh_is_called_when_it_is_loaded() {
        let text = script(&TOOL, "zsh").unwrap();
        let end = "if [ \"$funcstack[1]\" = \"_etcdutl\" ]; then\n    _etcdutl\nfi\n";
        assert!(text.ends_with(end), "{text}");
    }
}
