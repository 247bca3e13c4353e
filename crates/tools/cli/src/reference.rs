//! The reference page of a tool in Markdown, made from the same table as its help.

use std::fmt::Write;

use super::parse::names;
use super::{Command, Flag, Kind, Tool};

/// An index of all commands, the global flags, and a section for each command.
#[must_use]
pub fn reference(tool: &Tool) -> String {
    let mut page = String::from("## Commands\n\n| Command | Description |\n|---|---|\n");
    for command in listed(tool.root) {
        // The link replaces a pointer to the command's own help.
        let summary = command.short.split_once(". See `").map_or(command.short, |(summary, _)| summary);
        let _ = writeln!(page, "| [`{0}`](#{0}) | {1} |", command.name, cell(summary));
    }
    page += "\n## Global flags\n";
    page += &flag_table(tool.root);
    for command in listed(tool.root) {
        section(&mut page, &[tool.root, command]);
    }
    page
}

/// The commands below one, by name, without the built-in `help`.
fn listed(parent: &Command) -> Vec<&'static Command> {
    let mut commands = parent.children.to_vec();
    commands.retain(|command| command.run.is_some() || !command.children.is_empty());
    commands.sort_by_key(|command| command.name);
    commands
}

fn section(page: &mut String, path: &[&'static Command]) {
    let command = path[path.len() - 1];
    let _ = writeln!(page, "\n{} {}", "#".repeat(path.len()), names(&path[1..]));
    if command.run.is_some() {
        let usage = format!("{} {}", names(path), command.usage);
        let _ = writeln!(page, "\n`{}`", usage.trim_end());
    }
    let description = if command.long.is_empty() { command.short } else { command.long };
    // A help text encloses a transcript in lines of dashes.
    for (nth, part) in description.split("\n---\n").enumerate() {
        *page += &if nth % 2 == 1 {
            preformatted(part.trim())
        } else {
            part.trim().split("\n\n").map(block).collect()
        };
    }
    *page += &flag_table(command);
    if !command.examples.is_empty() {
        *page += &preformatted(command.examples);
    }
    for child in listed(command) {
        section(page, &[path, &[child]].concat());
    }
}

/// A paragraph of a help text. One with an indented line or a shell command depends on its layout.
fn block(paragraph: &str) -> String {
    if paragraph.lines().any(|line| line.starts_with([' ', '\t', '#', '$'])) {
        return preformatted(paragraph);
    }
    let stop = if paragraph.ends_with(char::is_alphanumeric) { "." } else { "" };
    format!("\n{}{stop}\n", escaped(paragraph))
}

/// Not marked as `sh`, because the examples in a help text need not run in this order.
fn preformatted(text: &str) -> String {
    let lines: Vec<&str> =
        text.lines().map(|line| line.strip_prefix("  ").unwrap_or(line).trim_end()).collect();
    format!("\n```text\n{}\n```\n", lines.join("\n"))
}

/// The flags that a command declares. Those that it inherits are listed with the command that declares them.
fn flag_table(command: &Command) -> String {
    let mut flags: Vec<&Flag> = command.flags.iter().chain(command.persistent).collect();
    if flags.is_empty() {
        return String::new();
    }
    flags.sort_by_key(|flag| flag.name);
    let mut table = String::from("\n| Flag | Default | Description |\n|---|---|---|\n");
    for flag in flags {
        let name = format!("{} {}", flag.shown(), flag.kind_name());
        let default = match (flag.kind, flag.default) {
            _ if command.required.contains(&flag.name) => "required".to_owned(),
            (Kind::Bool, "false") | (_, "") => String::new(),
            (_, default) => format!("`{default}`"),
        };
        let _ = writeln!(table, "| `{}` | {default} | {} |", name.trim_end(), cell(flag.help));
    }
    if !command.children.is_empty() && !command.persistent.is_empty() && !command.flags.is_empty() {
        let inherited: Vec<String> =
            command.persistent.iter().map(|flag| format!("`--{}`", flag.name)).collect();
        let _ = writeln!(table, "\nThe subcommands also accept {}.", inherited.join(", "));
    }
    table
}

fn cell(text: &str) -> String {
    escaped(text).replace('|', "\\|").replace('\n', " ")
}

/// Escapes what Markdown would interpret, except between backticks.
fn escaped(text: &str) -> String {
    let mut is_code = false;
    let mut result = String::new();
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '<' | '*' | '\\' | '$') {
            result.push('\\');
        }
        result.push(character);
    }
    result
}
