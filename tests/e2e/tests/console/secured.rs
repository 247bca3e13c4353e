//! A member with TLS, client certificates, a separate port for HTTP, and limits.

use std::fs;

use harness::{Authority, LOOPBACK, Member, Options, ours, run};

use super::browser::Browser;
use super::fixture::Console;

#[test]
fn the_console_uses_a_client_certificate_and_shows_limits() {
    let Some(browser) = Browser::start() else { return };
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "ca");
    let (server, client) = (authority.sign("server", LOOPBACK), authority.sign("client", LOOPBACK));
    let limits = dir.path().join("limits.yaml");
    fs::write(&limits, "prefixes: [{name: reports, prefix: /reports/, max-keys: 1}]").unwrap();
    let mut member = Member::place(&ours(), &dir.path().join("data"), Options::default());
    let url = member.client_url().replace("http:", "https:");
    let flags = vec![
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={}", server.cert),
        format!("--key-file={}", server.key),
        format!("--trusted-ca-file={}", authority.cert()),
        "--client-cert-auth".to_owned(),
        format!("--listen-client-http-urls=https://127.0.0.1:{}", harness::free_port()),
        format!("--limits-file={}", limits.display()),
    ];
    member.swap(&ours(), Options { flags, ..Options::default() });
    member.launch();
    let connection = [
        format!("--endpoints={url}"),
        format!("--cacert={}", authority.cert()),
        format!("--cert={}", client.cert),
        format!("--key={}", client.key),
    ];
    let connection = connection.each_ref().map(String::as_str);
    let put = |key| run(&ours().etcdctl, &[&connection[..], &["put", key, "v"]].concat());
    e2e::secured::until("the member serves", || put("/reports/a").code == 0);
    assert!(put("/reports/b").stderr.contains("limit \"reports\" exceeded"));

    let console = Console::start(dir.path(), &connection);
    browser.enter(&console.url);
    browser.sees("#members", &url);
    browser.sees("#members", &format!("Mainstay {}", api::version::MAINSTAY));
    browser.open("key?key=/reports/a");
    browser.sees("#value", "v");
    browser.click("Clients");
    browser.sees("tbody", "node@127.0.0.1");
    browser.click("Usage");
    assert!(browser.sees("#limits tbody tr", "1 of 1 keys").contains("Rejects"));
    fs::write(&limits, "prefixes: [").unwrap();
    browser.sees("main", "keeps its previous limits");
    browser.click("Overview");
    browser.sees("#findings", "--limits-file cannot be used");
    browser.sees("#client-certificates", "127.0.0.1");
    a_certificate_user_finds_their_keys(&browser, &connection);
    browser.assert_no_errors();
}

/// Keys offered nothing to a user who was identified by a certificate.
fn a_certificate_user_finds_their_keys(browser: &Browser, connection: &[&str]) {
    for line in [
        "put m/1 v",
        "user add node --no-password",
        "user add root --no-password",
        "role add <b>team",
        "role grant-permission <b>team read /reports/ --prefix",
        "role grant-permission <b>team readwrite m p",
        "user grant-role node <b>team",
        "auth enable",
    ] {
        run(&ours().etcdctl, &[connection, &line.split(' ').collect::<Vec<_>>()].concat()).ok();
    }
    browser.click("Keys");
    assert!(browser.sees("main", "What node may read").contains("/reports/"));
    browser.click("From m to p");
    browser.sees("#keys", "m/1");
    browser.click("Users and roles");
    assert!(!browser.sees("#users", "<b>team").contains("root"));
    browser.sees("#roles tr", "Read and write");
    browser.open("users?q=%3Cb%3Eteam");
    browser.sees("#users", "node");
    browser.click("Overview");
    browser.sees("#certificates", "--trusted-ca-file");
}
