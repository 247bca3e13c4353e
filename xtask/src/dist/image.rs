//! The container image, as a file that `docker load`, `podman load` and `ctr images import` read.
//!
//! It is an OCI layout that also has the list of images that `docker load` needs. Its content is like that of
//! etcd's own image: the programs in `/usr/local/bin`, CA certificates, no shell, `etcd` as the command.

use std::path::{Path, PathBuf};

use super::release::Release;
use super::{PROGRAMS, copy, empty_directory, read, write};
use crate::shell::{Cmd, Doing, Failure, Result};

const BLOBS: &str = "blobs/sha256";

/// Files that the programs look for.
const FILES: [(&str, &str); 3] = [
    ("etc/passwd", "root:x:0:0:root:/:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/:/sbin/nologin\n"),
    ("etc/group", "root:x:0:\nnonroot:x:65532:\n"),
    ("etc/nsswitch.conf", "hosts: files dns\n"),
];

/// Mozilla's root certificates, as Debian's `ca-certificates` package installs them.
const MOZILLA_ROOTS: &str = "/usr/share/ca-certificates/mozilla";
/// The bundles of other distributions.
const SYSTEM_BUNDLES: [&str; 3] =
    ["/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem", "/etc/ssl/certs/ca-certificates.crt"];

/// A file of the image, which is named after its digest.
struct Blob {
    digest: String,
    bytes: u64,
}

impl Blob {
    /// Its OCI descriptor. `more` has further fields, each after a comma.
    fn descriptor(&self, kind: &str, more: &str) -> String {
        let Blob { digest, bytes } = self;
        format!(
            r#"{{"mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:{digest}","size":{bytes}{more}}}"#
        )
    }
}

/// The image of one architecture.
struct Image {
    manifest: Blob,
    config: Blob,
    layer: Blob,
}

/// The file `NAME.image.tar`. It has a single tag, because skopeo rejects an archive with several unless one is named.
pub(super) struct Archive {
    pub(super) name: String,
    pub(super) tag: String,
}

/// Makes archives of one image from the directories of these releases in `built`. Versions of Docker that do not read OCI
/// layouts load only the first release.
pub(super) fn make(built: &Path, archives: &[Archive], releases: &[Release]) -> Result<Vec<PathBuf>> {
    let work = built.join("image");
    empty_directory(&work)?;
    let layout = work.join("layout");
    let blobs = layout.join(BLOBS);
    std::fs::create_dir_all(&blobs).doing(blobs.display())?;
    let images =
        releases.iter().map(|release| add_image(&work, &blobs, &built.join(release.name()), release));
    let images = images.collect::<Result<Vec<Image>>>()?;
    let mut made = Vec::new();
    for Archive { name, tag } in archives {
        write_lists(&layout, tag, &images, releases)?;
        let file = built.join(format!("{name}.image.tar"));
        tar(&layout, &file, &releases[0].seconds, &["blobs", "index.json", "manifest.json", "oci-layout"])?;
        made.push(file);
    }
    std::fs::remove_dir_all(&work).doing(work.display())?;
    Ok(made)
}

/// Writes the files that give the image its name.
fn write_lists(layout: &Path, tag: &str, images: &[Image], releases: &[Release]) -> Result<()> {
    let blobs = layout.join(BLOBS);
    let names = format!(
        r#","annotations":{{"io.containerd.image.name":"docker.io/mainstay/etcd:{tag}","org.opencontainers.image.ref.name":"{tag}"}}"#
    );
    let top = if let [image] = images {
        image.manifest.descriptor("manifest.v1+json", &names)
    } else {
        let entries = images.iter().zip(releases).map(|(image, release)| {
            let platform =
                format!(r#","platform":{{"architecture":"{}","os":"linux"}}"#, release.target.architecture);
            image.manifest.descriptor("manifest.v1+json", &platform)
        });
        store_text(&index(&entries.collect::<Vec<_>>()), &blobs)?.descriptor("index.v1+json", &names)
    };
    write(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    write(&layout.join("index.json"), &index(&[top]))?;
    let list = format!(
        r#"[{{"Config":"blobs/sha256/{}","RepoTags":["mainstay/etcd:{tag}"],"Layers":["blobs/sha256/{}"]}}]"#,
        images[0].config.digest, images[0].layer.digest
    );
    write(&layout.join("manifest.json"), &list)
}

fn index(descriptors: &[String]) -> String {
    let manifests = descriptors.join(",");
    format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[{manifests}]}}"#
    )
}

