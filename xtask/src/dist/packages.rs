//! Packages for Debian and for Red Hat, made from the same files: programs, unit, manual pages, completions,
//! documents, and rules and a dashboard for monitoring. Their scripts are in `deploy/package`.

use std::path::{Path, PathBuf};

use super::release::{EPOCH, Release, upstream_version};
use super::{PROGRAMS, copy, copy_tree, manual};
use crate::shell::{Cmd, Doing, Failure, Result, root};

const NAME: &str = "mainstay-etcd";
const SUMMARY: &str = "distributed and reliable key-value store, a drop-in for etcd";
/// Shells, and where each looks for completions of a program.
const SHELLS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/PROGRAM"),
    ("zsh", "usr/share/zsh/vendor-completions/_PROGRAM"),
    ("fish", "usr/share/fish/vendor_completions.d/PROGRAM.fish"),
];

/// Makes both packages from the programs in `folder`. Without `rpmbuild` the one for Red Hat is left out; in
/// CI that is an error.
pub(super) fn make(built: &Path, folder: &Path, release: &Release) -> Result<Vec<PathBuf>> {
    let work = built.join("packages");
    if work.exists() {
        std::fs::remove_dir_all(&work).doing(work.display())?;
    }
    let tree = work.join("tree");
    lay_out(folder, &tree)?;
    let mut made = Vec::new();
    if has("dpkg-deb", "dpkg")? {
        made.push(deb(built, &work, &tree, release)?);
    }
    if has("rpmbuild", "rpm")? {
        made.push(rpm(built, &work, &tree, release)?);
    }
    std::fs::remove_dir_all(&work).doing(work.display())?;
    Ok(made)
}

/// Whether a program is there. Without it there is one package less, but not in CI, which tests them all.
fn has(program: &str, package: &str) -> Result<bool> {
    let is_there = Cmd::new(program).args(["--version"]).output().is_ok();
    if !is_there && std::env::var_os("CI").is_some_and(|ci| ci == "true") {
        return Err(Failure::new(format!("{program} is missing; Debian has it in the package {package}")));
    }
    if !is_there {
        eprintln!("{program} is not installed, so there is no package for it");
    }
    Ok(is_there)
}

fn lay_out(folder: &Path, tree: &Path) -> Result<()> {
    let put = |from: PathBuf, to: &str| {
        let to = tree.join(to);
        let parent = to.parent().expect("it lies in the tree");
        std::fs::create_dir_all(parent).doing(parent.display())?;
        copy(&from, &to)
    };
    for program in PROGRAMS {
        put(folder.join(program), &format!("usr/bin/{program}"))?;
    }
    let package = root().join("deploy/package");
    put(package.join("etcd.service"), "usr/lib/systemd/system/etcd.service")?;
    put(package.join("etcd.default"), "etc/default/etcd")?;
    for document in ["README.md", "COMPAT.md", "LICENSE"] {
        put(root().join(document), &format!("usr/share/doc/{NAME}/{document}"))?;
    }
    copy_tree(&root().join("docs"), &tree.join(format!("usr/share/doc/{NAME}/docs")))?;
    for part in ["prometheus", "grafana"] {
        copy_tree(&root().join("deploy").join(part), &tree.join(format!("usr/share/{NAME}/{part}")))?;
    }
    let write = |to: String, text: &str| {
        let to = tree.join(to);
        let parent = to.parent().expect("it lies in the tree");
        std::fs::create_dir_all(parent).doing(parent.display())?;
        std::fs::write(&to, text).doing(to.display())
    };
    for program in PROGRAMS {
        write(format!("usr/share/man/man1/{program}.1"), &manual::page(&folder.join(program), program)?)?;
    }
    for program in ["etcdctl", "etcdutl"] {
        for (shell, place) in SHELLS {
            let script = Cmd::new(folder.join(program)).args(["completion", shell]).output()?;
            write(place.replace("PROGRAM", program), &script)?;
        }
    }
    Cmd::new("chmod").args(["-R".as_ref(), "u=rwX,go=rX".as_ref(), tree.as_os_str()]).run()
}

