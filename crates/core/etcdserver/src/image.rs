//! Finds relative data and WAL directories in the container image.
//!
//! Upstream's image runs in `/var/lib/etcd`, and Mainstay's in `/`, so a member's data may be below either. Nothing is
//! moved or deleted, and no other relative path is affected.

use std::path::{Component, Path, PathBuf};

use disk::Disk;

/// The working directory of upstream's image, relative to that of ours.
const UPSTREAM: &str = "var/lib/etcd";

/// Redirects relative directories to upstream's working directory, if the process runs in the root of the image and
/// their data is there. Returns the directories there that have data and are not used.
pub fn locate(disk: &dyn Disk, data_dir: &mut PathBuf, wal_dir: Option<&mut PathBuf>) -> Vec<PathBuf> {
    // A working directory that has been deleted contains no data.
    std::path::absolute(".").map_or_else(|_| Vec::new(), |root| locate_in(disk, &root, data_dir, wal_dir))
}

/// A relative directory, and which of its two locations have data.
struct Candidate<'a> {
    path: &'a mut PathBuf,
    in_root: bool,
    in_upstream: bool,
}

fn locate_in(
    disk: &dyn Disk,
    root: &Path,
    data_dir: &mut PathBuf,
    wal_dir: Option<&mut PathBuf>,
) -> Vec<PathBuf> {
    let upstream = root.join(UPSTREAM);
    // The root of a host may have that directory too, but it also has a distribution.
    if !matches!(disk.metadata(&upstream), Ok(Some(_))) || may_exist(disk, &root.join("etc/os-release")) {
        return Vec::new();
    }
    let directories = [(Some(data_dir), has_member as fn(&dyn Disk, &Path) -> bool), (wal_dir, has_wal)];
    let candidates = directories.into_iter().filter_map(|(path, has_data)| {
        let path = path.filter(|path| path.is_relative())?;
        let [in_root, in_upstream] = [root, &upstream].map(|base| has_data(disk, &base.join(&*path)));
        Some(Candidate { path, in_root, in_upstream })
    });
    let candidates: Vec<Candidate<'_>> = candidates.collect();
    // With two members, both directories stay: the database of one must not be opened with the WAL of the other.
    if candidates.iter().any(|it| it.in_root && it.in_upstream) {
        let unused = candidates.iter().filter(|it| it.in_upstream);
        return unused.map(|it| Path::new(UPSTREAM).join(&*it.path)).collect();
    }
    // Another directory can look like the image, such as one with an extracted backup.
    let may_place_new = root == Path::new("/") && !candidates.iter().any(|it| it.in_root);
    for Candidate { path, in_upstream, .. } in candidates {
        // A new directory belongs on a volume. If its first component is in the root, one was mounted for it.
        let first = path.components().find(|component| *component != Component::CurDir);
        let is_mounted = first.is_some_and(|first| may_exist(disk, &root.join(first)));
        if in_upstream || (may_place_new && !is_mounted) {
            *path = Path::new(UPSTREAM).join(&*path);
        }
    }
    Vec::new()
}

/// An unreadable location is assumed to have data. Opening it then reports the error, instead of starting an empty store.
fn may_exist(disk: &dyn Disk, path: &Path) -> bool {
    !matches!(disk.metadata(path), Ok(None))
}

fn may_contain(disk: &dyn Disk, dir: &Path, suffix: &str) -> bool {
    may_exist(disk, dir)
        && disk.read_dir(dir).ok().is_none_or(|names| names.iter().any(|name| name.ends_with(suffix)))
}

fn has_member(disk: &dyn Disk, data_dir: &Path) -> bool {
    may_contain(disk, &data_dir.join("member"), "")
}

fn has_wal(disk: &dyn Disk, wal_dir: &Path) -> bool {
    may_contain(disk, wal_dir, ".wal")
}

#[cfg(test)]
mod tests {
    use disk::mem::MemDisk;

    use super::*;

    /// The data directory, the WAL directory and the unused ones. `U` stands for upstream's working directory.
    fn located(existing: &str, data_dir: &str) -> String {
        located_in("/", existing, data_dir)
    }

    fn located_in(root: &str, existing: &str, data_dir: &str) -> String {
        let (disk, root) = (MemDisk::new(), Path::new(root));
        for path in existing.replace('U', UPSTREAM).split(' ') {
            disk.create_dir_all(&root.join(path), 0o700).unwrap();
        }
        let (mut data_dir, mut wal_dir) = (PathBuf::from(data_dir), PathBuf::from("w"));
        let unused = locate_in(&disk, root, &mut data_dir, Some(&mut wal_dir));
        let all = [data_dir, wal_dir].into_iter().chain(unused).map(|path| path.display().to_string());
        all.collect::<Vec<_>>().join(" ").replace(UPSTREAM, "U")
    }

    #[test]
    fn the_location_with_data_is_used() {
        assert_eq!(located("U/d/member/snap U/w/0.wal d/member w/lost+found", "d"), "U/d U/w");
        assert_eq!(located("d/member/snap w/0.wal U/d U/w", "d"), "d w");
        assert_eq!(located("d/member/snap U/w/0.wal", "d"), "d U/w");
        assert_eq!(located("U/member/snap U/w/0.wal", "."), "U/. U/w");
        assert_eq!(located("U/d/member/snap U/w/0.wal", "/d"), "/d U/w");
    }

    #[test]
    fn of_two_members_the_one_in_the_root_is_used() {
        assert_eq!(located("d/member/snap U/d/member/snap U/w/0.wal", "d"), "d w U/d U/w");
    }

    #[test]
    fn a_new_member_is_placed_on_a_volume() {
        assert_eq!(located("U", "d"), "U/d U/w");
        assert_eq!(located("U volume w", "./volume/d"), "./volume/d w");
    }

    #[test]
    fn nothing_changes_outside_the_image() {
        assert_eq!(located("U/d/member/snap etc/os-release", "d"), "d w");
        assert_eq!(located("other", "d"), "d w");
        assert_eq!(located_in("/backup", "U/member/snap", "d"), "d w");
    }
}
