//! Checks io_uring and the memory lock limit by setting up the rings that a node would.

use super::{Finding, Severity, Verdict};
use holdfast_io::{BackendChoice, BufPool, open_disk};
use holdfast_types::size;
use rustix::process::{Resource, getrlimit};
use std::path::Path;

/// A ring needs a directory as its disk, but opens no file in it.
const ANY_DIRECTORY: &str = "/proc";

pub(super) fn check(choice: BackendChoice, disks: usize, shards: usize) -> Vec<Finding> {
    let about_ring = |verdict: Verdict| verdict.about("io-uring", "kernel");
    if choice == BackendChoice::Threads {
        let message = "io_uring is not used, because the backend is `threads`";
        return vec![about_ring(Verdict::ok(message))];
    }
    if let Err(error) = open_disk(Path::new(ANY_DIRECTORY), BackendChoice::UringUnregistered, &[]) {
        let (severity, result) =
            consequence(choice, "falls back to threads, which is safe but slower");
        let remedy = "set the sysctl kernel.io_uring_disabled to 0, and allow the io_uring system calls \
                      in the seccomp profile; or set --backend threads";
        let message = format!("{error}, so a node {result}");
        return vec![about_ring(Verdict::new(severity, message, remedy))];
    }
    let mut findings = vec![about_ring(Verdict::ok("io_uring is available"))];
    if choice != BackendChoice::UringUnregistered {
        findings.push(memory_lock(choice, disks, shards).about("memory-lock", "this process"));
    }
    findings
}

/// What a missing facility means for a node. Only the backend `auto` has a `fallback`.
fn consequence(choice: BackendChoice, fallback: &str) -> (Severity, &str) {
    match choice {
        BackendChoice::Auto => (Severity::Warning, fallback),
        _ => (Severity::Failure, "cannot open its disks with this --backend"),
    }
}

/// Each disk registers an arena with its own ring, and each registration counts against the limit.
fn memory_lock(choice: BackendChoice, disks: usize, shards: usize) -> Verdict {
    let arena_bytes = holdfast_local::memory::arena_bytes(shards);
    let pools = [BufPool::new(arena_bytes)];
    let open = |_| open_disk(Path::new(ANY_DIRECTORY), BackendChoice::Uring, &pools);
    let needed = size::show((arena_bytes * disks) as u64);
    if (0..disks).map(open).collect::<Result<Vec<_>, _>>().is_ok() {
        return Verdict::ok(format!("{needed} of buffers can be locked"));
    }
    let limit = getrlimit(Resource::Memlock).current.map_or_else(|| "unlimited".into(), size::show);
    let (severity, result) = consequence(choice, "needs a few percent more CPU");
    Verdict::new(
        severity,
        format!(
            "{needed} of buffers cannot be locked (the limit is {limit}), so a node with these privileges {result}"
        ),
        "grant CAP_IPC_LOCK, as the systemd unit and the Helm chart do, or raise `ulimit -l`",
    )
}
