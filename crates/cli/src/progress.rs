//! A progress bar on standard error, which appears only on a terminal.

use crate::commands::duration;
use holdfast_types::size;
use std::{
    collections::VecDeque,
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

/// With the label and the figures, the bar fits into 80 columns.
const BAR_COLUMNS: usize = 30;
/// A bar with a rate and a remaining time has less room.
const SHORT_BAR_COLUMNS: usize = 16;
/// The rate is averaged over this time, which spans several uploads of a pack.
const RATE_WINDOW: Duration = Duration::from_secs(30);
const REDRAW_MIN: Duration = Duration::from_millis(100);
/// Returns to the start of the line and erases it (ECMA-48: CR, EL).
const ERASE: &str = "\r\x1b[K";

/// A progress bar. Dropping it erases it.
pub(crate) struct Progress {
    label: &'static str,
    started: Instant,
    is_visible: bool,
    /// The recent times at which the bar was drawn, with the bytes that were done then.
    samples: VecDeque<(Instant, u64)>,
}

impl Progress {
    pub(crate) fn new(label: &'static str) -> Self {
        Self {
            label,
            started: Instant::now(),
            is_visible: io::stderr().is_terminal(),
            samples: VecDeque::new(),
        }
    }

    pub(crate) fn set(&self, percent: f64) {
        self.draw(&line(self.label, percent, self.started.elapsed()));
    }

    /// Shows the bytes that are done of a stream whose length is unknown.
    pub(crate) fn set_count(&self, done: u64) {
        self.draw(&format!("{} {}", self.label, size::show(done)));
    }

    /// Shows the bytes that are done, the rate, and the remaining time if the total is known.
    pub(crate) fn set_bytes(&mut self, done: u64, total: Option<u64>) {
        let now = Instant::now();
        if self.samples.back().is_some_and(|(last, _)| now - *last < REDRAW_MIN) {
            return;
        }
        // Samples start only once the total is known. A resumed transfer reports its earlier bytes
        // at that moment, and they would otherwise inflate the rate.
        self.samples.retain(|(at, _)| now - *at < RATE_WINDOW);
        let rate = self.samples.front().map(|(at, then)| {
            (done.saturating_sub(*then) as f64 / (now - *at).as_secs_f64()) as u64
        });
        self.samples.extend(total.map(|_| (now, done)));
        self.draw(&bytes_line(self.label, done, total, rate.unwrap_or(0)));
    }

    fn draw(&self, line: &str) {
        if self.is_visible {
            // A closed terminal must not fail the work.
            let _ = write!(io::stderr(), "{ERASE}{line}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.draw("");
    }
}

fn line(label: &str, percent: f64, elapsed: Duration) -> String {
    let percent = percent.clamp(0.0, 100.0);
    let bar = "#".repeat((percent * BAR_COLUMNS as f64 / 100.0) as usize);
    let elapsed = humantime::format_duration(Duration::from_secs(elapsed.as_secs()));
    format!("{label} [{bar:<BAR_COLUMNS$}] {percent:3.0} % after {elapsed}")
}

fn bytes_line(label: &str, done: u64, total: Option<u64>, bytes_per_s: u64) -> String {
    let Some(total) = total.map(|total| total.max(done)) else {
        return format!("{label} is starting");
    };
    let bar = "#".repeat((done as f64 * SHORT_BAR_COLUMNS as f64 / total.max(1) as f64) as usize);
    let eta = match bytes_per_s {
        0 => "unknown".to_owned(),
        _ => duration((total - done).div_ceil(bytes_per_s)),
    };
    let (done, total, rate) = (size::show(done), size::show(total), size::show(bytes_per_s));
    format!("{label} [{bar:<SHORT_BAR_COLUMNS$}] {done} of {total}, {rate}/s, ETA {eta}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_follows_from_the_rate() {
        let line = |total, rate| bytes_line("backup", 1 << 30, total, rate);
        let quarter = "backup [####            ] 1GiB of 4GiB, 10MiB/s, ETA 5 min";
        assert_eq!(line(Some(4 << 30), 10 << 20), quarter);
        assert!(line(Some(0), 0).ends_with("1GiB of 1GiB, 0B/s, ETA unknown"));
        assert_eq!(line(None, 0), "backup is starting");
    }
}
