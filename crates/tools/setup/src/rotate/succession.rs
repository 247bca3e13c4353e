//! Decides whether a host may move to a CA.
//!
//! Two hosts can start a rotation at the same moment. Every host prefers the same one of their CAs, so all hosts agree
//! once that one's file has been applied, whatever else was applied before or afterwards.

use crate::authority::{Authority, is_generated};
use crate::host::ROOT_PEM;
use crate::{Host, Result};

/// How a CA relates to the one that a host uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Succession {
    /// The host uses it.
    Current,
    /// The host may move to it.
    Next,
    /// The host is in another rotation from the same CA, which takes precedence.
    Superseded,
    /// It is outdated, or belongs to another cluster.
    Unrelated,
}

/// The CAs of a host, by name.
#[derive(Clone, Debug)]
struct Trusted {
    /// The one in use is first.
    names: Vec<String>,
    /// During a rotation, the CA that has cross-signed the one in use.
    replaced: Option<String>,
}

/// Which of two CAs with the same predecessor is used.
pub(super) fn takes_precedence(one: &str, other: &str) -> bool {
    one < other
}

impl Trusted {
    /// `previous` is the CA that has cross-signed the candidate.
    fn judge(&self, candidate: &str, previous: Option<&str>) -> Succession {
        let Some(current) = self.names.first() else { return Succession::Unrelated };
        let is_trusted = |name: &str| self.names.iter().any(|it| it == name);
        match previous.filter(|previous| is_trusted(previous)) {
            _ if current == candidate => Succession::Current,
            Some(previous) if previous == current && !is_trusted(candidate) => Succession::Next,
            Some(previous)
                if previous != current && self.replaced.as_deref().is_none_or(|it| it == previous) =>
            {
                if takes_precedence(candidate, current) {
                    Succession::Next
                } else {
                    Succession::Superseded
                }
            }
            _ => Succession::Unrelated,
        }
    }
}

pub(crate) fn of(host: &Host, authority: &Authority) -> Result<Succession> {
    let mut names = host.trusted_names()?;
    names.retain(|name| is_generated(name));
    // An interrupted command may have left the chain of an earlier CA.
    let chain = host.certificates(ROOT_PEM)?;
    let cross_signed = chain.get(1).filter(|it| names.first().is_some_and(|current| current == it.name()));
    let trusted = Trusted { replaced: cross_signed.map(pki::inspect::Details::issuer), names };
    Ok(trusted.judge(authority.name(), authority.rotation.as_ref().map(|it| it.previous.name())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trusted(names: &str, replaced: Option<&str>) -> Trusted {
        Trusted { names: names.chars().map(String::from).collect(), replaced: replaced.map(String::from) }
    }

    fn apply(host: &mut Trusted, ca: &str) {
        if host.judge(ca, Some("o")) == Succession::Next {
            host.names.retain(|name| name != ca);
            host.names.insert(0, ca.to_owned());
            host.replaced = Some("o".into());
        }
    }

    /// Two hosts applied each other's file, and then rejected both.
    #[test]
    fn concurrent_rotations_converge_in_any_order() {
        // Earlier versions let the last file win, and left hosts with any of these lists.
        let starts = ["o", "ao", "bo", "co", "abo", "bao", "cbao", "bcao"];
        for seed in property::seeds(0..500) {
            let mut state = seed;
            let mut below = |limit: usize| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) as usize % limit
            };
            let start = starts[below(starts.len())];
            let mut host = trusted(start, (start.len() > 1).then_some("o"));
            let mut files: Vec<&str> = (0..below(6)).map(|_| ["a", "b", "c"][below(3)]).collect();
            files.insert(below(files.len() + 1), "a");
            files.iter().for_each(|ca| apply(&mut host, ca));
            assert_eq!(host.names[0], "a", "seed {seed}: {start}, {files:?}");
            assert_eq!(host.judge("b", Some("o")), Succession::Superseded);
        }
    }

    #[test]
    fn no_host_returns_to_a_ca_that_it_has_moved_on_from() {
        for (host, candidate, previous) in [
            (trusted("b", None), "a", Some("o")),
            (trusted("ba", Some("a")), "a", Some("o")),
            (trusted("bao", Some("a")), "a", Some("o")),
            (trusted("bo", Some("o")), "o", None),
            (trusted("", None), "a", Some("o")),
        ] {
            assert_eq!(host.judge(candidate, previous), Succession::Unrelated, "{host:?}");
        }
    }
}
