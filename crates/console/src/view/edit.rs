//! The form that edits a value or creates a key.

use maud::html;
use usage::Key;

use super::{breadcrumbs, value};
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
    let is_escaped = !text::is_editable(&kv.value);
    let shown = if is_escaped {
        Key::from(&kv.value[..]).to_string()
    } else {
        String::from_utf8_lossy(&kv.value).into_owned()
    };
    let fields = Link::new("review", visit.params.clone())
        .without("prefix")
        .with("action", "put")
        .with("guard", kv.mod_revision);
    let body = html! {
        (breadcrumbs(app, &path))
        form.card.editor method="post" action="review" {
            (fields.hidden_fields())
            @if is_new { label { "Key" input.name name="key" value=(Key(path.clone()).to_string()) required autofocus; } }
            // HTML drops the first line break of a text area.
            label { "Value" textarea name="value" rows="20" spellcheck="false" autofocus[!is_new] { "\n" (shown) } }
            div.row {
                label.grow {
                    input type="checkbox" name="escaped" value="1" checked[is_escaped];
                    "Interpret escape sequences, such as " code { "\\x00" } ", " code { "\\\"" } " and " code { "\\\\" }
                }
                a.button href=(if is_new { app.prefix_link(&path) } else { app.key_link(&path) }) { "Cancel" }
                button.primary { "Review…" }
            }
        }
    };
    Ok(Page::fixed(title, body))
}
