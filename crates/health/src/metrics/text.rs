//! Writes version 0.0.4 of the Prometheus text format
//! (<https://prometheus.io/docs/instrumenting/exposition_formats/>), which every scraper reads.
//!
//! The values are collected elsewhere, so this module needs no registry and no locks.

use holdfast_engine::runtime::{BOUNDS_US, Histogram};
use std::fmt::{Display, Write as _};

/// Names and values that tell the series of a family apart.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// A Prometheus metric type.
#[derive(Clone, Copy, Debug)]
pub(super) enum MetricKind {
    /// A value that only increases, and resets to zero when its source restarts.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// Counts of observations in cumulative buckets.
    Histogram,
}

/// The text of the page so far.
#[derive(Debug, Default)]
pub(super) struct MetricsPage(pub(super) String);

/// Writes the series that share one metric name.
pub(super) struct MetricFamily<'a> {
    out: &'a mut String,
    name: &'a str,
}

/// Writes families that each have one series for every row, such as a disk or a volume.
pub(super) struct MetricTable<'a, T, const LABELS: usize> {
    page: &'a mut MetricsPage,
    rows: Vec<([(&'static str, String); LABELS], T)>,
}

impl MetricsPage {
    pub(super) fn gauge<'a>(&'a mut self, name: &'a str, help: &str) -> MetricFamily<'a> {
        self.family(name, MetricKind::Gauge, help)
    }

    pub(super) fn table<T, const LABELS: usize>(
        &mut self,
        rows: impl IntoIterator<Item = T>,
        labels: impl Fn(&T) -> [(&'static str, String); LABELS],
    ) -> MetricTable<'_, T, LABELS> {
        MetricTable { page: self, rows: rows.into_iter().map(|it| (labels(&it), it)).collect() }
    }

    /// Starts a metric family. All its series must be written before the next family.
    pub(super) fn family<'a>(
        &'a mut self,
        name: &'a str,
        kind: MetricKind,
        help: &str,
    ) -> MetricFamily<'a> {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        // Writing to a String cannot fail, here and below.
        let _ = write!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        MetricFamily { out: &mut self.0, name }
    }
}

impl<T, const LABELS: usize> MetricTable<'_, T, LABELS> {
    pub(super) fn gauge<V: Display>(&mut self, name: &str, help: &str, value: impl Fn(&T) -> V) {
        self.sparse(name, MetricKind::Gauge, help, |row| Some(value(row)));
    }

    pub(super) fn counter<V: Display>(&mut self, name: &str, help: &str, value: impl Fn(&T) -> V) {
        self.sparse(name, MetricKind::Counter, help, |row| Some(value(row)));
    }

    /// Writes a family in which a row without a value has no series.
    pub(super) fn sparse<V: Display>(
        &mut self,
        name: &str,
        kind: MetricKind,
        help: &str,
        value: impl Fn(&T) -> Option<V>,
    ) {
        let mut family = self.page.family(name, kind, help);
        for (labels, row) in &self.rows {
            if let Some(value) = value(row) {
                family.add(&labels.each_ref().map(|(label, text)| (*label, text.as_str())), value);
            }
        }
    }
}

impl MetricFamily<'_> {
    /// Writes one counter or gauge series.
    pub(super) fn add(&mut self, labels: Labels<'_>, value: impl Display) {
        self.line("", labels, None, value);
    }

    /// Writes a histogram's buckets, sum and count.
    pub(super) fn histogram(&mut self, labels: Labels<'_>, histogram: &Histogram) {
        let mut up_to = 0;
        for (count, bound_us) in histogram.counts.iter().zip(BOUNDS_US) {
            up_to += count;
            self.line("_bucket", labels, Some(&seconds(bound_us).to_string()), up_to);
        }
        self.line("_bucket", labels, Some("+Inf"), histogram.count());
        self.line("_sum", labels, None, seconds(histogram.sum_us));
        self.line("_count", labels, None, histogram.count());
    }

    fn line(&mut self, part: &str, labels: Labels<'_>, bound: Option<&str>, value: impl Display) {
        self.out.push_str(self.name);
        self.out.push_str(part);
        let all = labels.iter().copied().chain(bound.map(|bound| ("le", bound)));
        let mut before = '{';
        for (name, value) in all {
            self.out.push(before);
            let _ = write!(self.out, "{name}=\"");
            escape(self.out, value);
            self.out.push('"');
            before = ',';
        }
        self.out.push_str(if before == ',' { "} " } else { " " });
        let _ = writeln!(self.out, "{value}");
    }
}

/// Converts microseconds to seconds, the Prometheus base unit.
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

/// A label's value: backslash, quote and line feed are written with a backslash. The format has no
/// escape for other control characters, so they become text such as `\r`.
fn escape(out: &mut String, value: &str) {
    for character in value.chars() {
        match character {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            other if other.is_control() => {
                out.push('\\');
                out.extend(other.escape_default());
            }
            other => out.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_values_are_escaped() {
        let mut page = MetricsPage::default();
        let mut family = page.family("x_bytes", MetricKind::Gauge, "What it is.");
        family.add(&[], 1);
        family.add(&[("path", "/a\\b\"} 7\n# c"), ("id", "ä")], 0.5);
        let expected = "# HELP x_bytes What it is.\n# TYPE x_bytes gauge\nx_bytes 1\n\
                        x_bytes{path=\"/a\\\\b\\\"} 7\\n# c\",id=\"ä\"} 0.5\n";
        assert_eq!(page.0, expected);
    }

    #[test]
    fn a_table_has_a_series_for_each_row_with_a_value() {
        let mut page = MetricsPage::default();
        let mut table = page.table([1, 2], |it| [("row", it.to_string())]);
        table.counter("a_total", "A.", |it| it * 10);
        table.sparse("b", MetricKind::Gauge, "B.", |it| (*it > 1).then_some(0.5));
        let expected = "# HELP a_total A.\n# TYPE a_total counter\na_total{row=\"1\"} 10\n\
                        a_total{row=\"2\"} 20\n# HELP b B.\n# TYPE b gauge\nb{row=\"2\"} 0.5\n";
        assert_eq!(page.0, expected);
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let mut histogram = Histogram::default();
        (histogram.counts[0], histogram.counts[2], histogram.counts[15]) = (2, 3, 1);
        histogram.sum_us = 1_500_000;
        let mut page = MetricsPage::default();
        page.family("t_seconds", MetricKind::Histogram, "T.").histogram(&[("v", "a")], &histogram);
        let lines: Vec<&str> = page.0.lines().skip(2).collect();
        assert_eq!(lines.len(), 18);
        assert_eq!(lines[0], "t_seconds_bucket{v=\"a\",le=\"0.00005\"} 2");
        assert_eq!(lines[2], "t_seconds_bucket{v=\"a\",le=\"0.00025\"} 5");
        assert_eq!(lines[14], "t_seconds_bucket{v=\"a\",le=\"30\"} 5");
        assert_eq!(lines[15], "t_seconds_bucket{v=\"a\",le=\"+Inf\"} 6");
        assert_eq!(lines[16..], ["t_seconds_sum{v=\"a\"} 1.5", "t_seconds_count{v=\"a\"} 6"]);
    }
}
