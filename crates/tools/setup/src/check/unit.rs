//! Reads the plain subset of systemd's units and environment files. See systemd.syntax(7) and systemd.exec(5).
//!
//! Invariant: a line outside that subset is skipped and reported, never guessed at. Reports give its number and not its
//! text, which may have a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::command::is_name;
use crate::Result;
use crate::files::{self, shown};

/// In the order of their precedence.
pub(super) const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
/// The settings that the check evaluates.
const EVALUATED: [&str; 9] = [
    "CapabilityBoundingSet",
    "Environment",
    "EnvironmentFile",
    "ExecStart",
    "Group",
    "SupplementaryGroups",
    "Type",
    "User",
    "WorkingDirectory",
];
/// Prefixes of settings that change neither etcd's settings nor which certificate files it can read.
const HARMLESS: &str = "CPU ExecReload ExecStartP ExecStop IO Kill Limit LockPersonality Memory Nice NoNewPrivileges \
    NotifyAccess OOM PermissionsStartOnly PrivateDevices ProtectClock ProtectControlGroups ProtectHostname ProtectKernel \
    ProtectProc ProtectSystem ReadWritePaths Restart Restrict Slice StandardError StandardOutput StartLimit \
    StateDirectory Syslog SystemCall Tasks Timeout UMask";

/// The section `[Service]` of a unit and its drop-ins.
#[derive(Default)]
pub(super) struct Unit {
    settings: BTreeMap<String, Vec<String>>,
    /// The lines that were skipped.
    pub(super) gaps: Vec<String>,
}

impl Unit {
    pub(super) fn read(path: &Path) -> Result<Unit> {
        let mut unit = Unit::default();
        for file in [path.to_owned()].into_iter().chain(drop_ins(path)?) {
            unit.add(&file, &files::read(&file)?);
        }
        Ok(unit)
    }

    fn add(&mut self, file: &Path, text: &str) {
        let mut is_inside = false;
        for (number, line) in joined_lines(text) {
            let is_understood = match line.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
                _ if line.starts_with('[') => {
                    is_inside = line == "[Service]";
                    is_inside || line == "[Unit]" || line == "[Install]"
                }
                _ if !is_inside => true,
                Some((key, value)) if is_name(key) && (!EVALUATED.contains(&key) || is_plain(value)) => {
                    let values = self.settings.entry(key.to_owned()).or_default();
                    if value.is_empty() {
                        values.clear();
                    } else {
                        values.push(value.to_owned());
                    }
                    true
                }
                _ => false,
            };
            if !is_understood {
                self.gaps.push(gap(file, number));
            }
        }
    }

    /// The values of a setting since the last empty one.
    pub(super) fn all(&self, key: &str) -> impl DoubleEndedIterator<Item = &str> {
        self.settings.get(key).into_iter().flatten().map(String::as_str)
    }

    pub(super) fn last(&self, key: &str) -> Option<&str> {
        self.all(key).next_back()
    }

    /// The settings whose effect on etcd or its files is not known.
    pub(super) fn unknown_settings(&self) -> impl Iterator<Item = &str> {
        self.settings.keys().map(String::as_str).filter(|key| match *key {
            "ProtectHome" => !matches!(self.last(key), None | Some("read-only" | "no" | "false")),
            // Without this capability, root cannot read the files of other users.
            "CapabilityBoundingSet" => {
                let keeps = |set: &str| set.contains("CAP_DAC_OVERRIDE") && !set.starts_with('~');
                matches!(self.last("User"), None | Some("root" | "0")) && !self.last(key).is_some_and(keeps)
            }
            _ => !EVALUATED.contains(key) && !HARMLESS.split(' ').any(|prefix| key.starts_with(prefix)),
        })
    }
}

fn gap(file: &Path, number: usize) -> String {
    format!("line {number} of {}, whose syntax this check does not understand", shown(file))
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with(['#', ';'])
}

/// Each line with the number where it begins. Only a backslash at the very end continues a line.
fn joined_lines(text: &str) -> Vec<(usize, String)> {
    let (mut lines, mut is_continued) = (Vec::<(usize, String)>::new(), false);
    for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !is_comment(line)) {
        let start = line.strip_suffix('\\').filter(|start| !start.ends_with('\\'));
        let part = start.unwrap_or(line).trim();
        match lines.last_mut().filter(|_| is_continued) {
            Some((_, joined)) => *joined = format!("{joined} {part}"),
            None => lines.push((number, part.to_owned())),
        }
        is_continued = start.is_some();
    }
    lines.retain(|(_, line)| !line.trim().is_empty());
    lines
}

/// Whether a value has no escapes, unclosed quotes or empty words.
fn is_plain(value: &str) -> bool {
    let unclosed = value.chars().fold(None, |open, c| match (open, c) {
        (None, '"' | '\'') => Some(c),
        _ => open.filter(|quote| *quote != c),
    });
    let has_empty_word = value.split_whitespace().any(|word| word == "\"\"" || word == "''");
    !value.contains('\\') && unclosed.is_none() && !has_empty_word
}

fn drop_ins(unit: &Path) -> Result<impl Iterator<Item = PathBuf>> {
    let unit = std::path::absolute(unit).map_err(files::failed("find", unit))?;
    let (parent, name) =
        (unit.parent().unwrap_or(&unit), unit.file_name().unwrap_or_default().to_string_lossy());
    let dirs = UNIT_DIRS.map(Path::new);
    let dirs = if dirs.contains(&parent) { &dirs[..] } else { &[parent] };
    // Drop-ins also apply by template, by prefix and by type.
    let prefixes = name.rmatch_indices(['@', '-']).map(|(at, _)| format!("{}.service.d", &name[..=at]));
    let mut by_name = BTreeMap::new();
    for group in [format!("{name}.d")].into_iter().chain(prefixes).chain(["service.d".to_owned()]) {
        for dir in dirs {
            for path in files::list(&dir.join(&group))? {
                by_name.entry(path.file_name().map(ToOwned::to_owned)).or_insert(path);
            }
        }
    }
    Ok(by_name.into_values().filter(|path| path.extension().is_some_and(|it| it == "conf")))
}

/// The variables of an environment file. Skipped lines are added to `gaps`.
pub(super) fn environment_file(file: &Path, text: &str, gaps: &mut Vec<String>) -> BTreeMap<String, String> {
    let (mut variables, mut lines) = (BTreeMap::new(), (1..).zip(text.lines()));
    while let Some((number, first)) = lines.next() {
        let mut line = first.to_owned();
        while !is_comment(&line)
            && line.ends_with('\\')
            && let Some((_, next)) = lines.next()
        {
            line.pop();
            line += next;
        }
        // Whether a backslash continues a comment depends on systemd's version.
        let is_ignored = is_comment(&line) && !line.ends_with('\\')
            || line.trim().is_empty()
            || line.starts_with("export ") && !line.contains('=');
        match assignment(&line) {
            Some((name, value)) => drop(variables.insert(name.to_owned(), value.to_owned())),
            None if is_ignored => {}
            None => gaps.push(gap(file, number)),
        }
    }
    variables
}

/// A shell would drop a comment after the value, and systemd keeps it.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))?;
    let value = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            value[1..].strip_suffix(quote).filter(|inner| !inner.contains(quote))?
        }
        _ if value.contains(" #") || value.contains("\t#") => return None,
        _ => value,
    };
    (is_name(name) && !value.contains('\\')).then_some((name, value))
}
