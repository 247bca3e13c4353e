//! `certs check`: names every problem of a set of certificate files, from any tool. It only reads.

pub(crate) mod access;
mod command;
mod find;
mod source;
#[cfg(test)]
mod tests;
mod unit;

use std::collections::BTreeSet;
use std::fmt::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use access::{Access, access};
pub use access::{Groups, Reader};
use cli::check::Status;
pub(crate) use find::hosts;
pub use find::{default_path, find};
use pki::inspect::{Details, Usage, check_issuer};

use crate::authority::{BACKDATE, is_generated};
use crate::files::{self, shown};
use crate::{Address, date};

const WARNING_SECONDS: i64 = 30 * 86_400;

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A member's client port.
    Server,
    /// A member's peer port, and its connections to other members.
    Peer,
    /// A client.
    Client,
    /// A file of trusted CAs.
    Ca,
    /// The copy of a certificate that is used on another machine, and may have been replaced there.
    Issued,
}

/// A certificate file, and what is known about its use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    /// The certificate, followed by any intermediate CAs.
    pub cert: PathBuf,
    /// Its key.
    pub key: Option<PathBuf>,
    /// The CAs that must accept it.
    pub ca: Option<PathBuf>,
    /// Its use.
    pub role: Option<Role>,
    /// The addresses that it must be valid for.
    pub addresses: Vec<Address>,
    /// If there are any, it must have one of these common names.
    pub allowed_names: Vec<String>,
    /// Who must be able to read its files.
    pub reader: Reader,
    /// The parts of the settings around it that could not be read, and may name more certificates or addresses.
    pub gaps: Vec<String>,
    /// Settings around it whose effect is not known. Most are harmless, so they cause no warning.
    pub unknown: Vec<String>,
    /// Why the settings around it cannot start a member.
    pub errors: Vec<String>,
    /// Facts about its host that are not problems of a certificate.
    pub notes: Vec<String>,
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct Report {
    /// The text to print.
    pub text: String,
    /// The number of problems that make connections fail.
    pub errors: usize,
    /// The number of other problems.
    pub warnings: usize,
    /// The number of checks that could not be made.
    pub unchecked: usize,
}

impl Report {
    /// The overall result.
    pub fn status(&self) -> Status {
        match (self.errors + self.warnings, self.unchecked) {
            (0, 0) => Status::Passed,
            (0, _) => Status::NotChecked,
            _ => Status::Failed,
        }
    }
}

/// Checks the targets and the CA files that they name.
pub fn check(targets: &[Target]) -> Report {
    check_at(targets, crate::now())
}

pub(crate) fn check_at(targets: &[Target], now: i64) -> Report {
    let mut all = targets.to_vec();
    for ca in targets.iter().filter_map(|target| target.ca.clone()) {
        if !all.iter().any(|target| target.cert == ca) {
            all.insert(0, Target { cert: ca, role: Some(Role::Ca), ..Target::default() });
        }
    }
    let mut report = Report::default();
    for target in &all {
        Check { target, now, report: &mut report }.run();
    }
    for note in targets.iter().flat_map(|target| &target.notes) {
        let _ = writeln!(report.text, "\nNote: {note}");
    }
    let Report { errors, warnings, unchecked, .. } = report;
    report.text += &match report.status() {
        Status::Passed => "\nNo problems found.\n".to_owned(),
        Status::Failed if unchecked == 0 => format!("\nErrors: {errors}. Warnings: {warnings}.\n"),
        Status::NotChecked | Status::Failed => {
            format!("\nErrors: {errors}. Warnings: {warnings}. Not checked: {unchecked}.\n")
        }
    };
    report
}

fn read(path: &Path) -> crate::Result<Vec<Details>> {
    let text = files::read(path)?;
    let all = Details::all(text.as_bytes()).map_err(|reason| files::malformed(path, reason))?;
    let reason = match () {
        () if !all.is_empty() => return Ok(all),
        () if text.contains("PRIVATE KEY") => {
            "it has a private key, but no certificate. The two may have been swapped"
        }
        () if text.contains("CERTIFICATE REQUEST") => "it is a signing request. Have the CA sign it",
        () => "it has no PEM certificate. If it is in DER, convert it with openssl x509 -inform der",
    };
    Err(files::malformed(path, reason))
}

struct Check<'a> {
    target: &'a Target,
    now: i64,
    report: &'a mut Report,
}

