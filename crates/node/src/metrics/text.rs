//! Prometheus' text format, version 0.0.4
//! (<https://prometheus.io/docs/instrumenting/exposition_formats/>), which every scraper reads.
//!
//! What is written was counted elsewhere, so there is nothing to register and nothing to lock.

use holdfast_engine::runtime::{BOUNDS_US, Histogram};
use std::fmt::{Display, Write as _};

/// Names and values that tell the series of a family apart.
pub(super) type Labels<'a> = &'a [(&'a str, &'a str)];

/// What a family's values mean.
#[derive(Clone, Copy, Debug)]
pub(super) enum MetricKind {
    /// They only grow, from zero when what is counted begins anew.
    Counter,
    /// They go up and down.
    Gauge,
    /// They count in classes.
    Histogram,
}

/// A page of metrics.
#[derive(Debug, Default)]
pub(super) struct MetricsPage(pub(super) String);

/// The series of one name.
pub(super) struct MetricFamily<'a> {
    out: &'a mut String,
    name: &'a str,
}

impl MetricsPage {
    /// Begins a family. All of its series follow at once.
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

impl MetricFamily<'_> {
    /// A series.
    pub(super) fn add(&mut self, labels: Labels<'_>, value: impl Display) {
        self.line("", labels, None, value);
    }

    /// The series of a histogram.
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

/// Microseconds in the unit that times have.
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
    fn names_from_outside_cannot_break_out_of_their_quotes() {
        let mut page = MetricsPage::default();
        let mut family = page.family("x_bytes", MetricKind::Gauge, "What it is.");
        family.add(&[], 1);
        family.add(&[("path", "/a\\b\"} 7\n# c"), ("id", "ä")], 0.5);
        let expected = "# HELP x_bytes What it is.\n# TYPE x_bytes gauge\nx_bytes 1\n\
                        x_bytes{path=\"/a\\\\b\\\"} 7\\n# c\",id=\"ä\"} 0.5\n";
        assert_eq!(page.0, expected);
    }

    #[test]
    fn classes_of_a_histogram_hold_all_below_them() {
        let mut histogram = Histogram::default();
        (histogram.counts[0], histogram.counts[2], histogram.counts[15]) = (2, 3, 1);
        histogram.sum_us = 1_500_000;
        let mut page = MetricsPage::default();
        page.family("t_seconds", MetricKind::Histogram, "T.").histogram(&[("v", "a")], &histogram);
        let said: Vec<&str> = page.0.lines().skip(2).collect();
        assert_eq!(said.len(), 18);
        assert_eq!(said[0], "t_seconds_bucket{v=\"a\",le=\"0.00005\"} 2");
        assert_eq!(said[2], "t_seconds_bucket{v=\"a\",le=\"0.00025\"} 5");
        assert_eq!(said[14], "t_seconds_bucket{v=\"a\",le=\"30\"} 5");
        assert_eq!(said[15], "t_seconds_bucket{v=\"a\",le=\"+Inf\"} 6");
        assert_eq!(said[16..], ["t_seconds_sum{v=\"a\"} 1.5", "t_seconds_count{v=\"a\"} 6"]);
    }
}
