//! Measures how long a TCP peer's host has been unresponsive.
//!
//! `TCP_USER_TIMEOUT` is unsuitable, because it also drops live peers that do not read for a while,
//! such as a stopped process (net/ipv4/tcp_timer.c, `tcp_probe_timer`). Their kernels still answer
//! the increasingly rare window probes, so they do not count as silent here.
#![allow(unsafe_code)]

use std::{
    mem::{MaybeUninit, size_of},
    os::fd::{AsRawFd as _, BorrowedFd},
    time::Duration,
};

/// Returns the time since the peer's last acknowledgement if a retransmission or probe is
/// outstanding, and zero otherwise. Returns `None` if the socket is not TCP.
pub(super) fn silence(socket: BorrowedFd<'_>) -> Option<Duration> {
    let mut info = MaybeUninit::<libc::tcp_info>::zeroed();
    let mut len = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `info` has room for `len` bytes, and the kernel writes no more than that. The
    // descriptor is borrowed, and so open.
    let outcome = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &mut len,
        )
    };
    if outcome != 0 {
        return None;
    }
    // SAFETY: the struct holds only integers and was zeroed, so it is valid however much was
    // written.
    let info = unsafe { info.assume_init() };
    let awaits_ack = info.tcpi_retransmits > 0 || info.tcpi_probes > 0;
    let silent_ms = if awaits_ack { info.tcpi_last_ack_recv } else { 0 };
    Some(Duration::from_millis(silent_ms.into()))
}
