//! `holdfast explain`

use super::show;
use crate::{
    args::{CallArgs, time},
    failure::Failure,
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{Explanation, Measurement, Severity},
};
use holdfast_types::text::printable;

/// The width at which sentences are wrapped.
pub(super) const WIDTH: usize = 100;

/// Explains a volume, or the cluster if `volume` is absent.
pub(crate) async fn run(volume: Option<&str>, call: &CallArgs) -> Result<(), Failure> {
    let explanation = fetch(&call.client().await?, volume).await?;
    show(&explanation, call.output, |explanation| text(explanation, WIDTH))
}

pub(super) async fn fetch(
    client: &Client,
    volume: Option<&str>,
) -> Result<Explanation, ClientError> {
    match volume {
        Some(name) => client.explain_volume(name).await,
        None => client.explain_cluster().await,
    }
}

/// Lays an explanation out in lines of about `width` characters.
pub(super) fn text(explanation: &Explanation, width: usize) -> String {
    let mut out = String::new();
    // The summary repeats the first finding if that is a problem.
    if explanation.findings.first().is_none_or(|first| first.summary != explanation.summary) {
        out += &(wrapped("", &explanation.summary, width) + "\n");
    }
    for finding in &explanation.findings {
        let severity = match finding.severity {
            Severity::Critical => "CRITICAL: ",
            Severity::Warning => "WARNING: ",
            Severity::Info => "Note: ",
        };
        out += &wrapped(severity, &finding.summary, width);
        out += &aligned(&finding.evidence, width);
        if finding.since_ms > 0 {
            out += &format!("  Observed since {}\n", time::show(finding.since_ms));
        }
        if !finding.volumes.is_empty() {
            out += &wrapped("  Affected volumes include: ", &finding.volumes.join(", "), width);
        }
        out += &(wrapped("  What to do: ", &finding.remedy, width) + "\n");
    }
    out += &format!("Measured for {:.1} s:\n", explanation.window_ms as f64 / 1000.0);
    out + &aligned(&explanation.measurements, width)
}

fn aligned(measurements: &[Measurement], width: usize) -> String {
    let lengths = measurements.iter().map(|it| printable(&it.label).chars().count());
    let column = lengths.max().unwrap_or(0).min(width / 2);
    let line = |it: &Measurement| {
        wrapped(&format!("  {:<column$}  ", printable(&it.label)), &it.value, width)
    };
    measurements.iter().map(line).collect()
}

/// Wraps `text` after `prefix` with a hanging indent. It does not break commands in backticks.
pub(super) fn wrapped(prefix: &str, text: &str, width: usize) -> String {
    let (text, mut in_command) = (printable(text), false);
    let words = text.split(|character| {
        in_command ^= character == '`';
        character == ' ' && !in_command
    });
    let start = prefix.chars().count();
    let indent = start.min(width / 2);
    let (mut out, mut length) = (prefix.to_owned(), start);
    for (index, word) in words.enumerate() {
        let word_length = word.chars().count();
        if index > 0 && length + 1 + word_length > width {
            out += &format!("\n{:indent$}", "");
            length = indent;
        } else if index > 0 {
            out.push(' ');
            length += 1;
        }
        out += word;
        length += word_length;
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapping_keeps_commands_whole_and_escapes_line_breaks() {
        let text = wrapped("Do: ", "run `holdfast disk add` on a\nb now", 24);
        assert_eq!(text, "Do: run\n    `holdfast disk add`\n    on a\\nb now\n");
    }
}
