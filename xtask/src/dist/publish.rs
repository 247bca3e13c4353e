//! `cargo xtask release`: the steps that turn a version tag into a published release. See docs/internals/releasing.md.
//!
//! `build` and `pack` fill `target/publish`. Every later step first verifies the checksums there, and rebuilds none of
//! its files, so what is published is what was tested.

use std::path::{Path, PathBuf};

use super::registry::Registry;
use super::release::{MAINSTAY, Release};
use super::target::TARGETS;
use super::{Target, copy, copy_tree, empty_directory, image, read, write, write_checksums};
use crate::shell::{Cmd, Doing, Failure, Result, root, target_dir};
use crate::test::DIST_DIR;

const TAG_PREFIX: &str = "mainstay-v";
const CHART: &str = "deploy/helm/mainstay";
/// The suites that run on the files of a release. CI runs the others on the same commit.
const SUITES: [&str; 5] = ["e2e/packages", "e2e/tarball", "e2e/cluster", "e2e/start_stop", "e2e/leader_ends"];

pub(crate) fn run(step: &str, tag: &str, registry: &str) -> Result<()> {
    let publication = Publication {
        version: version_of(tag)?,
        registry: Registry::parse(registry)?,
        release: Release::of_checkout(Target::host()?)?,
        directory: target_dir().join("publish"),
    };
    match step {
        "build" => publication.build(),
        "pack" => publication.pack(),
        "test" => publication.test(),
        "push" => publication.push(),
        "upload" => publication.upload(),
        _ => Err(Failure::new(format!("{step} is not a step: use build, pack, test, push or upload"))),
    }
}

/// An image tag cannot contain `+`, so a version has no build metadata.
fn version_of(tag: &str) -> Result<&str> {
    let is_valid = |version: &&str| {
        let (numbers, suffix) = version.split_once('-').unwrap_or((version, "0"));
        let consists_of = |text: &str, class: fn(&u8) -> bool| {
            text.split('.').all(|part| !part.is_empty() && part.as_bytes().iter().all(class))
        };
        numbers.split('.').count() == 3
            && consists_of(numbers, u8::is_ascii_digit)
            && consists_of(suffix, u8::is_ascii_alphanumeric)
    };
    tag.strip_prefix(TAG_PREFIX).filter(is_valid).ok_or_else(|| {
        Failure::new(format!(
            "{tag:?} is not a release tag, such as {TAG_PREFIX}1.2.3 or {TAG_PREFIX}1.2.3-rc.1"
        ))
    })
}

/// The names of the files in `SHA256SUMS`, if all of them are unchanged.
fn verified_files(directory: &Path) -> Result<Vec<String>> {
    let sums = read(&directory.join("SHA256SUMS")).doing("build the release first")?;
    let check = Cmd::new("sha256sum").dir(directory).args(["--check", "--strict", "--quiet", "SHA256SUMS"]);
    check.run().doing("a file has changed, so build and test the release again")?;
    Ok(sums.lines().filter_map(|line| Some(line.split_once("  ")?.1.to_owned())).collect())
}

struct Publication<'a> {
    version: &'a str,
    registry: Registry,
    release: Release,
    directory: PathBuf,
}

