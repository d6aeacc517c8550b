//! The signals that end the program.

use crate::failure::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// signal(7); the same number on every architecture that we build for.
const SIGXFSZ: i32 = 25;

/// SIGTERM, as a service manager sends it, and SIGINT, as Ctrl-C does.
#[derive(Debug)]
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// With SIGXFSZ handled, a file size limit fails the write instead of killing the process.
    _limit: Signal,
}

impl StopSignals {
    /// Installs the handlers, so that these signals no longer end the process. This needs a
    /// runtime.
    pub(crate) fn new() -> Result<Self, Failure> {
        let cannot = |error: std::io::Error| format!("cannot handle signals: {error}");
        Ok(Self {
            terminate: signal(SignalKind::terminate()).map_err(cannot)?,
            interrupt: signal(SignalKind::interrupt()).map_err(cannot)?,
            _limit: signal(SignalKind::from_raw(SIGXFSZ)).map_err(cannot)?,
        })
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) {
        tokio::select! { _ = self.terminate.recv() => {}, _ = self.interrupt.recv() => {} }
    }

    /// Runs `work`, or drops it and returns `None` at the next signal.
    pub(crate) async fn run<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! { done = work => Some(done), () = self.next() => None }
    }
}

/// The signals after which a command cleans up and fails: [`StopSignals`], and SIGHUP.
#[derive(Debug)]
pub(crate) struct Interrupts {
    stop: StopSignals,
    /// Absent under nohup(1).
    hangup: Option<Signal>,
}

impl Interrupts {
    /// From now on these signals take effect only in [`Self::run`].
    pub(crate) fn new() -> Result<Self, Failure> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        // SIGHUP is the mask's lowest bit.
        let handles_hangup = ignored.unwrap_or(0) & 1 == 0;
        let hangup = handles_hangup.then(|| signal(SignalKind::hangup()).ok()).flatten();
        Ok(Self { stop: StopSignals::new()?, hangup })
    }

    /// Runs `work`, or drops it and fails if a signal has arrived since the previous call.
    pub(crate) async fn run<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            biased;
            () = self.stop.next() => {}
            Some(()) = hangup => {}
            done = work => return done,
        }
        Err("the command was interrupted by a signal".to_owned().into())
    }
}
