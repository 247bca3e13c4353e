//! Manual pages. The templates in `deploy/man` have the prose; commands and options come from the binaries' help, so
//! they cannot become outdated.

use std::fmt::Write;
use std::path::Path;

use super::release::{MAINSTAY, Release};
use crate::shell::{Cmd, Result, root};

/// The page of a binary. `@OPTIONS@` and `@COMMANDS@` in its template are replaced.
pub(super) fn page(binary: &Path, name: &str, release: &Release) -> Result<String> {
    let run = |arguments: &[&str]| Cmd::new(binary).args(arguments).output();
    let mut commands = String::new();
    let options = if name == "etcd" {
        for proxy in ["gateway", "grpc-proxy"] {
            commands +=
                &Help::parse(&run(&[proxy, "start", "--help"])?).section(&format!("etcd {proxy} start"));
        }
        server_options(&run(&["--help"])?)
    } else {
        let top = run(&["help"])?;
        for child in Help::parse(&top).children {
            add_command(&mut commands, binary, &[name, child])?;
        }
        let flags = if name == "etcdctl" { run(&["options"])? } else { top };
        flags.lines().filter_map(option).collect()
    };
    let template = super::read(&root().join(format!("deploy/man/{name}.1.in")))?;
    let (title, date) = (name.to_uppercase(), release.time.split('T').next().unwrap_or_default());
    // Without hyphenation and justification, flags can be searched for and copied.
    Ok(format!(".TH {title} 1 {date} \"Mainstay {MAINSTAY}\" \"Mainstay Manual\"\n.nh\n.ad l\n")
        + &template.replace("@OPTIONS@\n", &options).replace("@COMMANDS@\n", &commands))
}

/// Adds a command and those below it. `path` starts with the name of the binary.
fn add_command(page: &mut String, binary: &Path, path: &[&str]) -> Result<()> {
    let text = Cmd::new(binary).args(["help"]).args(&path[1..]).output()?;
    let mut help = Help::parse(&text);
    // etcdutl shows the summary of a command only in the help of its parent.
    let parent = Cmd::new(binary).args(["help"]).args(&path[1..path.len() - 1]).output()?;
    if help.description.is_empty() {
        let listed = format!("  {} ", path[path.len() - 1]);
        help.description
            .extend(parent.lines().rev().find_map(|line| line.strip_prefix(&listed)).map(str::trim));
    }
    *page += &help.section(&path.join(" "));
    help.children.iter().try_for_each(|child| add_command(page, binary, &[path, &[child]].concat()))
}

/// The parts of the help of a command.
#[derive(Debug, Default)]
struct Help<'a> {
    description: Vec<&'a str>,
    usage: Vec<&'a str>,
    examples: Vec<&'a str>,
    flags: Vec<&'a str>,
    children: Vec<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Description,
    Usage,
    Examples,
    Children,
    Flags,
    /// Inherited flags and hints, which the page has elsewhere.
    Other,
}