impl Publication<'_> {
    fn tag(&self) -> String {
        format!("{TAG_PREFIX}{}", self.version)
    }

    fn is_prerelease(&self) -> bool {
        self.version.contains('-')
    }

    fn chart(&self) -> PathBuf {
        self.directory.join(format!("mainstay-{}.tgz", self.version))
    }

    fn provenance(&self) -> PathBuf {
        self.directory.join("provenance.intoto.json")
    }

    /// The arguments of the steps, as the provenance records them.
    fn parameters(&self) -> String {
        format!(r#"{{"tag":"{}","imageRepository":"{}"}}"#, self.tag(), self.registry.image_repository())
    }

    /// The architecture that is cross-compiled.
    fn other_target(&self) -> Target {
        TARGETS[usize::from(self.release.target == TARGETS[0])]
    }

    fn build(&self) -> Result<()> {
        let version = self.version;
        let chart = read(&root().join(CHART).join("Chart.yaml"))?;
        if version != MAINSTAY || !chart.contains(&format!("\nversion: {version}\n")) {
            return Err(Failure::new(format!(
                "set the version to {version} in Cargo.toml and {CHART}/Chart.yaml, or correct the tag"
            )));
        }
        if !Cmd::new("git").args(["status", "--porcelain"]).output()?.is_empty() {
            return Err(Failure::new(
                "the checkout has uncommitted changes: build a release from a fresh clone",
            ));
        }
        super::run(self.other_target())?;
        self.pack()
    }

    fn pack(&self) -> Result<()> {
        let built = target_dir().join("dist");
        let names = verified_files(&built)?;
        empty_directory(&self.directory)?;
        let mut files = Vec::new();
        for name in names {
            // GitHub would rename the packages of a pre-release, and they would no longer match the checksums.
            let file = self.directory.join(name.replace('~', "."));
            copy(&built.join(name), &file)?;
            files.push(file);
        }
        self.package_chart()?;
        files.push(self.chart());
        self.write_provenance(&files)?;
        files.push(self.provenance());
        write_checksums(&self.directory, &files)
    }

    /// The image is named in annotations, because `helm upgrade --reuse-values` would keep the previous default values.
    fn package_chart(&self) -> Result<()> {
        let source = self.directory.join("mainstay");
        copy_tree(&root().join(CHART), &source)?;
        let annotations = format!(
            "annotations:\n  mainstay/image-repository: \"{}\"\n  mainstay/image-tag: \"{}\"\n",
            self.registry.image_repository(),
            self.release.own_tag(self.version)
        );
        let metadata = source.join("Chart.yaml");
        write(&metadata, &(read(&metadata)? + &annotations))?;
        Cmd::new("helm")
            .dir(&self.directory)
            .args(["package", "mainstay", "--version", self.version])
            .run()?;
        std::fs::remove_dir_all(&source).doing(source.display())
    }

    /// Writes an in-toto statement with a SLSA 1.0 predicate. Only the workflow can sign the files.
    fn write_provenance(&self, files: &[PathBuf]) -> Result<()> {
        let subjects = files.iter().map(|file| {
            let name = file.file_name().unwrap_or_default().display();
            Ok(format!(r#"{{"name":"{name}","digest":{{"sha256":"{}"}}}}"#, image::sum(file)?))
        });
        let statement = format!(
            r#"{{"_type":"https://in-toto.io/Statement/v1","subject":[{}],"predicateType":"https://slsa.dev/provenance/v1","predicate":{{"buildDefinition":{{"buildType":"urn:mainstay:release:v1","externalParameters":{},"resolvedDependencies":[{{"name":"source","digest":{{"gitCommit":"{}"}}}}]}},"runDetails":{{"builder":{{"id":"urn:mainstay:xtask"}}}}}}}}"#,
            subjects.collect::<Result<Vec<_>>>()?.join(","),
            self.parameters(),
            Cmd::new("git").args(["rev-parse", "HEAD"]).output()?.trim()
        );
        write(&self.provenance(), &(statement + "\n"))
    }

    /// The names of the files, if they are unchanged and belong to this tag and registry.
    fn verify(&self) -> Result<Vec<String>> {
        let names = verified_files(&self.directory)?;
        if !read(&self.provenance())?.contains(&self.parameters()) {
            return Err(Failure::new(format!(
                "{} was built for another tag or registry: correct the arguments, or build it again",
                self.directory.display()
            )));
        }
        Ok(names)
    }

    fn test(&self) -> Result<()> {
        // The suites select files by patterns, which must match one architecture only.
        let (native, other) = (target_dir().join("publish-test"), self.other_target());
        let excluded = [other.architecture, other.machine, "-linux.image.tar"];
        empty_directory(&native)?;
        for name in self.verify()?.iter().filter(|name| !excluded.iter().any(|part| name.contains(part))) {
            copy(&self.directory.join(name), &native.join(name))?;
        }
        Cmd::new("tar").dir(&native).args(["-xf", &format!("{}.tar.gz", self.release.name())]).run()?;
        Cmd::cargo(["xtask", "test"])
            .args(SUITES)
            .env("CI", "true")
            .env(DIST_DIR, &native.to_string_lossy())
            .env("MAINSTAY_BIN_DIR", &native.join(self.release.name()).to_string_lossy())
            .run()?;
        Cmd::new(root().join("tests/arm64.sh")).args([&self.directory]).run()
    }

    /// The image comes first, so that no chart names an image that is missing.
    fn push(&self) -> Result<()> {
        let is_image = |name: &String| name.starts_with(TAG_PREFIX) && name.ends_with(".image.tar");
        let name = self.verify()?.into_iter().find(is_image);
        let image = self
            .directory
            .join(name.ok_or_else(|| Failure::new("the release has no image: build it again"))?);
        let own_tag = self.release.own_tag(self.version);
        self.registry.check_unchanged(&image, &own_tag)?;
        self.registry.push_image(&image, &own_tag)?;
        self.registry.push_chart(&self.chart())?;
        if self.is_prerelease() {
            Ok(())
        } else {
            self.registry.push_image(&image, &self.release.shared_tag())
        }
    }

    /// `gh` keeps the release a draft until all files are uploaded.
    fn upload(&self) -> Result<()> {
        let version = self.version;
        let notes = format!(
            "Compatible with etcd {}.\n\n- Image: `{}:{}`\n- Chart: `{}/mainstay`, version {version}\n",
            self.release.tracked,
            self.registry.image_repository(),
            self.release.own_tag(version),
            self.registry.charts()
        );
        Cmd::new("gh")
            .args(["release", "create", &self.tag(), "--verify-tag", "--notes", &notes])
            .args([format!("--title=Mainstay {version}"), format!("--prerelease={}", self.is_prerelease())])
            .args(self.verify()?.iter().map(|name| self.directory.join(name)))
            .args([self.directory.join("SHA256SUMS")])
            .run()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_names_a_version_that_fits_in_an_image_tag() {
        for version in [MAINSTAY, "1.20.3-rc.1"] {
            assert_eq!(version_of(&format!("mainstay-v{version}")).unwrap(), version);
        }
        for version in ["", "1.2", "1.2.x", "1.2.3-", "1.2.3+a", "1.2.3-a/b"] {
            assert!(version_of(&format!("mainstay-v{version}")).is_err(), "{version}");
        }
        assert!(version_of("v3.7.5").is_err());
    }
}
