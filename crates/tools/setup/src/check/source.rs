//! Reads a member's settings from a systemd unit, an environment file, a pod manifest or etcd's configuration file.
//!
//! Invariant: a file that the settings refer to is either read or named in [`Source::gaps`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use config::yaml::{self, Value};

use super::access::Reader;
use crate::files::{self, shown};
use crate::{Result, settings};

/// In the order of their precedence.
pub(super) const UNIT_DIRS: [&str; 4] =
    ["/etc/systemd/system", "/run/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// The sections of a configuration file, and the prefixes of their variables.
const SECTIONS: [(&str, &str); 2] = [("client-transport-security", ""), ("peer-transport-security", "peer-")];

type Variables = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Source {
    /// Flags and configuration keys have the names of their variables.
    variables: Variables,
    /// Where relative paths start. Empty for the current directory.
    directory: PathBuf,
    pub(super) reader: Reader,
    /// What could not be checked, and why.
    pub(super) gaps: Vec<String>,
}

impl Source {
    pub(super) fn read(path: &Path) -> Result<Source> {
        let (text, mut source) = (files::read(path)?, Source::default());
        if text.lines().any(|line| line.trim() == "[Service]") {
            source.read_unit(&with_drop_ins(path, text)?);
        } else if let Some(variables) =
            configuration(&text).ok().filter(|it| it.keys().any(|it| it.ends_with("CERT_FILE")))
        {
            source.variables = variables;
        } else {
            source.variables = settings::parse(&text);
            for flags in assignments(&text).values().filter(|value| value.starts_with("--")) {
                source.variables.extend(settings::parse(flags));
            }
        }
        if let Some(path) = source.path("ETCD_CONFIG_FILE") {
            // etcd then ignores its flags and variables.
            source.variables.clear();
            match files::read(&path)
                .and_then(|text| configuration(&text).map_err(|it| files::malformed(&path, it)))
            {
                Ok(variables) => source.variables = variables,
                Err(error) => source.gaps.push(format!("the configuration file ({error})")),
            }
        }
        Ok(source)
    }

    pub(super) fn value(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn path(&mut self, name: &str) -> Option<PathBuf> {
        let path = self.directory.join(self.value(name)?);
        (path.exists() || self.resolved(name).is_some()).then_some(path)
    }

    /// The value, unless it has a variable or a specifier whose value is not known.
    pub(super) fn resolved(&mut self, name: &str) -> Option<String> {
        let value = self.value(name)?.to_owned();
        if !value.contains(['$', '%']) {
            return Some(value);
        }
        self.gaps.push(format!("{name}={value}, because it has a variable whose value is not known"));
        None
    }

    /// See systemd.exec(5). Environment files override `Environment=`, and only command lines have variables.
    fn read_unit(&mut self, text: &str) {
        let lines: Vec<&str> =
            text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])).collect();
        let text = lines.join("\n").replace("\\\n", " ");
        let mut unit: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            match (unit.entry(key.trim()).or_default(), value.trim()) {
                (values, "") => values.clear(),
                (values, value) => values.push(value),
            }
        }
        let all = |key| unit.get(key).into_iter().flatten().copied();
        self.variables.extend(all("Environment").flat_map(settings::parse));
        for file in all("EnvironmentFile") {
            let path = Path::new(file.trim_start_matches('-'));
            match files::read_if_exists(path) {
                Ok(Some(text)) => self.variables.extend(assignments(&text)),
                Ok(None) if file.starts_with('-') && !file.contains(['%', '*']) => {}
                Ok(None) => self.gaps.push(format!("the settings in {}, which was not found", shown(path))),
                Err(error) => self.gaps.push(format!("an environment file ({error})")),
            }
        }
        let command = expand(all("ExecStart").next_back().unwrap_or_default(), &self.variables);
        let words = settings::words(&command);
        if words.first().is_some_and(|program| program != "etcd" && !program.ends_with("/etcd")) {
            self.gaps.push(format!("the settings and paths that {} passes on to etcd", words[0]));
        }
        self.variables.extend(settings::parse(&command));
        self.directory = all("WorkingDirectory").next_back().unwrap_or("/").trim_start_matches('-').into();
        let has_other_rights =
            all("AmbientCapabilities").any(|it| it.contains("DAC")) || command.starts_with(['+', '!']);
        self.reader = match all("User").next_back() {
            _ if has_other_rights || all("DynamicUser").next().is_some() => Reader::Unknown,
            user => Reader::User {
                name: user.unwrap_or("root").to_owned(),
                groups: all("Group").chain(all("SupplementaryGroups")).flat_map(settings::words).collect(),
            },
        };
    }
}

fn with_drop_ins(unit: &Path, text: String) -> Result<String> {
    let beside = files::suffixed(unit, ".d");
    let is_installed = UNIT_DIRS.iter().any(|dir| unit.parent() == Some(Path::new(dir)));
    let name = beside.file_name().unwrap_or_default();
    let dirs =
        if is_installed { UNIT_DIRS.map(|dir| Path::new(dir).join(name)).into() } else { vec![beside] };
    let mut by_name = BTreeMap::new();
    for dir in dirs {
        for path in
            files::list(&dir)?.into_iter().filter(|path| path.extension().is_some_and(|it| it == "conf"))
        {
            by_name.entry(path.file_name().map(ToOwned::to_owned)).or_insert(path);
        }
    }
    by_name.values().try_fold(text, |text, path| Ok(format!("{text}\n{}", files::read(path)?)))
}

/// The variables of an environment file, whose values may have blanks.
fn assignments(text: &str) -> Variables {
    let text = text.replace("\\\n", " ");
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim().to_owned(), settings::words(value).join(" "))).collect()
}

/// Replaces `$NAME` and `${NAME}`. Unknown variables stay.
fn expand(text: &str, variables: &Variables) -> String {
    let mut parts = text.split('$');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
        let (name, rest) =
            part.strip_prefix('{').and_then(|it| it.split_once('}')).unwrap_or(part.split_at(end));
        match variables.get(name) {
            Some(value) => format!("{done}{value}{rest}"),
            None => format!("{done}${part}"),
        }
    })
}

fn configuration(text: &str) -> std::result::Result<Variables, String> {
    let Value::Map(root) = yaml::read(text.as_bytes())? else {
        return Err("it is not a YAML mapping".into());
    };
    let sections = SECTIONS.into_iter().filter_map(|(key, prefix)| match root.get(key) {
        Some(Value::Map(section)) => Some((prefix, section)),
        _ => None,
    });
    let scalar = |value: &Value| if let Value::Text(text) = value { text.clone() } else { String::new() };
    let mut variables = Variables::new();
    for (prefix, section) in sections.chain([("", &root)]) {
        for (key, value) in section {
            let value = match value {
                Value::List(items) => items.iter().map(scalar).collect::<Vec<_>>().join(","),
                value => scalar(value),
            };
            let key = if key == "allowed-cn" { "cert-allowed-cn" } else { key };
            variables.entry(settings::variable(&format!("{prefix}{key}"))).or_insert(value);
        }
    }
    variables.remove("ETCD_CONFIG_FILE");
    Ok(variables)
}
