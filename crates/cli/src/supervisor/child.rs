//! One child process, and its restarts.

use super::lines::LogLines;
use crate::failure::Failure;
use holdfast_types::Backoff;
use rustix::{
    process::{Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal},
    thread::set_name,
};
use std::{
    ffi::OsString,
    os::unix::process::ExitStatusExt as _,
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{process::Command, time::Instant};

/// The running executable, even after its file has been replaced. A restarted node therefore has
/// the same version as the others.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// A node that has run for this long counts as healthy, and is restarted without delay.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// The shorter threshold for a node that got SIGKILL, which is unlikely to recur at once.
const HEALTHY_AFTER_IF_KILLED: Duration = Duration::from_secs(1);
/// The initial backoff before a node that exited early is restarted. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_millis(200);
/// The maximum backoff. Retries continue, because a busy port or a missing disk may return.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How to start a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeCommand {
    /// The node's name, which prefixes its log lines.
    pub(crate) name: String,
    /// Arguments of `holdfast`.
    pub(crate) args: Vec<OsString>,
    /// The environment variables that the node must not inherit.
    pub(crate) without_env: Vec<OsString>,
}

/// A node that is kept running.
#[derive(Debug)]
pub(crate) struct Child {
    command: NodeCommand,
    process: Option<tokio::process::Child>,
    started: Instant,
    /// The time of the next restart, while the node is down.
    pub(super) due: Option<Instant>,
    /// The number of consecutive early exits.
    pub(super) failures: u32,
    backoff: Backoff,
}

impl Child {
    /// Creates a child without starting its process.
    pub(crate) fn new(command: NodeCommand) -> Self {
        let backoff = Backoff::without_jitter(PAUSE_MIN, PAUSE_MAX);
        Self { command, process: None, started: Instant::now(), due: None, failures: 0, backoff }
    }

    pub(crate) fn name(&self) -> &str {
        &self.command.name
    }

    /// Starts the process. Only the main thread may call this, because the child dies with the
    /// thread.
    pub(crate) fn start(&mut self, lines: &LogLines) -> Result<(), Failure> {
        self.started = Instant::now();
        let mut command = Command::new(THIS_PROGRAM);
        command.arg0("holdfast").args(&self.command.args);
        command.arg("--parent").arg(getpid().as_raw_nonzero().to_string());
        for name in &self.command.without_env {
            command.env_remove(name);
        }
        if std::env::var_os(crate::LOG_ENV).is_none() {
            command.env(crate::LOG_ENV, crate::LOG_QUICK_START);
        }
        // A separate process group keeps Ctrl-C from the child, which the parent stops itself.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).process_group(0);
        let mut process = match command.spawn() {
            Ok(process) => process,
            Err(error) => {
                self.failures += 1;
                self.due = Some(Instant::now() + PAUSE_MAX);
                return Err(format!("cannot start {}: {error}", self.command.name).into());
            }
        };
        if let Some(log) = process.stderr.take() {
            lines.follow(self.command.name.clone(), log);
        }
        self.process = Some(process);
        self.due = None;
        Ok(())
    }

    /// Resolves when the process exits, and schedules its restart. It stays pending while no
    /// process runs. Cancel-safe.
    pub(crate) async fn ended(&mut self) {
        let Some(process) = &mut self.process else {
            return std::future::pending().await;
        };
        let how = match process.wait().await {
            Ok(status) => {
                let killed = status.signal() == Some(Signal::KILL.as_raw());
                let healthy_after = if killed { HEALTHY_AFTER_IF_KILLED } else { HEALTHY_AFTER };
                let was_healthy = self.started.elapsed() >= healthy_after;
                self.failures = if was_healthy { 0 } else { self.failures + 1 };
                status.to_string()
            }
            Err(error) => error.to_string(),
        };
        self.process = None;
        let pause = if self.failures == 0 {
            self.backoff.reset();
            Duration::ZERO
        } else {
            self.backoff.next_delay()
        };
        self.due = Some(Instant::now() + pause);
        let node = &self.command.name;
        match pause.is_zero() {
            true => tracing::warn!(node, how, "a node exited; restarting it"),
            false => tracing::warn!(node, how, "a node exited; restarting it in {pause:?}"),
        }
    }

    /// Signals the process if it is running.
    pub(crate) fn signal(&mut self, signal: Signal) {
        let id = self.process.as_ref().and_then(|process| process.id());
        if let Some(pid) = id.and_then(|id| Pid::from_raw(id.cast_signed())) {
            // The process has not been reaped, so its id cannot have been reused.
            let _ = kill_process(pid, signal);
        }
    }

    /// Waits for the process to exit. Returns `None` if it was not running.
    pub(crate) async fn wait(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.wait().await;
        self.process = None;
        status.ok()
    }
}

/// Arranges for this process to be killed when the thread that started it exits, and fails if the
/// parent is already gone. A child calls this first.
pub(crate) fn die_with(parent: i32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(|error| {
        format!("cannot set the parent-death signal for process {parent}: {error}")
    })?;
    // The process would otherwise be named after `/proc/self/exe`. A failure affects only `ps`.
    let _ = set_name(c"holdfast");
    if getppid().map(|pid| pid.as_raw_nonzero().get()) != Some(parent) {
        return Err(format!("parent process {parent} is gone").into());
    }
    Ok(())
}
