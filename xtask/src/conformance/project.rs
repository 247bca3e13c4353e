//! The two projects whose tests are run. Each has its own build, stored results and page, so either can run alone.

use super::suites::Suite;
use super::{UPSTREAM, kubernetes};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Project {
    Etcd,
    Kubernetes,
}

impl Project {
    pub(super) const ALL: [Project; 2] = [Project::Etcd, Project::Kubernetes];

    /// The value of `--project`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Project::Etcd => "etcd",
            Project::Kubernetes => "kubernetes",
        }
    }

    /// The release that its tests come from.
    pub(super) fn release(self) -> &'static str {
        match self {
            Project::Etcd => UPSTREAM,
            Project::Kubernetes => kubernetes::RELEASE,
        }
    }

    pub(super) fn suites(self) -> Vec<Suite> {
        match self {
            Project::Etcd => vec![Suite::Common, Suite::E2e, Suite::Robustness],
            Project::Kubernetes => kubernetes::PACKAGES.iter().map(Suite::Kubernetes).collect(),
        }
    }

    pub(super) fn page(self) -> &'static str {
        match self {
            Project::Etcd => "docs/reference/conformance.md",
            Project::Kubernetes => "docs/reference/kubernetes-tests.md",
        }
    }

    /// Ends the line of README.md that has its totals.
    pub(super) fn marker(self) -> &'static str {
        match self {
            Project::Etcd => "<!-- conformance -->",
            Project::Kubernetes => "<!-- kubernetes-tests -->",
        }
    }
}
