//! One key: its value at a revision, and its history.

use api::mvccpb::KeyValue;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use maud::{Markup, html};

use super::{breadcrumbs, staleness, value};
use crate::app::Visit;
use crate::error::Error;
use crate::params::Link;
use crate::store::secret::is_secret;
use crate::store::versions::{self, Earlier, Version, Versions};
use crate::ui::layout::Page;
use crate::ui::{Tone, badge, card, empty, fact, notice, text, units};

pub(crate) async fn page(visit: &Visit<'_>) -> Result<Page, Error> {
    let (app, key, store) = (visit.app, visit.key()?, visit.app.store()?);
    let current = store.get(&key, 0).await?;
    let revision = visit.params.optional("rev")?.unwrap_or(0);
    let shown = if revision == 0 { current.clone() } else { store.get(&key, revision).await? };
    let head = html! { (staleness(&app.feed.cluster())) (breadcrumbs(app, &key)) };
    let Some(shown) = shown else { return Ok(Page::fixed("Key", html! { (head) (absent(visit)) })) };
    // The history starts at the current version, unless the key was deleted after the shown one.
    let newest = match visit.params.optional("upto")? {
        Some(revision) => store.get(&key, revision).await?.map(|kv| Version { kv, revision }),
        None => current
            .clone()
            .filter(|kv| kv.create_revision == shown.create_revision)
            .map(|kv| Version { kv, revision: 0 }),
    };
    let history =
        versions::up_to(&store, newest.unwrap_or_else(|| Version { kv: shown.clone(), revision })).await?;
    let is_current = current.as_ref().is_some_and(|current| current.mod_revision == shown.mod_revision);
    let body = html! {
        (head)
        @if !is_current {
            (notice(Tone::Warning, html! {
                "This is the value of revision " (shown.mod_revision) ". "
                @if current.is_some() { a href=(app.key_link(&key)) { "Show the current value" } } @else { "The key has since been deleted." }
            }))
        }
        section.card { (facts(&shown)) }
        div.split {
            (value::render(visit, &store, &shown).await?)
            (card("History", "", versions_list(visit, &history, &shown, current.as_ref())))
        }
    };
    Ok(Page::fixed("Key", body).with_tools(actions(visit, &shown, current.as_ref())))
}

fn absent(visit: &Visit<'_>) -> Markup {
    let title = if visit.params.is_set("rev") {
        "The key did not exist at that revision"
    } else {
        "The key does not exist"
    };
    html! {
        section.card {
            (empty(title, "A deleted key can be read at an earlier revision until that is compacted."))
            form.centered action="key" {
                input type="hidden" name="key" value=(visit.params.text("key"));
                input type="number" name="rev" min="1" required placeholder="Revision" aria-label="Revision";
                button { "Read at this revision" }
            }
        }
    }
}

fn facts(kv: &KeyValue) -> Markup {
    let lease = format!("{:016x}", kv.lease);
    html! {
        dl.facts.small {
            @if let Some(name) = kubernetes::name(&kv.value) { (fact("Kubernetes object", text::name(name.as_bytes()))) }
            (fact("Size", html! { span title=(units::plural(kv.value.len() as u64, "byte")) { (units::bytes(kv.value.len() as u64)) } }))
            (fact("Version", kv.version))
            (fact("Created at revision", kv.create_revision))
            (fact("Modified at revision", kv.mod_revision))
            (fact("Lease", html! { @if kv.lease == 0 { "None" } @else { a href=(Link::to("lease").with("id", &lease)) { (lease) } } }))
        }
    }
}

/// A read-only console offers the reviews too, because they show the commands.
fn actions(visit: &Visit<'_>, shown: &KeyValue, current: Option<&KeyValue>) -> Markup {
    let guard = current.map_or(0, |current| current.mod_revision);
    let link = |route| {
        Link::to(route).with("key", visit.params.text("key")).with("reveal", visit.params.text("reveal"))
    };
    let review = |action| link("review").with("action", action).with("guard", guard);
    html! {
        @if guard != shown.mod_revision {
            a.button.primary href=(review("restore").with("rev", visit.params.text("rev"))) { "Restore this value…" }
        } @else {
            @if visit.app.options.allow_writes { a.button href=(link("edit")) { "Edit" } }
            a.button href=(review("delete")) { "Delete…" }
        }
    }
}

fn versions_list(
    visit: &Visit<'_>,
    history: &Versions,
    shown: &KeyValue,
    current: Option<&KeyValue>,
) -> Markup {
    let here = || visit.here().without("offset");
    let is_current = |kv: &KeyValue| current.is_some_and(|current| current.mod_revision == kv.mod_revision);
    html! {
        ol #history .versions { @for Version { kv, revision } in &history.list {
            @let link = here().with("rev", if is_current(kv) { String::new() } else { revision.to_string() });
            li { a href=(link) aria-current=[(kv.mod_revision == shown.mod_revision).then_some("true")] {
                span { "Revision " (kv.mod_revision) }
                @if is_current(kv) { (badge(Tone::Good, "Current")) }
                span.muted { "Version " (kv.version) " · " (units::bytes(kv.value.len() as u64)) }
            } }
        } }
        footer { @match history.earlier {
            Earlier::Nothing => "The key was created here.",
            Earlier::Compacted => "Earlier versions have been compacted.",
            Earlier::More(revision) => a href=(here().with("upto", revision).with("rev", revision)) { "Earlier versions" },
        } }
    }
}

pub(crate) async fn download(visit: &Visit<'_>) -> Result<Response, Error> {
    let revision = visit.params.optional("rev")?.unwrap_or(0);
    let kv = visit.app.store()?.get(&visit.key()?, revision).await?.ok_or(Error::NoSuchVersion)?;
    if is_secret(&kv) && !visit.reveals() {
        return Err(Error::Masked);
    }
    let name = format!("attachment; filename=\"value-{}.bin\"", kv.mod_revision);
    let headers =
        [(header::CONTENT_TYPE, "application/octet-stream".to_owned()), (header::CONTENT_DISPOSITION, name)];
    Ok((headers, kv.value).into_response())
}
