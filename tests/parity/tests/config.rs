//! Every flag of the server with every way to spell its value, on the command line, as a variable and as a key of the
//! configuration file: what ours takes is what etcd takes. Go's side is `tests/clients/go-config`, which has etcd's own
//! code read them; neither side starts a member.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use ::config::flags::{self, Flag, Kind};
use harness::{BUILD_LIMIT, PATIENCE, ours, output, say};
use serde_json::Value;

/// What differs on purpose: how the case begins, what it comes to, and why.
const ON_PURPOSE: &[(&str, &str, &str)] = &[
    ("file CORS", "Go: Refused(1, \"\"), ours: taken", IS_ANOTHER_FIELD),
    ("file Cors", "Go: Refused(1, \"\"), ours: taken", IS_ANOTHER_FIELD),
    ("file cors and CORS", "Go: Refused(1, \"\"), ours: taken", IS_ANOTHER_FIELD),
    ("file \"CORS", "Go: Refused(1, \"\"), ours: taken", IS_ANOTHER_FIELD),
    (
        "file cors: ",
        "Go: Refused(2, \"\"), ours: Refused(1, \"\")",
        "etcd ends with a panic, ours says what is wrong",
    ),
];
const IS_ANOTHER_FIELD: &str =
    "etcd has a field of another type that is called CORS; who writes so means `cors`";
/// A value that only ours prints, besides those of its own flags.
const ONLY_OURS: &str = "discovery-fallback";
/// Flags that have no effect without another one.
const TOGETHER: &[(&str, &str, &str)] = &[
    ("listen-client-urls", "advertise-client-urls", "http://127.0.0.1:1"),
    ("discovery-endpoints", "discovery-token", "t"),
    ("discovery-token", "discovery-endpoints", "a:1"),
    ("distributed-tracing-sampling-rate", "enable-distributed-tracing", "true"),
];

/// One configuration, and how its failure is to be compared.
struct Case {
    shown: String,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
    /// The configuration file.
    file: Option<Vec<u8>>,
}

/// How a program read a configuration.
#[derive(Debug, PartialEq)]
enum Taken {
    Config(Value),
    /// The exit code, and the error where both programs use the same words for it.
    Refused(i32, String),
}

fn is_own_flag(name: &str) -> bool {
    flags::OWN.iter().any(|flag| flag.name == name)
}

/// Values to try on the command line and in variables.
fn texts(flag: &Flag) -> Vec<&'static str> {
    match flag.kind {
        Kind::Bool => vec!["true", "false", "1", "F", "T", "FALSE", "yes", "on", " true"],
        Kind::Uint | Kind::Uint32 | Kind::Int => vec![
            "7",
            "0",
            "700",
            "0x10",
            "0X1f",
            "010",
            "0o17",
            "0b11",
            "1_000",
            "1__0",
            "_1",
            "+5",
            "-5",
            "1.5",
            "8e3",
            "08",
            " 7",
            "4294967296",
            "18446744073709551616",
        ],
        Kind::Duration => vec![
            "5s",
            "0",
            "1.5h",
            "1h2m3.5s",
            "100",
            "-1s",
            ".5s",
            "5.s",
            "1d",
            "7us",
            "7µs",
            "3e2s",
            "2562048h",
            "1.0000000000001s",
        ],
        Kind::Urls | Kind::Origins => vec![
            "http://127.0.0.1:7",
            "HTTP://127.0.0.1:7",
            "Https://127.0.0.1:7",
            "http://127.0.0.1:7/",
            "http://127.0.0.1:7//",
            "http://127.0.0.1:7/x",
            "http://127.0.0.1:8,http://127.0.0.1:7",
            " http://127.0.0.1:8 , http://127.0.0.1:7",
            "http://127.0.0.1:7,",
            "http://127.0.0.1:7,http://127.0.0.1:7",
            "http://:7",
            "http://127.0.0.1",
            "http://127.0.0.1:",
            "unix:///run/x",
            "unix://x:1",
            "UNIX:/run/x",
            "127.0.0.1:7",
            "localhost:7",
            "http://[::1]:7",
            "http://::1:7",
            "http://127.0.0.1:7?x",
            "http://127.0.0.1:7#/",
            "http://u@127.0.0.1:7",
            "http://example.org:7",
            "http://127.0.0.1:x",
            "tcp://127.0.0.1:7",
            "*",
        ],
        Kind::List | Kind::UniqueList | Kind::Hosts => vec!["a", "b,a,b", "a, b", "a,", "*"],
        Kind::Choice(choices) => [choices, &["x", "NEW"]].concat(),
        Kind::Gates => vec![
            "LeaseCheckpoint=true",
            "CompactHashCheck=T,InitialCorruptCheck=0",
            "AllAlpha=true",
            "AllBeta=false",
            "X=true",
            "LeaseCheckpoint",
            "LeaseCheckpoint=x",
            "leasecheckpoint=true",
            " CompactHashCheck = true ,",
            "LeaseCheckpointPersist=true",
        ],
        Kind::V2Deprecation => vec!["write-only", "gone,write-only", "x"],
        Kind::Text => words(flag.name),
    }
}

