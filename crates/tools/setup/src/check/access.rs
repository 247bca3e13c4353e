//! Whether the user who runs a member can read a file. That is rarely the user who runs the check.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::service::run;

/// Who must be able to read a certificate and its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Reader {
    /// The settings do not show it.
    #[default]
    Unknown,
    /// The user who runs the check.
    Caller,
    /// The user of a service.
    User {
        /// Its name or number.
        name: String,
        /// The groups that its unit names.
        groups: Groups,
    },
}

/// The groups of a service, by name or number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    /// `Group=`, which replaces the user's primary group.
    pub primary: Option<String>,
    /// `SupplementaryGroups=`.
    pub added: Vec<String>,
}

pub(crate) enum Access {
    Granted,
    /// The mode of this file or directory prevents it.
    Denied(PathBuf),
    Unknown(&'static str),
}

pub(crate) fn access(user: &str, groups: &Groups, file: &Path) -> Access {
    let Some((uid, gids)) = ids(user, groups) else {
        return Access::Unknown("the user or a group is not known here");
    };
    if uid == 0 {
        return Access::Granted;
    }
    // A link and its target may be in different directories.
    let paths: Vec<PathBuf> =
        [std::path::absolute(file), file.canonicalize()].into_iter().flatten().collect();
    for path in paths.iter().flat_map(|path| path.ancestors()) {
        // A missing file has an error of its own.
        let Ok(metadata) = path.metadata() else { continue };
        let shift = if metadata.uid() == uid { 6 } else { 3 * u32::from(gids.contains(&metadata.gid())) };
        let needed = if metadata.is_dir() { 0o1 } else { 0o4 };
        if metadata.mode() >> shift & needed == 0 {
            let has_acl = rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0_u8; 0][..]).is_ok();
            return if has_acl { Access::Unknown("an ACL decides") } else { Access::Denied(path.to_owned()) };
        }
    }
    Access::Granted
}

fn ids(user: &str, groups: &Groups) -> Option<(u32, Vec<u32>)> {
    let id = |flag| run("id", &[flag, "--", user]).ok();
    let field =
        |group: &str, at| Some(run("getent", &["group", "--", group]).ok()?.split(':').nth(at)?.to_owned());
    let mut gids: Vec<String> = id("-G")?.split(' ').map(str::to_owned).collect();
    if let Some(group) = &groups.primary {
        let (gid, own, name) = (field(group, 2)?, id("-g")?, id("-un")?);
        let is_listed = field(&own, 3).is_some_and(|members| members.split(',').any(|member| member == name));
        // systemd adds the groups that list the user, except with the group root.
        gids.retain(|other| gid != "0" && (*other != own || is_listed));
        gids.push(gid);
    }
    for group in &groups.added {
        gids.push(field(group, 2)?);
    }
    Some((id("-u")?.parse().ok()?, gids.iter().map(|gid| gid.parse().ok()).collect::<Option<_>>()?))
}
