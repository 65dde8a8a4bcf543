//! Writes Prometheus text (exposition format 0.0.4). The type, help and label names of each metric
//! come from its row in `METRICS`.
//!
//! `prometheus-client` spells bucket bounds differently (`1e-06` for `0.000001`), and Prometheus 2
//! would store those buckets as new series.

use crate::http::metric_table::{METRICS, Metric};
use cvlan_raft::Counts;
use std::fmt::{Display, Write};

/// The unit and range of a histogram.
#[derive(Clone, Copy)]
pub(super) struct Scale {
    /// Number of counted units per unit of the metric.
    unit: f64,
    /// Number of power-of-two buckets. All series of a metric must have the same buckets, because
    /// Prometheus sums them across routes and members.
    pub buckets: usize,
}

/// Up to 67 s.
pub(super) const MICROSECONDS: Scale = Scale { unit: 1e6, buckets: 27 };
/// Up to 64 MiB.
pub(super) const BYTES: Scale = Scale { unit: 1.0, buckets: 27 };
/// Up to 65,535.
pub(super) const EVENTS: Scale = Scale { unit: 1.0, buckets: 17 };

/// The format requires that the samples of a metric are written consecutively.
#[derive(Default)]
pub(super) struct MetricWriter {
    pub text: String,
    /// The metric whose header was written last.
    current: Option<&'static Metric>,
}

impl MetricWriter {
    /// Writes the `HELP` and `TYPE` lines once. The first sample does the same, so only a metric
    /// that is listed even without samples needs this call.
    pub fn header(&mut self, name: &str) {
        if self.current.is_some_and(|metric| metric.name == name) {
            return;
        }

        self.current = METRICS.iter().find(|metric| metric.name == name);
        debug_assert!(self.current.is_some(), "{name} has no row in METRICS");
        if let Some(Metric { kind, help, .. }) = self.current {
            // Writing into a String cannot fail.
            let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        }
    }

    /// Writes a gauge or a counter that has no labels.
    pub fn value(&mut self, name: &str, value: impl Display) {
        self.sample(name, &[], value);
    }

    /// Writes one series of a gauge or a counter. Label values are in the order of the metric's row.
    pub fn sample(&mut self, name: &str, labels: &[&dyn Display], value: impl Display) {
        self.header(name);
        let labels = self.format_labels(labels);
        self.line(name, &labels, value);
    }

    /// Writes one series of a histogram. Bucket `n` of the counts holds values below 2^n.
    pub fn histogram(
        &mut self,
        name: &str,
        labels: &[&dyn Display],
        counts: &Counts,
        scale: Scale,
    ) {
        self.header(name);
        let labels = self.format_labels(labels);
        let comma = if labels.is_empty() { "" } else { "," };
        let bucket = format!("{name}_bucket");

        let mut cumulative = 0;
        for (n, count) in counts.buckets.iter().enumerate().take(scale.buckets) {
            cumulative += count;
            let le = ((1u64 << n) - 1) as f64 / scale.unit;
            self.line(&bucket, &format!("{labels}{comma}le=\"{le}\""), cumulative);
        }
        self.line(&bucket, &format!("{labels}{comma}le=\"+Inf\""), counts.count());

        self.line(&format!("{name}_sum"), &labels, counts.sum as f64 / scale.unit);
        self.line(&format!("{name}_count"), &labels, counts.count());
    }

    fn format_labels(&self, values: &[&dyn Display]) -> String {
        let names = self.current.map(|metric| metric.labels).unwrap_or_default();
        debug_assert_eq!(names.len(), values.len(), "values for the labels {names:?}");

        let pairs = names.iter().zip(values).map(|(name, value)| {
            let value = value.to_string();
            let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            format!("{name}=\"{escaped}\"")
        });
        pairs.collect::<Vec<_>>().join(",")
    }

    fn line(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = match labels.is_empty() {
            true => writeln!(self.text, "{name} {value}"),
            false => writeln!(self.text, "{name}{{{labels}}} {value}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_has_one_header_and_escaped_labels() {
        let mut out = MetricWriter::default();
        out.sample("cvlan_sink_seq", &[&1, &"file:/a\\b\"c\n"], 7);
        out.sample("cvlan_sink_seq", &[&2, &"stdout"], 8);
        let expected = r#"# HELP cvlan_sink_seq Sequence number of the last event delivered to the sink.
# TYPE cvlan_sink_seq gauge
cvlan_sink_seq{number="1",sink="file:/a\\b\"c\n"} 7
cvlan_sink_seq{number="2",sink="stdout"} 8
"#;
        assert_eq!(out.text, expected);
    }

    #[test]
    fn bucket_bounds_keep_their_released_spelling() {
        let mut out = MetricWriter::default();
        out.histogram("cvlan_commit_seconds", &[], &Counts::default(), MICROSECONDS);
        out.histogram("cvlan_wal_batch_bytes", &[], &Counts::default(), BYTES);
        for bound in ["0", "0.000001", "67.108863", "1048575", "+Inf"] {
            assert!(out.text.contains(&format!("_bucket{{le=\"{bound}\"}} 0\n")), "{bound}");
        }
    }
}
