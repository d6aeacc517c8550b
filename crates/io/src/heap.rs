//! Limits the freed memory that the system allocator keeps.

#![allow(unsafe_code)]

/// Limits glibc to one arena for each core, and three for the main, log and control threads, unless
/// `MALLOC_ARENA_MAX` is set. Call it before the process starts a thread.
///
/// The default is eight arenas for each core. Short-lived threads use them in turn, and each arena
/// keeps the largest buffers that it has held, so periodic backups would add memory for hours.
pub fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let arenas = libc::c_int::try_from(cores + 3).unwrap_or(libc::c_int::MAX);
        // SAFETY: The call takes no pointer, and only stores a limit under the allocator's lock.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas) };
    }
}
