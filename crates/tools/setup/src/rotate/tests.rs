//! Rotations and the CA's dates, with a key that is kept outside any host.

use std::time::Duration;

use pki::inspect::Details;

use super::*;
use crate::{Generation, Holder, date, issue};

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// Issues on a machine that has only the key. Returns the message and the certificates in one of the files.
async fn issue_elsewhere(
    ca: &Authority,
    holder: &Holder,
    lifetime: Duration,
    file: &str,
) -> (String, Vec<Details>) {
    let scratch = tempfile::tempdir().unwrap();
    let (key, output) = (scratch.path().join("ca.key"), scratch.path().join("output"));
    let host = Host::new(&scratch.path().join("none"), Some(&key)).unwrap();
    host.save_authority(ca).unwrap();
    let message = issue(&host, holder, &output, lifetime).await.unwrap();
    (message, Details::all(files::read(&output.join(file)).unwrap().as_bytes()).unwrap())
}

/// The hosts had finished without the key's file, and the printed steps made one of them accept the old CA again.
#[tokio::test]
async fn a_renewal_from_another_machine_never_installs_the_old_ca() {
    let member = Holder::Member(vec!["10.0.0.1".parse().unwrap()], Generation::default());
    let first = Authority::generate(now()).unwrap();
    for (ca, is_rotating) in [(first.successor(now()).unwrap(), true), (first, false)] {
        let (message, _) = issue_elsewhere(&ca, &member, YEAR, TRUST).await;
        assert_eq!(message.contains("install -m 644 ca.crt"), !is_rotating, "{message}");
        assert_eq!(message.contains("Warning: "), is_rotating, "{message}");
    }
}

/// A client stopped working when its `ca.crt` expired, years before the printed date.
#[tokio::test]
async fn a_certificate_does_not_outlive_its_ca_file() {
    let (ca, user) = (Authority::generate(now() - 3 * YEAR.as_secs().cast_signed()).unwrap(), Holder::root());
    for (years, is_shortened) in [(10, true), (6, false)] {
        let (message, chain) = issue_elsewhere(&ca, &user, YEAR * years, "client.crt").await;
        assert_eq!(chain[0].not_after() == ca.certificate.not_after(), is_shortened);
        assert!(message.contains(&date(chain[0].not_after())), "{message}");
        assert_eq!(message.contains("together with its ca.crt"), is_shortened);
    }
}
