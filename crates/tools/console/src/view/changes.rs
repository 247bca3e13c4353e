//! Live changes under a prefix: the page, and the server-sent events that fill it.

use std::convert::Infallible;
use std::time::Duration;

use api::etcdserverpb::WatchCreateRequest;
use api::mvccpb::Event;
use api::mvccpb::event::EventType;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use client::{Outgoing, Watch, WatchOptions};
use maud::{Markup, html};
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::{breadcrumbs, problem};
use crate::app::{App, Visit};
use crate::error::Error;
use crate::params::Link;
use crate::store::secret::is_secret;
use crate::ui::layout::Page;
use crate::ui::{Tone, badge, empty, text, units};

/// The page starts this many revisions in the past.
const BACKLOG: i64 = 100;
/// Rows are sent in batches. Of more changes than fit, the older ones are only counted.
const BATCH_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_ROWS: usize = 50;

pub(crate) async fn page(visit: &Visit<'_>) -> Result<Page, Error> {
    let (app, prefix) = (visit.app, visit.bytes("prefix")?);
    let revision = app.store()?.revision(&client::prefix_range(&prefix).0).await?;
    let metrics = app.feed.cluster().most_current().and_then(|(_, status)| status.metrics);
    let start =
        (revision - BACKLOG).max(metrics.map_or(revision, |metrics| metrics.compact_revision)).max(0) + 1;
    let source = Link::to("stream").with("prefix", visit.params.text("prefix")).with("start", start);
    let body = html! {
        (breadcrumbs(app, &prefix))
        div #stream-error {}
        section.card {
            div.scroll { table #changes {
                thead { tr { th.medium { "Revision" } th.narrow { "Change" } th { "Key" } th { "Value" } th.number { "Size" } } }
                tbody data-stream=(source) {}
            } }
            (empty("Waiting for changes", "Writes under this prefix appear here as they happen."))
        }
    };
    let tools = html! {
        form role="search" action="changes" {
            input type="search" name="prefix" value=(visit.params.text("prefix")) placeholder="Prefix" aria-label="Prefix";
        }
    };
    Ok(Page::fixed("Changes", body).with_tools(tools))
}

pub(crate) fn stream(visit: &Visit<'_>) -> Result<Response, Error> {
    let (key, end) = client::prefix_range(&visit.bytes("prefix")?);
    let start_revision = visit.params.required("start")?;
    let create = WatchCreateRequest {
        key: key.into(),
        range_end: end.into(),
        start_revision,
        fragment: true,
        ..Default::default()
    };
    let (sender, receiver) = mpsc::channel::<Result<String, Infallible>>(1);
    let app = visit.app.clone();
    spawn_local(async move {
        let relay = async {
            let Err(error) = relay(&app, create, &sender).await;
            let _or_page_closed = sender.send(Ok(message("failure", 0, &problem(&error)))).await;
        };
        tokio::select! { () = relay => {}, () = sender.closed() => {} }
    });
    Ok(([(header::CONTENT_TYPE, "text/event-stream")], Body::from_stream(Outgoing(receiver))).into_response())
}

/// Returns only if the watch fails. A slow browser makes the batches skip more changes.
async fn relay(
    app: &App,
    create: WatchCreateRequest,
    sender: &mpsc::Sender<Result<String, Infallible>>,
) -> Result<Infallible, Error> {
    let _place = app.streams.try_acquire().ok().ok_or(Error::TooManyStreams)?;
    app.connection.check_login()?;
    let batch = std::cell::RefCell::new(Batch::default());
    let mut watch = Watch::new(&app.connection.any(), WatchOptions { create });
    let receive = async {
        loop {
            let response = watch.next().await?.ok_or(client::Error::from(api::ErrorCode::WatchCanceled))?;
            if response.canceled {
                return Err(client::Error::of_canceled(&response).into());
            }
            batch.borrow_mut().add(response.events);
        }
    };
    let send = async {
        loop {
            tokio::time::sleep(BATCH_INTERVAL).await;
            let Batch { events, skipped } = batch.take();
            let Some(newest) = events.last().and_then(|event| event.kv.as_ref()) else { continue };
            let rows = html! {
                @for event in events.iter().rev() { (row(app, event)) }
                @if skipped > 0 { tr { td.muted colspan="5" { (units::plural(skipped, "more change")) " not shown" } } }
            };
            // The caller notices a closed page.
            let _or_page_closed = sender.send(Ok(message("rows", newest.mod_revision, &rows))).await;
        }
    };
    tokio::select! { result = receive => result, never = send => never }
}

#[derive(Default)]
struct Batch {
    events: Vec<Event>,
    skipped: u64,
}

impl Batch {
    fn add(&mut self, events: Vec<Event>) {
        self.events.extend(events);
        let excess = self.events.len().saturating_sub(BATCH_ROWS);
        self.events.drain(..excess);
        self.skipped += excess as u64;
    }
}

/// As JSON, the markup has no line break that could end the message.
fn message(kind: &str, revision: i64, markup: &Markup) -> String {
    format!("event: {kind}\nid: {revision}\ndata: {}\n\n", serde_json::Value::from(markup.0.as_str()))
}

fn row(app: &App, event: &Event) -> Markup {
    let Some(kv) = &event.kv else { return html! {} };
    let is_deletion = event.r#type == EventType::Delete as i32;
    let link = app.key_link(&kv.key).with("rev", kv.mod_revision - i64::from(is_deletion));
    let change = match kv.version {
        _ if is_deletion => badge(Tone::Bad, "Delete"),
        1 => badge(Tone::Good, "Create"),
        _ => badge(Tone::Accent, "Update"),
    };
    html! {
        tr {
            td { (kv.mod_revision) }
            td { (change) }
            td.wrap { a href=(link.with("as", if kv.version > 1 { "diff" } else { "" })) { (text::name(&kv.key)) } }
            td.muted.preview {
                @if is_deletion {
                } @else if is_secret(kv) {
                    (badge(Tone::Neutral, "Masked"))
                } @else {
                    (text::name(kubernetes::name(&kv.value).as_ref().map_or(&kv.value[..], String::as_bytes)))
                }
            }
            td.number { @if !is_deletion { (units::bytes(kv.value.len() as u64)) } }
        }
    }
}
