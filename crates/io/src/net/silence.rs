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

/// After this many doublings, the shortest retransmission timeout of 200 ms has grown to 3.2 s.
const LONG_BACKOFF: u8 = 4;

/// Returns the time since the peer's last acknowledgement if a retransmission or probe is
/// outstanding, and zero otherwise. Returns `None` if the socket is not TCP.
pub(super) fn silence(socket: BorrowedFd<'_>) -> Option<Duration> {
    let info = tcp_info(socket)?;
    let silent_ms = if awaits_ack(&info) { info.tcpi_last_ack_recv } else { 0 };
    Some(Duration::from_millis(silent_ms.into()))
}

/// Whether data is unacknowledged, and TCP waits for seconds between its attempts to send it.
pub(super) fn is_backing_off(socket: BorrowedFd<'_>) -> bool {
    tcp_info(socket).is_some_and(|info| awaits_ack(&info) && info.tcpi_backoff >= LONG_BACKOFF)
}

fn awaits_ack(info: &libc::tcp_info) -> bool {
    info.tcpi_retransmits > 0 || info.tcpi_probes > 0
}

fn tcp_info(socket: BorrowedFd<'_>) -> Option<libc::tcp_info> {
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
    Some(unsafe { info.assume_init() })
}
