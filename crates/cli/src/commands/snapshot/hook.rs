//! The shell commands that run before and after a snapshot.

use crate::{args::SnapshotCreateArgs, failure::Failure, print::remark, stop::Interrupts};
use holdfast_io::waits::{REMINDER_INTERVAL, Reminder};
use rustix::process::{Pid, Signal, kill_process};
use std::io;
use tokio::process::Command;

/// With a trap, a signalled shell waits for its current command. That command could otherwise outlive
/// the shell, and pause the application after `--after` has resumed it.
const PRELUDE: &str = "trap 'exit 1' HUP INT TERM; ";

/// Runs a hook. Its output goes to standard error, so that it does not mix with JSON.
pub(super) async fn hook(
    flag: &'static str,
    command: &str,
    args: &SnapshotCreateArgs,
    succeeded: Option<bool>,
    interrupts: &mut Interrupts,
) -> Result<(), Failure> {
    let volumes: Vec<_> = args.volumes.iter().map(ToString::to_string).collect();
    let result = succeeded.map(|succeeded| if succeeded { "created" } else { "failed" });
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{PRELUDE}{command}")).stdout(io::stderr());
    shell.env("HOLDFAST_SNAPSHOT_NAME", &args.name);
    shell.env("HOLDFAST_SNAPSHOT_VOLUMES", volumes.join(" "));
    shell.envs(result.map(|result| ("HOLDFAST_SNAPSHOT_RESULT", result)));
    let cannot =
        |error: io::Error| Failure::from(format!("the {flag} command cannot run: {error}"));
    let mut child = shell.spawn().map_err(cannot)?;
    // Killing a hook could leave the application paused.
    let _reminder = Reminder::every(REMINDER_INTERVAL, move |seconds| {
        remark(&format!("the {flag} command has not finished after {seconds} s"));
    });
    let status = match succeeded {
        // The hook after the snapshot undoes the one before it, so a signal must not cut it short.
        Some(_) => child.wait().await.map_err(cannot),
        None => interrupts.run(async { child.wait().await.map_err(cannot) }).await,
    };
    if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
        // The hook was interrupted, and must end before the next one starts. It may have just ended.
        let _ = kill_process(pid, Signal::TERM);
        let _ = child.wait().await;
    }
    match status? {
        status if status.success() => Ok(()),
        status => Err(format!("the {flag} command failed ({status})").into()),
    }
}
