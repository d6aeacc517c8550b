//! Limits the size of a TCP connection's segments, and the data that waits to become segments.

#![allow(unsafe_code)]

use holdfast_dial::Prepare;
use std::{io, os::fd::AsRawFd, ptr::from_ref};

/// The segment size that every IPv4 host must accept (RFC 9293).
const SMALL_BYTES: libc::c_int = 536;
/// The data that the kernel accepts beyond what is in flight. A send buffer would otherwise hold
/// 4 MiB for a slow peer, which the node's cgroup counts and its budget does not (ADR 0138).
const UNSENT_BYTES_MAX: libc::c_int = 256 << 10;

/// The size of a connection's segments, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Segments {
    /// As large as the interfaces allow.
    Full,
    /// Small enough to pass a link with a wrong MTU.
    Small,
}

impl Segments {
    pub(super) fn preparation(self) -> Prepare {
        match self {
            Self::Full => |_| Ok(()),
            // The handshake announces the limit, so the other end obeys it too.
            Self::Small => |socket| set_option(socket, libc::TCP_MAXSEG, SMALL_BYTES),
        }
    }
}

/// Makes a backlog wait in the sender's own queue, where it is charged.
pub(super) fn limit_unsent(socket: &impl AsRawFd) {
    // Some sandboxes lack the option, and the connection works without it.
    let _ = set_option(socket, libc::TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX);
}

fn set_option(socket: &impl AsRawFd, name: libc::c_int, bytes: libc::c_int) -> io::Result<()> {
    let (socket, len) = (socket.as_raw_fd(), size_of_val(&bytes) as libc::socklen_t);
    // SAFETY: the option is an integer, which is read during the call. The descriptor is open.
    match unsafe { libc::setsockopt(socket, libc::IPPROTO_TCP, name, from_ref(&bytes).cast(), len) }
    {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{Stream, silence::tcp_info};
    use std::os::fd::AsFd as _;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn the_kernel_queues_little_for_a_peer_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = Stream::dial(&listener.local_addr().unwrap().to_string()).await.unwrap();
        let _peer = listener.accept().await.unwrap();
        rustix::net::sockopt::set_socket_send_buffer_size(&stream, 4 << 20).unwrap();
        let (data, mut written) = (vec![0; 64 << 10], 0);
        while let Ok(bytes) = stream.write_vectored(&[io::IoSlice::new(&data)]) {
            written += bytes;
        }
        // The peer's receive buffer takes up to 128 KiB.
        assert!(written <= 2 * UNSENT_BYTES_MAX as usize, "{written} bytes");
    }

    #[tokio::test]
    async fn both_ends_obey_the_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for segments in [Segments::Full, Segments::Small] {
            let socket = TcpSocket::new_v4().unwrap();
            segments.preparation()(&socket).unwrap();
            let client = socket.connect(listener.local_addr().unwrap()).await.unwrap();
            for end in [client, listener.accept().await.unwrap().0] {
                let bytes = tcp_info(end.as_fd()).unwrap().tcpi_snd_mss;
                assert_eq!(bytes <= 536, segments == Segments::Small, "{bytes}");
            }
        }
    }
}
