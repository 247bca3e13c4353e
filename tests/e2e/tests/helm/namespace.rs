//! A Kubernetes namespace, as far as the chart needs one: workload controllers, DNS for Services, and cert-manager.
//!
//! Every new pod gets a new address. No container is restarted, so one that exits fails the test.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use harness::{Authority, Fabric, Killed, Owner, PATIENCE, Room};
use serde_json::Value;
use tempfile::TempDir;

use super::chart::NAMESPACE;
use super::pod::Pod;
use super::{items, of_kind, selects, text};

/// How many pods a test can create.
const ADDRESSES: usize = 12;
const POLL: Duration = Duration::from_millis(200);

struct Running {
    pod: Pod,
    process: Killed,
    is_ready: bool,
}

pub(super) struct Namespace {
    pods: BTreeMap<String, Running>,
    objects: Vec<Value>,
    rooms: Vec<Room>,
    ca: Authority,
    storage: TempDir,
}

impl Namespace {
    /// Runs `work` in an empty namespace. Without root, the test is skipped.
    pub(super) fn with(work: impl FnOnce(&mut Namespace) + Send + 'static) {
        Fabric::with(ADDRESSES, move |fabric| {
            let storage = tempfile::tempdir().expect("scratch is writable");
            for name in ["dns", "logs", "rootfs"] {
                let directory = storage.path().join(name);
                std::fs::create_dir(&directory).expect("scratch is writable");
                std::fs::set_permissions(&directory, Permissions::from_mode(0o755)).expect("it exists");
            }
            let rooms = (0..ADDRESSES).map(|index| fabric.room(index).clone()).collect();
            let ca = Authority::new(storage.path(), "ca");
            work(&mut Namespace { pods: BTreeMap::new(), objects: Vec::new(), rooms, ca, storage });
        });
    }

    /// Stores the objects of a release, and issues its certificates.
    pub(super) fn apply(&mut self, objects: Vec<Value>) {
        for certificate in of_kind(&objects, "Certificate") {
            self.issue(&certificate["spec"]);
        }
        self.objects = objects;
    }

    fn issue(&self, spec: &Value) {
        let secret = self.secret(text(&spec["secretName"]));
        if secret.exists() || spec["isCA"].as_bool() == Some(true) {
            return;
        }
        let hosts: Vec<&str> =
            items(&spec["dnsNames"]).iter().chain(items(&spec["ipAddresses"])).map(text).collect();
        let allows = |usage: &str| items(&spec["usages"]).iter().any(|listed| text(listed) == usage);
        let owner = Owner {
            name: text(&spec["commonName"]),
            hosts: &hosts,
            server: allows("server auth"),
            client: allows("client auth"),
            ..harness::CLIENT
        };
        let files = self.ca.sign("issued", owner);
        std::fs::create_dir_all(&secret).expect("scratch is writable");
        for (from, to) in [(files.cert, "tls.crt"), (files.key, "tls.key"), (self.ca.cert(), "ca.crt")] {
            std::fs::copy(from, secret.join(to)).expect("scratch is writable");
        }
    }

    pub(super) fn secret(&self, name: &str) -> PathBuf {
        self.storage.path().join("secrets").join(name)
    }

    pub(super) fn delete_claim(&self, name: &str) {
        std::fs::remove_dir_all(self.storage.path().join("claims").join(name)).expect("the claim exists");
    }

    pub(super) fn pod(&self, name: &str) -> &Pod {
        &self.pods[name].pod
    }

    /// The pods that the objects of one kind should have, named `OBJECT-ORDINAL`, with their templates.
    fn desired(&self, kind: &str) -> Vec<(String, Value)> {
        let mut pods = Vec::new();
        for object in of_kind(&self.objects, kind) {
            for ordinal in 0..object["spec"]["replicas"].as_u64().unwrap_or(1) {
                let name = format!("{}-{ordinal}", text(&object["metadata"]["name"]));
                pods.push((name, object["spec"]["template"].clone()));
            }
        }
        pods
    }

    fn schedule(&mut self, name: &str, template: Value) -> Pod {
        let room = self.rooms.pop().expect("an address is left");
        Pod { name: name.to_owned(), template, room, storage: self.storage.path().to_path_buf() }
    }

    fn start(&mut self, name: &str, template: Value) {
        let pod = self.schedule(name, template);
        let process = pod.start();
        self.pods.insert(name.to_owned(), Running { pod, process, is_ready: false });
        self.publish_names();
    }

