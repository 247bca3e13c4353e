//! Where lines go: standard error, standard output, files (rotated or not), the journal of systemd.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use config::value::parse_url;
use posix::Blocking;
use rustix::fs::{FileType, fstat, fstatfs};

use super::rotated::Rotated;
use super::{Level, Line, Rotation, STDERR};

/// Where the journal of systemd listens.
const JOURNAL: &str = "/run/systemd/journal/socket";

/// File systems that another program serves: FUSE, NFS, CIFS, SMB2, Ceph and 9P. See statfs(2).
const REMOTE_FILE_SYSTEMS: [u32; 6] =
    [0x6573_5546, 0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x0102_1997];

/// One place that lines go to.
pub(super) enum Sink {
    Stderr,
    Stdout,
    File(File),
    Rotated(Rotated),
    Journal(UnixDatagram),
}

/// Opens what `--log-outputs` names. Also says whether lines are sampled: all but the journal are. `local` is
/// the offset of local time.
pub(super) fn open(
    outputs: &[String],
    rotation: Option<&Rotation>,
    local: time::UtcOffset,
) -> Result<(Vec<Sink>, bool), String> {
    let mut outputs: Vec<&str> = outputs.iter().map(String::as_str).collect();
    outputs.sort_unstable();
    outputs.dedup();
    if outputs.contains(&"/dev/null") {
        outputs = vec!["/dev/null"];
    }
    // As in etcd the journal counts as a file here, and several outputs may do without one.
    let files = outputs.iter().filter(|o| !matches!(**o, "default" | "stderr" | "stdout")).count();
    if rotation.is_some() && (files > 1 || files == 0 && outputs.len() < 2) {
        return Err(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined".into()
        );
    }
    let mut sinks = Vec::new();
    for output in &outputs {
        sinks.push(match *output {
            "default" | "stderr" => Sink::Stderr,
            "stdout" => Sink::Stdout,
            "systemd/journal" => Sink::Journal(open_journal(JOURNAL)?),
            path => match rotation {
                Some(rotation) => Sink::Rotated(Rotated::open(Path::new(path), *rotation, local)?),
                None => Sink::File(open_file(path)?),
            },
        });
    }
    if sinks.is_empty() {
        sinks.push(Sink::Stderr);
    }
    let samples = !sinks.iter().any(|sink| matches!(sink, Sink::Journal(_)));
    Ok((sinks, samples))
}

/// Opens a file that `--log-outputs` names. The error is etcd's text.
fn open_file(output: &str) -> Result<File, String> {
    let wrong = |why: String| format!("open sink \"{output}\": {why}");
    let path = path_of(output).map_err(wrong)?;
    let opened = OpenOptions::new().append(true).create(true).open(&path);
    opened.map_err(|error| wrong(format!("open {path}: {}", gotext::os_words(&error))))
}

/// The path that an output stands for: itself, or what a URL such as `file:///var/log/etcd.log` names.
fn path_of(output: &str) -> Result<String, String> {
    let is_scheme = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let Some((scheme, rest)) = output.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) else {
        return Ok(output.to_string());
    };
    if !scheme.eq_ignore_ascii_case("file") {
        return Err(format!("no sink found for scheme \"{}\"", scheme.to_ascii_lowercase()));
    }
    // The URL of a socket names a file in the same way.
    let named = parse_url(&format!("unix:{rest}"))?.host;
    let path = named.strip_prefix("localhost").unwrap_or(&named);
    if !path.is_empty() && !path.starts_with('/') {
        return Err(format!("file URLs must leave host empty or use localhost: got {output}"));
    }
    Ok(path.to_string())
}

/// The error is etcd's text.
fn open_journal(path: &str) -> Result<UnixDatagram, String> {
    let opened = UnixDatagram::unbound().and_then(|socket| socket.connect(path).map(|()| socket));
    opened.map_err(|error| {
        format!("can't find journal (dial unixgram {path}: connect: {})", gotext::os_words(&error))
    })
}

impl Sink {
    /// Writes one encoded line, or one [`journal_record`].
    pub(super) fn write(&mut self, message: &str) -> io::Result<()> {
        let bytes = message.as_bytes();
        match self {
            Sink::Stderr => Blocking(io::stderr().lock()).write_all(bytes),
            Sink::Stdout => {
                let mut stdout = Blocking(io::stdout().lock());
                stdout.write_all(bytes).and_then(|()| stdout.flush())
            }
            Sink::File(file) => file.write_all(bytes),
            Sink::Rotated(rotated) => rotated.write(bytes),
            Sink::Journal(socket) => {
                if socket.send(bytes).is_err() {
                    STDERR.write(message.split_once("\nMESSAGE=").map_or(message, |(_, line)| line));
                }
                Ok(())
            }
        }
    }

