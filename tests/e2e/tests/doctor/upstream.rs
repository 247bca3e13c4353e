//! The same remedies work on upstream etcd, which reports less about itself.

use harness::{Options, free_port, go_release, ours};

use super::access::{certificates_of, correct};
use super::data::corrupt;
use super::fixture::{Fixture, NO_FLAGS, PASSWORD};
use super::host::hang_disk;
use super::skip;
use super::space::{QUOTA, exhaust_quota};

pub(crate) fn etcd_3_5() {
    scenario("3.5");
}

pub(crate) fn etcd_3_6() {
    scenario("3.6");
}

pub(crate) fn etcd_3_7() {
    scenario("3.7");
}

/// Upstream etcd reports neither its HTTP port nor a hung disk.
pub(crate) fn hung_disks_and_separate_http_port() {
    let Some(binaries) = go_release("3.7") else { return skip(&["write"]) };
    let url = format!("http://127.0.0.1:{}", free_port());
    let mut fixture =
        Fixture::place(&binaries, 1, None).launch_all(&[&format!("--listen-client-http-urls={url}")]);
    fixture.only(&["unchecked", "alone"]).says("--http-endpoints");
    let text = fixture.shell(&format!("{} doctor --http-endpoints={url}", fixture.etcdctl)).stdout;
    assert!(text.contains("leader: m0") && !text.contains("Not checked"), "{text}");

    // Once a sync is pending, reads fail as well. Before that, only a write reveals the fault. The defragmentation
    // commits the last batch.
    fixture.ctl(0, "defrag");
    let mut hung = hang_disk(&fixture, 0);
    if hung.is_none() {
        return skip(&["write"]);
    }
    let report = fixture.doctor();
    assert_eq!(report.json["health"]["available_voters"], 0, "{}", report.json);
    let finding = report.find("write").unwrap_or_else(|| panic!("{}", report.json)).clone().says("hung");
    fixture.resolve_with(&finding, 0, |_| drop(hung.take()));
}

pub(crate) fn unfinished_migration() {
    let Some(upstream) = go_release("3.7") else { return skip(&["releases"]) };
    let mut fixture = Fixture::place(&ours(), 3, None);
    fixture.members[2].swap(&upstream, Options::default());
    let mut fixture = fixture.launch_all(&[]);
    let release = api::version::MAINSTAY;
    let finding = fixture.assert_tools_agree("releases", 3).says("upstream etcd on m2");
    for tool in ["doctor", "top --once"] {
        let text = fixture.shell(&format!("{} {tool}", fixture.etcdctl)).stdout;
        assert!(text.contains(&format!("Mainstay {release}")) && text.contains("upstream etcd"), "{text}");
        let json = fixture.shell(&format!("{} {tool} -w json", fixture.etcdctl)).stdout;
        let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(json["members"][0]["server"]["release"], release, "{json}");
        assert_eq!(json["members"][2]["server"]["name"], "upstream", "{json}");
    }
    fixture.resolve_with(&finding, 0, |fixture| {
        fixture.members[2].stop();
        fixture.members[2].swap(&ours(), Options::default());
        fixture.restart(2, NO_FLAGS);
    });
}

/// `doctor` reported that all was well before a migration that erased the v2 keys.
pub(crate) fn v2_keys() {
    let releases: Vec<_> = ["3.4.23", "3.5"].into_iter().filter_map(go_release).collect();
    if releases.is_empty() {
        return skip(&["v2-data"]);
    }
    for binaries in releases {
        let mut fixture = Fixture::place(&binaries, 1, None).launch_all(&[]);
        let v2 = |fixture: &Fixture, method: &str, path: &str, body: &str| {
            let url = fixture.members[0].client_url();
            fixture
                .shell(&format!("curl -fsS --noproxy '*' -u root:v2 -X {method} {url}/v2/{path} {body}"))
                .ok();
        };
        fixture.assert_clean();
        fixture.restart(0, &["--enable-v2"]);
        fixture.assert_clean();

        v2(&fixture, "PUT", "keys/service/leader", "-d value=confidential");
        v2(&fixture, "PUT", "keys/plain", "-d value=confidential");
        let finding = fixture.only(&["v2-data", "alone"]).says("2 top-level entries");
        assert!(!fixture.doctor().json.to_string().contains("confidential"));
        fixture.resolve_with(&finding, 0, |fixture| {
            ["keys/service?recursive=true", "keys/plain"]
                .iter()
                .for_each(|path| v2(fixture, "DELETE", path, ""));
        });

        v2(&fixture, "PUT", "auth/users/root", r#"-d '{"user":"root","password":"v2"}'"#);
        v2(&fixture, "PUT", "auth/enable", "");
        v2(&fixture, "DELETE", "auth/roles/guest", "");
        fixture.only(&["unchecked", "alone"]).says("v2 keys").says("denied");
        assert_eq!(fixture.doctor().json["health"]["unchecked"], serde_json::json!(["v2"]));
    }
}

fn scenario(version: &str) {
    let Some(binaries) = go_release(version) else { return };
    certificates_of(&binaries);
    let mut fixture = Fixture::place(&binaries, 3, None);
    fixture.add_flags(2, &["--election-timeout", "2000"]);
    let mut fixture = fixture.launch_all(&[QUOTA]);
    let finding = fixture.only(&["settings"]).says("--election-timeout=2000 on m2");
    fixture.resolve(&finding, 0);
    fixture.finding("unchecked").says("peer connections: they are not reported by m0, m1, m2");

    let (client, peer) = (fixture.members[0].endpoint(), fixture.members[0].peer_url());
    correct(&mut fixture, &format!("--endpoints=https://{client}"), "scheme", "does not use TLS");
    // The peer port of 3.5 serves the client API too.
    if version != "3.5" {
        correct(&mut fixture, &format!("--endpoints={peer}"), "peer-port", &client);
    }

    corrupt(&mut fixture, 1);
    let finding = fixture.only(&["data-differs"]).about("m1");
    fixture.resolve(&finding, 0);

    exhaust_quota(&fixture, |_| 0);
    let finding = fixture.only(&["no-space"]).says("Discard the history");
    fixture.resolve(&finding, 0);

    fixture.enable_authentication();
    correct(&mut fixture, &format!("--endpoints={client} --user=root:wrong"), "login", "password is wrong");
    fixture.assert_clean();

    fixture.use_endpoints(&[0], &format!("--user=root:{PASSWORD}"));
    (1..3).for_each(|i| fixture.members[i].kill());
    fixture.report_where("a rebuild", |report| report.json.to_string().contains("etcdutl repair"));
    let finding =
        fixture.finding("no-quorum").says("m0: last term and index not reported").says("etcdutl check");
    // The manual steps concern the lost members and other clients, of which there are none.
    fixture.resolve_with(&finding, 1, |_| {});
    fixture.assert_clean();
}
