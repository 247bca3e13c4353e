//! Runs other programs. A failure names the command line.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A chore either works or says why not, in one line.
pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// Why a chore failed.
#[derive(Debug)]
pub(crate) struct Failure(String);

impl Failure {
    pub(crate) fn new(text: impl Into<String>) -> Failure {
        Failure(text.into())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Adds to an error of the system what was being done.
pub(crate) trait Doing<T> {
    fn doing(self, what: impl fmt::Display) -> Result<T>;
}

impl<T, E: fmt::Display> Doing<T> for std::result::Result<T, E> {
    fn doing(self, what: impl fmt::Display) -> Result<T> {
        self.map_err(|error| Failure(format!("{what}: {error}")))
    }
}

/// The root of this repository.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lies in the root").to_owned()
}

/// Where cargo puts what it builds.
pub(crate) fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root().join("target"), |dir| root().join(dir))
}

/// Whether this runs in CI, where a missing tool is a failure.
pub(crate) fn in_ci() -> bool {
    std::env::var_os("CI").is_some_and(|ci| ci == "true")
}

/// A program with its arguments, run from the root unless said otherwise.
pub(crate) struct Cmd {
    line: String,
    command: Command,
}

impl Cmd {
    pub(crate) fn new(program: impl AsRef<OsStr>) -> Cmd {
        let mut command = Command::new(&program);
        command.current_dir(root());
        Cmd { line: program.as_ref().to_string_lossy().into_owned(), command }
    }

    /// The cargo that runs this, so that `cargo +toolchain xtask` stays with its toolchain.
    pub(crate) fn cargo<const N: usize>(arguments: [&str; N]) -> Cmd {
        let mut cmd = Cmd::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cmd.line = "cargo".to_owned();
        // `cargo run` sets variables that describe this package. Other packages must not see them: a build
        // script that depends on them would run again, and its crate would be compiled again.
        for (name, _) in std::env::vars_os() {
            let name = name.to_string_lossy();
            if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
                cmd.command.env_remove(&*name);
            }
        }
        cmd.args(arguments)
    }

    pub(crate) fn args<S: AsRef<OsStr>>(mut self, arguments: impl IntoIterator<Item = S>) -> Cmd {
        for argument in arguments {
            self.line.push(' ');
            self.line.push_str(&argument.as_ref().to_string_lossy());
            self.command.arg(argument);
        }
        self
    }

    pub(crate) fn env(mut self, name: &str, value: &str) -> Cmd {
        self.command.env(name, value);
        self
    }

    pub(crate) fn dir(mut self, dir: &Path) -> Cmd {
        self.command.current_dir(dir);
        self
    }

    /// Ends it, and all that it started, after this many seconds. They form a process group of their own then,
    /// which Ctrl-C does not reach.
    pub(crate) fn within(self, seconds: u32) -> Cmd {
        let mut command = Command::new("timeout");
        command.args(["--verbose", "--kill-after=10"]).arg(seconds.to_string());
        command.arg(self.command.get_program()).args(self.command.get_args());
        command.current_dir(self.command.get_current_dir().map_or_else(root, Path::to_owned));
        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        Cmd { line: self.line, command }
    }

    /// Prints the command line and runs it, with our own input and output.
    pub(crate) fn run(mut self) -> Result<()> {
        eprintln!("$ {}", self.line);
        let status = self.command.status().doing(&self.line)?;
        if status.success() { Ok(()) } else { Err(Failure(format!("{}: {status}", self.line))) }
    }

    /// Runs it quietly and returns its standard output. Its standard error is shown only if it fails.
    pub(crate) fn output(mut self) -> Result<String> {
        let output = self.command.output().doing(&self.line)?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            return Err(Failure(format!("{}: {}\n{}", self.line, output.status, said.trim_end())));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs it to its end. Returns whether it succeeded, and everything that it printed.
    pub(crate) fn whole_output(mut self) -> Result<(bool, String)> {
        let output = self.command.output().doing(&self.line)?;
        let said = [output.stderr, output.stdout].concat();
        Ok((output.status.success(), String::from_utf8_lossy(&said).trim_end().to_owned()))
    }

    /// Like [`Cmd::output`], but its standard error is shown as it is written.
    pub(crate) fn output_with_progress(mut self) -> Result<String> {
        self.command.stderr(Stdio::inherit());
        self.output()
    }

    /// Starts it without input. Its output goes to files: a pipe would stay open for as long as any process that it has
    /// left behind.
    pub(crate) fn spawn(mut self) -> Result<Background> {
        let (stdout, stderr) = (unnamed_file()?, unnamed_file()?);
        self.command
            .stdout(stdout.try_clone().doing(&self.line)?)
            .stderr(stderr.try_clone().doing(&self.line)?);
        let child = self.command.stdin(Stdio::null()).spawn().doing(self.command.get_program().display())?;
        Ok(Background { child, stdout, stderr })
    }
}

fn unnamed_file() -> Result<File> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let name = format!("xtask-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let path = std::env::temp_dir().join(name);
    let file = File::options().read(true).append(true).create_new(true).open(&path).doing(path.display())?;
    std::fs::remove_file(&path).doing(path.display())?;
    Ok(file)
}

/// A process that runs while xtask continues.
pub(crate) struct Background {
    child: Child,
    stdout: File,
    stderr: File,
}

/// The result of a [`Background`] process.
#[derive(Default)]
pub(crate) struct Finished {
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    /// Why it did not succeed.
    pub(crate) failure: Option<String>,
}

impl Background {
    /// `None` while the process is running.
    pub(crate) fn poll(&mut self) -> Result<Option<Finished>> {
        let Some(status) = self.child.try_wait().doing("waiting for a process")? else { return Ok(None) };
        let read = |mut file: &File| {
            let mut bytes = Vec::new();
            file.rewind()
                .and_then(|()| file.read_to_end(&mut bytes))
                .doing("reading the output of a process")?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let failure = (!status.success()).then(|| status.to_string());
        Ok(Some(Finished { stdout: read(&self.stdout)?, stderr: read(&self.stderr)?, failure }))
    }
}
