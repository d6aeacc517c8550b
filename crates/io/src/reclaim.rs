//! Protects a process in the block I/O path against memory pressure (ADR 0133).
//!
//! To free memory, the kernel writes dirty pages to their devices. A process that serves such a
//! device deadlocks if its own allocations or buffered writes wait for that writeback.
//! `PR_SET_IO_FLUSHER` (prctl(2)) exempts a thread from both waits. Threads, io_uring workers and
//! child processes inherit the state from the thread that starts them.
#![allow(unsafe_code)]

use crate::limits::{self, LimitSource};
use rustix::{
    fs::{Mode, OFlags, open},
    process::configure_io_flusher_behavior,
    thread::{CapabilitySet, capabilities, set_capabilities},
};
use std::{ffi::CStr, io, os::unix::process::CommandExt as _, process::Command};

const OOM_SCORE_FILE: &CStr = c"/proc/self/oom_score_adj";
/// The adjustment at which the OOM killer never chooses a process.
const NEVER_KILLED: &str = "-1000";
/// The lowest adjustment at which the OOM killer can still choose a process.
const KILLED_LAST: &str = "-999";
/// The adjustment of an ordinary process.
const UNPROTECTED: &str = "0";

/// The step of the protection that the kernel refused.
#[derive(Debug, thiserror::Error)]
pub enum Unprotected {
    /// The process may wait for the writeback that it has to serve.
    #[error("the kernel refused PR_SET_IO_FLUSHER: {0}")]
    Reclaim(io::Error),
    /// The OOM killer may choose the process.
    #[error("the kernel refused to lower oom_score_adj: {0}")]
    OomKiller(io::Error),
}

/// Protects a node. Call it before the process starts a thread.
///
/// Every thread is protected, because a write can wait for the control plane's leases and replica
/// set changes, and all threads share the allocator's locks.
///
/// # Errors
/// The process lacks `CAP_SYS_RESOURCE`. It works all the same.
pub fn protect_node() -> Result<(), Unprotected> {
    // A process that cannot be killed hangs at the limit of its own cgroup, instead of restarting.
    let is_limited = limits::memory().is_some_and(|it| it.source != LimitSource::Machine);
    protect(if is_limited { KILLED_LAST } else { NEVER_KILLED })?;
    // The capability would also let the node exceed disk quotas and fill the reserved blocks of
    // ext4. A process that cannot drop it is still protected.
    let _ = drop_capability();
    Ok(())
}

/// Protects a device's helper: the calling thread, and the threads that it starts later.
///
/// # Errors
/// The process lacks `CAP_SYS_RESOURCE`.
pub fn protect_helper() -> Result<(), Unprotected> {
    protect(NEVER_KILLED)
}

/// Makes `command` run as an ordinary process, although a protected helper starts it.
pub fn exempt(command: &mut Command) -> &mut Command {
    let reset = || {
        // These calls fail only if the parent could not protect itself.
        let _ = configure_io_flusher_behavior(false);
        let _ = adjust_oom_score(UNPROTECTED);
        Ok(())
    };
    // SAFETY: between fork and exec, the closure makes only system calls. It neither allocates nor
    // takes a lock.
    unsafe { command.pre_exec(reset) }
}

fn protect(oom_score: &str) -> Result<(), Unprotected> {
    let adjusted = adjust_oom_score(oom_score);
    configure_io_flusher_behavior(true).map_err(|errno| Unprotected::Reclaim(errno.into()))?;
    adjusted.map_err(|errno| Unprotected::OomKiller(errno.into()))
}

fn adjust_oom_score(score: &str) -> rustix::io::Result<()> {
    let file = open(OOM_SCORE_FILE, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(file, score.as_bytes()).map(drop)
}

fn drop_capability() -> rustix::io::Result<()> {
    let mut sets = capabilities(None)?;
    for set in [&mut sets.effective, &mut sets.permitted, &mut sets.inheritable] {
        set.remove(CapabilitySet::SYS_RESOURCE);
    }
    set_capabilities(None, sets)
}