    /// Whether a write never waits for another program.
    pub(super) fn is_local_file(&self) -> bool {
        match self {
            Sink::Stderr => is_local_file(&io::stderr()),
            Sink::Stdout => is_local_file(&io::stdout()),
            Sink::File(file) => is_local_file(file),
            Sink::Rotated(rotated) => is_local_file(&rotated.file),
            Sink::Journal(_) => false,
        }
    }
}

fn is_local_file(file: &impl AsFd) -> bool {
    fstat(file).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile)
        && fstatfs(file).is_ok_and(|stat| !REMOTE_FILE_SYSTEMS.contains(&(stat.f_type as u32)))
}

pub(super) fn journal_record(line: &Line<'_>, encoded: &str) -> String {
    let priority = match line.level {
        Level::Debug => 7,
        Level::Info => 6,
        Level::Warn => 4,
        Level::Error => 3,
        Level::DPanic | Level::Panic | Level::Fatal => 2,
    };
    let package = line.caller.split('/').next().unwrap_or("etcd");
    let program = std::env::args_os().next().unwrap_or_default();
    let program =
        Path::new(&program).file_name().map_or_else(|| "etcd".into(), |name| name.to_string_lossy());
    format!(
        "PRIORITY={priority}\nPACKAGE={package}\nSYSLOG_IDENTIFIER={program}\nMESSAGE={}\n",
        encoded.trim_end()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_record_has_priority_package_and_the_whole_line() {
        let fields = [];
        let line = Line {
            level: Level::Warn,
            unix_nanos: 0,
            logger: "",
            caller: "member/log.rs:7",
            text: "x",
            fields: &fields,
        };
        let record = journal_record(&line, "{\"msg\":\"x\"}\n");
        assert!(record.starts_with("PRIORITY=4\nPACKAGE=member\nSYSLOG_IDENTIFIER=telemetry"), "{record}");
        assert!(record.ends_with("\nMESSAGE={\"msg\":\"x\"}\n"), "{record}");
    }

    #[test]
    fn outputs_are_opened_once_each() {
        let names = |list: &[&str]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let open = |list: &[&str]| open(&names(list), None, time::UtcOffset::UTC);
        assert_eq!(open(&["stderr", "stdout", "stderr"]).unwrap().0.len(), 2);
        assert_eq!(open(&["/dev/null", "stdout"]).unwrap().0.len(), 1);
        assert!(open(&["/no/such/dir/x"]).is_err());
    }

    /// With such a URL the server did not start, and a name with another scheme became that of a file.
    #[test]
    fn a_file_can_be_named_by_its_url() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("a b");
        let url = format!("file://{}/a%20b", scratch.path().display());
        assert!(open_file(&url).is_ok() && path.is_file());
        assert_eq!(["FILE:/a", "file://localhost/a"].map(path_of), [Ok("/a".into()), Ok("/a".into())]);
        assert_eq!(["/a:b", "a/b:c"].map(path_of), [Ok("/a:b".into()), Ok("a/b:c".into())]);
        for (output, why) in [
            ("file:///none/x", "open /none/x: no such file or directory"),
            ("file://host/x", "file URLs must leave host empty or use localhost: got file://host/x"),
            ("syslog:local0", "no sink found for scheme \"syslog\""),
        ] {
            assert_eq!(open_file(output).unwrap_err(), format!("open sink \"{output}\": {why}"));
        }
    }

    #[test]
    fn a_missing_journal_is_named_in_etcds_words() {
        assert_eq!(
            open_journal("/none/x").unwrap_err(),
            "can't find journal (dial unixgram /none/x: connect: no such file or directory)"
        );
    }

    /// With a flag for rotation that had no effect, the server did not start.
    #[test]
    fn rotation_needs_one_file_only_where_there_is_one_output() {
        let rotation = Rotation::parse("{}").unwrap();
        let open = |list: &[&str]| {
            let names: Vec<String> = list.iter().map(ToString::to_string).collect();
            open(&names, Some(&rotation), time::UtcOffset::UTC).map(|(sinks, _)| sinks.len())
        };
        assert_eq!(open(&["stderr", "stdout"]), Ok(2));
        for refused in [&["stderr"][..], &[], &["/none/a", "/none/b"]] {
            assert!(open(refused).unwrap_err().starts_with("--log-outputs requires a single file path"));
        }
    }
}
