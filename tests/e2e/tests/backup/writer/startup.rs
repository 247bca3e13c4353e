//! The start of a continuous backup: its first login and its metrics listener.

use std::net::TcpStream;

use harness::{PATIENCE, Process, free_port, ours};

use super::status::{metric, scrape};
use super::{Site, eventually};

/// A site with authentication, and a backup of revision 2.
fn with_password() -> Site {
    let site = Site::new();
    for command in ["put a 1", "user add root:pw", "auth enable", "--user=root:pw backup bk --once"] {
        site.log_of(command);
    }
    site
}

fn waiting_service(site: &Site, flag: &str) -> Process {
    let endpoints = format!("--endpoints={}", site.member.endpoint());
    let arguments = [&endpoints, "--user=root:pw", "backup", "bk", flag].map(str::to_owned);
    let mut service = Process::start(&ours().etcdctl, &arguments, &site.path("backup.log"));
    service.wait_for("cannot log in", PATIENCE);
    service
}

/// It exited, so its pod was not available to show the revision to restore.
#[test]
fn a_backup_with_a_password_waits_for_a_cluster_that_is_down() {
    let (mut site, port) = (with_password(), free_port());
    site.member.kill();
    site.rejects("--user=root:pw --dial-timeout=100ms backup bk --once", "deadline exceeded");
    let mut stopped = waiting_service(&site, "--dial-timeout=100ms");
    stopped.end(libc::SIGTERM);
    assert_eq!(stopped.wait(PATIENCE), 0, "{}", stopped.log());

    std::fs::remove_file(site.path("backup.log")).expect("scratch is writable");
    let _service = waiting_service(&site, &format!("--metrics-addr=127.0.0.1:{port}"));
    let page = scrape(&site, port);
    assert_eq!(metric(&page, "recovery_point_revision"), 2.0);
    assert!(metric(&page, "errors_total") > 0.0);
    site.member.start_again();
    site.log_of("--user=root:pw put a 2");
    eventually("the backup continues", || site.status()["recovery_point"]["revision"] == 3);
}

#[test]
fn rejected_credentials_are_not_retried() {
    let site = with_password();
    site.log_of("--user=root:pw user add other --no-password");
    for user in ["root:wrong", "unknown:pw", "other:pw"] {
        site.rejects(&format!("--user={user} backup bk"), "authentication failed");
    }
}

/// Prometheus could not reach the backup's pod in an IPv6 cluster.
#[test]
fn metrics_on_all_addresses_are_served_over_ipv4_and_ipv6() {
    if !harness::has_ipv6_loopback() {
        return;
    }
    for host in ["0.0.0.0", ""] {
        let (site, port) = (Site::new(), free_port());
        let _service = site.service(&format!("--metrics-addr={host}:{port}"));
        assert!(scrape(&site, port).contains("mainstay_backup_errors_total"));
        assert!(TcpStream::connect(("::1", port)).is_ok(), "{host}");
    }
}
