//! Checks whether a chain meets the certificate policies that its authorities require (RFC 5280, 6.1, as
//! amended by RFC 9618).
//!
//! As in Go, the verifier itself accepts any policy. A chain fails only if an authority requires an explicit
//! policy and the certificates below it have none in common.
//!
//! - `strata[0]` is the root, `strata[n]` holds a node for each policy that is valid after n certificates.
//! - A policy has one node per stratum, so the graph grows no faster than the certificates.

use std::collections::{BTreeMap, BTreeSet};

use crate::certificate::Certificate;

/// `anyPolicy`, 2.5.29.32.0.
const ANY: [u8; 4] = [0x55, 0x1d, 0x20, 0];

type Policy = Vec<u8>;

struct Node {
    expected: Vec<Policy>,
    /// The policies of the parent nodes, which are in the stratum above.
    parents: BTreeSet<Policy>,
}

impl Node {
    fn new(policy: &[u8], parents: impl IntoIterator<Item = Policy>) -> Node {
        Node { expected: vec![policy.to_vec()], parents: parents.into_iter().collect() }
    }
}

type Stratum = BTreeMap<Policy, Node>;

struct Graph {
    strata: Vec<Stratum>,
}

impl Graph {
    fn last(&mut self) -> &mut Stratum {
        let at = self.strata.len() - 1;
        &mut self.strata[at]
    }

    /// Adds a stratum for the policies of the next certificate.
    fn add(&mut self, policies: &[Policy], takes_any: bool) {
        let above = self.last();
        let mut next = Stratum::new();
        for policy in policies.iter().filter(|policy| **policy != ANY) {
            let expecting = above.iter().filter(|(_, node)| node.expected.contains(policy));
            let mut parents: Vec<Policy> = expecting.map(|(parent, _)| parent.clone()).collect();
            if parents.is_empty() && above.contains_key(&ANY[..]) {
                parents.push(ANY.to_vec());
            }
            if !parents.is_empty() {
                next.insert(policy.clone(), Node::new(policy, parents));
            }
        }
        if takes_any && policies.iter().any(|policy| *policy == ANY) {
            let mut missing: BTreeMap<Policy, Vec<Policy>> = BTreeMap::new();
            for (parent, node) in above.iter() {
                for expected in node.expected.iter().filter(|expected| !next.contains_key(*expected)) {
                    missing.entry(expected.clone()).or_default().push(parent.clone());
                }
            }
            next.extend(missing.into_iter().map(|(policy, parents)| {
                let node = Node::new(&policy, parents);
                (policy, node)
            }));
        }
        self.strata.push(next);
        self.prune();
    }

    /// Removes nodes without children in the stratum below.
    fn prune(&mut self) {
        for at in (1..self.strata.len() - 1).rev() {
            let used: BTreeSet<Policy> =
                self.strata[at + 1].values().flat_map(|node| node.parents.clone()).collect();
            self.strata[at].retain(|policy, _| used.contains(policy));
        }
    }

    /// Applies policy mappings, which rename policies for the certificates below. Returns `false` if a
    /// mapping is invalid.
    fn rename(&mut self, mappings: &[(Policy, Policy)], is_allowed: bool) -> bool {
        if !is_allowed {
            for (issuer, _) in mappings {
                self.last().remove(issuer);
            }
            self.prune();
            return true;
        }
        if mappings.iter().any(|(issuer, subject)| *issuer == ANY || *subject == ANY) {
            return false;
        }
        let mut renamed: BTreeMap<&Policy, Vec<Policy>> = BTreeMap::new();
        for (issuer, subject) in mappings {
            renamed.entry(issuer).or_default().push(subject.clone());
        }
        let last = self.last();
        for (issuer, expected) in renamed {
            if let Some(node) = last.get_mut(issuer) {
                node.expected = expected;
            } else if last.contains_key(&ANY[..]) {
                // As in Go's graph, its parent is the node for any policy in the same stratum, so it counts
                // as valid.
                last.insert(issuer.clone(), Node { expected, parents: BTreeSet::from([ANY.to_vec()]) });
            }
        }
        true
    }

    /// Whether any policy is left.
    fn is_valid(&self) -> bool {
        let of_any = |node: &Node| node.parents.len() == 1 && node.parents.contains(&ANY[..]);
        self.strata.last().is_some_and(|last| last.contains_key(&ANY[..]))
            || self.strata.iter().flatten().any(|(policy, node)| *policy != ANY && of_any(node))
    }
}

/// Whether a chain meets the policies that its authorities require. The chain begins with the leaf and ends
/// with the trusted certificate.
pub(crate) fn is_kept(chain: &[&Certificate]) -> bool {
    let Some(count) = chain.len().checked_sub(1).filter(|count| *count > 0) else { return true };
    let mut graph = Some(Graph { strata: vec![Stratum::from([(ANY.to_vec(), Node::new(&ANY, []))])] });
    let unlimited = i64::try_from(count + 1).unwrap_or(i64::MAX);
    let (mut inhibit_any, mut explicit, mut mapping) = (unlimited, unlimited, unlimited);
    for (at, certificate) in chain[..count].iter().enumerate().rev() {
        let policies = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer == certificate.subject;
        if policies.own.is_empty() {
            graph = None;
        }
        if explicit == 0 && graph.is_none() {
            return false;
        }
        if let Some(graph) = &mut graph {
            graph.add(&policies.own, inhibit_any > 0 || at > 0 && is_self_issued);
            if at > 0 && !policies.mappings.is_empty() && !graph.rename(&policies.mappings, mapping > 0) {
                return false;
            }
        }
        if at == 0 {
            continue;
        }
        for (left, asked) in [
            (&mut explicit, policies.require_explicit),
            (&mut mapping, policies.inhibit_mapping),
            (&mut inhibit_any, policies.inhibit_any),
        ] {
            if !is_self_issued {
                *left = (*left - 1).max(0);
            }
            *left = asked.filter(|asked| *asked >= 0).map_or(*left, |asked| asked.min(*left));
        }
    }
    let asks_itself = chain[0].extensions.policies.require_explicit == Some(0);
    explicit > 1 && !asks_itself || graph.is_some_and(|graph| graph.is_valid())
}