/// Stores the blobs of an image with the binaries in `folder`.
fn add_image(work: &Path, blobs: &Path, folder: &Path, release: &Release) -> Result<Image> {
    let (root, seconds) = (work.join(release.target.architecture), &release.seconds);
    for dir in ["usr/local/bin", "etc", "tmp", "var/etcd", "var/lib/etcd"] {
        std::fs::create_dir_all(root.join(dir)).doing(dir)?;
    }
    for program in PROGRAMS {
        copy(&folder.join(program), &root.join("usr/local/bin").join(program))?;
        add_libraries(&folder.join(program), &root)?;
    }
    for (path, text) in FILES {
        write(&root.join(path), text)?;
    }
    write(&root.join("etc/ssl/certs/ca-certificates.crt"), &ca_certificates()?)?;
    // The umask of the build must not keep a container user other than root from reading them.
    Cmd::new("chmod").dir(&root).args(["-R", "u=rwX,go=rX", "."]).run()?;
    Cmd::new("chmod").dir(&root).args(["1777", "tmp"]).run()?;

    let layer = work.join("layer.tar");
    tar(&root, &layer, seconds, &["."])?;
    let content = sum(&layer)?;
    Cmd::new("gzip").dir(work).args([release.purpose.gzip_flags(), "layer.tar"]).run()?;
    describe(blobs, &content, store(&work.join("layer.tar.gz"), blobs)?, release)
}

/// Binaries from `dist --binaries` may be linked dynamically. For the static ones of a release, `ldd` fails.
fn add_libraries(binary: &Path, root: &Path) -> Result<()> {
    let (is_dynamic, listing) = Cmd::new("ldd").args([binary]).whole_output()?;
    if is_dynamic {
        for library in listing.split_whitespace().filter(|word| word.starts_with('/')) {
            copy(Path::new(library), &root.join(library.trim_start_matches('/')))?;
        }
    }
    Ok(())
}

/// The certificates that the image trusts. Mozilla's list is preferred to the system's bundle, which also contains the
/// private CAs of the machine that builds the release.
fn ca_certificates() -> Result<String> {
    let files = if let Some(chosen) = std::env::var_os("IMAGE_CA_BUNDLE") {
        vec![PathBuf::from(chosen)]
    } else if let Ok(entries) = std::fs::read_dir(MOZILLA_ROOTS) {
        let paths = entries.map(|entry| entry.map(|entry| entry.path()).doing(MOZILLA_ROOTS));
        let mut paths = paths.collect::<Result<Vec<_>>>()?;
        paths.sort();
        paths
    } else {
        let bundle = SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists());
        if let Some(bundle) = &bundle {
            eprintln!(
                "The image trusts every CA in {}. IMAGE_CA_BUNDLE selects another file.",
                bundle.display()
            );
        }
        bundle.into_iter().collect()
    };
    let mut bundle = String::new();
    for file in files {
        bundle += read(&file)?.trim_end();
        bundle.push('\n');
    }
    if !bundle.contains("-----BEGIN CERTIFICATE-----") {
        let advice = "install ca-certificates, or set IMAGE_CA_BUNDLE to a PEM file";
        return Err(Failure::new(format!("found no CA certificates for the image: {advice}")));
    }
    Ok(bundle)
}

/// Stores the configuration and the manifest of a layer.
fn describe(blobs: &Path, content: &str, layer: Blob, release: &Release) -> Result<Image> {
    let (processor, words) = (release.target.architecture, &release.time);
    let config = format!(
        r#"{{"architecture":"{processor}","os":"linux","created":"{words}","config":{{"Env":["PATH=/usr/local/bin:/usr/bin:/bin"],"Cmd":["/usr/local/bin/etcd"],"WorkingDir":"/","ExposedPorts":{{"2379/tcp":{{}},"2380/tcp":{{}}}}}},"rootfs":{{"type":"layers","diff_ids":["sha256:{content}"]}},"history":[{{"created":"{words}","created_by":"cargo xtask dist"}}]}}"#
    );
    let config = store_text(&config, blobs)?;
    let manifest = format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{},"layers":[{}]}}"#,
        config.descriptor("config.v1+json", ""),
        layer.descriptor("layer.v1.tar+gzip", "")
    );
    Ok(Image { manifest: store_text(&manifest, blobs)?, config, layer })
}

fn store_text(text: &str, blobs: &Path) -> Result<Blob> {
    let path = blobs.join("new");
    write(&path, text)?;
    store(&path, blobs)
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
