//! `cargo xtask recipes`: follows the recipes of `CONTRIBUTING.md` in a copy of the tree, and checks their results.
//!
//! The `diff` blocks of the section are applied in order. In its `console` blocks, a line that starts with `$ ` is a
//! command, and any other line must appear in the output. The first command starts the member.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::shell::{Cmd, Doing, Failure, Result, root, target_dir};
use crate::test::quick_build_flags;

const SECTION: &str = "\n## Recipes\n";
/// Longest time that the commands may take together, in seconds.
const SESSION_SECONDS: u32 = 120;

pub(crate) fn run() -> Result<()> {
    let page = fs::read_to_string(root().join("CONTRIBUTING.md")).doing("read CONTRIBUTING.md")?;
    let (_, rest) = page.split_once(SECTION).ok_or_else(|| Failure::new("CONTRIBUTING.md has no recipes"))?;
    let section = rest.split_once("\n## ").map_or(rest, |(section, _)| section);

    let work = target_dir().join("recipes");
    if work.exists() {
        fs::remove_dir_all(&work).doing(work.display())?;
    }
    let tree = work.join("tree");
    link_tree(&root(), &tree).doing("copy the tree")?;
    let changed = apply_all(&block_lines(section, "diff"), &tree)?;
    build(&work, &changed)?;
    run_session(&block_lines(section, "console"), &work)?;
    fs::remove_dir_all(&work).doing(work.display())?;
    println!("the recipes work");
    Ok(())
}

/// The lines of all fenced blocks of one language.
fn block_lines<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let (mut found, mut lines) = (Vec::new(), text.lines());
    while let Some(line) = lines.next() {
        if line.strip_prefix("```") == Some(language) {
            found.extend(lines.by_ref().take_while(|line| *line != "```"));
        }
    }
    found
}

/// Mirrors a directory with symbolic links. They keep the modification times, so cargo rebuilds no unchanged crate.
fn link_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        if name == ".git" || name == "target" || path == target_dir() {
            continue;
        }
        if entry.file_type()?.is_dir() {
            link_tree(&path, &to.join(name))?;
        } else {
            symlink(&path, to.join(name))?;
        }
    }
    Ok(())
}

/// Applies hunks that each begin with `@@ PATH`, and returns the crates that they change.
fn apply_all(diff: &[&str], tree: &Path) -> Result<BTreeSet<String>> {
    let mut changed = BTreeSet::new();
    for hunk in diff.chunk_by(|_, next| !next.starts_with("@@ ")) {
        let name = hunk[0].trim_start_matches("@@ ");
        let Some(package) = name.strip_prefix("crates/").and_then(|rest| rest.split('/').nth(1)) else {
            return Err(Failure::new(format!("a diff must begin with `@@ crates/...`, not `{}`", hunk[0])));
        };
        changed.insert(package.to_owned());
        let path = tree.join(name);
        let old = if path.exists() { fs::read_to_string(&path).doing(name)? } else { String::new() };
        let new = apply(&hunk[1..], &old).doing(name)?;
        // Writing through the link would change the real file.
        if path.is_symlink() {
            fs::remove_file(&path).doing(name)?;
        }
        fs::write(&path, new).doing(name)?;
    }
    Ok(changed)
}

/// Adds the `+` lines of a hunk where its other lines occur. Without other lines, it creates the file.
fn apply(hunk: &[&str], old: &str) -> Result<String> {
    let unmarked = |line: &&str| format!("{}\n", line.get(1..).unwrap_or_default());
    let context: String = hunk.iter().filter(|line| !line.starts_with('+')).map(unmarked).collect();
    match old.matches(&context).count() {
        1 => Ok(old.replacen(&context, &hunk.iter().map(unmarked).collect::<String>(), 1)),
        count => Err(Failure::new(format!(
            "these lines of a recipe occur {count} times instead of once; update CONTRIBUTING.md:\n{context}"
        ))),
    }
}