/// Values for flags of free text, some of which accept only certain words.
fn words(name: &str) -> Vec<&'static str> {
    match name {
        "log-level" => vec!["warning", "WARNING", "Warn", "wArN", "dpanic", "INFO", "x", "trace"],
        "log-format" => vec!["json", "console", "JSON"],
        "logger" => vec!["zap", "x", "Zap"],
        "auto-compaction-mode" => vec!["periodic", "revision", "Revision"],
        "tls-min-version" | "tls-max-version" => vec!["TLS1.2", "TLS1.3", "tls1.3", "1.3"],
        "initial-cluster" => vec!["a=http://127.0.0.1:7", "a=HTTP://127.0.0.1:7/", "x"],
        _ => vec!["x", "1.10", "yes", " a b ", "\u{fc}", "'x'"],
    }
}

/// Values to try for a key of the file.
fn scalars(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Bool => &["true", "yes", "On", "OFF", "n", "'true'", "1", "~", "", "!!bool off", "[true]"],
        Kind::Uint | Kind::Uint32 | Kind::Int => &[
            "700",
            "0x10",
            "010000",
            "08",
            "8_000",
            "8e3",
            "7.0",
            "1.5",
            "-5",
            "+5",
            "'7'",
            "~",
            "",
            "4294967296",
            "8e9",
            "1e30",
            "0b11",
            ".nan",
            "7s",
            "!!int 7",
        ],
        Kind::Duration => &["5000000000", "5e9", "0", "-1", "5s", "'5s'", "1.5", "~", "5_000", "1e3"],
        Kind::List | Kind::UniqueList => &[
            "[a, b]",
            "[b, a, b]",
            "['a,b']",
            "a",
            "[1.10]",
            "[yes]",
            "[~, a]",
            "[]",
            "~",
            "\n- a\n- b",
            "{a: b}",
        ],
        Kind::Text => &[
            "x",
            "'1.10'",
            "1.10",
            "0x1f",
            "1e3",
            "+5",
            ".5",
            "0o17",
            "yes",
            "off",
            "'off'",
            "~",
            "''",
            "2020-01-02",
            "1:30",
            "10m",
            "!!str 5",
            "! 5",
            "\"a\\tb\"",
            "|\n  x\n  y",
            ">-\n  x\n  y",
            "[a]",
            "{a: b}",
            "a # b",
            "a#b",
            "x: y",
            "null",
            "Null",
            "'null'",
        ],
        _ => &["~", "''", "1", "true", "[a]"],
    }
}

/// `a.b.c` and a value, as the file has them.
fn nested(path: &str, value: &str) -> String {
    let keys: Vec<&str> = path.split('.').collect();
    let mut text = String::new();
    for (depth, key) in keys.iter().enumerate() {
        let end = if depth + 1 == keys.len() {
            format!(" {}\n", value.replace('\n', &format!("\n{}", " ".repeat(depth))))
        } else {
            "\n".into()
        };
        write!(text, "{}{key}:{end}", " ".repeat(depth)).expect("a text grows");
    }
    text
}

