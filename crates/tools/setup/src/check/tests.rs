//! Each way to configure a member leads to its certificates, or to a report of what was left out.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::Holder;
use crate::authority::{Authority, pem, validity};

const FLAGS: &str = "--cert-file=@/member.pem --key-file=@/member.pem --trusted-ca-file=@/ca.crt \
                     --advertise-client-urls=https://10.0.0.1:2379";

/// A directory with a certificate for 10.0.0.1. `@` in a file's text stands for its path.
struct Scratch(tempfile::TempDir);

impl Scratch {
    fn new() -> Scratch {
        let (it, now) = (Scratch(tempfile::tempdir().unwrap()), crate::now());
        let (ca, holder) = (
            Authority::generate(now).unwrap(),
            Holder::Member(vec!["10.0.0.1".parse().unwrap()], crate::Generation::default()),
        );
        let issued = ca.issue(&holder, &validity(now, std::time::Duration::from_secs(86_400))).unwrap();
        it.write("ca.crt", &pem(ca.roots()));
        it.write("member.pem", &issued.combined());
        it.set_mode("member.pem", 0o600);
        it.set_mode("", 0o755);
        it
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace('@', self.0.path().to_str().unwrap())).unwrap();
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.0.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn check(&self, name: &str, text: &str) -> String {
        self.write(name, text);
        find(&self.0.path().join(name)).map_or_else(|error| error.to_string(), |targets| check(&targets).text)
    }

    fn check_unit(&self, lines: &str) -> String {
        self.check("etcd.service", &format!("[Service]\n{lines}\n"))
    }
}

#[track_caller]
fn assert_reports(report: &str, words: &str) {
    assert!(report.contains(words) && !report.contains("No problems found"), "{words}: {report}");
}

#[test]
fn the_user_of_the_service_must_reach_the_key() {
    let (it, start) = (Scratch::new(), format!("ExecStart=/usr/bin/etcd {FLAGS}"));
    assert!(it.check_unit(&start).contains("No problems found"));
    // Some build systems run tests as `nobody`, who then owns the files.
    let other = if rustix::process::getuid().as_raw() == 65534 { "daemon" } else { "nobody" };
    it.write("etcd.service.d/user.conf", &format!("[Service]\nUser={other}"));
    assert_reports(&it.check_unit(&start), &format!("error: the user {other} cannot read"));
    it.set_mode("member.pem", 0o644);
    it.set_mode("", 0o700);
    assert_reports(&it.check_unit(&start), &format!("error: the user {other} cannot read"));
    it.write("etcd.service.d/user.conf", "[Service]\nUser=no-such-user");
    assert_reports(&it.check_unit(&start), "not checked: whether no-such-user can read");
    assert_reports(
        &it.check("etcd.env", &format!("DAEMON_ARGS=\"{FLAGS}\"")),
        "not checked: whether the member's user",
    );
}

#[test]
fn variables_and_the_files_of_a_unit_are_followed() {
    let (it, start) = (Scratch::new(), format!("ExecStart=/usr/bin/etcd {FLAGS}"));
    it.write("etcd.env", &format!("IP=10.0.0.2\nARGS={}", FLAGS.replace("10.0.0.1", "10.0.0.2")));
    it.write(
        "etcd.yaml",
        "advertise-client-urls: https://10.0.0.2:2379\nclient-transport-security:\n  cert-file: @/member.pem",
    );
    let with_variable = start.replace("10.0.0.1", "${IP}");
    for lines in [
        format!("Environment=IP=10.0.0.2\n{}", with_variable.replace(" --", " \\\n  --")),
        format!("EnvironmentFile=-@/etcd.env\nEnvironment=IP=10.0.0.1\n{with_variable}"),
        "EnvironmentFile=@/etcd.env\nExecStart=/usr/bin/etcd $ARGS".to_owned(),
        format!("{start} --config-file @/etcd.yaml"),
    ] {
        assert_reports(&it.check_unit(&lines), "10.0.0.2 is missing");
    }
    assert_reports(&check(&find(&it.0.path().join("etcd.yaml")).unwrap()).text, "10.0.0.2 is missing");
    for (lines, gap) in [
        (with_variable, "not checked: ETCD_ADVERTISE_CLIENT_URLS=https://${IP}:2379"),
        (format!("{start} --peer-cert-file=%d/peer.pem"), "not checked: ETCD_PEER_CERT_FILE"),
        (format!("EnvironmentFile=@/missing\n{start}"), "missing, which was not found"),
        (format!("{start} --config-file=@/missing"), "the configuration file"),
        (start.replace("/etcd ", "/wrapper "), "that /usr/bin/wrapper passes on"),
    ] {
        assert_reports(&it.check_unit(&lines), gap);
    }
}

