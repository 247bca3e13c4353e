//! Makes a table of the fields of Kubernetes objects, with which stored objects are read. Numbers and types
//! come from the `generated.proto` files of Kubernetes, JSON names from its Go types.
//!
//! The table has a line per field below the line of its message:
//!
//! ```text
//! = apps/v1
//! DeploymentSpec
//! 1 replicas i
//! 3 template v1.PodTemplateSpec
//! 5?minReadySeconds i
//! ```
//!
//! - `= GROUP/VERSION` applies to the messages below it. A type of another group has that group before its
//!   name.
//! - `?` after the number: JSON leaves the field out if it is empty. No name: JSON has the fields of this
//!   message among those around it.
//! - Types: `s`tring, b`y`tes, `b`ool, 32-bit `i`nteger, `l`ong integer, `d`ouble. `[]` stands before a list, `{}` before a map.
//!   Longer names in lower case are types with their own form in JSON, all others are messages.
//! - `|` after the name of a message: JSON has, in its place, the value of the last of its fields that is
//!   present.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

const PACKAGES: [&str; 4] = ["api", "apimachinery", "apiextensions-apiserver", "kube-aggregator"];

/// Groups whose objects are never stored, because they are only sent as answers.
const NOT_STORED: [&str; 5] = [
    "admission.k8s.io",
    "apidiscovery.k8s.io",
    "authentication.k8s.io",
    "authorization.k8s.io",
    "imagepolicy.k8s.io",
];

/// Types that have their own form in JSON.
const OWN_FORMS: [(&str, &str); 8] = [
    ("apis.meta.v1.Time", "time"),
    ("apis.meta.v1.MicroTime", "microtime"),
    ("apis.meta.v1.FieldsV1", "json"),
    ("runtime.RawExtension", "json"),
    ("api.resource.Quantity", "quantity"),
    ("util.intstr.IntOrString", "int-or-string"),
    ("apiextensions.v1.JSON", "json"),
    ("apiextensions.v1beta1.JSON", "json"),
];

/// Where the table is checked in.
#[must_use]
pub(crate) fn target() -> PathBuf {
    crate::messages::root().join("crates/tools/kubernetes/src/schema.txt")
}

#[derive(Debug)]
struct Field {
    number: u32,
    name: String,
    /// As in the .proto file, with `[]` or `{}` before it.
    kind: String,
    is_left_out: bool,
}

#[derive(Debug, Default)]
struct Message {
    fields: Vec<Field>,
    /// Whether its Go type is a struct, and not a slice.
    is_struct: bool,
}

/// All messages by package and name, and the group and version of each package.
#[derive(Debug, Default)]
struct Known {
    messages: BTreeMap<(String, String), Message>,
    groups: BTreeMap<String, String>,
}

/// Makes the table from a folder that holds the four repositories.
///
/// # Errors
/// A file cannot be read, or a type is not defined.
pub(crate) fn table(folder: &Path) -> Result<String> {
    let mut known = Known::default();
    for package in PACKAGES {
        read_folder(&folder.join(package), &mut known)?;
    }
    let mut wanted: Vec<(String, String)> = known
        .messages
        .iter()
        .filter(|(at, message)| is_stored(&known, at, message))
        .map(|(at, _)| at.clone())
        .collect();
    let mut kept = BTreeSet::new();
    let mut lines: BTreeMap<&str, BTreeMap<String, String>> = BTreeMap::new();
    while let Some(at) = wanted.pop() {
        if !kept.insert(at.clone()) {
            continue;
        }
        let message = known.messages.get(&at).with_context(|| format!("nobody defines {at:?}"))?;
        let mut text = at.1.clone() + if at.1.starts_with("JSONSchemaPropsOr") { "|\n" } else { "\n" };
        for field in &message.fields {
            let kind = known.written(&at.0, &field.kind, &mut wanted)?;
            let mark = if field.is_left_out { '?' } else { ' ' };
            writeln!(text, "{}{mark}{} {kind}", field.number, field.name)?;
        }
        let group = known.groups.get(&at.0).with_context(|| format!("{} has no group", at.0))?;
        lines.entry(group).or_default().insert(at.1, text);
    }
    let mut table = "# Fields of Kubernetes' objects, made by `cargo xtask codegen` from its API definitions (Copyright The\n\
                     # Kubernetes Authors, Apache License 2.0). xtask/codegen/src/kubernetes.rs says how to read it.\n"
        .to_owned();
    for (group, messages) in lines {
        writeln!(table, "= {group}")?;
        table.extend(messages.into_values());
    }
    Ok(table)
}

/// Whether the message is a stored object: it begins with metadata, and is not a list.
fn is_stored(known: &Known, (package, name): &(String, String), message: &Message) -> bool {
    let group = known.groups.get(package).and_then(|group| group.split('/').next()).unwrap_or_default();
    let first = message.fields.first();
    first.is_some_and(|field| field.name == "metadata" && field.kind.ends_with("meta.v1.ObjectMeta"))
        && !name.ends_with("List")
        && !NOT_STORED.contains(&group)
        && !group.starts_with("testapigroup")
}