fn file(shown: &str, contents: &str) -> Case {
    Case {
        shown: format!("file {shown}"),
        arguments: Vec::new(),
        variables: Vec::new(),
        file: Some(contents.into()),
    }
}

fn cases_of(flag: &Flag) -> Vec<Case> {
    let mut cases = Vec::new();
    let other = TOGETHER.iter().find(|(name, ..)| *name == flag.name);
    if !flag.name.contains('.') {
        let variable = |name: &str| format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        for text in texts(flag).into_iter().chain([""]) {
            let given = other.map(|(_, name, text)| format!("--{name}={text}"));
            let argument = format!("--{}={text}", flag.name);
            let arguments = given.into_iter().chain([argument.clone()]).collect();
            cases.push(Case { shown: argument, arguments, variables: Vec::new(), file: None });
            let given = other.map(|(_, name, text)| (variable(name), text.to_string()));
            let own = (variable(flag.name), text.to_string());
            let shown = format!("{}={text}", own.0);
            cases.push(Case {
                shown,
                arguments: Vec::new(),
                variables: given.into_iter().chain([own]).collect(),
                file: None,
            });
        }
    }
    let Some(path) = flag.yaml else { return cases };
    let beside = other.and_then(|(_, name, text)| Some((flags::find(name)?, text)));
    // A file cannot have two sections of the same name, so such pairs are tried on the command line only.
    let beside =
        beside.filter(|(other, _)| !path.contains('.') && other.yaml.is_some_and(|path| !path.contains('.')));
    let beside = beside.map_or(String::new(), |(other, text)| nested(other.yaml.unwrap_or_default(), text));
    let quoted: Vec<String> = match flag.kind {
        Kind::Bool
        | Kind::Uint
        | Kind::Uint32
        | Kind::Int
        | Kind::Duration
        | Kind::List
        | Kind::UniqueList => Vec::new(),
        _ => texts(flag).iter().filter(|text| !text.contains('\'')).map(|text| format!("'{text}'")).collect(),
    };
    let values = || quoted.iter().map(String::as_str).chain(scalars(flag.kind).iter().copied());
    for value in values() {
        let shown = format!("{path}: {}", value.trim_matches('\''));
        cases.push(file(&shown, &format!("{beside}{}", nested(path, value))));
    }
    let (Some(first), Some(last)) = (values().next(), values().nth(1)) else { return cases };
    let upper = path.to_uppercase();
    let title: String =
        path.split_inclusive(['-', '.']).map(|word| word[..1].to_uppercase() + &word[1..]).collect();
    for key in [&upper, &title] {
        cases.push(file(&format!("{key}: {first}"), &format!("{beside}{}", nested(key, first))));
    }
    let both = [nested(path, first), nested(&upper, last)];
    cases.push(file(&format!("{path} and {upper}"), &both.concat()));
    cases.push(file(&format!("{upper} and {path}"), &format!("{}{}", both[1], both[0])));
    cases.push(file(
        &format!("{path} twice"),
        &format!("{beside}{}{}", nested(path, last), nested(path, first)),
    ));
    let inner = nested(path, first).replace('\n', "\n ");
    cases.push(file(&format!("{path} merged"), &format!("{beside}x: &x\n {}\n<<: *x\n", inner.trim_end())));
    cases
}

