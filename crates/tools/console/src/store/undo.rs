//! Plans an undo, and carries it out, with the code of `etcdctl undo`.

use keyspace::apply::Applied;
use keyspace::changes::Executor;
use keyspace::cluster::{Cluster, Consistency};
use keyspace::plan::{Action, Difference};
use keyspace::quota;
use keyspace::revisions::Revisions;
use keyspace::summary::Summary;
use keyspace::undo::{Request, Undo};

use super::{PAGE, Store};
use crate::error::Error;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Review,
    Apply,
}

pub(crate) struct Report {
    pub(crate) summary: Summary,
    pub(crate) writes: usize,
    /// The first keys that are kept or skipped, and the number of all.
    pub(crate) unwritten: Vec<Difference>,
    pub(crate) unwritten_total: usize,
    /// Nothing is written then.
    pub(crate) changes_objects: bool,
    pub(crate) quota_warning: Option<String>,
    pub(crate) applied: Option<Applied>,
}

/// Applying plans again. That can only leave out keys of the review, because the revisions are in the past.
pub(crate) async fn run(
    store: &Store,
    prefix: Vec<u8>,
    revisions: Revisions,
    step: Step,
) -> Result<Report, Error> {
    let work = move |executor: Executor<'_>, cluster: Cluster<'_>| {
        let cluster = Cluster { consistency: Consistency::Linearizable, ..cluster };
        let undo = Undo::prepare(
            executor,
            cluster,
            Request { prefix: &prefix, revisions: &revisions, files: None },
        )?;
        let (plan, changes_objects) = (&undo.plan, undo.changes_objects()?);
        let may_write = plan.writes() > 0 && !changes_objects;
        let quota_warning = if may_write { executor.block_on(quota::check(cluster, plan))? } else { None };
        Ok(Report {
            summary: Summary::of(plan)?,
            writes: plan.writes(),
            unwritten: plan.unwritten().take(PAGE).collect::<Result<_, _>>()?,
            unwritten_total: plan.count(Action::Keep) + plan.count(Action::SkipMissingLease),
            changes_objects,
            quota_warning,
            // The rejected keys are listed by the next review.
            applied: (may_write && step == Step::Apply)
                .then(|| undo.apply(executor, cluster, &prefix, |_, _| {})),
        })
    };
    store.blocking(work).await
}