    /// Creates one pod of the StatefulSet ahead of the others.
    pub(super) fn create_pod(&mut self, name: &str) {
        let desired = self.desired("StatefulSet").into_iter().find(|(desired, _)| desired.as_str() == name);
        self.start(name, desired.expect("the StatefulSet has this pod").1);
    }

    pub(super) fn delete_pod(&mut self, name: &str) {
        let mut running = self.pods.remove(name).expect("the pod exists");
        let kill = format!("kill -TERM {}", running.process.0.id());
        harness::run(Path::new("sh"), &["-c", kill.as_str()]).ok();
        running.process.wait();
    }

    /// Runs the Jobs, creates missing pods, and replaces outdated ones one at a time from the highest ordinal. Returns
    /// when all pods are ready.
    pub(super) fn reconcile(&mut self) {
        for (name, template) in self.desired("Job") {
            let pod = self.schedule(&name, template);
            assert_eq!(pod.start().wait(), Some(0), "{}", pod.log());
        }
        for kind in ["StatefulSet", "Deployment"] {
            let desired = self.desired(kind);
            for (name, template) in &desired {
                if !self.pods.contains_key(name) {
                    self.start(name, template.clone());
                }
            }
            self.wait_until_ready();
            for (name, template) in desired.into_iter().rev() {
                if self.pod(&name).template != template {
                    self.delete_pod(&name);
                    self.start(&name, template);
                    self.wait_until_ready();
                }
            }
        }
    }

    fn wait_until_ready(&mut self) {
        self.wait_until("all pods are ready", |namespace| namespace.pods.values().all(|pod| pod.is_ready));
    }

    /// Probes the pods and updates DNS until a condition holds.
    pub(super) fn wait_until(&mut self, what: &str, condition: impl Fn(&Namespace) -> bool) {
        let deadline = Instant::now() + PATIENCE;
        loop {
            self.probe();
            self.publish_names();
            if condition(self) {
                return;
            }
            let logs = || self.pods.values().map(|running| running.pod.log()).collect::<String>();
            assert!(Instant::now() < deadline, "timed out waiting until {what}:\n{}", logs());
            std::thread::sleep(POLL);
        }
    }

    fn probe(&mut self) {
        for Running { pod, process, is_ready } in self.pods.values_mut() {
            let exit = process.0.try_wait().expect("the process can be waited for");
            assert!(exit.is_none(), "the container exited with {exit:?}:\n{}", pod.log());
            if pod.template["spec"]["containers"][0]["readinessProbe"].is_null() {
                *is_ready = true;
                continue;
            }
            // Whether it waits, joins or catches up, a member must give the kubelet no reason to restart it.
            let liveness = pod.probe("livenessProbe");
            assert!(matches!(liveness, None | Some(200)), "liveness is {liveness:?}:\n{}", pod.log());
            *is_ready = pod.probe("readinessProbe") == Some(200);
        }
    }

    /// The name of a Service with a cluster IP resolves to its ready pods instead.
    fn publish_names(&self) {
        let subdomain =
            of_kind(&self.objects, "StatefulSet").first().map(|set| set["spec"]["serviceName"].clone());
        let mut hosts = String::from("127.0.0.1 localhost\n");
        for service in of_kind(&self.objects, "Service") {
            let (name, spec) = (&service["metadata"]["name"], &service["spec"]);
            let domain = format!("{}.{NAMESPACE}.svc.cluster.local", text(name));
            for Running { pod, is_ready, .. } in self.pods.values() {
                let is_published = *is_ready || spec["publishNotReadyAddresses"].as_bool() == Some(true);
                if !is_published || !selects(&spec["selector"], &pod.template) {
                    continue;
                }
                hosts += &format!("{} {domain}\n", pod.room.address());
                if spec["clusterIP"] == "None" && subdomain.as_ref() == Some(name) {
                    hosts += &format!("{} {}.{domain}\n", pod.room.address(), pod.name);
                }
            }
        }
        let next = self.storage.path().join("dns/next");
        std::fs::write(&next, hosts).expect("scratch is writable");
        std::fs::set_permissions(&next, Permissions::from_mode(0o644)).expect("it exists");
        std::fs::rename(&next, next.with_file_name("hosts")).expect("scratch is writable");
    }
}
