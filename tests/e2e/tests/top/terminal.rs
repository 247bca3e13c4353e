//! The live view on a pseudoterminal, which `script` provides.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use harness::{Killed, Member, ours};

use super::{HOSTILE_KEY, HOSTILE_PREFIX_ESCAPED, eventually, put, single_member};

/// Every frame begins with this.
const FRAME_START: &str = "\x1b[1;1H";
const ENTER: &str = "\x1b[?1049h";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// A shell on a terminal, which runs `top` and notes the terminal's settings before and afterwards.
struct Terminal {
    script: Killed,
    dir: tempfile::TempDir,
}

impl Terminal {
    fn start(member: &Member) -> Terminal {
        let dir = tempfile::tempdir().unwrap();
        let line = r#"trap : INT; stty rows 24 cols 100; tty > tty; stty -g > before
            sh -c 'echo $$ > pid; exec "$ETCDCTL" top --interval=100ms'; echo $? > code; stty -g > after"#;
        let mut script = Command::new("script");
        script.args(["-qfc", line, "/dev/null"]).current_dir(dir.path());
        script.env("SHELL", "/bin/sh").env("TERM", "xterm");
        script.env("ETCDCTL", ours().etcdctl).env("ETCDCTL_ENDPOINTS", member.endpoint());
        script.stdin(Stdio::piped()).stdout(std::fs::File::create(dir.path().join("output")).unwrap());
        let terminal = Terminal { script: Killed(script.spawn().expect("util-linux has script")), dir };
        terminal.wait_for("1 of 1 members");
        terminal
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path(name)).unwrap()).trim().to_owned()
    }

    fn press(&mut self, keys: &str) {
        self.script.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    fn stty(&self, arguments: &[&str]) -> String {
        harness::run("stty".as_ref(), &[&["-F", &self.read("tty")], arguments].concat())
            .ok()
            .trim()
            .to_owned()
    }

    fn signal(&self, name: &str) {
        harness::run("sh".as_ref(), &["-c", &format!("kill -{name} {}", self.read("pid"))]).ok();
    }

    /// The lines of the last complete frame, once it has this text.
    fn wait_for(&self, text: &str) -> Vec<String> {
        eventually(|| {
            let output = self.read("output");
            let frame = output.rsplit(FRAME_START).nth(1).unwrap_or_default();
            let line = |line: &str| {
                let plain = ["\x1b[m", "\x1b[1m", "\x1b[7m"]
                    .iter()
                    .fold(line.to_owned(), |line, style| line.replace(style, ""));
                // The rest moves the cursor to the next line.
                plain.rsplit_once("\x1b[").map_or(&plain[..], |(line, _)| line).to_owned()
            };
            let lines: Vec<String> = frame.split("\x1b[K").skip(1).map(line).collect();
            if lines.iter().any(|line| line.contains(text)) {
                Ok(lines)
            } else {
                Err(format!("{text}: {lines:#?}"))
            }
        })
    }

    /// Waits for the exit, checks that the terminal is as it was, and returns the exit code.
    fn finish(mut self) -> String {
        self.script.wait();
        assert_eq!(self.read("after"), self.read("before"));
        assert!(self.read("output").ends_with(LEAVE), "{:?}", self.read("output"));
        self.read("code")
    }
}

#[test]
fn keys_switch_and_sort_views_and_a_resize_is_followed() {
    let (_dir, member) = single_member(&[]);
    put(&member, HOSTILE_KEY, 1);
    put(&member, b"/aaa/b/c", 3);
    let mut terminal = Terminal::start(&member);
    assert_ne!(terminal.stty(&["-g"]), terminal.read("before"));
    terminal.press("2\x1b[D");
    let lines = terminal.wait_for("PREFIX*");
    let row = |lines: &[String], text| lines.iter().position(|line| line.contains(text)).expect(text);
    assert_eq!(lines.len(), 24);
    assert!(row(&lines, HOSTILE_PREFIX_ESCAPED) < row(&lines, "/aaa/b/"), "{lines:#?}");
    assert!(!terminal.read("output").contains("\x1b]0;"), "a key has reached the terminal");
    terminal.press("r");
    eventually(|| {
        let lines = terminal.wait_for("PREFIX*");
        (row(&lines, "/aaa/b/") < row(&lines, HOSTILE_PREFIX_ESCAPED))
            .then_some(())
            .ok_or(format!("{lines:#?}"))
    });
    terminal.stty(&["rows", "10", "cols", "30"]);
    eventually(|| {
        let lines = terminal.wait_for("[2 prefixes]");
        let width = |line: &String| line.chars().count() + line.matches(['日', '本']).count();
        (lines.len() == 10 && lines.iter().all(|line| width(line) <= 30))
            .then_some(())
            .ok_or(format!("{lines:#?}"))
    });
    terminal.press("3");
    terminal.wait_for("127.0.0.1");
    terminal.press("\t");
    terminal.wait_for("No watchers.");
    terminal.press("q");
    assert_eq!(terminal.finish(), "0");
}

#[test]
fn the_terminal_is_restored_after_signals_and_while_top_is_suspended() {
    let (_dir, member) = single_member(&[]);
    for (signal, code) in [("TERM", "143"), ("HUP", "129"), ("QUIT", "131")] {
        let terminal = Terminal::start(&member);
        terminal.signal(signal);
        assert_eq!(terminal.finish(), code);
    }
    let mut terminal = Terminal::start(&member);
    terminal.signal("TSTP");
    eventually(|| {
        let state = std::fs::read_to_string(format!("/proc/{}/stat", terminal.read("pid"))).unwrap();
        (state.contains(") T ") && terminal.read("output").ends_with(LEAVE)).then_some(()).ok_or(state)
    });
    assert_eq!(terminal.stty(&["-g"]), terminal.read("before"));
    terminal.signal("CONT");
    eventually(|| (terminal.read("output").matches(ENTER).count() > 1).then_some(()).ok_or("no view".into()));
    terminal.press("\x03");
    assert_eq!(terminal.finish(), "0");
}
