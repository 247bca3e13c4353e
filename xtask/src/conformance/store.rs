//! Keeps the result of every attempt in `target/conformance/PROJECT-RELEASE-HASH`, so that a run can resume.
//!
//! The hash covers the binaries and the files that configure a test. A result appears by
//! a rename, so an interrupted attempt leaves none.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::outcome::{Case, Verdict};
use super::project::Project;
use super::suites::Test;
use super::{LAST_RELEASE, kubernetes, sandbox};
use crate::dist::PROGRAMS;
use crate::peers;
use crate::shell::{Cmd, Doing, Failure, Result, root, target_dir};

pub(super) struct Store(PathBuf);

impl Store {
    /// Copies the binaries, so that a build during the run cannot replace them.
    pub(super) fn open(project: Project, binaries: &Path) -> Result<Store> {
        let mut programs: Vec<_> = PROGRAMS.iter().map(|name| (*name, binaries.join(name))).collect();
        let configuration: &[&str] = match project {
            Project::Etcd => {
                peers::ensure(LAST_RELEASE)?;
                programs.push(("etcd-last-release", peers::folder(LAST_RELEASE)?.join("etcd")));
                &[sandbox::SCRIPT, sandbox::CONFIG]
            }
            Project::Kubernetes => &[sandbox::SCRIPT, kubernetes::TEST_SERVER, kubernetes::EMBED],
        };
        if let Some((_, path)) = programs.iter().find(|(_, path)| !path.is_file()) {
            return Err(Failure::new(format!("{} is missing", path.display())));
        }
        let sums = Cmd::new("bash")
            .args(["-o", "pipefail", "-c", r#"cat "$@" | sha256sum"#, "bash"])
            .args(programs.iter().map(|(_, path)| path))
            .args(configuration.iter().map(|path| root().join(path)))
            .output()?;
        let name = format!("{}-{}-{sums:.16}", project.name(), project.release());
        let store = Store(target_dir().join("conformance").join(name));
        if !store.binaries().exists() {
            let partial = store.0.join("bin.partial");
            std::fs::create_dir_all(&partial).doing(partial.display())?;
            for (name, path) in &programs {
                std::fs::copy(path, partial.join(name)).doing(path.display())?;
            }
            std::fs::rename(&partial, store.binaries()).doing(partial.display())?;
        }
        Ok(store)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.0
    }

    pub(super) fn binaries(&self) -> PathBuf {
        self.0.join("bin")
    }

    fn attempt(&self, test: &Test, attempt: u32) -> PathBuf {
        self.0.join(format!("{test}/{attempt}"))
    }

    /// An empty directory for the log and the reports of an attempt.
    pub(super) fn evidence(&self, test: &Test, attempt: u32) -> Result<PathBuf> {
        let dir = self.attempt(test, attempt);
        remove(&dir)?;
        std::fs::create_dir_all(&dir).doing(dir.display())?;
        Ok(dir)
    }

    /// Keeps the evidence only of a failure.
    pub(super) fn save(&self, test: &Test, attempt: u32, cases: &[Case]) -> Result<()> {
        let dir = self.attempt(test, attempt);
        let line = |case: &Case| format!("{}\t{}\t{}\n", case.verdict.name(), case.name, case.message);
        let partial = dir.with_extension("partial");
        std::fs::write(&partial, cases.iter().map(line).collect::<String>())
            .and_then(|()| std::fs::rename(&partial, dir.with_extension("tsv")))
            .doing(partial.display())?;
        if Verdict::of(cases) == Verdict::Fail { Ok(()) } else { remove(&dir) }
    }

    pub(super) fn load(&self, test: &Test, attempt: u32) -> Result<Option<Vec<Case>>> {
        let path = self.attempt(test, attempt).with_extension("tsv");
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.doing(path.display())?,
        };
        let case = |line: &str| {
            let (verdict, rest) = line.split_once('\t')?;
            let (name, message) = rest.split_once('\t')?;
            Some(Case::new(name, Verdict::parse(verdict)?, message))
        };
        let cases = text.lines().map(case).collect::<Option<Vec<_>>>().filter(|cases| !cases.is_empty());
        cases.map(Some).ok_or_else(|| Failure::new(format!("{} is corrupt; delete it", path.display())))
    }

    pub(super) fn forget(&self, test: &Test) -> Result<()> {
        remove(&self.0.join(test.to_string()))
    }
}

fn remove(dir: &Path) -> Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.doing(dir.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::outcome::tests::test;
    use super::*;

    #[test]
    fn only_finished_attempts_are_loaded_and_only_failures_keep_their_logs() {
        let store = Store(std::env::temp_dir().join(format!("xtask-store-{}", std::process::id())));
        let test = test("e2e/TestA");
        let failed =
            vec![Case::new("TestA/x", Verdict::Fail, "a\tb"), Case::new("TestA/y", Verdict::Skip, "")];
        let first = store.evidence(&test, 1).unwrap();
        assert_eq!(store.load(&test, 1).unwrap(), None);
        store.save(&test, 1, &failed).unwrap();
        let second = store.evidence(&test, 2).unwrap();
        store.save(&test, 2, &[Case::new("TestA", Verdict::Pass, "")]).unwrap();
        assert_eq!(store.load(&test, 1).unwrap(), Some(failed));
        assert!(first.exists() && !second.exists());

        std::fs::write(second.with_extension("tsv"), "").unwrap();
        assert!(store.load(&test, 2).is_err());
        store.forget(&test).unwrap();
        assert_eq!(store.load(&test, 1).unwrap(), None);
        remove(store.dir()).unwrap();
    }
}
