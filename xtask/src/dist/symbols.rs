//! Moves the debug symbols out of the binaries of a release, into an archive of their own.
//!
//! ```text
//! .build-id/ab/cdef….debug    found by the build id, once the archive is unpacked in /usr/lib/debug
//! etcd.debug -> .build-id/…   found by the debug link, once it is unpacked beside the binary
//! ```

use std::path::{Path, PathBuf};

use super::release::{MAINSTAY, Release};
use super::{PROGRAMS, Target, archive, copy, empty_directory, packages};
use crate::shell::{Cmd, Doing, Result, root};

/// The C libraries. With debug information, their build scripts would also reserve a register for frame pointers.
const C_LIBRARIES: [&str; 3] = ["libmimalloc-sys", "ring", "zstd-sys"];

/// Makes the `dist` profile keep function names and line numbers. They are not in Cargo.toml, because nothing
/// would strip the binaries of `cargo install --profile dist`.
pub(super) fn cargo_flags() -> Vec<String> {
    let profile = ["strip=false", "debug='line-tables-only'"].map(str::to_owned);
    let libraries = C_LIBRARIES.map(|name| format!("package.{name}.debug=false"));
    profile.iter().chain(&libraries).map(|setting| format!("--config=profile.dist.{setting}")).collect()
}

/// The build id covers the debug information, which therefore must not name the directory of the checkout.
pub(super) fn rustflags() -> [String; 2] {
    ["-Clink-arg=-Wl,--build-id=sha1".to_owned(), format!("--remap-path-prefix={}=.", root().display())]
}

/// Strips the binaries in `folder`, and returns the archive of their symbols, unless they had none.
pub(super) fn split(built: &Path, folder: &Path, release: &Release) -> Result<Option<PathBuf>> {
    let tree = built.join("symbols");
    empty_directory(&tree)?;
    let mut members = Vec::new();
    for program in PROGRAMS {
        let (binary, link) = (folder.join(program), format!("{program}.debug"));
        let headers = Cmd::new("readelf").env("LC_ALL", "C").args(["--wide", "--sections", "--notes"]);
        let headers = headers.args([&binary]).output()?;
        if !headers.contains(" .symtab ") {
            eprintln!("{program} is already stripped, so there are no debug symbols for it");
            continue;
        }
        let file = build_id_path(&headers).unwrap_or_else(|| link.clone());
        // `objcopy --only-keep-debug` would change the offsets of the segments. Debian 12's perf reads them from this
        // file, and would then show the wrong function for every address.
        copy(&binary, &tree.join(&file))?;
        if file != link {
            std::os::unix::fs::symlink(&file, tree.join(&link)).doing(&link)?;
            members.push(file);
        }
        let strip =
            ["--strip-all", "--remove-section=.gnu_debuglink", &format!("--add-gnu-debuglink={link}")];
        objcopy(release.target)?.dir(&tree).args(strip).args([&binary]).run()?;
        members.push(link);
    }
    // Scripts select the tarball of the binaries with `etcd-v*.tar.gz`, which this name must not match.
    let path = built.join(format!("mainstay-v{MAINSTAY}-linux-{}.debug.tar.gz", release.target.architecture));
    if !members.is_empty() {
        packages::normalize_modes(&tree)?;
        archive(&tree, &members, &path, release)?;
    }
    std::fs::remove_dir_all(&tree).doing(tree.display())?;
    Ok((!members.is_empty()).then_some(path))
}

/// The machine's own `objcopy` may not know other architectures. Debian's cross-compiler comes with one that does.
fn objcopy(target: Target) -> Result<Cmd> {
    let prefix =
        if target == Target::host()? { String::new() } else { format!("{}-linux-gnu-", target.machine) };
    Ok(Cmd::new(format!("{prefix}objcopy")))
}

/// Where debuggers look for the symbols of the binary that `readelf` has described, if it has a build id.
fn build_id_path(headers: &str) -> Option<String> {
    let id = headers.split_once("Build ID: ")?.1.split_whitespace().next()?;
    let (directory, file) = id.split_at_checked(2)?;
    Some(format!(".build-id/{directory}/{file}.debug"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbols_are_filed_under_the_build_id() {
        let notes =
            "  GNU  0x00000014\tNT_GNU_BUILD_ID (unique build ID bitstring)\t    Build ID: ab12cd\n\n";
        assert_eq!(build_id_path(notes).as_deref(), Some(".build-id/ab/12cd.debug"));
        assert_eq!(build_id_path("  GNU  0x00000010\tNT_GNU_ABI_TAG\n"), None);
    }
}
