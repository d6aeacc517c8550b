//! Reports a format or a change of the log that takes long (ADR 0108). Neither has a deadline, because
//! one operation can cover a whole device.

use holdfast_io::waits::{Dependency, REMINDER_INTERVAL, Reminder, Wait};
use std::path::Path;

/// Reports `step` while it is overdue, until the result is dropped.
pub(super) fn watch(step: &str, path: &Path) -> (Wait, Reminder) {
    let subject = format!("{step} {}", path.display());
    let wait = Wait::begin(Dependency::DiskSetup, &subject);
    let warn = move |seconds: u64| {
        tracing::warn!(
            "{subject} has not finished after {seconds} s; check the device and the kernel log"
        );
    };
    (wait, Reminder::every(REMINDER_INTERVAL, warn))
}
