//! The page in the text form of Prometheus: families sorted by name, numbers printed as Go prints them.
//! `protobuf.rs` has the other form.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::families::{self, Family, Kind};
use super::value::Snapshot;

/// Families gathered so far. Only names of the table may be put in, which also gives kind and help.
#[derive(Default)]
pub struct Page(BTreeMap<&'static str, Vec<Metric>>);

/// One metric of a family, sorted by the values of its labels.
pub(super) struct Metric {
    pub(super) labels: Vec<(&'static str, String)>,
    pub(super) value: Value,
}

pub(super) enum Value {
    Number(f64),
    Histogram(Snapshot),
}

/// Label and value; labels must come in alphabetical order.
pub type Labels<'a> = &'a [(&'static str, &'a str)];

impl Page {
    fn put(&mut self, name: &str, labels: Labels<'_>, value: Value) {
        let family = families::find(name).unwrap_or_else(|| panic!("no family {name} in the table"));
        debug_assert!(
            matches!(value, Value::Histogram(_)) == (family.kind == Kind::Histogram),
            "{name} takes another kind of value"
        );
        debug_assert!(
            labels.iter().map(|(label, _)| label).eq(family.labels),
            "{name} has other labels in the table: {:?}",
            family.labels
        );
        let labels = labels.iter().map(|(label, value)| (*label, (*value).to_string())).collect();
        self.0.entry(family.name).or_default().push(Metric { labels, value });
    }

    /// One number without labels.
    pub fn value(&mut self, name: &str, value: f64) {
        self.labelled(name, &[], value);
    }

    /// One number with labels.
    pub fn labelled(&mut self, name: &str, labels: Labels<'_>, value: f64) {
        self.put(name, labels, Value::Number(value));
    }

    /// A histogram.
    pub fn histogram(&mut self, name: &str, labels: Labels<'_>, snapshot: &Snapshot) {
        self.put(name, labels, Value::Histogram(snapshot.clone()));
    }

    /// The families in their order, each with its metrics in theirs.
    pub(super) fn families(self) -> impl Iterator<Item = (&'static Family, Vec<Metric>)> {
        self.0.into_iter().map(|(name, mut metrics)| {
            let family = families::find(name).expect("only families of the table were put in");
            let values =
                |metric: &Metric| metric.labels.iter().map(|(_, value)| value.clone()).collect::<Vec<_>>();
            metrics.sort_by_cached_key(values);
            (family, metrics)
        })
    }

    /// The whole page.
    pub fn render(self) -> String {
        let mut page = String::with_capacity(256 << 10);
        for (family, metrics) in self.families() {
            let name = family.name;
            write!(page, "# HELP {name} {}\n# TYPE {name} {}\n", family.help, family.kind.word())
                .expect("a string grows");
            for metric in metrics {
                match &metric.value {
                    Value::Number(value) => {
                        put_line(&mut page, (name, ""), &metric.labels, None, &number(*value));
                    }
                    Value::Histogram(snapshot) => put_histogram(&mut page, name, &metric.labels, snapshot),
                }
            }
        }
        page
    }
}

fn put_histogram(out: &mut String, name: &str, labels: &[(&str, String)], snapshot: &Snapshot) {
    for (bound, total) in snapshot.cumulative() {
        put_line(out, (name, "_bucket"), labels, Some(&number(bound)), &total.to_string());
    }
    put_line(out, (name, "_sum"), labels, None, &number(snapshot.sum));
    put_line(out, (name, "_count"), labels, None, &snapshot.count().to_string());
}

fn put_line(
    out: &mut String,
    name: (&str, &str),
    labels: &[(&str, String)],
    bound: Option<&str>,
    value: &str,
) {
    out.push_str(name.0);
    out.push_str(name.1);
    put_labels(out, labels, bound);
    out.push(' ');
    out.push_str(value);
    out.push('\n');
}

fn put_labels(out: &mut String, labels: &[(&str, String)], bound: Option<&str>) {
    if labels.is_empty() && bound.is_none() {
        return;
    }
    let all =
        labels.iter().map(|(label, value)| (*label, value.as_str())).chain(bound.map(|bound| ("le", bound)));
    for (i, (label, value)) in all.enumerate() {
        out.push(if i == 0 { '{' } else { ',' });
        out.push_str(label);
        out.push_str("=\"");
        for c in value.chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                '"' => out.push_str("\\\""),
                '\n' => out.push_str("\\n"),
                c => out.push(c),
            }
        }
        out.push('"');
    }
    out.push('}');
}

/// A number in Go's shortest form: `20480`, `2.147483648e+09`, `8.7e-05`, `+Inf`.
pub(crate) fn number(value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "+Inf".into() } else { "-Inf".into() };
    }
    if value.is_nan() {
        return "NaN".into();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the form has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is a number");
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{mantissa}e{sign}{:02}", exponent.abs());
    }
    format!("{value}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_in_go() {
        for (value, text) in [
            (20480.0, "20480"),
            (2_147_483_648.0, "2.147483648e+09"),
            (1_048_576.0, "1.048576e+06"),
            (123_456.0, "123456"),
            (1e21, "1e+21"),
            (12_345_678.5, "1.23456785e+07"),
            (0.0001, "0.0001"),
            (8.7e-5, "8.7e-05"),
            (0.0, "0"),
            (0.014_318_408_000_000_001, "0.014318408000000001"),
            (-1.0, "-1"),
            (f64::INFINITY, "+Inf"),
        ] {
            assert_eq!(number(value), text);
        }
    }

    #[test]
    fn a_page_is_sorted_and_labels_are_escaped() {
        let mut page = Page::default();
        page.value("etcd_server_is_leader", 1.0);
        page.labelled("etcd_server_id", &[("server_id", "a\"b\\")], 1.0);
        let text = page.render();
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("# HELP")).collect();
        assert_eq!(
            lines,
            [
                "# TYPE etcd_server_id gauge",
                "etcd_server_id{server_id=\"a\\\"b\\\\\"} 1",
                "# TYPE etcd_server_is_leader gauge",
                "etcd_server_is_leader 1",
            ]
        );
    }
}