/// Builds the changed server into `work`, reusing the intermediate files of the real build.
fn build(work: &Path, changed: &BTreeSet<String>) -> Result<()> {
    // Selecting a test target enables the same features as `cargo xtask test`, so no dependency is compiled again.
    let cargo = || Cmd::cargo(["build", "--locked", "--workspace", "--test", "tables", "--bin", "etcd"]);
    // Whatever both trees share must be compiled from the real one, because the copy is deleted afterwards.
    cargo().args(["--bin", "etcdctl"]).args(quick_build_flags()).run()?;
    let mut cargo = cargo()
        .args([Path::new("--manifest-path"), &work.join("tree/Cargo.toml"), Path::new("--target-dir"), work])
        .env("CARGO_BUILD_BUILD_DIR", &target_dir().to_string_lossy());
    // Cargo would take a changed crate for the original and overwrite its files. A profile setting of its own gives
    // it, and the crates that depend on it, other file names.
    for package in changed {
        cargo = cargo.args(["--config", &format!("profile.dev.package.{package}.codegen-units=255")]);
    }
    cargo.run()
}

/// Runs the commands on free ports, so that they cannot reach a member that the developer has running.
fn run_session(console: &[&str], work: &Path) -> Result<()> {
    let [client, peer] = free_addresses().doing("find free ports")?;
    let mut commands = console.iter().filter_map(|line| line.strip_prefix("$ "));
    let start = commands.next().ok_or_else(|| Failure::new("the recipes have no commands"))?;
    let [changed, real] = [work, &target_dir()].map(|dir| dir.join("debug").display().to_string());
    let path = format!("{changed}:{real}:{}", std::env::var("PATH").unwrap_or_default());
    let script = commands.collect::<Vec<_>>().join("\n").replace("localhost:2379", &client);
    let script = format!(
        "unset ${{!ETCDCTL_@}}; export ETCDCTL_ENDPOINTS={client}\n\
         until etcdctl endpoint health; do sleep 0.2; done\n{script}"
    );

    let log = work.join("etcd.log");
    let mut member = Command::new("bash")
        .arg("-c")
        .arg(format!(
            "unset ${{!ETCD_@}}; exec {start} --listen-client-urls http://{client} \
             --advertise-client-urls http://{client} --listen-peer-urls http://{peer}"
        ))
        .env("PATH", &path)
        .current_dir(work)
        .stderr(File::create(&log).doing(log.display())?)
        .spawn()
        .doing(start)?;
    let output =
        Cmd::new("bash").args(["-ec", &script]).env("PATH", &path).dir(work).within(SESSION_SECONDS).output();
    member.kill().and_then(|()| member.wait()).doing("stop the member")?;
    output.and_then(|output| check_output(console, &output)).doing(format!("the log is in {}", log.display()))
}

fn free_addresses() -> std::io::Result<[String; 2]> {
    let (first, second) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
    Ok([first.local_addr()?.to_string(), second.local_addr()?.to_string()])
}

/// Requires that the output has the lines that the page shows, in the same order.
fn check_output(console: &[&str], output: &str) -> Result<()> {
    let mut lines = output.lines();
    for expected in console.iter().filter(|line| !line.starts_with("$ ")) {
        if !lines.any(|line| line.trim() == expected.trim()) {
            return Err(Failure::new(format!("the commands did not print `{expected}`:\n{output}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{apply, check_output};

    #[test]
    fn a_hunk_needs_context_that_occurs_once() {
        assert_eq!(apply(&[" b", "+c"], "a\nb\nd\n").unwrap(), "a\nb\nc\nd\n");
        assert_eq!(apply(&["+a", "+"], "").unwrap(), "a\n\n");
        for old in ["a\n", "b\nb\n"] {
            assert!(apply(&[" b", "+c"], old).is_err(), "{old}");
        }
        assert!(apply(&["+a"], "an existing file\n").is_err());
    }

    #[test]
    fn output_must_have_the_shown_lines_in_order() {
        let console = ["$ first", "401", "$ second", "200"];
        assert!(check_output(&console, "401\nmore\n200\n").is_ok());
        assert!(check_output(&console, "200\n401\n").is_err());
        assert!(check_output(&console, "200\n200\n").is_err());
    }
}