fn deb(built: &Path, work: &Path, tree: &Path, release: &Release) -> Result<PathBuf> {
    let (version, processor) = (release.package_version(), release.architecture);
    let (root_dir, control) = (work.join("deb"), work.join("deb/DEBIAN"));
    copy_tree(tree, &root_dir)?;
    std::fs::create_dir_all(&control).doing(control.display())?;
    let text = format!(
        "Package: {NAME}\nVersion: {EPOCH}:{version}\nArchitecture: {processor}\nSection: net\nPriority: optional\n\
         Maintainer: The Mainstay authors <mainstay@localhost>\nPre-Depends: coreutils, sed, grep\n\
         Provides: etcd, etcd-server, etcd-client\nConflicts: etcd, etcd-server, etcd-client\n\
         Replaces: etcd, etcd-server, etcd-client\nDescription: {SUMMARY}\n \
         The programs etcd, etcdctl and etcdutl. An installed etcd is replaced and its data are copied first;\n \
         /usr/share/doc/{NAME}/docs/install.md tells the way back.\n"
    );
    std::fs::write(control.join("control"), text).doing("control")?;
    std::fs::write(control.join("conffiles"), "/etc/default/etcd\n").doing("conffiles")?;
    for (script, name) in [("before", "preinst"), ("after", "postinst"), ("gone", "prerm")] {
        copy(&root().join("deploy/package").join(script), &control.join(name))?;
    }
    Cmd::new("chmod").dir(&control).args(["755", "preinst", "postinst", "prerm"]).run()?;
    let package = built.join(format!("{NAME}_{version}_{processor}.deb"));
    Cmd::new("dpkg-deb")
        .args(["--root-owner-group".as_ref(), "--build".as_ref(), root_dir.as_os_str(), package.as_os_str()])
        .env("SOURCE_DATE_EPOCH", &release.seconds)
        .run()?;
    Ok(package)
}

fn rpm(built: &Path, work: &Path, tree: &Path, release: &Release) -> Result<PathBuf> {
    let script = |name: &str| {
        let path = root().join("deploy/package").join(name);
        let text = std::fs::read_to_string(&path).doing(path.display())?;
        // rpm adds the interpreter itself, and takes a percent sign for the start of a macro.
        Ok::<_, Failure>(text.replace("#!/bin/sh\n", "").replace('%', "%%"))
    };
    let (version, revision, tracked) = (upstream_version(), &release.revision, &release.tracked);
    let spec = format!(
        "%global debug_package %{{nil}}\n%global __os_install_post %{{nil}}\n%global _build_id_links none\n\
         %global use_source_date_epoch_as_buildtime 1\n%global clamp_mtime_to_source_date_epoch 1\n\
         Name: {NAME}\nEpoch: {EPOCH}\nVersion: {version}\nRelease: {revision}\nSummary: {SUMMARY}\nLicense: Apache-2.0\n\
         Provides: etcd = {tracked}\nConflicts: etcd\nAutoReqProv: no\n\
         %description\nThe programs etcd, etcdctl and etcdutl.\n\
         %install\ncp -a '{}'/. %{{buildroot}}/\n\
         %pre\n{}\n%post\n{}\n%preun\n{}\n\
         %files\n/usr/bin/*\n/usr/lib/systemd/system/etcd.service\n/usr/share/*\n\
         %config(noreplace) /etc/default/etcd\n",
        tree.display(),
        script("before")?,
        script("after")?,
        script("gone")?
    );
    let file = work.join("etcd.spec");
    std::fs::write(&file, spec).doing(file.display())?;
    let define = format!("_topdir {}", work.join("rpm").display());
    Cmd::new("rpmbuild")
        .args(["-bb", "--quiet", "--define", &define])
        .args([&file])
        .env("SOURCE_DATE_EPOCH", &release.seconds)
        .run()?;
    let name = format!("{NAME}-{version}-{revision}.{}.rpm", std::env::consts::ARCH);
    let package = built.join(&name);
    copy(&work.join("rpm/RPMS").join(std::env::consts::ARCH).join(&name), &package)?;
    Ok(package)
}
