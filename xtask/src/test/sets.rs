//! What the runner knows about particular suites. Entries are patterns, as on the command line.
//!
//! A new suite needs no entry: unit tests join the quick set, and everything else runs with `--all`.

/// What `cargo xtask test` runs, except for [`NOT_QUICK`]. These tests need nothing but a Rust toolchain, and take about two
/// minutes on two cores.
pub(super) const QUICK: &[&str] = &[
    "unit",
    "api/tables",
    "grpc/h2_client",
    "etcdctl/without_a_server",
    "sim/seeds::fixed_seeds_are_clean",
    "e2e/cluster",
    "e2e/faults",
    "e2e/leader_ends",
    "e2e/start_stop",
];

/// These run only with `--all` and `--rest`.
pub(super) const NOT_QUICK: &[&str] = &[
    // Unit tests of development tools, which the quick set need not compile.
    "bench",
    "codegen",
    "drill",
    "e2e/unit",
    "harness",
    "parity",
    "xtask",
    // Need upstream etcd.
    "bolt/unit::ping_pong",
    // Needs strace, and permission to attach it.
    "e2e/cluster::the_leader_knows_a_learner",
    // Need namespaces.
    "e2e/start_stop::process_1",
    "e2e/start_stop::a_file_system_of_its_own",
];

/// What takes too long for `--all` and `--rest`. These run with `--nightly`, or by name, as in the nightly workflow.
pub(super) const NIGHTLY: &[&str] = &[
    "e2e/arbiter",
    "e2e/data::large",
    "e2e/disaster",
    "e2e/kubelet",
    "e2e/setup_hosts",
    "e2e/setup_life",
    "e2e/stock_kernel",
    "e2e/store_size::long",
    // Need two more upstream releases.
    "e2e/cluster_mixed::superseded",
    // Must win a race on upstream etcd.
    "parity/upstream_faults::a_deposed_leader",
    // Needs a release build.
    "e2e/tarball::release_binaries",
];

/// The suites that start `etcd`, `etcdctl` or `etcdutl` through `harness::ours`, except for [`IN_PROCESS`].
pub(super) const NEEDS_BINARIES: &[&str] = &["drill", "e2e", "parity"];
pub(super) const IN_PROCESS: &[&str] = &["unit", "e2e/faults"];

/// The suites that test the output of `cargo xtask dist`.
pub(super) const NEEDS_RELEASE: &[&str] =
    &["e2e/packages", "e2e/setup_hosts", "e2e/setup_life", "e2e/tarball"];

/// Some unit tests have short timeouts, so nothing runs beside them, except for those of [`CLOCKLESS`]. The client
/// scripts have tokens and leases of three seconds, and two Java processes already occupy two CPUs.
pub(super) const EXCLUSIVE: &[&str] = &["unit", "e2e/clients"];
pub(super) const CLOCKLESS: &[&str] = &["bolt/unit", "etcdserver/unit"];

/// Suites that mostly wait for timeouts. One of them runs beside the others, and two in place of any other.
pub(super) const MOSTLY_IDLE: &[&str] = &[
    "e2e/batch_interval",
    "e2e/cluster_guards",
    "e2e/cluster_old",
    "e2e/company",
    "e2e/connections",
    "e2e/h2spec",
    "e2e/locks",
    "e2e/lost_files",
    "e2e/minority",
    "e2e/monitoring",
    "e2e/names",
    "e2e/tls",
    "e2e/top",
    "parity/discovery",
    "parity/discovery_srv",
    "parity/every_row",
    "parity/lease",
    "parity/peers",
];

/// Approximate run times, which only determine the order: the longest suite starts first.
pub(super) const SECONDS: &[(&str, u32)] = &[
    ("e2e/clients", 160),
    ("e2e/damage", 100),
    ("parity/golden", 100),
    ("parity/maintenance", 90),
    ("e2e/packages", 85),
    ("e2e/full_disk", 75),
    ("drill/partitions", 75),
    ("e2e/doctor", 65),
    ("parity/config", 65),
    ("parity/every_row", 65),
    ("e2e/cluster_mixed", 60),
    ("e2e/company", 60),
    ("e2e/console", 60),
    ("parity/proxy", 60),
    ("etcdctl/side_by_side", 55),
    ("bolt/unit", 55),
    ("drill/fixed", 100),
    ("e2e/backup", 50),
    ("parity/auth", 50),
    ("e2e/calls", 45),
    ("parity/peers", 45),
    ("e2e/cluster", 40),
    ("e2e/connections", 40),
    ("drill/corruption_loop", 40),
    ("e2e/docs", 40),
    ("e2e/tls", 40),
    ("e2e/standby", 35),
    ("sim/seeds", 30),
    ("e2e/cluster_guards", 25),
    ("etcdserver/unit", 25),
];
/// The assumed run time of every other suite.
pub(super) const DEFAULT_SECONDS: u32 = 20;

#[cfg(test)]
mod tests {
    use super::super::catalog::Catalog;
    use super::super::select::Pattern;
    use super::*;

    #[test]
    fn every_entry_names_an_existing_suite() {
        let catalog = Catalog::load().unwrap();
        let lists = [
            QUICK,
            NOT_QUICK,
            NIGHTLY,
            NEEDS_BINARIES,
            IN_PROCESS,
            NEEDS_RELEASE,
            EXCLUSIVE,
            CLOCKLESS,
            MOSTLY_IDLE,
        ];
        for entry in lists.into_iter().flatten().chain(SECONDS.iter().map(|(entry, _)| entry)) {
            assert!(catalog.suites().any(|suite| Pattern(entry).names(suite)), "{entry}");
        }
    }
}
