//! Supervises nodes as child processes: starts them, restarts those that exit, forwards their logs,
//! and stops them at shutdown.
//!
//! No child outlives this process, even after SIGKILL. Each child first sets its parent-death
//! signal ([`die_with`]), which fires when the thread that started it exits. Only the main thread
//! may therefore start children.

mod child;
mod lines;

pub(crate) use child::{Child, NodeCommand, die_with};

use crate::{failure::Failure, stop::StopSignals};
use futures_util::future::select_all;
use lines::LogLines;
use rustix::process::Signal;
use std::{process::ExitCode, time::Duration};
use tokio::time::{Instant, sleep_until, timeout_at};

/// The longest wait for the children to stop cleanly, which exceeds a node's own shutdown timeouts.
/// Killing a node loses no acknowledged write.
const STOP_MAX: Duration = Duration::from_secs(25);
/// The number of consecutive early exits after which a node counts as unable to start.
const START_TRIES: u32 = 3;
/// The exit code after a second signal, by shell convention: 128 + SIGINT.
const KILLED: u8 = 130;

/// Owns the node processes and their log forwarding.
#[derive(Debug)]
pub(crate) struct Supervisor {
    children: Vec<Child>,
    lines: LogLines,
}

impl Supervisor {
    /// Starts one child for each command.
    pub(crate) fn start(commands: Vec<NodeCommand>) -> Result<Self, Failure> {
        let lines = LogLines::new();
        let mut children: Vec<Child> = commands.into_iter().map(Child::new).collect();
        for child in &mut children {
            child.start(&lines)?;
        }
        Ok(Self { children, lines })
    }

    /// Keeps the children running until a signal arrives. `serving` resolves when a volume is
    /// served. The supervisor stops if `serving` fails, or if a majority of the nodes cannot start
    /// before it resolves.
    pub(crate) async fn run(
        mut self,
        mut signals: StopSignals,
        serving: impl Future<Output = Result<(), Failure>>,
    ) -> Result<ExitCode, Failure> {
        tokio::pin!(serving);
        let mut served = false;
        loop {
            let at = self.children.iter().filter_map(|child| child.due).min();
            let due = async move {
                match at {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = signals.next() => return self.stop(signals).await,
                outcome = &mut serving, if !served => match outcome {
                    Ok(()) => served = true,
                    Err(failure) => {
                        // The original failure matters more than any error from stopping the nodes.
                        let _ = self.stop(signals).await;
                        return Err(failure);
                    }
                },
                () = ended(&mut self.children) => {}
                () = due => {
                    for child in &mut self.children {
                        if child.due.is_some_and(|at| at <= Instant::now()) {
                            // A failed start schedules its own retry.
                            if let Err(error) = child.start(&self.lines) {
                                tracing::error!(%error, "cannot start a node");
                            }
                        }
                    }
                }
            }
            if !served && let Some(failure) = self.check_startup_failures() {
                let _ = self.stop(signals).await;
                return Err(failure);
            }
        }
    }

    /// Returns an error if so many nodes cannot start that no cluster can form.
    fn check_startup_failures(&self) -> Option<Failure> {
        let unable = self.children.iter().filter(|child| child.failures >= START_TRIES);
        let unable: Vec<&str> = unable.map(Child::name).collect();
        let majority = self.children.len() / 2 + 1;
        (unable.len() >= majority).then(|| {
            let names = unable.join(", ");
            Failure::from(format!("{names} cannot start; see their errors above"))
        })
    }

    /// Stops all children in parallel, and kills them after a second signal or after `STOP_MAX`.
    async fn stop(mut self, mut signals: StopSignals) -> Result<ExitCode, Failure> {
        for child in &mut self.children {
            child.signal(Signal::TERM);
        }
        let deadline = Instant::now() + STOP_MAX;
        let mut unclean = Vec::new();
        for child in &mut self.children {
            let waited = tokio::select! {
                waited = timeout_at(deadline, child.wait()) => waited,
                () = signals.next() => {
                    // The remaining children die with this process.
                    crate::exit(i32::from(KILLED));
                }
            };
            match waited {
                Ok(None) => {}
                Ok(Some(status)) if status.success() => {}
                Ok(Some(status)) => unclean.push(format!("{}: {status}", child.name())),
                Err(_) => {
                    child.signal(Signal::KILL);
                    child.wait().await;
                    let name = child.name();
                    unclean.push(format!("{name} was killed after {} s", STOP_MAX.as_secs()));
                }
            }
        }
        self.lines.finish().await;
        if unclean.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        let unclean = unclean.join(", ");
        Err(format!("nodes did not stop cleanly: {unclean}; they will recover from their write-ahead logs at the next start").into())
    }
}

/// Resolves when a child has ended and is due to be started again. Cancel-safe.
async fn ended(children: &mut [Child]) {
    select_all(children.iter_mut().map(|child| Box::pin(child.ended()))).await;
}
