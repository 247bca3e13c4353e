//! The format of the file. It is strict, because a mistyped key would otherwise disable a limit silently.

use std::collections::BTreeSet;

use crate::error::{FileError, Problem};
use crate::rules::{ClientRule, Network, PrefixRule, RULES_MAX, Rules, is_kubernetes_lease};
use crate::yaml::{self, Node, Value};

const FILE_KEYS: &[&str] = &["prefixes", "clients"];
const PREFIX_KEYS: &[&str] = &["name", "prefix", "max-bytes", "max-keys", "warn-only"];
const CLIENT_KEYS: &[&str] =
    &["name", "user", "certificate", "address", "requests-per-second", "burst", "warn-only"];

const NAME: &str = "1 to 64 ASCII letters, digits or characters of \"-_./\"";
const BYTES: &str = "a size such as 1048576, 500MB or 1.5GiB";
const COUNT: &str = "a whole number without separators, such as 10000";
const RATE: &str = "a whole number from 1 to 1000000000";

impl Rules {
    /// Parses the content of a file.
    pub fn parse(bytes: &[u8]) -> Result<Rules, FileError> {
        let root = yaml::read(bytes)?;
        let file = Mapping::of(&root, "the file", FILE_KEYS)?;
        let mut names = BTreeSet::new();
        let mut rules = Rules::default();
        for node in file.list("prefixes")? {
            rules.prefixes.push(prefix_rule(&Mapping::of(node, "a limit", PREFIX_KEYS)?, &mut names)?);
        }
        for node in file.list("clients")? {
            rules.clients.push(client_rule(&Mapping::of(node, "a limit", CLIENT_KEYS)?, &mut names)?);
        }
        Ok(rules)
    }
}

fn prefix_rule(entry: &Mapping<'_>, names: &mut BTreeSet<String>) -> Result<PrefixRule, FileError> {
    let prefix =
        entry.get("prefix", "a string; write \"\" for all keys", |text| Some(text.as_bytes().to_vec()))?;
    let rule = PrefixRule {
        name: entry.name(names)?,
        prefix: prefix.ok_or(Problem::Missing("a prefix").at(entry.line))?,
        max_bytes: entry.get("max-bytes", BYTES, parse_size)?,
        max_keys: entry.get("max-keys", COUNT, |text| text.parse().ok())?,
        warn_only: entry.warn_only()?,
    };
    if rule.max_bytes.is_none() && rule.max_keys.is_none() {
        return Err(Problem::Missing("max-bytes or max-keys").at(entry.line));
    }
    if is_kubernetes_lease(&rule.prefix) {
        return Err(Problem::ExemptPrefix.at(entry.line));
    }
    Ok(rule)
}

fn client_rule(entry: &Mapping<'_>, names: &mut BTreeSet<String>) -> Result<ClientRule, FileError> {
    let rate = |text: &str| text.parse().ok().filter(|rate| (1..=1_000_000_000).contains(rate));
    let name = entry.name(names)?;
    let per_second = entry.get("requests-per-second", RATE, rate)?;
    let per_second = per_second.ok_or(Problem::Missing("requests-per-second").at(entry.line))?;
    Ok(ClientRule {
        name,
        user: entry.get("user", "a string", |text| Some(text.to_owned()))?,
        certificate: entry.get("certificate", "a string", |text| Some(text.to_owned()))?,
        address: entry.get(
            "address",
            "an IP address, a network such as 10.0.0.0/8, or unix",
            Network::parse,
        )?,
        per_second,
        burst: entry.get("burst", RATE, rate)?.unwrap_or(per_second),
        warn_only: entry.warn_only()?,
    })
}

