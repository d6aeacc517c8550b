//! Reports the steps that take long and must not be interrupted (ADR 0108).

use crate::{ListedDevice, luks};
use std::{
    ffi::OsString,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, mpsc},
    thread,
    time::{Duration, Instant},
};

/// A step is overdue after this long, and is then logged at this interval.
pub(crate) const OVERDUE_AFTER: Duration = Duration::from_secs(30);

static OVERDUE: Mutex<Vec<Weak<Step>>> = Mutex::new(Vec::new());

struct Step {
    name: String,
    /// These identify the device. They are never shown, because mount options can hold secrets.
    arguments: Vec<OsString>,
    began: Instant,
}

impl Step {
    fn describe(&self) -> String {
        format!(
            "{} has not finished after {} s, and is not interrupted, because that could damage data; \
             check the volume with `holdfast explain`, and the kernel log",
            self.name,
            self.began.elapsed().as_secs()
        )
    }
}

fn steps() -> MutexGuard<'static, Vec<Weak<Step>>> {
    let mut steps = OVERDUE.lock().unwrap_or_else(PoisonError::into_inner);
    steps.retain(|step| step.strong_count() > 0);
    steps
}

/// Runs `wait` to its end, and reports it while it is overdue.
pub(crate) fn watch<T>(name: String, arguments: Vec<OsString>, wait: impl FnOnce() -> T) -> T {
    let step = Arc::new(Step { name, arguments, began: Instant::now() });
    let (_running, ended) = mpsc::channel::<()>();
    let span = tracing::Span::current();
    // If no thread can be started, only the report is missing.
    let _ = thread::Builder::new().name("overdue".to_owned()).spawn(move || {
        let mut entry = Some(Arc::downgrade(&step));
        while ended.recv_timeout(OVERDUE_AFTER) == Err(mpsc::RecvTimeoutError::Timeout) {
            steps().extend(entry.take());
            span.in_scope(|| tracing::warn!("{}", step.describe()));
        }
    });
    wait()
}

/// Describes an overdue step that has one of these arguments.
pub(crate) fn with_argument(names: &[OsString]) -> Option<String> {
    let all: Vec<Arc<Step>> = steps().iter().filter_map(Weak::upgrade).collect();
    let step = all.iter().find(|step| step.arguments.iter().any(|it| names.contains(it)))?;
    Some(step.describe())
}

/// Describes a program that this process has started for `device`, and that is overdue.
#[must_use]
pub fn overdue_program(device: &ListedDevice) -> Option<String> {
    let paths = device.mounted.iter().chain(&device.plain).chain([&device.record.device]);
    let mut names: Vec<OsString> = paths.map(|path| path.as_os_str().to_owned()).collect();
    names.push(luks::mapping(&device.record).into());
    with_argument(&names)
}
