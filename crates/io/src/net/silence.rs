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
/// This many doublings suffice if the peer has acknowledged nothing meanwhile. One can be chance.
const SILENT_BACKOFF: u8 = 2;
/// The shortest time that those doublings take. A peer that drops data for lack of memory answers.
const SILENT_BACKOFF_MS: u32 = 600;
/// A live peer ignores window probes that follow each other closely, but never for this long.
const PROBES_IGNORED_MS: u32 = 3000;

/// Returns the time since the peer's last acknowledgement if a retransmission or probe is
/// outstanding, and zero otherwise. Returns `None` if the socket is not TCP.
pub(super) fn silence(socket: BorrowedFd<'_>) -> Option<Duration> {
    let info = tcp_info(socket)?;
    let silent_ms = if awaits_ack(&info) { info.tcpi_last_ack_recv } else { 0 };
    Some(Duration::from_millis(silent_ms.into()))
}

/// Whether data or probes are unacknowledged, and TCP waits ever longer between its attempts.
pub(super) fn is_backing_off(socket: BorrowedFd<'_>) -> bool {
    tcp_info(socket).is_some_and(|info| is_stalled(&info))
}

/// A closed window raises the backoff too, and the answer to the latest probe may be on its way.
fn is_stalled(info: &libc::tcp_info) -> bool {
    let is_silent = info.tcpi_last_ack_recv >= SILENT_BACKOFF_MS;
    let backoff_min = if is_silent { SILENT_BACKOFF } else { LONG_BACKOFF };
    let loses_data = info.tcpi_retransmits > 0 && info.tcpi_backoff >= backoff_min;
    let loses_probes = info.tcpi_probes > 1 && info.tcpi_last_ack_recv >= PROBES_IGNORED_MS;
    loses_data || loses_probes
}

fn awaits_ack(info: &libc::tcp_info) -> bool {
    info.tcpi_retransmits > 0 || info.tcpi_probes > 0
}

pub(super) fn tcp_info(socket: BorrowedFd<'_>) -> Option<libc::tcp_info> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::{net::TcpListener, os::fd::AsFd as _};

    #[test]
    fn lost_packets_stall_a_connection_but_a_closed_window_does_not() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut info = tcp_info(socket.as_fd()).unwrap();
        for (case, retransmits, probes, backoff, silent_ms, expected) in [
            ("a window probe in flight", 0, 1, 7, 13_000, false),
            ("an ignored early window probe", 0, 2, 3, 1200, false),
            ("one lost packet", 1, 0, 1, 4000, false),
            ("dropped data, but recent answers", 2, 0, 2, 100, false),
            ("two timeouts without any answer", 2, 0, 2, 700, true),
            ("lost data", 4, 0, 4, 3000, true),
            ("lost keepalive probes", 0, 2, 0, 10_000, true),
        ] {
            (info.tcpi_retransmits, info.tcpi_probes) = (retransmits, probes);
            (info.tcpi_backoff, info.tcpi_last_ack_recv) = (backoff, silent_ms);
            assert_eq!(is_stalled(&info), expected, "{case}");
        }
    }
}
