//! Clients whose certificates expire soon.

use std::process::{Command, Stdio};

use harness::{Authority, CLIENT, Killed, LOOPBACK, Owner, ours};

use super::access::start_with_tls;
use super::fixture::{Fixture, PASSWORD, eventually};
use super::skip;

/// Signs `NAME.pem` for this many days, as if that had been `age` days ago.
fn sign(fixture: &Fixture, name: &str, days: u32, age: u32) {
    let command = format!(
        "faketime -f -{age}d openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -CA ca.pem -CAkey ca.key \
         -days {days} -subj /CN={name} -addext basicConstraints=CA:false -keyout {name}.key -out {name}.pem"
    );
    fixture.shell(&command).ok();
}

fn as_client(fixture: &Fixture, name: &str, arguments: &str) -> String {
    let endpoint = fixture.members[0].endpoint();
    format!("--endpoints=https://{endpoint} --cacert=ca.pem --cert={name}.pem --key={name}.key {arguments}")
}

fn get(fixture: &Fixture, name: &str, path: &str) -> String {
    let url = format!("https://{}{path}", fixture.members[0].endpoint());
    fixture
        .shell(&format!("curl -sS --noproxy '*' --cacert ca.pem --cert {name}.pem --key {name}.key {url}"))
        .ok()
}

pub(crate) fn expiring() {
    let fixture = Fixture::place(&ours(), 1, None);
    if fixture.shell("command -v faketime").code != 0 {
        return skip(&["client-certificate"]);
    }
    let ca = Authority::new(fixture.scratch(), "ca");
    ca.sign("server", LOOPBACK);
    ca.sign("client", CLIENT);
    ca.sign("reader", Owner { name: "reader", ..CLIENT });
    let mut fixture = start_with_tls(fixture);
    // The same time remains for both, but that is all of this one's lifetime.
    sign(&fixture, "short-lived", 3, 0);
    get(&fixture, "short-lived", "/version");
    fixture.assert_clean();

    sign(&fixture, "billing", 365, 362);
    let mut watch = Command::new(ours().etcdctl);
    watch.args(as_client(&fixture, "billing", "watch key").split(' ')).current_dir(fixture.scratch());
    let mut client = Some(Killed(watch.stdout(Stdio::null()).spawn().expect("etcdctl starts")));
    let finding = fixture.assert_tools_agree("client-certificate", 1);
    let finding = finding.says("\"billing\" from 127.0.0.1 expires in");
    let finding = finding.explains("issued by \"ca\", and has 1 open connection");

    fixture.ctl(0, &format!("user add root:{PASSWORD}"));
    fixture.ctl(0, "user add reader --no-password");
    fixture.ctl(0, "auth enable");
    let metrics = get(&fixture, "reader", "/metrics");
    assert!(metrics.contains("\nmainstay_client_certificates{state=\"expiring\"} 1\n"), "{metrics}");
    let doctor = fixture.shell(&format!("etcdctl {}", as_client(&fixture, "reader", "doctor"))).stdout;
    assert!(doctor.contains("uses a certificate that expires soon"), "{doctor}");
    for page in [metrics, doctor, get(&fixture, "reader", ::usage::report::PATH)] {
        assert!(!page.contains("billing"), "{page}");
    }

    // A client that only connects now and then is still reported.
    drop(client.take());
    eventually(|| match fixture.shell(&format!("{} doctor", fixture.etcdctl)).stdout {
        text if text.contains("0 open connections") => Ok(()),
        text => Err(text),
    });
    fixture.resolve_with(&finding, 0, |fixture| {
        sign(fixture, "billing", 365, 0);
        get(fixture, "billing", "/version");
    });
}

/// `tests/setup/rotation_mistakes.sh` has a real rotation.
pub(crate) fn unfinished_rotation() {
    let fixture = Fixture::place(&ours(), 1, None);
    let [new, _old] =
        ["new", "old"].map(|name| Authority::new(fixture.scratch(), &format!("Mainstay etcd CA {name}")));
    new.sign("server", LOOPBACK);
    new.sign("client", CLIENT);
    fixture.shell("cat Mainstay*.pem > ca.pem").ok();
    let mut fixture = start_with_tls(fixture);
    let finding = fixture.assert_tools_agree("ca-rotation", 1).about("m0").says("rotate-ca finish");
    // The advice blamed upstream etcd, although a bundle still had the old CA.
    assert!(finding.remedy.contains("/ca.pem. ") && !finding.remedy.contains("pstream"), "{finding:#?}");
    fixture.resolve_with(&finding, 0, |fixture| {
        drop(fixture.shell("cp Mainstay*new.pem next && mv next ca.pem").ok());
    });
}

/// A replaced host of an events cluster rejected the API server's certificate, and all was well.
pub(crate) fn missing_ca() {
    let fixture = Fixture::place(&ours(), 3, None);
    let ca = Authority::new(fixture.scratch(), "ca");
    ca.sign("server", LOOPBACK);
    ca.sign("client", CLIENT);
    Authority::new(fixture.scratch(), "main").sign("apiserver", Owner { name: "apiserver", ..CLIENT });
    fixture.shell("cat ca.pem main.pem > bundle.pem && cp ca.pem new-host.pem").ok();
    let mut fixture = start_with_tls(fixture);
    for (i, file) in ["bundle", "bundle", "new-host"].into_iter().enumerate() {
        let flag = format!("--trusted-ca-file={}/{file}.pem", fixture.scratch().display());
        fixture.restart(i, &[flag]);
    }
    get(&fixture, "apiserver", "/version");
    let finding = fixture.finding("ca-rotation").about("m2").says("CA \"main\"").says("/new-host.pem");
    fixture.resolve_with(&finding, 0, |fixture| drop(fixture.shell("cat main.pem >> new-host.pem").ok()));
}
