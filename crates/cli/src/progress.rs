//! A progress bar on standard error, which appears only on a terminal.

use std::{
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

/// With the label and the figures, the bar fits into 80 columns.
const BAR_COLUMNS: usize = 30;
/// Returns to the start of the line and erases it (ECMA-48: CR, EL).
const ERASE: &str = "\r\x1b[K";

/// A progress bar. Dropping it erases it.
pub(crate) struct Progress {
    label: &'static str,
    started: Instant,
    is_visible: bool,
}

impl Progress {
    pub(crate) fn new(label: &'static str) -> Self {
        Self { label, started: Instant::now(), is_visible: io::stderr().is_terminal() }
    }

    pub(crate) fn set(&self, percent: f64) {
        self.draw(&line(self.label, percent, self.started.elapsed()));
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
