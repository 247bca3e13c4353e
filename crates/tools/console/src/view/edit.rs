//! The form that edits a value or creates a key.

use maud::{Markup, html};
use usage::Key;

use super::{breadcrumbs, value};
use crate::action::Write;
use crate::app::Visit;
use crate::error::Error;
use crate::params::Link;
use crate::store::secret::is_secret;
use crate::ui::layout::Page;
use crate::ui::text;

pub(crate) async fn page(visit: &Visit<'_>) -> Result<Page, Error> {
    let app = visit.app;
    if !app.options.allow_writes {
        return Err(Error::ReadOnly);
    }
    let is_new = !visit.params.is_set("key");
    let (title, path) = if is_new { ("New key", visit.bytes("prefix")?) } else { ("Edit", visit.key()?) };
    let kv = if is_new {
        Default::default()
    } else {
        app.store()?.get(&path, 0).await?.ok_or(Error::NoSuchVersion)?
    };
    if is_secret(&kv) && !visit.reveals() {
        let masked = value::masked(&visit.here().with("reveal", 1));
        return Ok(Page::fixed(title, html! { (breadcrumbs(app, &path)) section.card { (masked) } }));
    }
    let form = form(visit, &path, &kv.value, kv.mod_revision);
    Ok(Page::fixed(title, html! { (breadcrumbs(app, &path)) (form) }))
}

/// The form with a value that was rejected, so that the user can correct it.
pub(super) fn again(visit: &Visit<'_>, write: &Write) -> Markup {
    form(visit, &write.key, write.value().unwrap_or_default(), write.guard())
}

fn form(visit: &Visit<'_>, path: &[u8], value: &[u8], guard: i64) -> Markup {
    let (app, is_new, is_escaped) = (visit.app, guard == 0, !text::is_editable(value));
    let shown =
        if is_escaped { Key::from(value).to_string() } else { String::from_utf8_lossy(value).into_owned() };
    let fields = Link::to("review")
        .with("key", if is_new { "" } else { visit.params.text("key") })
        .with("reveal", visit.params.text("reveal"))
        .with("action", "put")
        .with("guard", guard);
    html! {
        form.card.editor method="post" action="review" {
            (fields.hidden_fields())
            @if is_new { label { "Key" input.name name="key" value=(Key::from(path).to_string()) required autofocus; } }
            // HTML drops the first line break of a text area.
            label { "Value" textarea name="value" rows="20" spellcheck="false" autofocus[!is_new] { "\n" (shown) } }
            div.row {
                label.grow {
                    input type="checkbox" name="escaped" value="1" checked[is_escaped];
                    "Interpret escape sequences, such as " code { "\\x00" } ", " code { "\\\"" } " and " code { "\\\\" }
                }
                a.button href=(if is_new { app.prefix_link(path) } else { app.key_link(path) }) { "Cancel" }
                button.primary { "Review…" }
            }
        }
    }
}