/// `--cert-file=$DIR/member.pem` passed, although systemd hands it to etcd unchanged.
#[test]
fn a_unit_is_read_as_systemd_reads_it() {
    let it = Scratch::new();
    let start = |flags: &str| {
        format!("Environment=DIR=@ IP=10.0.0.1 \"ARGS={FLAGS}\"\nExecStart=/usr/bin/etcd {flags}")
    };
    it.write("etcd.env", "ETCD_PEER_CERT_FILE=${DIR}/member.pem\nETCD_NAME=m");
    it.write("cost$/ca.crt", &fs::read_to_string(it.0.path().join("ca.crt")).unwrap());
    for flags in [
        "$ARGS $UNSET".to_owned(),
        FLAGS.replace('@', "${DIR}").replace("10.0.0.1", "${IP}"),
        FLAGS.replace("--", "-").replace('=', " ").replace("@/ca", "@/cost$$/ca"),
    ] {
        let report = it.check_unit(&start(&flags));
        assert!(report.contains("No problems found"), "{flags}: {report}");
    }
    for (lines, error) in [
        (start(&FLAGS.replace('@', "$DIR")), "receives ETCD_CERT_FILE as $DIR/member.pem"),
        (start(&FLAGS.replace("10.0.0.1", "$IP")), "as https://$IP:2379"),
        (start(&FLAGS.replace('@', "${DIR:-/etc}")), "as ${DIR:-/etc}/member.pem"),
        (start(&FLAGS.replace('@', "$${DIR}")), "as ${DIR}/member.pem"),
        (start(&FLAGS.replace('@', "${DIR}")).replace("=/usr", "=:/usr"), "as ${DIR}/member.pem"),
        (start("--cert-file $DIR/member.pem"), "omits the argument $DIR/member.pem"),
        (start("--config-file=$DIR/etcd.yaml"), "as $DIR/etcd.yaml"),
        (start("${ARGS}"), "error: cannot read"),
        (start(FLAGS) + "\nEnvironmentFile=@/etcd.env", "receives ETCD_PEER_CERT_FILE as ${DIR}/member.pem"),
        (start(FLAGS) + " --name=m\nEnvironmentFile=@/etcd.env", "both ETCD_NAME and its flag"),
        (start(FLAGS) + "\nExecStart=/usr/bin/etcd $ARGS", "several ExecStart="),
    ] {
        assert_reports(&it.check_unit(&lines), error);
    }
    let misplaced = format!(
        "ExecStart=/usr/bin/etcd {}\n[Install]\nEnvironment=IP=10.0.0.1",
        FLAGS.replace("10.0.0.1", "${IP}")
    );
    assert_reports(&it.check_unit(&misplaced), "whose value is not known");
}

/// The key was taken to be readable through the user's primary group, which `Group=` replaces.
#[test]
fn the_group_of_a_unit_replaces_that_of_the_user() {
    let it = Scratch::new();
    // Only root can give the file to another user's group.
    if !rustix::process::geteuid().is_root() {
        let start = format!("User=daemon\nGroup=no-such-group\nExecStart=/usr/bin/etcd {FLAGS}");
        return assert_reports(&it.check_unit(&start), "not checked: whether daemon can read");
    }
    let gid = crate::service::run("id", &["-g", "nobody"]).unwrap();
    std::os::unix::fs::chown(it.0.path().join("member.pem"), None, gid.parse().ok()).unwrap();
    it.set_mode("member.pem", 0o640);
    let check =
        |groups: &str| it.check_unit(&format!("User=nobody\n{groups}\nExecStart=/usr/bin/etcd {FLAGS}"));
    for groups in [String::new(), format!("Group={gid}"), format!("Group=daemon\nSupplementaryGroups={gid}")]
    {
        assert!(check(&groups).contains("No problems found"), "{groups}");
    }
    for groups in ["Group=daemon".to_owned(), format!("Group={gid}\nGroup=root")] {
        assert_reports(&check(&groups), "error: the user nobody cannot read");
    }
}

