//! One machine: its member's process, flags and files, and what the steps have done to them.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use harness::{Binaries, Member, Options};
use serde::{Deserialize, Serialize};

use crate::load::Client;
use crate::log_pipe::LogPipe;
use crate::plan::{Plan, Setting};
use crate::verdict::{Check, Checked};
use crate::volume::Volume;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Current,
    Previous,
    Upstream,
}

/// The directories of the binaries.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Releases {
    current: PathBuf,
    pub(crate) previous: Option<PathBuf>,
    upstream: Option<PathBuf>,
    /// Whether the user has chosen the upstream release.
    is_pinned: bool,
}

fn upstream_dir(version: &str) -> Checked<PathBuf> {
    match harness::go_release(version) {
        Some(binaries) => Ok(binaries.etcd.with_file_name("")),
        None => Check::Setup.fail(format!("drills need upstream etcd {version}; run `cargo xtask peers`")),
    }
}

impl Releases {
    pub(crate) fn find(current: Option<PathBuf>, previous: Option<PathBuf>) -> Checked<Releases> {
        let checked = |dir: PathBuf| match ["etcd", "etcdctl", "etcdutl"]
            .iter()
            .find(|name| !dir.join(name).exists())
        {
            Some(name) => Check::Setup.fail(format!("{} does not contain {name}", dir.display())),
            None => Ok(dir.canonicalize()?),
        };
        Ok(Releases {
            current: checked(current.unwrap_or_else(|| harness::ours().etcd.with_file_name("")))?,
            previous: previous.map(checked).transpose()?,
            upstream: None,
            is_pinned: false,
        })
    }

    pub(crate) fn find_upstream(&mut self, version: Option<&str>) -> Checked {
        self.upstream = Some(upstream_dir(version.unwrap_or("3.7"))?.canonicalize()?);
        self.is_pinned = version.is_some();
        Ok(())
    }

    pub(crate) fn for_plan(&self, plan: &Plan) -> Checked<Releases> {
        match plan.settings.iter().copied().find_map(Setting::peer_version) {
            Some(version) if !self.is_pinned => {
                Ok(Releases { upstream: Some(upstream_dir(version)?), ..self.clone() })
            }
            _ => Ok(self.clone()),
        }
    }

    pub(crate) fn dir(&self, release: Release) -> &Path {
        match release {
            Release::Current => &self.current,
            Release::Previous => self.previous.as_ref().expect("the runner has checked that it is given"),
            Release::Upstream => self.upstream.as_ref().expect("it is found for every plan that can use it"),
        }
    }

    pub(crate) fn binaries(&self, release: Release) -> Binaries {
        let (etcd, etcdctl) = (self.dir(release).join("etcd"), self.dir(release).join("etcdctl"));
        Binaries { label: format!("{release:?}"), etcd, etcdctl, etcdutl: None, bbolt: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Absent,
    Learner,
    Voter,
}

/// A fault of the process or its network, which lasts until the outages end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outage {
    Stopped,
    Paused,
    Partitioned,
    MismatchedKey,
    /// The process has outlived its database or its WAL.
    DeletedFiles,
}

/// The worst that steps have done to a member's files since they were created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Harm {
    Intact,
    /// An old revision, under a member that has been running since.
    History,
    Database,
    /// At a random offset, where another implementation stores something else.
    RandomPage,
    /// The member may have forgotten entries or its vote.
    Log,
}

pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) process: Member,
    pub(crate) volume: Volume,
    /// Only in sequences that stall a log.
    pub(crate) log_pipe: Option<LogPipe>,
    pub(crate) client: Client,
    pub(crate) release: Release,
    pub(crate) settings: BTreeSet<Setting>,
    /// The directory of the certificates, if the cluster uses TLS.
    pub(crate) pki: Option<PathBuf>,
    /// `--initial-cluster` and the like, and the flags that `doctor` has advised.
    pub(crate) cluster_flags: Vec<String>,
    /// The role that the operator has asked for and got.
    pub(crate) role: Role,
    /// The role of a request that may still take effect.
    pub(crate) requested_role: Option<Role>,
    pub(crate) outages: BTreeSet<Outage>,
    pub(crate) harm: Harm,
    /// The other machine whose member ID its directory has.
    pub(crate) clone_of: Option<usize>,
    /// The size of its log output when all databases were last known to be correct.
    pub(crate) log_len_before_damage: usize,
    /// How often the supervisor still restarts the process when it exits.
    pub(crate) restarts_left: u32,
}

const AUTOPILOT: [(&str, &str); 3] = [
    ("ETCD_AUTOPILOT", "true"),
    ("ETCD_AUTOPILOT_ALLOW_INSECURE", "true"),
    ("ETCD_AUTOPILOT_PROMOTE_AFTER", "1s"),
];
pub(crate) const LIMITS_FILE: &str = "limits.yaml";

impl Machine {
    pub(crate) fn has(&self, setting: Setting) -> bool {
        self.settings.contains(&setting)
    }

    /// Whether it is a member, and no outage affects it.
    pub(crate) fn is_up(&self) -> bool {
        self.role != Role::Absent && self.outages.is_empty() && self.volume.fault().is_none()
    }

    pub(crate) fn is_sound(&self) -> bool {
        self.is_up() && self.harm == Harm::Intact
    }

    pub(crate) fn can_repair(&self) -> bool {
        !self.has(Setting::NoAutoRepair)
    }

    pub(crate) fn can_respond(&self) -> bool {
        self.process.is_running() && !self.outages.contains(&Outage::Paused)
    }

    fn url(&self, port: u16) -> String {
        format!("{}://{}:{port}", if self.pki.is_some() { "https" } else { "http" }, self.address)
    }

