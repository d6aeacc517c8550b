//! Limits the freed memory that the system allocator keeps.

#![allow(unsafe_code)]

/// Limits what glibc keeps of the large buffers that backups free. Without the limits, periodic
/// backups would add memory for hours. glibc's `MALLOC_*` variables override them.
///
/// Call it before the process starts a thread.
pub fn limit_freed_memory() {
    #[cfg(target_env = "gnu")]
    for (variable, parameter, limit) in limits() {
        if std::env::var_os(variable).is_none() {
            let limit = libc::c_int::try_from(limit).unwrap_or(libc::c_int::MAX);
            // SAFETY: The call takes no pointer, and only stores a limit under the allocator's lock.
            unsafe { libc::mallopt(parameter, limit) };
        }
    }
}

/// Returns each limit's variable, `mallopt` parameter and value.
#[cfg(target_env = "gnu")]
fn limits() -> [(&'static str, libc::c_int, usize); 3] {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    [
        // Three arenas are for the main, log and control threads. The default is eight for each
        // core, which short-lived threads use in turn.
        ("MALLOC_ARENA_MAX", libc::M_ARENA_MAX, cores + 3),
        // A buffer of this size gets its own mapping. By default, the threshold rises to the largest
        // buffer that was freed. Later ones then grow the arenas, where small objects pin them.
        ("MALLOC_MMAP_THRESHOLD_", libc::M_MMAP_THRESHOLD, 1 << 20),
        // An arena keeps this much at its end, so that smaller buffers, such as TLS records, are
        // reused without page faults.
        ("MALLOC_TRIM_THRESHOLD_", libc::M_TRIM_THRESHOLD, 2 << 20),
    ]
}