/// A blank after a backslash passed, although systemd then gives etcd none of the later flags.
#[test]
fn what_is_not_understood_does_not_pass() {
    let (it, start) = (Scratch::new(), format!("ExecStart=/usr/bin/etcd {FLAGS}"));
    for (lines, gap) in [
        (start.replace(" --", " \\ \n --"), "line 2 of"),
        (format!("{start} --name=a\\x20b"), "line 2 of"),
        (format!("{start} --name='a"), "line 2 of"),
        (format!("{start} --name \"\""), "line 2 of"),
        (format!("{start}\n  --name=m"), "line 3 of"),
        (format!("{start}\n[service]\nUser=nobody"), "line 3 of"),
        (format!("{start} --client-cert-auth true"), "the argument \"true\""),
        (format!("{start} # comment"), "the argument \"#\""),
        (format!("{start} --peer-crt-file=x"), "the argument \"--peer-crt-file\""),
        (format!("{start} --name"), "the argument \"--name\""),
        (format!("{start}\nEnvironment=ARGS=--name=m --peer-cert-file=x"), "not an assignment"),
        (format!("{start}\nEnvironmentFile=-@/etcd.en?"), "not a literal"),
    ] {
        assert_reports(&it.check_unit(&lines), gap);
    }
    for setting in
        ["ProtectHome=yes", "PrivateTmp=yes", "RootDirectory=/", "CapabilityBoundingSet=", "user=x"]
    {
        let key = setting.split('=').next().unwrap();
        assert_reports(
            &it.check_unit(&format!("{start}\n{setting}")),
            &format!("not checked: the effect of {key}="),
        );
        assert!(!check(&find(&it.0.path().join("etcd.service")).unwrap()).status().is_failure());
    }
    for line in ["export A=b", "A=b # comment", "A=\"b\" # comment", "A='b", "A=b\\ ", "# comment \\"] {
        it.write("etcd.env", line);
        assert_reports(&it.check_unit(&format!("EnvironmentFile=@/etcd.env\n{start}")), "line 1 of");
    }
    let misplaced = "client-transport-security:\n  cert-file: @/member.pem\nkey-file: @/member.pem";
    assert_reports(&it.check("etcd.yaml", misplaced), "not checked: the key");
    it.write("service.d/all.conf", "[Service]\nUnsetEnvironment=A");
    assert_reports(&it.check_unit(&start), "UnsetEnvironment=");
}

#[test]
fn ordinary_units_are_checked_completely() {
    let it = Scratch::new();
    let variable = |flag: &str| {
        let (name, value) = flag[2..].split_once('=').unwrap();
        format!("{}=\"{value}\"\n", crate::settings::variable(name))
    };
    it.write(
        "etcd",
        &format!("# Settings\n\n{}export A B", FLAGS.split(' ').map(variable).collect::<String>()),
    );
    let ours = include_str!("../../../../../deploy/package/etcd.service");
    let setup = include_str!("../../units/50-setup.conf").replace("@ETCD@", "/usr/bin/etcd");
    let debian = "[Service]\nEnvironment=DAEMON_ARGS=\nEnvironment=ETCD_NAME=%H\nEnvironmentFile=-/etc/default/%p\n\
        Type=notify\nUser=etcd\nPermissionsStartOnly=true\n#ExecStart=/bin/sh\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n\
        Restart=on-abnormal\nLimitNOFILE=65536\n\n[Install]\nAlias=etcd2.service";
    let kubespray = "[Service]\nType=notify\nUser=root\nEnvironmentFile=@/etcd\nExecStart=/usr/local/bin/etcd\n\
        NotifyAccess=all\nRestart=always\nRestartSec=10s\nLimitNOFILE=40000";
    let hard_way = format!(
        "[Service]\nType=notify\nExecStart=/usr/local/bin/etcd \\\n  --name controller-0 \\\n  --client-cert-auth \\\n  {}\n\
         Restart=on-failure\nRestartSec=5",
        FLAGS.replace(" --", " \\\n  --")
    );
    for unit in [ours, &format!("{ours}{setup}"), debian, kubespray, &hard_way] {
        let unit = unit.replace("/etc/default", "@").replace("/etc/etcd/etcd.env", "@/etcd");
        let report = it.check("etcd.service", &unit.replace("User=etcd", "User=root"));
        assert!(report.contains("No problems found"), "{unit}\n{report}");
    }
}

#[test]
fn the_client_certificate_of_the_api_server_is_found() {
    let it = Scratch::new();
    it.write("pki/apiserver-etcd-client.crt", "");
    let manifest = "kind: Pod\nspec:\n  containers:\n  - command:\n    - --cert-file=@/pki/etcd/server.crt";
    assert_reports(&it.check("manifests/etcd.yaml", manifest), "apiserver-etcd-client.crt (client)");
    it.write("manifests/kube-apiserver.yaml", "    - --etcd-certfile=@/other.crt");
    assert_reports(&it.check("manifests/etcd.yaml", manifest), "other.crt (client)");
}