    pub(crate) fn client_url(&self) -> String {
        self.url(2379)
    }

    pub(crate) fn peer_url(&self) -> String {
        let url = self.url(2380);
        if self.has(Setting::Names) { url.replace(&self.address, &host_name(&self.name)) } else { url }
    }

    /// Where the deployment sends its probes.
    pub(crate) fn probe_url(&self) -> String {
        if self.has(Setting::Kubeadm) || self.has(Setting::Rke2) {
            return format!("http://{}:2381", self.address);
        }
        self.url(if self.has(Setting::Talos) { 2383 } else { 2379 })
    }

    pub(crate) fn data_dir(&self) -> String {
        format!("{}/live/data", self.volume.mount_point.display())
    }

    /// The flag, or nothing.
    pub(crate) fn wal_flag(&self) -> String {
        let flag = format!("--wal-dir={}/live/wal", self.volume.mount_point.display());
        if self.has(Setting::WalDir) { flag } else { String::new() }
    }

    /// A backing path below the directory that holds the data directory and the WAL directory.
    pub(crate) fn file(&self, path: &str) -> PathBuf {
        self.volume.backing.join("live").join(path)
    }

    /// Makes what the drill has done to a stopped member's files visible to the next process.
    pub(crate) fn refresh_files(&self) {
        if !self.process.is_running() {
            self.volume.refresh("live").expect("the volume stays mounted");
        }
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.file("data/member/snap/db")
    }

    pub(crate) fn wal(&self) -> PathBuf {
        self.file(if self.has(Setting::WalDir) { "wal" } else { "data/member/wal" })
    }

    pub(crate) fn has_files(&self) -> bool {
        self.database().exists() && self.wal().exists()
    }

    pub(crate) fn resume_log(&self) {
        if let Some(pipe) = &self.log_pipe {
            pipe.resume();
        }
    }

    /// Where the operator keeps a copy of the member's directories.
    pub(crate) fn saved_copy(&self) -> PathBuf {
        self.volume.backing.join("copy")
    }

    pub(crate) fn log(&self) -> String {
        if self.process.has_log() { self.process.log() } else { String::new() }
    }

    fn flags_of(&self, setting: Setting) -> String {
        let probes = self.probe_url();
        let catch_up = if self.has(Setting::Peer35) {
            "--experimental-snapshot-catchup-entries"
        } else {
            "--snapshot-catchup-entries"
        };
        match setting {
            Setting::Kubeadm => format!(
                "--feature-gates=InitialCorruptCheck=true --snapshot-count=10000 --listen-metrics-urls={probes} \
                 --watch-progress-notify-interval=5s"
            ),
            Setting::Talos => format!(
                "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true --compact-hash-check-time=1s \
                 --listen-client-http-urls={probes} --watch-progress-notify-interval=5s"
            ),
            // RKE2 binds its HTTP port to loopback, where only a `doctor` on the same machine reaches it.
            Setting::Rke2 => format!(
                "--feature-gates=InitialCorruptCheck=true --snapshot-count=10000 --listen-metrics-urls={probes} \
                 --listen-client-http-urls={}",
                self.url(2382)
            ),
            Setting::WalDir => self.wal_flag(),
            Setting::Auth => "--bcrypt-cost=4".into(),
            Setting::MaxLearners => format!("--max-learners={}", crate::plan::MACHINES),
            Setting::SnapshotCount => format!("--snapshot-count=20 {catch_up}=10"),
            // A member that is away for seconds needs a snapshot.
            Setting::Stress => format!("--snapshot-count=200 {catch_up}=50"),
            Setting::Quota => "--quota-backend-bytes=67108864".into(),
            Setting::MaxTxnOps => "--max-txn-ops=64".into(),
            _ => String::new(),
        }
    }

    pub(crate) fn options(&self) -> Options {
        let (name, client, peer) = (&self.name, self.client_url(), self.peer_url());
        let mut lines = vec![format!(
            "--name={name} --data-dir={} --listen-client-urls={client} --advertise-client-urls={client} \
             --listen-peer-urls={} --initial-advertise-peer-urls={peer}",
            self.data_dir(),
            self.url(2380)
        )];
        if let Some(pki) = self.pki.as_deref().map(Path::display) {
            lines.extend(["--", "--peer-"].map(|side| {
                format!(
                    "{side}cert-file={pki}/{name}.pem {side}key-file={pki}/{name}.key \
                     {side}trusted-ca-file={pki}/trusted.pem {side}client-cert-auth"
                )
            }));
        }
        lines.extend(self.settings.iter().map(|setting| self.flags_of(*setting)));
        let is_known = |flag: &&String| self.release != Release::Upstream || !flag.starts_with("--join");
        lines.extend(self.cluster_flags.iter().filter(is_known).cloned());
        let versions = self.settings.iter().copied().filter_map(Setting::peer_version);
        let mut environment: Vec<_> = versions.map(|version| ("ETCD_EMULATED_VERSION", version)).collect();
        environment.extend(AUTOPILOT.iter().filter(|_| self.has(Setting::Autopilot)));
        environment.extend(self.has(Setting::NoAutoRepair).then_some(("ETCD_AUTO_REPAIR", "false")));
        environment.extend(self.has(Setting::LimitsFile).then_some(("ETCD_LIMITS_FILE", LIMITS_FILE)));
        Options {
            flags: lines.iter().flat_map(|line| line.split_whitespace()).map(str::to_owned).collect(),
            environment: environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        }
    }
}

pub(crate) fn host_name(member: &str) -> String {
    format!("{member}.drill.test")
}

/// An earlier step, or the member, may already have removed a file.
pub(crate) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    unless_missing(if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) })
}
