//! The rendered pods through the life of a release.

use std::collections::BTreeMap;
use std::path::Path;

use harness::{Output, PATIENCE};
use serde_json::{Value, json};

use super::chart::{Helm, NAMESPACE};
use super::namespace::Namespace;
use super::{items, text};

const BACKUP: &str = "etcd-backup-0";

fn values() -> Value {
    json!({
        "fullnameOverride": "etcd",
        "extraArgs": ["--autopilot-promote-after=1s"],
        "backup": {"enabled": true, "keep": "7d", "extraArgs": ["--flush-every=200ms"]},
    })
}

/// Runs `etcdctl` in the backup's pod, whose environment names the client Service and the client certificate.
fn etcdctl(namespace: &Namespace, arguments: &[&str]) -> Output {
    let mut words = vec!["etcdctl", "--dial-timeout=30s", "--command-timeout=30s"];
    words.extend_from_slice(arguments);
    namespace.pod(BACKUP).exec(&words)
}

fn etcdctl_json(namespace: &Namespace, arguments: &[&str]) -> Value {
    let mut words = vec!["--write-out=json"];
    words.extend_from_slice(arguments);
    serde_json::from_str(&etcdctl(namespace, &words).ok()).expect("it is JSON")
}

/// The id of each voting member, by name.
fn voters(namespace: &Namespace) -> BTreeMap<String, u64> {
    let list = etcdctl_json(namespace, &["member", "list"]);
    let voters = items(&list["members"]).iter().filter(|member| member["isLearner"].as_bool() != Some(true));
    voters.map(|member| (text(&member["name"]).to_owned(), member["ID"].as_u64().expect("an id"))).collect()
}

/// Writes a key, and waits until the backup has it. Returns its revision.
fn put_and_back_up(namespace: &mut Namespace, key: &str) -> u64 {
    namespace.wait_until("a put succeeds", |namespace| etcdctl(namespace, &["put", key, "kept"]).code == 0);
    let revision = etcdctl_json(namespace, &["get", key])["header"]["revision"].as_u64().expect("a revision");
    namespace.wait_until("the backup has the put", |namespace| {
        let status = namespace.pod(BACKUP).exec(&["etcdctl", "backup", "status", "/backup", "-w", "json"]);
        let status: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
        status["recovery_point"]["revision"].as_u64() >= Some(revision)
    });
    revision
}

/// Reads a key from one member.
fn get(namespace: &Namespace, pod: &str, arguments: &[&str]) -> String {
    let mut words =
        vec!["etcdctl", "--dial-timeout=30s", "--command-timeout=30s", "get", "--print-value-only"];
    words.extend_from_slice(arguments);
    namespace.pod(pod).exec(&words).ok()
}

/// Whether a port of the first member serves a client with the certificate in a Secret, or with none.
fn admits(namespace: &Namespace, port: u16, secret: Option<&str>) -> bool {
    let host = format!("etcd-0.etcd-headless.{NAMESPACE}.svc.cluster.local:{port}");
    let file = |secret: &str, name: &str| namespace.secret(secret).join(name).display().to_string();
    let mut arguments = vec![format!("https://{host}/version")];
    arguments.extend(["--fail", "--noproxy", "*"].map(String::from));
    arguments.extend(["--resolve".to_owned(), format!("{host}:{}", namespace.pod("etcd-0").room.address())]);
    arguments.extend(["--cacert".to_owned(), file("etcd-client-tls", "ca.crt")]);
    if let Some(secret) = secret {
        arguments.extend(["--cert".to_owned(), file(secret, "tls.crt")]);
        arguments.extend(["--key".to_owned(), file(secret, "tls.key")]);
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    harness::run(Path::new("curl"), &arguments).code == 0
}

fn first_boot(namespace: &mut Namespace) {
    namespace.create_pod("etcd-0");
    namespace.wait_until("a lone member has started and is not ready", |namespace| {
        let pod = namespace.pod("etcd-0");
        pod.probe("startupProbe") == Some(200) && pod.probe("readinessProbe") == Some(503)
    });
    namespace.reconcile();
    assert_eq!(voters(namespace).len(), 3);

    assert!(admits(namespace, 2379, Some("etcd-client-tls")));
    assert!(!admits(namespace, 2379, None));
    assert!(admits(namespace, 2380, Some("etcd-member-tls")));
    assert!(!admits(namespace, 2380, Some("etcd-client-tls")), "a client must not be able to join");
}

#[test]
fn a_release_survives_scaling_an_upgrade_and_a_lost_volume() {
    let Some(helm) = Helm::find() else { return };
    Namespace::with(move |namespace| {
        let mut values = values();
        namespace.apply(helm.render("etcd", &values));
        first_boot(namespace);
        put_and_back_up(namespace, "first");
        namespace.wait_until("authentication is enabled", |namespace| {
            let added = etcdctl(namespace, &["user", "add", "root:secret"]);
            let exists = added.code == 0 || added.stderr.contains("already exists");
            exists && etcdctl(namespace, &["auth", "enable"]).code == 0
        });

        let addresses = |namespace: &Namespace| {
            ["etcd-0", "etcd-1", "etcd-2", BACKUP].map(|name| namespace.pod(name).room.address().to_owned())
        };
        let (before, members) = (addresses(namespace), voters(namespace));
        values["existingCluster"] = json!(true);
        namespace.apply(helm.render("etcd", &values));
        namespace.reconcile();
        assert_ne!(addresses(namespace)[0], before[0]);
        assert_eq!(voters(namespace), members);

        let before = addresses(namespace);
        values["replicas"] = json!(5);
        namespace.apply(helm.render("etcd", &values));
        namespace.reconcile();
        assert_eq!(addresses(namespace), before, "scaling replaces no pod");
        let members = voters(namespace);
        assert_eq!(members.len(), 5);

        namespace.delete_pod("etcd-0");
        namespace.delete_claim("data-etcd-0");
        namespace.reconcile();
        let replaced = voters(namespace);
        let changed: Vec<&String> = members.keys().filter(|name| replaced[*name] != members[*name]).collect();
        assert_eq!(changed, ["etcd-0"]);
        for pod in ["etcd-0", "etcd-4"] {
            assert_eq!(get(namespace, pod, &["first", "--user=root:secret"]), "kept\n");
        }

        put_and_back_up(namespace, "last");
        assert_eq!(namespace.pod(BACKUP).get("metrics", "/metrics", PATIENCE), Some(200));
        namespace.pod(BACKUP).exec(&["etcdctl", "backup", "verify", "/backup"]).ok();
    });
}

#[test]
fn a_backup_is_restored_into_a_release_that_can_grow() {
    let Some(helm) = Helm::find() else { return };
    Namespace::with(move |namespace| {
        let mut values = values();
        values["tls"] = json!({"source": "none"});
        namespace.apply(helm.render("etcd", &values));
        namespace.reconcile();
        let revision = put_and_back_up(namespace, "key");
        namespace.delete_pod(BACKUP);

        values["fullnameOverride"] = json!("new");
        values["replicas"] = json!(4);
        values["restore"] = json!({"enabled": true, "existingClaim": "etcd-backup", "revision": revision});
        for pod in ["etcd-0", "etcd-1", "etcd-2"] {
            namespace.delete_pod(pod);
        }
        namespace.apply(helm.render("new", &values));
        namespace.reconcile();
        values["restore"]["enabled"] = json!(false);
        namespace.apply(helm.render("new", &values));
        namespace.reconcile();
        for pod in ["new-0", "new-1", "new-2", "new-3"] {
            assert_eq!(get(namespace, pod, &["key"]), "kept\n");
        }
    });
}
