//! The Debian package replaces three of Debian's members, one after the other, without chroot (`DPKG_ROOT`).

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use e2e::dist::made;
use harness::{PATIENCE, free_port, ours, run};

const DEBIANS: &str = "/usr/bin/etcd";

/// A machine: a root folder, and the member that runs in it.
struct Machine {
    root: PathBuf,
    flags: Vec<String>,
    endpoint: String,
    process: Option<Child>,
}

impl Machine {
    /// Runs the installed server as the installed unit would.
    fn start(&mut self) {
        let log = std::fs::File::options().create(true).append(true).open(self.root.join("log"));
        let mut command = Command::new(self.root.join("usr/bin/etcd"));
        command
            .arg(format!("--data-dir={}", self.root.join("var/lib/etcd/default").display()))
            .args(&self.flags)
            .stdout(Stdio::null())
            .stderr(log.expect("scratch is writable"));
        let unit = self.root.join("etc/systemd/system/etcd.service.d/emulated-version.conf");
        for line in std::fs::read_to_string(unit).unwrap_or_default().lines() {
            if let Some((name, value)) =
                line.strip_prefix("Environment=").and_then(|line| line.split_once('='))
            {
                command.env(name, value);
            }
        }
        self.process = Some(command.spawn().expect("the program starts"));
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            drop(process.kill());
            drop(process.wait());
        }
    }

    fn ctl(&self, arguments: &[&str]) -> harness::Output {
        let endpoint = format!("--endpoints={}", self.endpoint);
        run(&ours().etcdctl, &[&[endpoint.as_str(), "--command-timeout=5s"], arguments].concat())
    }

    /// Writes through it, once it serves.
    fn writes(&self, value: &str) {
        let start = Instant::now();
        while self.ctl(&["put", "key", value]).code != 0 {
            let log = || std::fs::read_to_string(self.root.join("log")).unwrap_or_default();
            assert!(start.elapsed() < PATIENCE, "{value}: {}", log());
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop();
    }
}

fn machines(scratch: &Path, count: usize) -> Vec<Machine> {
    let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
    let peer = |i: usize| format!("http://127.0.0.1:{}", ports[i].1);
    let all: Vec<String> = (0..count).map(|i| format!("m{i}={}", peer(i))).collect();
    let machine = |i: usize| {
        let client = format!("http://127.0.0.1:{}", ports[i].0);
        let flags = vec![
            format!("--name=m{i}"),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={}", peer(i)),
            format!("--initial-advertise-peer-urls={}", peer(i)),
            format!("--initial-cluster={}", all.join(",")),
        ];
        let root = scratch.join(format!("root{i}"));
        std::fs::create_dir_all(root.join("usr/bin")).expect("scratch is writable");
        Machine { root, flags, endpoint: client, process: None }
    };
    (0..count).map(machine).collect()
}

fn install_deb(package: &Path, root: &Path) {
    for folder in ["info", "updates", "triggers"] {
        std::fs::create_dir_all(root.join("var/lib/dpkg").join(folder)).expect("scratch is writable");
    }
    std::fs::write(root.join("var/lib/dpkg/status"), "").expect("scratch is writable");
    let output = Command::new("dpkg")
        .arg(format!("--root={}", root.display()))
        .args(["--force-script-chrootless", "--force-depends", "--force-architecture", "-i"])
        .arg(package)
        .output()
        .expect("dpkg is there");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

#[test]
fn three_of_debians_members_are_replaced_one_by_one() {
    let Some(package) = made("mainstay-etcd_", ".deb") else { return };
    let version =
        Command::new(DEBIANS).arg("--version").output().map(|output| output.stdout).unwrap_or_default();
    if !String::from_utf8_lossy(&version).contains("Version: 3.4.") {
        return super::skip("Debian's etcd-server is not installed");
    }
    let scratch = tempfile::tempdir().expect("scratch is writable");
    let mut machines = machines(scratch.path(), 3);
    for machine in &mut machines {
        // If this process wrote the file, another test's child could inherit it open, and starting it would fail with ETXTBSY.
        let copied = Command::new("cp").arg(DEBIANS).arg(machine.root.join("usr/bin/etcd")).status();
        assert!(copied.unwrap().success());
        machine.start();
    }
    machines.iter().for_each(|machine| machine.writes("debian"));
    for i in 0..3 {
        machines[i].stop();
        install_deb(&package, &machines[i].root);
        let copies = std::fs::read_dir(machines[i].root.join("var/lib")).expect("it is there");
        let copy = copies
            .flatten()
            .find(|entry| entry.file_name().to_string_lossy().starts_with("etcd-before-mainstay-3.4."));
        assert!(copy.expect("the way back").path().join("member/snap/db").exists());
        machines[i].start();
        machines[i].writes(&format!("ours {i}"));
        let read = machines[(i + 1) % 3].ctl(&["get", "key", "--print-value-only"]).ok();
        assert_eq!(read, format!("ours {i}\n"));
    }
    // An upgrade of the package itself copies nothing.
    machines[0].stop();
    let entries = || std::fs::read_dir(machines[0].root.join("var/lib")).expect("it is there").count();
    let before = entries();
    install_deb(&package, &machines[0].root);
    assert_eq!(entries(), before);
}