/// Parses a number with an optional unit: kB to TB in powers of 1000, KiB to TiB in powers of 1024. As in Kubernetes,
/// the B may be left out.
fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim_start().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (base, letter) = unit.strip_suffix('i').map_or((1000_u128, unit), |letter| (1024, letter));
    let power = ["", "k", "m", "g", "t"].iter().position(|known| *known == letter)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // Many locales write one thousand as `1.000`, so three decimals are ambiguous.
    if whole.is_empty() || fraction.len() > 2 || (power == 0 && (base == 1024 || number.contains('.'))) {
        return None;
    }
    let digits: u64 = format!("{whole}{fraction}").parse().ok()?;
    u64::try_from(u128::from(digits) * base.pow(power as u32) / 10_u128.pow(fraction.len() as u32)).ok()
}

/// A mapping whose keys are known and distinct.
struct Mapping<'a> {
    line: u64,
    entries: Vec<(&'a str, &'a Node)>,
}

impl<'a> Mapping<'a> {
    fn of(node: &'a Node, place: &'static str, known: &'static [&'static str]) -> Result<Self, FileError> {
        let not_a_mapping = || Problem::Value { key: place, expected: "a mapping of keys to values" };
        let Value::Map(pairs) = &node.value else { return Err(not_a_mapping().at(node.line)) };
        let mut mapping = Mapping { line: node.line, entries: Vec::new() };
        for (Node { line, value: key }, value) in pairs {
            let Value::Text(key) = key else { return Err(not_a_mapping().at(*line)) };
            if !known.contains(&key.as_str()) {
                return Err(Problem::UnknownKey { key: key.chars().take(64).collect(), known }.at(*line));
            }
            if mapping.find(key).is_some() {
                return Err(Problem::DuplicateKey(key.clone()).at(*line));
            }
            mapping.entries.push((key, value));
        }
        Ok(mapping)
    }

    fn find(&self, key: &str) -> Option<&'a Node> {
        self.entries.iter().find(|(known, _)| *known == key).map(|(_, node)| *node)
    }

    /// A key without a list is an error, because that is how a truncated file ends.
    fn list(&self, key: &'static str) -> Result<&'a [Node], FileError> {
        match self.find(key) {
            None => Ok(&[]),
            Some(Node { value: Value::List(items), .. }) => match items.get(RULES_MAX) {
                Some(excess) => Err(Problem::TooMany.at(excess.line)),
                None => Ok(items),
            },
            Some(node) => {
                Err(Problem::Value { key, expected: "a list of limits, or [] for none" }.at(node.line))
            }
        }
    }

    fn get<T>(
        &self,
        key: &'static str,
        expected: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, FileError> {
        let Some(node) = self.find(key) else { return Ok(None) };
        let parsed = if let Value::Text(text) = &node.value { parse(text) } else { None };
        parsed.map(Some).ok_or(Problem::Value { key, expected }.at(node.line))
    }

    fn name(&self, taken: &mut BTreeSet<String>) -> Result<String, FileError> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
        let parse = |text: &str| {
            ((1..=64).contains(&text.len()) && text.chars().all(is_allowed)).then(|| text.to_owned())
        };
        let name = self.get("name", NAME, parse)?.ok_or(Problem::Missing("a name").at(self.line))?;
        if taken.insert(name.clone()) { Ok(name) } else { Err(Problem::DuplicateName(name).at(self.line)) }
    }

    fn warn_only(&self) -> Result<bool, FileError> {
        let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Some(true),
            "false" | "no" | "off" => Some(false),
            _ => None,
        };
        Ok(self.get("warn-only", "true or false", parse)?.unwrap_or(false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# é\nprefixes:\n  - name: a\n    prefix: /é/\n    max-bytes: 1.5 KiB\n    warn-only: true\n\
                        clients:\n  - name: b\n    address: 10.0.0.0/8\n    requests-per-second: 5\n";

    #[test]
    fn files_are_read_as_editors_save_them() {
        let rules = Rules::parse(FILE.as_bytes()).unwrap();
        let (prefix, client) = (&rules.prefixes[0], &rules.clients[0]);
        assert_eq!(
            (&prefix.prefix[..], prefix.max_bytes, prefix.warn_only),
            ("/é/".as_bytes(), Some(1536), true)
        );
        assert_eq!((client.per_second, client.burst, client.warn_only), (5, 5, false));
        let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
        for variant in [
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            windows.into_bytes(),
            FILE.replace('\n', "\r").into_bytes(),
            FILE.replace('\n', " \t\n\n").into_bytes(),
            FILE.trim_end().into(),
            format!("---\n{FILE}---\n").into_bytes(),
        ] {
            assert_eq!(Rules::parse(&variant).unwrap(), rules, "{variant:?}");
        }
        assert_eq!(Rules::parse(br#"{"prefixes": []}"#).unwrap(), Rules::default());
    }

    #[test]
    fn errors_name_their_line() {
        for (from, to, message) in [
            (
                "max-bytes",
                "maxbytes",
                "line 5: unknown key \"maxbytes\"; expected one of name, prefix, max-bytes",
            ),
            ("1.5 KiB", "1,5 KiB", "line 5: max-bytes must be a size"),
            ("1.5 KiB", "", "line 5: max-bytes must be a size"),
            ("    max-bytes: 1.5 KiB\n", "", "line 3: this limit needs max-bytes or max-keys"),
            ("warn-only: true", "prefix: /b/", "line 6: the key \"prefix\" is set twice"),
            ("name: b", "name: a", "line 8: another limit is already named \"a\""),
            ("name: b", "name: b c", "line 8: name must be"),
            ("second: 5", "second: 0", "line 10: requests-per-second must be"),
            ("/8", "/80", "line 9: address must be"),
            ("/é/", "\"/a", "line 4: invalid YAML"),
            ("/é/", "/\0", "line 4: invalid or unprintable character"),
            ("/é/", "*other", "line 4: aliases are not supported"),
            ("/é/", "[[[[[[[[[[[[", "line 4: "),
            ("/é/", "/registry/leases/", "line 3: limits do not apply"),
            ("    address", "\taddress", "line 9: invalid YAML"),
            ("clients:", "---\nclients:", "line 8: several documents"),
            (FILE, "# nothing\n", "line 1: the file is empty"),
            (FILE, "prefixes:\n", "line 1: prefixes must be a list"),
        ] {
            let error = Rules::parse(FILE.replace(from, to).as_bytes()).unwrap_err().to_string();
            assert!(error.starts_with(message), "{to:?}: {error}");
        }
        assert_eq!(Rules::parse(b"prefixes: []\n# \xe9\n").unwrap_err().line(), Some(2));
        let entry = |n| format!("- {{name: n{n}, requests-per-second: 1}}\n");
        let many = format!("clients:\n{}", (0..=RULES_MAX).map(entry).collect::<String>());
        assert_eq!(Rules::parse(many.as_bytes()).unwrap_err().line(), Some(RULES_MAX as u64 + 2));
    }

    #[test]
    fn truncated_and_mistyped_files_cause_no_panic() {
        for at in 0..FILE.len() {
            for byte in b"\n\t \"'[]{}|>&*!%@:-?,\\#" {
                let (head, tail) = FILE.as_bytes().split_at(at);
                for text in [[head, &[*byte]].concat(), [head, &[*byte], tail].concat()] {
                    let line = Rules::parse(&text).err().and_then(|error| error.line());
                    assert!(line.is_none_or(|line| (1..=11).contains(&line)), "{text:?}");
                }
            }
        }
    }

    #[test]
    fn sizes_have_units() {
        let sizes = ["0", "12B", "2kB", "2 Ki", "1.25MB", "3gib"].map(parse_size);
        assert_eq!(sizes, [0, 12, 2000, 2048, 1_250_000, 3 << 30].map(Some));
        for invalid in
            ["", "MB", "-1", "1.000", "1.000MB", "1.5", "1e6", "1i", "1..MB", "99999999999TB", "1 000"]
        {
            assert_eq!(parse_size(invalid), None, "{invalid}");
        }
    }
}