impl<'a> Help<'a> {
    fn parse(text: &'a str) -> Help<'a> {
        let (mut help, mut part) = (Help::default(), Part::Description);
        for line in text.lines() {
            let heading = match line {
                "Usage:" => Some(Part::Usage),
                _ if part == Part::Description || line.starts_with(' ') => None,
                "Examples:" => Some(Part::Examples),
                "Flags:" => Some(Part::Flags),
                "Global Flags:" => Some(Part::Other),
                _ if line == "Available Commands:" || line.ends_with(" commands") => Some(Part::Children),
                _ if line.starts_with("Use \"") => Some(Part::Other),
                _ => None,
            };
            match (heading, part) {
                (Some(next), _) => part = next,
                (None, Part::Description) => help.description.push(line),
                (None, Part::Examples) => help.examples.push(line),
                (None, Part::Usage) if line.starts_with(' ') => help.usage.push(line.trim()),
                (None, Part::Flags) if !line.contains("-h, --help") => help.flags.push(line),
                (None, Part::Children) => {
                    help.children.extend(line.split_whitespace().next().filter(|name| *name != "help"));
                }
                _ => {}
            }
        }
        help
    }

    fn section(&self, title: &str) -> String {
        let mut text = format!(".SS \"{}\"\n", escape(title));
        for usage in &self.usage {
            let arguments = usage.strip_prefix(title).unwrap_or(usage);
            let _ = writeln!(text, "\\fB{}\\fR{}\n.br", escape(title), escape(arguments));
        }
        text += &prose(&self.description);
        text.extend(self.flags.iter().copied().filter_map(option));
        if !self.examples.is_empty() {
            text += ".PP\nExamples:\n";
            text += &prose(&self.examples);
        }
        text
    }
}

/// Fills paragraphs, but keeps the line breaks of indented lines and of short ones, which are list items or examples.
fn prose(lines: &[&str]) -> String {
    const SHORT_LINE: usize = 70;
    let mut text = String::new();
    for paragraph in lines.split(|line| line.trim().is_empty()).filter(|lines| !lines.is_empty()) {
        text += ".PP\n";
        for line in paragraph {
            let _ = writeln!(text, "{}", escape(line));
            if line.starts_with(' ') || line.len() < SHORT_LINE {
                text += ".br\n";
            }
        }
    }
    text
}

/// Converts a line such as `  -w, --write-out string   output format` to a tagged paragraph.
fn option(line: &str) -> Option<String> {
    let line = line.trim();
    let (left, description) = line.split_once("   ").filter(|_| line.starts_with('-'))?;
    let (names, kind) =
        left.rsplit_once(' ').filter(|(_, last)| !last.starts_with('-')).unwrap_or((left, ""));
    Some(tag(names, kind) + &escape(description.trim()) + "\n")
}

fn tag(names: &str, value: &str) -> String {
    let value = if value.is_empty() { String::new() } else { format!(" \\fI{}\\fR", escape(value)) };
    format!(".TP\n\\fB{}\\fR{value}\n", escape(names))
}

/// Converts the server's help, which has headings, lines such as `  --name 'default'`, and indented descriptions.
fn server_options(help: &str) -> String {
    let (mut text, mut default) = (String::new(), "");
    // An empty line at the end flushes the last default.
    for line in help.lines().chain([""]) {
        if let Some(description) = line.strip_prefix("    ") {
            let _ = writeln!(text, "{}\n.br", escape(description));
            continue;
        }
        if !default.is_empty() {
            let _ = writeln!(text, "Default: \\fB{}\\fR", escape(std::mem::take(&mut default)));
        }
        if let Some(flag) = line.strip_prefix("  ") {
            let (name, value) = flag.split_once(' ').unwrap_or((flag, ""));
            default = value.trim_matches('\'');
            text += &tag(name, if matches!(default, "true" | "false") { "" } else { "value" });
        } else if let Some(heading) = line.strip_suffix(':') {
            let _ = writeln!(text, ".SS \"{}\"", escape(heading));
        } else {
            text += &prose(&[line]);
        }
    }
    text
}

/// Escapes what roff would interpret, or would replace with typographic characters that a shell does not accept.
fn escape(text: &str) -> String {
    let mut escaped = String::from(if text.starts_with('.') { "\\&" } else { "" });
    for character in text.chars() {
        match character {
            '\\' => escaped += "\\e",
            '-' => escaped += "\\-",
            '\'' => escaped += "\\(aq",
            '`' => escaped += "\\(ga",
            '"' => escaped += "\\(dq",
            _ if character.is_ascii() => escaped.push(character),
            _ => escaped += &format!("\\[u{:04X}]", u32::from(character)),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_is_split_into_its_parts() {
        let help = Help::parse(
            "Runs all commands\n\nUsage:\n  x [command]\n\nKey-value commands\n  get         Reads\n  \
             help        Helps\n\nFlags:\n  -h, --help   help\n      --rev int   revision\n\nGlobal Flags:\n  -w   w\n",
        );
        assert_eq!(help.description, ["Runs all commands", ""]);
        assert_eq!((help.usage, help.children), (vec!["x [command]"], vec!["get"]));
        let options: String = help.flags.into_iter().filter_map(option).collect();
        assert_eq!(options, ".TP\n\\fB\\-\\-rev\\fR \\fIint\\fR\nrevision\n");
    }
}