impl Known {
    /// A type as it is written in the table. Messages that it refers to are added to `wanted`.
    fn written(&self, package: &str, kind: &str, wanted: &mut Vec<(String, String)>) -> Result<String> {
        for many in ["[]", "{}"] {
            if let Some(one) = kind.strip_prefix(many) {
                return Ok(many.to_owned() + &self.written(package, one, wanted)?);
            }
        }
        let scalar = match kind {
            "string" => "s",
            "bytes" => "y",
            "bool" => "b",
            "int32" => "i",
            "int64" | "uint32" | "uint64" => "l",
            "double" => "d",
            _ => "",
        };
        if !scalar.is_empty() {
            return Ok(scalar.to_owned());
        }
        let (home, name) = kind.trim_start_matches('.').rsplit_once('.').unwrap_or((package, kind));
        let full = format!("{home}.{name}");
        if let Some((_, form)) = OWN_FORMS.iter().find(|(end, _)| full.ends_with(&format!(".{end}"))) {
            return Ok((*form).to_owned());
        }
        let at = (home.to_owned(), name.to_owned());
        let message = self.messages.get(&at).with_context(|| format!("nobody defines {full}"))?;
        // The message of a Go slice only contains the items.
        if let [items] = &message.fields[..]
            && items.name == "items"
            && !message.is_struct
        {
            return self.written(home, &items.kind, wanted);
        }
        wanted.push(at);
        if home == package {
            return Ok(name.to_owned());
        }
        let group = self.groups.get(home).with_context(|| format!("{home} has no group"))?;
        Ok(format!("{group}.{name}"))
    }
}

fn read_folder(folder: &Path, known: &mut Known) -> Result<()> {
    let mut go = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            read_folder(&path, known)?;
        } else if path.extension().is_some_and(|end| end == "go") {
            go.push(std::fs::read_to_string(&path)?);
        }
    }
    let definitions = folder.join("generated.proto");
    if !definitions.exists() {
        return Ok(());
    }
    let names = names_in_json(&go);
    let group = go.iter().find_map(|text| text.split("const GroupName = \"").nth(1)?.split('"').next());
    let version = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let group = match group.unwrap_or_default() {
        "" => version.to_owned(),
        group => format!("{group}/{version}"),
    };
    read_definitions(&std::fs::read_to_string(&definitions)?, &group, &names, known)
        .with_context(|| definitions.display().to_string())
}

/// For each field of a Go struct, by the name of the struct and the number of the field: its name in JSON,
/// and whether JSON leaves it out if it is empty.
type Names = BTreeMap<(String, u32), (String, bool)>;

fn names_in_json(files: &[String]) -> Names {
    let mut names = Names::new();
    for text in files {
        let mut inside = None;
        for line in text.lines() {
            if let Some(head) = line.strip_prefix("type ").and_then(|rest| rest.strip_suffix(" struct {")) {
                inside = Some(head.to_owned());
                names.insert((head.to_owned(), 0), (String::new(), false));
            }
            let tag =
                |name: &str| Some(line.split(&format!("{name}:\"")).nth(1)?.split('"').next()?.to_owned());
            let (Some(head), Some(json), Some(protobuf)) = (&inside, tag("json"), tag("protobuf")) else {
                continue;
            };
            let Some(number) = protobuf.split(',').nth(1).and_then(|number| number.parse().ok()) else {
                continue;
            };
            if line.trim_start().starts_with("//") {
                continue;
            }
            let kind =
                line.split('`').next().unwrap_or_default().split_whitespace().last().unwrap_or_default();
            let (name, options) = json.split_once(',').unwrap_or((&json, ""));
            let is_left_out = options.contains("omitempty") && !kind.starts_with('*');
            names.insert((head.clone(), number), (name.to_owned(), is_left_out));
        }
    }
    names
}

fn read_definitions(text: &str, group: &str, names: &Names, known: &mut Known) -> Result<()> {
    let (mut package, mut inside) = (String::new(), String::new());
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        let line = line.trim_end_matches(';');
        if let Some(name) = line.strip_prefix("package ") {
            name.clone_into(&mut package);
            known.groups.insert(package.clone(), group.to_owned());
        } else if let Some(name) = line.strip_prefix("message ") {
            name.trim_end_matches(" {").clone_into(&mut inside);
            let is_struct = names.contains_key(&(inside.clone(), 0));
            let message = Message { is_struct, ..Message::default() };
            known.messages.insert((package.clone(), inside.clone()), message);
        } else if line == "}" {
            inside.clear();
        } else if !inside.is_empty()
            && let Some((head, number)) = line.rsplit_once(" = ")
        {
            let (kind, name) = head.rsplit_once(' ').context("a field has a type and a name")?;
            let kind = match kind.split_once(' ') {
                Some(("optional", kind)) => kind.to_owned(),
                Some(("repeated", kind)) => format!("[]{kind}"),
                Some(("map<string,", kind)) => format!("{{}}{}", kind.trim_end_matches('>')),
                _ => bail!("unknown: {line}"),
            };
            let number: u32 = number.parse()?;
            let known_name = names.get(&(inside.clone(), number)).cloned();
            let (name, is_left_out) = known_name.unwrap_or_else(|| (name.to_owned(), false));
            let message =
                known.messages.get_mut(&(package.clone(), inside.clone())).context("it was just begun")?;
            message.fields.push(Field { number, name, kind, is_left_out });
        }
    }
    Ok(())
}