/// Files as a whole.
fn files() -> Vec<Case> {
    let plain = "name: m\npre-vote: no\nlisten-client-urls: http://127.0.0.1:7\n";
    let mut cases: Vec<Case> = [
        "",
        "# nothing\n",
        "---\n",
        "--- {name: m}\n",
        "name: m\n---\nname: n\n",
        "name: m\n...\n]",
        "%YAML 1.1\n---\nname: m\n",
        "{\"name\": \"m\"}",
        "[name]",
        "name",
        "name: m\n name: n\n",
        "name: [\n",
        "\tname: m\n",
        "name:\tm\n",
        "name: m\r\npre-vote: off\r\n",
        "name: \"m\n",
        "name: *x\n",
        "x: &x {name: m}\nname: q\n<<: *x\n",
        "x: &x {name: m}\n<<: *x\nname: q\n",
        "<<: [{name: a}, {name: b}]\n",
        "<<: 5\n",
        "a: &a [*a]\n",
        "name: |\n  m\n  n",
        "name: >-\n  m\n  n",
        "name: |+\n  m",
        "name: |\n  m\n# end",
        "a: [!x,b]\n",
        "name: !!binary bQ==\n",
        "name: .inf\nname: m\n",
        "~: 1\n",
        "1: 1\n",
        "yes: 1\n",
        "? name\n: m\n",
        "? [a]\n: m\n",
        "peer-transport-security:\n",
        "client-transport-security:\n",
        "client-transport-security: {}\n",
        "Peer-Transport-Security:\n",
        "nosuch: {a: [1, {b: ~}]}\n",
        "nosuch: .inf\n",
        "name: m\u{0}\n",
        "CORS: '*'\n",
        "discovery-config: {client: {secure: {cert: a}}}\n",
        "discovery-config: {token: t, client: {endpoints: [b, a, b], max-recv-bytes: 8e3}}\n",
        "socket-options: {reuse-port: y, Reuse-Address: TRUE}\n",
        "name: m\n\n\n\n",
        "name: 'it''s'\n",
        "name: @m\n",
        "name: `m\n",
        "name: %m\n",
        "name: !x m\n",
        "name: - m\n",
        "name: a:b\n",
        "name: a: b\n",
        "name: &x m\ndata-dir: *x\n",
        "proxy: 'off'\ndiscovery-fallback: proxy\nproxy-read-timeout: 0\n",
        "v2-deprecation: x\n",
        "initial-cluster: 'a=http://127.0.0.1:7,b=http://127.0.0.1:8'\n",
        "name: m\ninitial-advertise-peer-urls: HTTP://127.0.0.1:7\n",
        "discovery-srv: x.org\n",
        "discovery-srv-name: x\n",
        "discovery: https://discovery.example/x\nproxy: 'on'\nlog-output: default\ndebug: false\n",
        // The address of this machine is advertised.
        "name: m\nlisten-peer-urls: http://0.0.0.0:7\nlisten-client-urls: http://0.0.0.0:8\n",
        "name: m\nlisten-peer-urls: http://0.0.0.0:7\ninitial-advertise-peer-urls: http://a:7\n",
    ]
    .iter()
    .map(|contents| file(&format!("{contents:?}"), contents))
    .collect();
    let marked = |mark: &[u8], body: Vec<u8>| Some([mark, &body].concat());
    let units: Vec<u16> = plain.encode_utf16().collect();
    for (shown, file) in [
        ("with a byte-order mark", marked(b"\xef\xbb\xbf", plain.into())),
        (
            "in UTF-16, little end first",
            marked(b"\xff\xfe", units.iter().flat_map(|unit| unit.to_le_bytes()).collect()),
        ),
        (
            "in UTF-16, big end first",
            marked(b"\xfe\xff", units.iter().flat_map(|unit| unit.to_be_bytes()).collect()),
        ),
        ("in Latin-1", Some(b"name: \xfc\n".to_vec())),
    ] {
        cases.push(Case {
            shown: format!("file {shown}"),
            arguments: Vec::new(),
            variables: Vec::new(),
            file,
        });
    }
    cases
}