impl Check<'_> {
    /// Names in certificates may contain control characters.
    fn line(&mut self, text: &str) {
        let _ = writeln!(self.report.text, "  {}", text.replace(char::is_control, "?"));
    }

    fn warning(&mut self, text: &str) {
        self.report.warnings += 1;
        self.line(&format!("warning: {text}"));
    }

    fn unchecked(&mut self, text: &str) {
        self.report.unchecked += 1;
        self.line(&format!("not checked: {text}"));
    }

    fn error(&mut self, text: &str) {
        if self.target.role == Some(Role::Issued) {
            return self.warning(&format!("{text} If it is no longer in use, delete this copy."));
        }
        self.report.errors += 1;
        self.line(&format!("error: {text}"));
    }

    fn run(&mut self) {
        let role = self.target.role.map_or("use unknown; name it with --usage", |role| match role {
            Role::Server => "server",
            Role::Peer => "peer",
            Role::Client => "client",
            Role::Ca => "CA",
            Role::Issued => "issued by this host",
        });
        let _ = writeln!(self.report.text, "{} ({role})", shown(&self.target.cert));
        for error in &self.target.errors {
            self.error(&format!("the member cannot start: {error}."));
        }
        for gap in &self.target.gaps {
            self.report.unchecked += 1;
            self.warning(&format!("not checked: {gap}."));
        }
        for setting in &self.target.unknown {
            self.unchecked(setting);
        }
        let chain = match read(&self.target.cert) {
            Ok(chain) => chain,
            Err(error) => return self.error(&format!("{error}.")),
        };
        if self.target.role == Some(Role::Ca) {
            self.bundle(&chain);
        } else {
            for (at, certificate) in chain.iter().enumerate() {
                self.dates(certificate, at == 0);
            }
            self.names(&chain[0]);
            self.usages(&chain[0]);
            self.issuer(&chain);
        }
        self.key();
        self.permissions();
    }

    fn permissions(&mut self) {
        let target = self.target;
        let (name, groups) = match &target.reader {
            Reader::User { name, groups } => (name, groups),
            Reader::Unknown if matches!(target.role, Some(Role::Server | Role::Peer)) => {
                return self
                    .unchecked("whether the member's user can read it; for that, name its systemd unit");
            }
            Reader::Unknown | Reader::Caller => return,
        };
        let paths: BTreeSet<&PathBuf> =
            [&target.cert].into_iter().chain(&target.key).chain(&target.ca).collect();
        for path in paths {
            match access(name, groups, path) {
                Access::Granted => {}
                Access::Unknown(why) => self.unchecked(&format!("whether {name} can read {}: {why}", shown(path))),
                Access::Denied(obstacle) => self.error(&format!(
                    "the user {name} cannot read {}, so the member cannot start. Change the owner or mode of {}.",
                    shown(path),
                    shown(&obstacle)
                )),
            }
        }
    }

    fn bundle(&mut self, roots: &[Details]) {
        for root in roots {
            self.dates(root, roots.len() == 1);
        }
        if pki::files::bundle(&self.target.cert.to_string_lossy()).is_err() {
            self.error(
                "it also has a key or another PEM block, which etcd rejects in a CA file. Remove that block.",
            );
        }
        if roots.iter().filter(|root| is_generated(root.name())).count() > 1 {
            self.line("It trusts both CAs of a rotation. See etcdctl certs rotate-ca --help.");
        }
    }

    /// A certificate that is not `is_required` may be unused. If a chain depends on it, the issuer check fails.
    fn dates(&mut self, certificate: &Details, is_required: bool) {
        let (start, end, name) = (certificate.not_before(), certificate.not_after(), certificate.name());
        self.line(&format!("{name:?}, issued by {:?}, expires {}", certificate.issuer(), date(end)));
        let is_ours = is_generated(&certificate.issuer());
        let remedy = if is_ours {
            "Renew it with etcdctl certs renew, or certs issue for a client."
        } else {
            "Renew it."
        };
        // Short-lived certificates are renewed when a third remains.
        let notice =
            if is_ours { WARNING_SECONDS.min((end - start - BACKDATE) / 5) } else { WARNING_SECONDS };
        let report = if is_required { Self::error } else { Self::warning };
        if self.now > end {
            report(self, &format!("it expired on {}. {remedy}", date(end)));
        } else if self.now < start {
            report(
                self,
                &format!("it is not valid before {}. Check the clocks of this host and the CA.", date(start)),
            );
        } else if end - self.now < notice {
            self.warning(&format!("it expires soon, on {}. {remedy}", date(end)));
        }
    }

    fn names(&mut self, certificate: &Details) {
        let (leaf, target) = (certificate.leaf(), self.target);
        let names: Vec<String> =
            leaf.addresses.iter().map(ToString::to_string).chain(leaf.dns_names.clone()).collect();
        if !names.is_empty() {
            self.line(&format!("valid for {}", names.join(", ")));
        } else if target.addresses.is_empty() && matches!(target.role, Some(Role::Server | Role::Peer)) {
            self.error("it has no subject alternative names. Reissue it with the member's addresses.");
        }
        if target.addresses.is_empty() && matches!(target.role, Some(Role::Server | Role::Peer)) {
            self.unchecked("whether those are the member's addresses; name them with --address");
        }
        for address in
            target.addresses.iter().map(Address::to_string).filter(|it| leaf.check_host(it).is_err())
        {
            let hint = match () {
                () if leaf.dns_names.contains(&address) => {
                    " It is listed as a DNS name, but must be an IP entry."
                }
                () if leaf.common_name == address => " The common name does not count.",
                () if leaf.addresses.iter().any(std::net::IpAddr::is_unspecified) => {
                    " 0.0.0.0 is not a wildcard."
                }
                () => "",
            };
            self.error(&format!("the address {address} is missing from its subject alternative names.{hint} Reissue it with that address."));
        }
        if !target.allowed_names.is_empty() && !target.allowed_names.contains(&leaf.common_name) {
            let allowed = target.allowed_names.join(",");
            self.error(&format!(
                "its common name is not in --peer-cert-allowed-cn={allowed}. Change one of them."
            ));
        }
    }

    fn usages(&mut self, leaf: &Details) {
        let role = self.target.role;
        let serves = matches!(role, Some(Role::Server | Role::Peer)) || !self.target.addresses.is_empty();
        if serves && !leaf.allows(Usage::Server) {
            self.error("it lacks the extended key usage serverAuth. Reissue it with that usage (cfssl: \"server auth\").");
        }
        let missing = "it lacks the extended key usage clientAuth";
        match role {
            _ if leaf.allows(Usage::Client) => {}
            Some(Role::Peer | Role::Client) => self.error(&format!("{missing}. Reissue it with that usage (cfssl: \"client auth\").")),
            _ => self.warning(&format!(
                "{missing}. Peers need that usage, and so does the JSON API of upstream etcd with --client-cert-auth."
            )),
        }
    }

    fn issuer(&mut self, chain: &[Details]) {
        let Some((ca, Ok(roots))) = self.target.ca.as_deref().map(|ca| (shown(ca), read(ca))) else {
            return self.unchecked("the issuer; name a CA file with --cacert");
        };
        let usage = if self.target.role == Some(Role::Server) { Usage::Server } else { Usage::Client };
        let issuer = chain[0].issuer();
        let ca_end = roots.iter().filter(|it| it.name() == issuer).map(Details::not_after).max();
        if let Some(end) = ca_end.filter(|end| *end < chain[0].not_after()) {
            self.line(&format!(
                "its CA expires before it, on {}, so every copy of {ca} must be replaced by then",
                date(end)
            ));
        }
        match check_issuer(chain, &roots, usage, self.now) {
            Err(reason) => {
                let remedy = if roots.iter().chain(&chain[1..]).any(|it| it.name() == issuer) {
                    "A CA of that name is present, but was recreated with another key, has expired or is not trusted to sign it."
                } else {
                    "Use the right CA file, append the intermediate CA to the certificate, or reissue it."
                };
                self.error(&format!("{ca} does not accept its issuer {issuer:?} ({reason}). {remedy}"));
            }
            Ok(())
                if is_generated(&issuer)
                    && is_generated(roots[0].name())
                    && roots[0].name() != issuer
                    && chain.len() == 1 =>
            {
                self.warning("it is from the old CA. Reissue it before etcdctl certs rotate-ca finish.");
            }
            Ok(()) => {}
        }
    }

    fn key(&mut self) {
        let Some(key) = &self.target.key else {
            if !matches!(self.target.role, Some(Role::Ca | Role::Issued)) {
                self.unchecked("the key; name its file with --key");
            }
            return;
        };
        if let Err(error) = files::read(key) {
            return self.error(&format!("{error}."));
        }
        if let Err(reason) = pki::files::pair(&self.target.cert.to_string_lossy(), &key.to_string_lossy()) {
            self.error(&format!(
                "the key {} cannot be used ({reason}). It must be unencrypted, and belong to the first certificate in the file.",
                shown(key)
            ));
        }
        if key.metadata().is_ok_and(|metadata| metadata.mode() & 0o004 != 0) {
            self.warning(&format!("the key's mode lets every user read it. Run: chmod o-r {}", shown(key)));
        }
    }
}
