//! The review of an undo, and its result.

use keyspace::apply::Applied;
use keyspace::plan::Action;
use keyspace::revisions::Revisions;
use keyspace::summary::Tally;
use maud::{Markup, html};

use super::breadcrumbs;
use crate::action::command;
use crate::app::{App, Visit};
use crate::error::Error;
use crate::params::Link;
use crate::store::undo::{self, Report, Step};
use crate::ui::layout::Page;
use crate::ui::{self, Tone, card, empty, notice, text, units};

const COLUMNS: [(Action, &str); 5] = [
    (Action::Create, "Restore"),
    (Action::Overwrite, "Revert"),
    (Action::Delete, "Delete"),
    (Action::Keep, "Keep"),
    (Action::SkipMissingLease, "Skip"),
];

pub(super) fn link(app: &App, prefix: &[u8], revisions: &Revisions) -> Link {
    Link::to("undo").with("prefix", app.aliases.encode(prefix)).with("rev", revisions)
}

/// Repeating a request that has applied an undo writes nothing, so the result needs no redirect.
pub(crate) async fn page(visit: &Visit<'_>, step: Step) -> Result<Page, Error> {
    let (app, prefix, revisions) =
        (visit.app, visit.bytes("prefix")?, visit.params.required::<Revisions>("rev")?);
    let report = undo::run(&app.store()?, prefix.clone(), revisions.clone(), step).await?;
    let here = link(app, &prefix, &revisions);
    let body = html! {
        (breadcrumbs(app, &prefix))
        @if let Some(applied) = &report.applied {
            (result(app, &prefix, &report, applied))
        } @else {
            p.effect {
                "Takes back what every client changed under this prefix in these revisions. A key that has changed again is kept."
            }
            form.row action="undo" {
                (here.clone().without("rev").hidden_fields())
                label { "Revisions, such as 6-9,12" input name="rev" value=(revisions) required; }
                button { "Review" }
            }
        }
        (card("Keys", "", summary(app, &report)))
        @if report.unwritten_total > 0 { (unwritten(app, &report)) }
        @if report.applied.is_none() {
            (card("Equivalent command", "", ui::command(&command::undo(app, &prefix, &revisions))))
            (confirmation(app, &report, &here))
        }
    };
    Ok(Page::fixed("Undo changes", body))
}

fn summary(app: &App, Report { summary, .. }: &Report) -> Markup {
    let counts = |tally: &Tally| html! { @for (action, _) in COLUMNS { td.number { (units::count(tally.count(action) as u64)) } } };
    if summary.listed.is_empty() {
        return empty("Nothing to undo", "Every key under this prefix is as it was before these revisions.");
    }
    html! { div.scroll { table #summary {
        thead { tr { th { "Directory" } @for (_, title) in COLUMNS { th.number { (title) } } } }
        tbody {
            @for tally in &summary.listed {
                tr { td.wrap { a href=(app.prefix_link(&tally.directory)) { (text::name(&tally.directory)) } } (counts(tally)) }
            }
            @if summary.omitted > 0 { tr { td.muted { (summary.omitted) " more" } (counts(&summary.others)) } }
        }
    } } }
}

fn unwritten(app: &App, report: &Report) -> Markup {
    let rows = html! { div.scroll { table #unwritten { tbody { @for difference in &report.unwritten { tr {
        td.wrap { a href=(app.key_link(&difference.stored.key)) { (text::name(&difference.stored.key)) } }
        td.muted { @if difference.action() == Action::Keep { "Changed again" } @else { "Its lease has expired" } }
    } } } } } };
    card("Kept and skipped", format!("{} of {}", report.unwritten.len(), report.unwritten_total), rows)
}

fn confirmation(app: &App, report: &Report, here: &Link) -> Markup {
    html! {
        @if let Some(warning) = &report.quota_warning { (notice(Tone::Warning, html! { strong { "Warning: " } (warning) })) }
        @if report.changes_objects {
            (notice(Tone::Bad, "These keys are Kubernetes objects, and Kubernetes deletes an object whose owner is missing. \
                Create them with etcdctl export --decode and kubectl create, or add --force to the command."))
        } @else if !app.options.allow_writes {
            p.muted { "The console is read-only. Run the command, or restart with --allow-writes." }
        } @else if report.writes > 0 {
            form #review .row method="post" action="undo" {
                (here.hidden_fields())
                button #confirm .primary.danger { "Change " (units::plural(report.writes as u64, "key")) }
            }
        }
    }
}

fn result(app: &App, prefix: &[u8], report: &Report, applied: &Applied) -> Markup {
    let written = applied.created + applied.overwritten + applied.deleted;
    let missed = report.writes - written;
    let tone = if missed + report.unwritten_total == 0 && applied.failure.is_none() {
        Tone::Good
    } else {
        Tone::Warning
    };
    notice(
        tone,
        html! {
            p { strong { "Changed " (units::plural(written as u64, "key")) "." } }
            @if let Some(failure @ keyspace::Error::Unchecked(_)) = &applied.failure {
                p { "Warning: " (failure) "." }
            } @else if let Some(failure) = &applied.failure {
                p { "The undo is incomplete: " (text::inline(failure.to_string().as_bytes())) ". Reload this page to repeat it." }
            } @else if missed > 0 {
                p { (units::plural(missed as u64, "key")) " could not be written. Reload this page to list the keys that have changed again." }
            }
            @if applied.revisions.span().is_some() { a href=(link(app, prefix, &applied.revisions)) { "Take this back" } }
        },
    )
}
