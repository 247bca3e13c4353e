//! Environment files that both systemd and a shell can read.

use std::collections::BTreeMap;
use std::path::Path;

use gotext::for_shell;

use crate::Result;
use crate::files::{self, PUBLIC};

pub(crate) type Settings = Vec<(&'static str, String)>;

/// systemd rejects `export NAME=value`, but ignores a line without `=`, so the names are exported separately.
pub(crate) fn render(header: &str, settings: &Settings) -> String {
    let lines: Vec<String> = settings.iter().map(|(name, value)| assignment(name, value)).collect();
    let names: Vec<&str> = settings.iter().map(|(name, _)| *name).collect();
    format!("{header}\n{}export {}\n", lines.concat(), names.join(" "))
}

fn assignment(name: &str, value: &str) -> String {
    format!("{name}={}\n", for_shell(value))
}

/// The settings of `etcdctl` for a client certificate.
pub(crate) fn client(endpoints: &[String], ca: &Path, cert: &Path, key: &Path) -> Settings {
    let paths = [("ETCDCTL_CACERT", ca), ("ETCDCTL_CERT", cert), ("ETCDCTL_KEY", key)];
    let endpoints = (!endpoints.is_empty()).then(|| ("ETCDCTL_ENDPOINTS", endpoints.join(",")));
    endpoints.into_iter().chain(paths.map(|(name, path)| (name, path.display().to_string()))).collect()
}

/// Changes one value, and keeps the rest of the file and its mode, which the operator may have edited.
pub(crate) fn update(path: &Path, name: &str, value: &str) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let Some(old) = files::read_if_exists(path)? else { return Ok(()) };
    let (prefix, changed) = (format!("{name}="), assignment(name, value));
    let lines = old.split_inclusive('\n');
    let new: String = lines.map(|line| if line.starts_with(&prefix) { &changed } else { line }).collect();
    let mode = path.metadata().map_or(PUBLIC, |metadata| metadata.permissions().mode());
    if new == old { Ok(()) } else { files::write(path, &new, mode, files::Owner::of(path).ok()) }
}

/// Finds the assignments and flags in an environment file, a unit or a pod manifest. Flags get the names of their
/// variables. Nothing is expanded.
pub(crate) fn parse(text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        let words = words(line.strip_prefix("Environment=").unwrap_or(line));
        for (at, word) in words.iter().enumerate() {
            let next = words.get(at + 1).filter(|_| word.starts_with("--"));
            if let Some((name, value)) = word.split_once('=').or(next.map(|next| (&word[..], &next[..]))) {
                found.insert(name.strip_prefix("--").map_or(name.to_owned(), variable), value.to_owned());
            }
        }
    }
    found
}

/// The variable of a server flag.
pub(crate) fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

/// Splits a line at unquoted blanks, and removes the quotes.
pub(crate) fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote, mut chars) = (Vec::new(), String::new(), None, line.chars());
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None | Some('"'), '\\') => word.extend(chars.next()),
            (None, '"' | '\'') => quote = Some(c),
            (None, ' ' | '\t') => words.push(std::mem::take(&mut word)),
            _ if quote == Some(c) => quote = None,
            _ => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
