//! The container image, as a file that `docker load`, `podman load` and `ctr images import` read.
//!
//! It is an OCI layout that also has the list of images that `docker load` needs. Its content is like that of
//! etcd's own image: the programs in `/usr/local/bin`, no shell, `etcd` as the command.

use std::path::{Path, PathBuf};

use super::release::Release;
use super::{PROGRAMS, copy};
use crate::shell::{Cmd, Doing, Result};

/// Files that the programs look for.
const FILES: [(&str, &str); 3] = [
    ("etc/passwd", "root:x:0:0:root:/:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/:/sbin/nologin\n"),
    ("etc/group", "root:x:0:\nnonroot:x:65532:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
];

/// A file of the image, which is named after its digest.
struct Blob {
    digest: String,
    bytes: u64,
}

/// Makes `NAME.image.tar` from the binaries in `folder`.
pub(super) fn make(built: &Path, folder: &Path, release: &Release) -> Result<PathBuf> {
    let (name, seconds) = (release.name(), &release.seconds);
    let work = built.join("image");
    if work.exists() {
        std::fs::remove_dir_all(&work).doing(work.display())?;
    }
    let (root, layout) = (work.join("root"), work.join("layout"));
    let blobs = layout.join("blobs/sha256");
    for dir in ["usr/local/bin", "etc", "tmp", "var/etcd", "var/lib/etcd"] {
        std::fs::create_dir_all(root.join(dir)).doing(dir)?;
    }
    std::fs::create_dir_all(&blobs).doing(blobs.display())?;
    for program in PROGRAMS {
        copy(&folder.join(program), &root.join("usr/local/bin").join(program))?;
    }
    for (path, text) in FILES {
        write(&root.join(path), text)?;
    }
    Cmd::new("chmod").dir(&root).args(["1777", "tmp"]).run()?;

    let layer = work.join("layer.tar");
    tar(&root, &layer, seconds, &["."])?;
    let content = sum(&layer)?;
    Cmd::new("gzip").dir(&work).args(["-n9", "layer.tar"]).run()?;
    let layer = store(&work.join("layer.tar.gz"), &blobs)?;

    describe(&work, &layout, &content, &layer, release)?;
    let image = built.join(format!("{name}.image.tar"));
    tar(&layout, &image, seconds, &["blobs", "index.json", "manifest.json", "oci-layout"])?;
    std::fs::remove_dir_all(&work).doing(work.display())?;
    Ok(image)
}

/// Writes the files that describe a layer: configuration, manifest, and the two lists of images.
fn describe(work: &Path, layout: &Path, content: &str, layer: &Blob, release: &Release) -> Result<()> {
    let (processor, words, tag) = (release.architecture, &release.time, format!("v{}", release.tracked));
    let blobs = layout.join("blobs/sha256");
    let config = work.join("config.json");
    write(
        &config,
        &format!(
            r#"{{"architecture":"{processor}","os":"linux","created":"{words}","config":{{"Env":["PATH=/usr/local/bin:/usr/bin:/bin"],"Cmd":["/usr/local/bin/etcd"],"WorkingDir":"/","ExposedPorts":{{"2379/tcp":{{}},"2380/tcp":{{}}}}}},"rootfs":{{"type":"layers","diff_ids":["sha256:{content}"]}},"history":[{{"created":"{words}","created_by":"cargo xtask dist"}}]}}"#
        ),
    )?;
    let config = store(&config, &blobs)?;
    let manifest = work.join("manifest.json");
    let part = |kind: &str, blob: &Blob| {
        let Blob { digest, bytes } = blob;
        format!(
            r#"{{"mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:{digest}","size":{bytes}}}"#
        )
    };
    write(
        &manifest,
        &format!(
            r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{},"layers":[{}]}}"#,
            part("config.v1+json", &config),
            part("layer.v1.tar+gzip", layer)
        ),
    )?;
    let manifest = store(&manifest, &blobs)?;
    write(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    write(
        &layout.join("index.json"),
        &format!(
            r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[{{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"sha256:{}","size":{},"annotations":{{"io.containerd.image.name":"docker.io/mainstay/etcd:{tag}","org.opencontainers.image.ref.name":"{tag}"}}}}]}}"#,
            manifest.digest, manifest.bytes
        ),
    )?;
    write(
        &layout.join("manifest.json"),
        &format!(
            r#"[{{"Config":"blobs/sha256/{}","RepoTags":["mainstay/etcd:{tag}"],"Layers":["blobs/sha256/{}"]}}]"#,
            config.digest, layer.digest
        ),
    )
}

/// Makes a tarball. The same files and the same time give the same bytes.
fn tar(from: &Path, to: &Path, seconds: &str, what: &[&str]) -> Result<()> {
    Cmd::new("tar")
        .dir(from)
        .args([
            "--sort=name",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
            &format!("--mtime=@{seconds}"),
            "-cf",
        ])
        .args([to])
        .args(what)
        .run()
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).doing(path.display())
}

/// The SHA-256 of a file, in hexadecimal.
pub(super) fn sum(path: &Path) -> Result<String> {
    let said = Cmd::new("sha256sum").args([path]).output()?;
    Ok(said.split_whitespace().next().unwrap_or_default().to_owned())
}

/// Moves a file into the layout, where its name is its digest.
fn store(path: &Path, blobs: &Path) -> Result<Blob> {
    let digest = sum(path)?;
    let bytes = std::fs::metadata(path).doing(path.display())?.len();
    let to = blobs.join(&digest);
    std::fs::rename(path, &to).doing(to.display())?;
    Ok(Blob { digest, bytes })
}