/// Runs a program that prints its configuration. Errors about the file are left out: each decoder words them
/// differently.
fn taken(program: &Path, case: &Case, dir: &Path) -> Taken {
    let mut command = Command::new(program);
    command.args(&case.arguments).env_clear().env("MAINSTAY_PRINT_CONFIG", "1").current_dir(dir);
    command.envs(case.variables.iter().map(|(name, text)| (name, text)));
    if let Some(contents) = &case.file {
        std::fs::write(dir.join("etcd.yml"), contents).expect("scratch is writable");
        command.arg("--config-file=etcd.yml");
    }
    let output = output(&mut command, PATIENCE);
    if output.status.success() {
        return Taken::Config(serde_json::from_slice(&output.stdout).expect("the configuration is JSON"));
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let reason = errors.lines().find_map(|line| match serde_json::from_str::<Value>(line) {
        Ok(line) if line["msg"] == "failed to verify flags" => Some(line["error"].as_str()?.to_string()),
        Ok(_) => None,
        Err(_) => Some(line.trim_start_matches("failed to verify flags: ").to_string()),
    });
    let reason = reason.filter(|_| case.file.is_none()).unwrap_or_default();
    Taken::Refused(output.status.code().unwrap_or(-1), reason)
}

/// Where the two differ; `None` where they do not.
fn difference(theirs: &Taken, ours: &Taken) -> Option<String> {
    let (Taken::Config(theirs), Taken::Config(ours)) = (theirs, ours) else {
        let short = |taken: &Taken| match taken {
            Taken::Config(_) => "taken".to_string(),
            refused => format!("{refused:?}"),
        };
        return (theirs != ours).then(|| format!("Go: {}, ours: {}", short(theirs), short(ours)));
    };
    let (theirs, ours) = (theirs.as_object().expect("an object"), ours.as_object().expect("an object"));
    let names = theirs.keys().chain(ours.keys()).filter(|name| *name != ONLY_OURS && !is_own_flag(name));
    names
        .filter(|name| theirs.get(*name) != ours.get(*name))
        .map(|name| format!("{name}: Go {:?}, ours {:?}", theirs.get(name), ours.get(name)))
        .next()
}

/// Builds etcd's own code with a `main` that prints the configuration. Without Go it prints a warning and
/// returns `None`.
fn reference() -> Option<PathBuf> {
    if Command::new("go").arg("version").output().is_err() {
        harness::skip("Go is not installed: the configuration is not compared");
        return None;
    }
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("go-config");
    let mut build = Command::new("go");
    build.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients/go-config"));
    // The flags with which the Go servers are built, so that their compiled packages are reused.
    build.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(&program).arg(".");
    let output = output(build.env("CGO_ENABLED", "0"), BUILD_LIMIT);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(program)
}

#[test]
fn every_flag_is_taken_as_by_etcd() {
    let Some(theirs) = reference() else { return };
    let ours = ours().etcd;
    let rows = flags::SECTIONS.iter().flat_map(|(_, flags)| flags.iter()).chain(flags::FILE_ONLY);
    let rows = rows.filter(|flag| !is_own_flag(flag.name));
    let cases: Vec<Case> = rows.flat_map(cases_of).chain(files()).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let scratch = tempfile::tempdir().expect("scratch is writable");
        let mut found = Vec::new();
        while let Some(case) = cases.get(next.fetch_add(1, Ordering::Relaxed)) {
            let [theirs, ours] = [&theirs, &ours].map(|program| taken(program, case, scratch.path()));
            found.extend(difference(&theirs, &ours).map(|what| (case.shown.as_str(), what)));
        }
        found
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let found: Vec<_> = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        running.into_iter().flat_map(|thread| thread.join().expect("no thread fails")).collect()
    });
    let (wanted, wrong): (Vec<_>, Vec<_>) = found.into_iter().partition(|(case, what)| {
        ON_PURPOSE.iter().any(|(start, comes_to, _)| case.starts_with(start) && what == comes_to)
    });
    say(&format!(
        "configuration: {} of {} are taken as by etcd, {} are not on purpose",
        cases.len() - wrong.len(),
        cases.len(),
        wanted.len()
    ));
    let lines: Vec<String> = wrong.iter().map(|(case, what)| format!("{case}\n    {what}")).collect();
    assert!(wrong.is_empty(), "{}", lines.join("\n"));
}
