//! `cargo xtask drill`: builds the binaries of this tree, of the previous release and of upstream etcd, and runs drills.

use std::path::PathBuf;

use crate::dist::PROGRAMS;
use crate::peers;
use crate::shell::{Cmd, Doing, Result, target_dir};
use crate::test::OPTIMIZED_BINARIES;

/// The commit that drills upgrade from.
const PREVIOUS: &str = "ac384905";

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let has = |flag: &str| arguments.iter().any(|argument| argument.split('=').next() == Some(flag));
    let runs_drills = !(arguments.is_empty() || has("--help") || has("-h") || has("--print"));
    let programs = PROGRAMS.iter().filter(|_| runs_drills && !has("--binaries"));
    // With a test target, dependencies get the same features as in `cargo xtask test`, and are not compiled again.
    let build = Cmd::cargo(["build", "--workspace", "--bin=drill", "--test=fixed"]).args(OPTIMIZED_BINARIES);
    build.args(programs.map(|name| format!("--bin={name}"))).run()?;
    let mut drill = Cmd::new(target_dir().join("debug/drill")).args(arguments);
    if runs_drills {
        let sequences =
            Cmd::new(target_dir().join("debug/drill")).args(arguments).args(["--print"]).output()?;
        if sequences.lines().any(|sequence| !sequence.contains("+sites")) {
            peers::ensure("3.7.5")?;
        }
        for (setting, version) in [("+peer-3.5", "3.5.37"), ("+peer-3.6", "3.6.18")] {
            if sequences.contains(setting) {
                peers::ensure(version)?;
            }
        }
        if sequences.contains("+from-previous") && !has("--previous") {
            drill = drill.args(["--previous"]).args([previous_release()?]);
        }
    }
    drill.run()
}

/// Builds the previous release from the Git history, unless it is cached.
fn previous_release() -> Result<PathBuf> {
    let dir = peers::folder(&format!("mainstay-{PREVIOUS}"))?;
    if PROGRAMS.iter().all(|name| dir.join(name).exists()) {
        return Ok(dir);
    }
    eprintln!("building Mainstay {PREVIOUS}; this happens once and takes several minutes");
    let source = dir.join("source");
    std::fs::create_dir_all(&source).doing(source.display())?;
    let archive = Cmd::new("git").args(["archive", PREVIOUS, "--output"]).args([source.join("tree.tar")]);
    archive
        .run()
        .doing("cannot read the previous release; fetch the full Git history, or pass --previous DIR")?;
    Cmd::new("tar").args(["-xf", "tree.tar"]).dir(&source).run()?;
    Cmd::cargo(["build", "--locked", "--target-dir=target"]).dir(&source).run()?;
    for name in PROGRAMS {
        std::fs::rename(source.join("target/debug").join(name), dir.join(name)).doing(name)?;
    }
    std::fs::remove_dir_all(&source).doing(source.display())?;
    Ok(dir)
}
