//! The page in the protobuf form, which Prometheus asks for when it is set to scrape native histograms: one
//! message for each family, with its length in front.

use api::prometheus::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric as Row, MetricFamily, MetricType, Timestamp,
};
use prost::Message;

use super::families::Kind;
use super::page::{Metric, Page, Value};
use super::process::Process;

impl Page {
    /// The whole page. All numbers count from the start of the process.
    pub fn encode(self) -> Vec<u8> {
        let created = Process::read().start_seconds.map(|start| Timestamp {
            seconds: Some(start as i64),
            nanos: Some((start.fract() * 1e9) as i32),
        });
        let mut page = Vec::with_capacity(128 << 10);
        for (family, metrics) in self.families() {
            // Go's library gives no start time for the metrics of the process.
            let created = created.filter(|_| !family.name.starts_with("process_"));
            let kind = match family.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            let message = MetricFamily {
                name: Some(family.name.into()),
                help: Some(family.help.into()),
                r#type: Some(kind.into()),
                metric: metrics.into_iter().map(|metric| row(metric, family.kind, created)).collect(),
            };
            message.encode_length_delimited(&mut page).expect("a vector grows");
        }
        page
    }
}

fn row(metric: Metric, kind: Kind, created_timestamp: Option<Timestamp>) -> Row {
    let labels = metric.labels.into_iter();
    let label =
        labels.map(|(name, value)| LabelPair { name: Some(name.into()), value: Some(value) }).collect();
    let row = Row { label, ..Row::default() };
    match metric.value {
        Value::Number(value) if kind == Kind::Gauge => {
            Row { gauge: Some(Gauge { value: Some(value) }), ..row }
        }
        Value::Number(value) => {
            Row { counter: Some(Counter { value: Some(value), created_timestamp }), ..row }
        }
        Value::Histogram(snapshot) => {
            let bounds = snapshot.cumulative().filter(|(bound, _)| bound.is_finite());
            let buckets = bounds
                .map(|(bound, count)| Bucket { cumulative_count: Some(count), upper_bound: Some(bound) });
            let histogram = Histogram {
                sample_count: Some(snapshot.count()),
                sample_sum: Some(snapshot.sum),
                bucket: buckets.collect(),
                created_timestamp,
            };
            Row { histogram: Some(histogram), ..row }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_kind_has_its_field() {
        let mut page = Page::default();
        page.labelled("etcd_server_id", &[("server_id", "a")], 1.0);
        page.value("etcd_server_slow_apply_total", 2.0);
        let histogram = super::super::Histogram::new(Duration::from_secs(1), 2);
        [1, 5].into_iter().for_each(|seconds| histogram.observe(Duration::from_secs(seconds)));
        page.histogram("etcd_disk_wal_fsync_duration_seconds", &[], &histogram.snapshot());
        let encoded = page.encode();
        let mut rest = encoded.as_slice();
        let mut next = || MetricFamily::decode_length_delimited(&mut rest).unwrap();
        let [fsync, id, slow] = [next(), next(), next()];
        assert_eq!(
            (fsync.name(), fsync.r#type()),
            ("etcd_disk_wal_fsync_duration_seconds", MetricType::Histogram)
        );
        let times = fsync.metric[0].histogram.as_ref().unwrap();
        let buckets: Vec<_> =
            times.bucket.iter().map(|bucket| (bucket.upper_bound(), bucket.cumulative_count())).collect();
        assert_eq!((times.sample_count(), times.sample_sum(), buckets), (2, 6.0, vec![(1.0, 1), (2.0, 1)]));
        assert!(times.created_timestamp.is_some_and(|at| at.seconds() > 1_000_000_000));
        assert_eq!((id.r#type(), id.metric[0].label[0].value()), (MetricType::Gauge, "a"));
        assert_eq!(id.metric[0].gauge.as_ref().unwrap().value(), 1.0);
        assert_eq!(slow.metric[0].counter.as_ref().unwrap().value(), 2.0);
        assert!(rest.is_empty());
    }
}
