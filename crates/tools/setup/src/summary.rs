//! What `init` and `join` print at the end.

use crate::Host;
use crate::files::shown;
use crate::host::{CA_KEY, ROOT_ENV, State};

/// What is known about the member.
pub(crate) struct Outcome {
    /// Whether it runs, and how many failures the cluster tolerates.
    pub(crate) status: String,
    pub(crate) voters: usize,
    /// `None` if it is unknown. A restore by other means may have disabled it.
    pub(crate) is_auth_enabled: Option<bool>,
}

pub(crate) fn summary(host: &Host, state: &State, outcome: &Outcome) -> String {
    let Outcome { ref status, voters, is_auth_enabled } = *outcome;
    let has_key = host.path(CA_KEY).exists();
    // The file of --ca-key may be on a volume that is about to be removed.
    let local = Host { dir: host.dir.clone(), ca_key: host.path(CA_KEY) };
    let (advice, host) = (saving_advice(host, state), if has_key { &local } else { host });
    let key = format!(
        "The CA key is on this host, in {}. Anyone who can read it controls the cluster.",
        shown(&host.path(CA_KEY))
    );
    let renewal = match (has_key, state.has_service) {
        (true, true) => format!("{key}\netcd-certs.timer renews this host's certificates."),
        (true, false) => format!("{key}\nRun this regularly and before each start:\n  {}", host.command("certs renew")),
        (false, _) if !state.policy.generation.is_first() => format!(
            "The CA key is not on this host, so you must renew its certificates: see etcdctl certs renew --help.\nOn a \
             machine that is not a member, certs issue --member-address needs --generation {}.",
            state.policy.generation.0
        ),
        (false, _) => "The CA key is not on this host, so you must renew its certificates: see etcdctl certs renew --help.".into(),
    };
    let key_flag = if host.ca_key.exists() { "" } else { " --ca-key FILE" };
    let invitee = if has_key { "" } else { " --member-address ADDRESS" };
    let next = match voters {
        1 => {
            format!(
                "invite two more hosts:\n  {}{key_flag}{invitee}",
                host.command("setup invite --output cluster.join")
            )
        }
        _ if voters.is_multiple_of(2) => "run etcdctl setup join on one more host.".to_owned(),
        _ => format!(
            "issue a certificate for an application:\n  {}{key_flag}",
            host.command("certs issue --user app --output app")
        ),
    };
    let reach = if state.identity.address.is_loopback() {
        "That is a loopback address, so other machines can neither connect nor join. If they should, start over \
         with another --address and --move-existing-data."
    } else {
        "To check that no firewall blocks that port, run etcdctl doctor on another machine."
    };
    let protection = match is_auth_enabled {
        Some(true) => "mutual TLS and authentication.",
        Some(false) => {
            "mutual TLS.\nWarning: authentication is disabled, so every client certificate has full access. To enable it, \
             run:\n  etcdctl user add root --no-password; etcdctl auth enable"
        }
        None => "mutual TLS.",
    };
    format!(
        "Member {} is set up at {}, with {protection}\n{reach}\n\
         {renewal}\n{advice}To use etcdctl here, run{}:\n  . {}\n\n\
         {status}\nNext, {next}\n",
        state.identity.name,
        state.identity.client_url(),
        if state.has_service { " in a root shell" } else { "" },
        shown(&host.path(ROOT_ENV)),
    )
}

/// Only the host that has created the cluster gives this advice.
fn saving_advice(host: &Host, state: &State) -> String {
    const PURPOSE: &str = "With it, applications keep their certificates after the loss of all hosts.";
    match state.token {
        None => String::new(),
        Some(_) if host.has_external_key() => {
            format!("Keep {} safe, away from the members and the backups. {PURPOSE}\n", shown(&host.ca_key))
        }
        Some(_) if !host.ca_key.exists() => String::new(),
        Some(_) => format!(
            "Save a copy of the CA key, away from the members and the backups. {PURPOSE}\nFor example:\n  \
             {}install -m 600 {} /media/ca.key\n",
            if host.is_default() { "sudo " } else { "" },
            shown(&host.ca_key)
        ),
    }
}
