//! Limits the size of a TCP connection's segments.

#![allow(unsafe_code)]

use holdfast_dial::Prepare;
use std::{io, os::fd::AsRawFd as _, ptr::from_ref};
use tokio::net::TcpSocket;

/// The segment size that every IPv4 host must accept (RFC 9293).
const SMALL_BYTES: libc::c_int = 536;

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
            Self::Small => |socket| limit(socket, SMALL_BYTES),
        }
    }
}

fn limit(socket: &TcpSocket, bytes: libc::c_int) -> io::Result<()> {
    let (socket, len) = (socket.as_raw_fd(), size_of_val(&bytes) as libc::socklen_t);
    let (level, name) = (libc::IPPROTO_TCP, libc::TCP_MAXSEG);
    // SAFETY: the option is an integer, which is read during the call. The descriptor is open.
    match unsafe { libc::setsockopt(socket, level, name, from_ref(&bytes).cast(), len) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::silence::tcp_info;
    use std::os::fd::AsFd as _;
    use tokio::net::TcpListener;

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
