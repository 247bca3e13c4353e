//! Keeps the addresses of a host and those in its certificate in agreement when a command is repeated.
//!
//! Invariants:
//! 1. A repeated command only adds addresses. `setup change-address` alone removes one from a member.
//! 2. A command that was given an address fails unless the certificate has it afterwards.

use pki::inspect::Details;

use crate::authority::{HostCertificates, LOOPBACK, is_generated};
use crate::files::{self, Owner, SECRET, shown};
use crate::host::{MEMBER_PEM, State};
use crate::{Address, Error, Host, Result, now, progress};

fn leaf(pem: &str) -> Option<Details> {
    Details::all(pem.as_bytes()).ok()?.into_iter().next()
}

fn has(certificate: &Details, address: &Address) -> bool {
    certificate.leaf().check_host(&address.to_string()).is_ok()
}

pub(crate) fn list<'a>(addresses: impl IntoIterator<Item = &'a Address>) -> String {
    addresses.into_iter().map(Address::to_string).collect::<Vec<_>>().join(",")
}

/// Whether the installed certificate has this address.
pub(crate) fn is_certified(host: &Host, address: &Address) -> bool {
    host.certificates(MEMBER_PEM).unwrap_or_default().first().is_some_and(|it| has(it, address))
}

/// The addresses in a member's certificate, except those that every member has.
pub(crate) fn certified(pem: &str) -> Vec<Address> {
    let leaf = leaf(pem).map(|it| it.leaf()).unwrap_or_default();
    let names = leaf.addresses.iter().map(ToString::to_string).chain(leaf.dns_names);
    names.filter(|name| !LOOPBACK.contains(&&name[..])).filter_map(|name| name.parse().ok()).collect()
}

/// For a host without the CA key: requires that its certificate already has the `wanted` addresses.
pub(crate) fn require_certified(host: &Host, old: &State, new: &State, wanted: &[Address]) -> Result<()> {
    let Some(address) = wanted.iter().find(|it| !is_certified(host, it)) else { return Ok(()) };
    // The certificate must work before and after the change.
    let mut both = old.clone();
    both.add_extra_addresses(&new.addresses());
    let generation = match new.policy.generation.0 {
        0 => String::new(),
        number => format!(" --generation {number}"),
    };
    Err(Error::Uncertified {
        address: address.to_string(),
        arguments: format!("--member-address {}{generation}", list(&both.addresses())),
        cause: Error::NoCaKey { path: shown(&host.ca_key) }.into(),
    })
}

/// Whether an invitation's certificate can take the place of the installed one: it is valid, has the same issuer and
/// name, and has all addresses of the member.
pub(crate) fn is_usable(host: &Host, state: &State, offered: &HostCertificates) -> Result<bool> {
    let installed = host.certificates(MEMBER_PEM)?;
    Ok(leaf(&offered.member).zip(installed.first()).is_some_and(|(offered, installed)| {
        is_generated(&installed.issuer())
            && (offered.issuer(), offered.name()) == (installed.issuer(), installed.name())
            && (offered.not_before()..offered.not_after()).contains(&now())
            && state.addresses().iter().all(|it| has(&offered, it))
    }))
}

/// Whether an invitation was made for further addresses. An older one must not bring back those that were removed.
pub(crate) fn extends(host: &Host, state: &State, offered: &HostCertificates) -> Result<bool> {
    let installed = host.certificates(MEMBER_PEM)?.first().map(Details::not_before);
    Ok(is_usable(host, state, offered)?
        && leaf(&offered.member).map(|it| it.not_before()) >= installed
        && certified(&offered.member).iter().any(|it| !is_certified(host, it)))
}

pub(crate) fn install(host: &Host, certificates: &HostCertificates) -> Result<()> {
    let path = host.path(MEMBER_PEM);
    files::write(&path, &certificates.member, SECRET, Owner::of(&path).ok())?;
    progress(&format!("Installed a certificate for {}.", list(&certified(&certificates.member))));
    Ok(())
}

/// Tells an operator whose flags list some extra addresses that the others stay.
pub(crate) fn report_unlisted(host: &Host, state: &State, given: &[Address]) {
    let unlisted = list(state.extra_addresses.iter().filter(|it| !given.contains(it)));
    if !given.is_empty() && !unlisted.is_empty() {
        let command = host.command(&format!("setup change-address --remove-extra-address {unlisted}"));
        progress(&format!("The member also keeps {unlisted}. Only to remove that, run:\n  {command}"));
    }
}

/// A repeated `join` does not add the invitation's shared addresses, because they may have been removed since.
pub(crate) fn report_shared(host: &Host, state: &State, shared: &[Address]) {
    let missing = list(shared.iter().filter(|it| !state.addresses().contains(it)));
    if !missing.is_empty() {
        let command = host.command(&format!("setup change-address --add-extra-address {missing}"));
        progress(&format!(
            "The invitation lists {missing}, which this member lacks. To add that, run:\n  {command}"
        ));
    }
}

/// Reports the extra addresses that a new setup does not take over from the earlier one.
pub(crate) fn report_dropped(host: &Host, old: &State, new: &State) {
    let dropped = list(old.extra_addresses.iter().filter(|it| !new.addresses().contains(it)));
    if !dropped.is_empty() {
        let command = host.command(&format!("setup change-address --add-extra-address {dropped}"));
        progress(&format!(
            "Warning: the earlier certificate also had {dropped}. If clients still use that, run:\n  {command}"
        ));
    }
}
