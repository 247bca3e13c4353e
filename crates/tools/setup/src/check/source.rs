//! Reads a member's settings from a systemd unit, an environment file, a pod manifest or etcd's configuration file.
//!
//! Invariant: a file that the settings refer to is either read or named in [`Source::gaps`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use config::yaml::{self, Value};

use super::access::Reader;
use super::command::Command;
use crate::files::{self, shown};
use crate::{Result, settings};

/// In the order of their precedence.
pub(super) const UNIT_DIRS: [&str; 4] =
    ["/etc/systemd/system", "/run/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];
/// The sections of a configuration file, and the prefixes of their variables.
const SECTIONS: [(&str, &str); 2] = [("client-transport-security", ""), ("peer-transport-security", "peer-")];

const CONFIG_FILE: &str = "ETCD_CONFIG_FILE";
const EXPANSION: &str =
    "systemd replaces ${NAME} only in ExecStart=, and $NAME only if that is a whole argument there";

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
    /// Why the unit cannot start the member.
    pub(super) errors: Vec<String>,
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
        if let Some(path) = source.path(CONFIG_FILE) {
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
        let unit = service_section(&text);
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
        self.directory = all("WorkingDirectory").next_back().unwrap_or("/").trim_start_matches('-').into();
        if all("ExecStart").count() > 1 && all("Type").next_back() != Some("oneshot") {
            self.errors.push(
                "the unit has several ExecStart= lines. Put an empty ExecStart= before the last one".into(),
            );
        }
        let command = Command::parse(all("ExecStart").next_back().unwrap_or_default(), &self.variables);
        self.read_command(&command);
        let has_other_rights =
            all("AmbientCapabilities").any(|it| it.contains("DAC")) || command.prefixes.contains(['+', '!']);
        self.reader = match all("User").next_back() {
            _ if has_other_rights || all("DynamicUser").next().is_some() => Reader::Unknown,
            user => Reader::User {
                name: user.unwrap_or("root").to_owned(),
                groups: all("Group").chain(all("SupplementaryGroups")).flat_map(settings::words).collect(),
            },
        };
    }

    fn read_command(&mut self, command: &Command) {
        let flags = command.flags();
        let environment = std::mem::take(&mut self.variables);
        self.variables = environment.clone().into_iter().chain(flags.clone()).collect();
        if !command.runs_etcd() {
            let gap = format!("the settings and paths that {} passes on to etcd", command.program);
            return self.gaps.extend((!command.program.is_empty()).then_some(gap));
        }
        for word in &command.omitted {
            self.errors.push(format!("systemd omits the argument {word}. {EXPANSION}"));
        }
        let has_file = self.value(CONFIG_FILE).is_some();
        for (name, value) in self.variables.iter().filter(|(name, _)| !has_file || *name == CONFIG_FILE) {
            let is_location = name.starts_with("ETCD_")
                && ["_FILE", "_URLS", "_INITIAL_CLUSTER"].iter().any(|suffix| name.ends_with(suffix));
            // Only the command line is expanded.
            let unknown = command.unknown.iter().filter(|_| flags.contains_key(name));
            let is_literal = unknown.fold(value.clone(), |rest, it| rest.replace(it, "")).contains('$');
            if is_location && is_literal && !self.directory.join(value).exists() {
                self.errors.push(format!("etcd receives {name} as {value}. {EXPANSION}"));
            }
            if !has_file && flags.contains_key(name) && environment.get(name).is_some_and(|it| !it.is_empty())
            {
                self.errors.push(format!(
                    "both {name} and its flag are set, which etcd rejects. Remove one of them"
                ));
            }
        }
    }
}

/// The values of each key. An empty value resets its list.
fn service_section(text: &str) -> BTreeMap<&str, Vec<&str>> {
    let (mut unit, mut is_inside) = (BTreeMap::<_, Vec<_>>::new(), false);
    for line in text.lines() {
        if line.starts_with('[') {
            is_inside = line == "[Service]";
        }
        let Some((key, value)) = line.split_once('=').filter(|_| is_inside) else { continue };
        match (unit.entry(key.trim()).or_default(), value.trim()) {
            (values, "") => values.clear(),
            (values, value) => values.push(value),
        }
    }
    unit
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
    // Each file starts outside any section.
    by_name.values().try_fold(text, |text, path| Ok(format!("{text}\n[]\n{}", files::read(path)?)))
}

/// The variables of an environment file, whose values may have blanks.
fn assignments(text: &str) -> Variables {
    let text = text.replace("\\\n", " ");
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim().to_owned(), settings::words(value).join(" "))).collect()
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
    variables.remove(CONFIG_FILE);
    Ok(variables)
}
