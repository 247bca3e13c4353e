//! The chart in `deploy/helm`: real Helm lints and renders it. The suite `kubelet` runs it on Kubernetes.
//!
//! Reading order: `chart.rs` (Helm), `rendering.rs` and `restore.rs` (tests of its output).

mod chart;
mod rendering;
mod restore;

use serde_json::Value;

/// A field that must be a string.
#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// The items of a list, which may be absent.
fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    objects.iter().filter(|object| object["kind"] == kind).collect()
}

/// Whether the labels of a pod template include all those of a selector.
fn selects(selector: &Value, template: &Value) -> bool {
    let labels = selector.as_object().expect("a selector has labels");
    labels.iter().all(|(key, value)| template["metadata"]["labels"][key] == *value)
}
