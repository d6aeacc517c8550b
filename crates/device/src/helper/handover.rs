//! Passes a device from a running helper to its successor over the Unix socket `NAME.sock`.
//!
//! 1. The successor connects.
//! 2. The predecessor stops reading requests from the kernel, and answers those that it has read.
//!    With ublk it need not, because the kernel reissues them to the successor.
//! 3. It sends the device's descriptors (`SCM_RIGHTS`) and the [`HandoverState`].
//! 4. The successor does everything that can fail, and then sends one byte to commit.
//! 5. The predecessor exits if it receives that byte, and resumes if the socket closes instead.
//!
//! The predecessor has no timeout in step 5, so two helpers never serve a device at once. The two
//! may be of different releases, so the state only ever gains optional fields.

use crate::registry::{self, Lock};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};
use std::{
    io::{self, IoSlice, IoSliceMut, Read as _, Write as _},
    mem::MaybeUninit,
    net::Shutdown,
    os::{
        fd::{AsFd as _, BorrowedFd, OwnedFd},
        unix::net::{UnixListener, UnixStream},
    },
    time::Duration,
};
use tokio::time::sleep;

/// The lock, the listener, and at most two descriptors of the backend.
const DESCRIPTORS_MAX: usize = 4;
/// How long a successor waits for the requests in flight. They take longer only while the volume is
/// unavailable, and the supervisor then tries again.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, such as for lack of descriptors.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// What a successor needs besides the descriptors and the device's record.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct HandoverState {
    /// The reason why the device has failed permanently, if it has.
    pub(super) failure: Option<String>,
    /// Bytes that were read from the kernel's NBD socket but not parsed.
    pub(super) unparsed: Vec<u8>,
    /// The kernel's NBD client is connected to the node itself.
    #[serde(default)]
    pub(super) is_direct: bool,
}

/// The right to serve a device: its lock, and the socket on which a successor asks for it.
pub(super) struct Ownership {
    lock: Lock,
    listener: tokio::net::UnixListener,
}

impl Ownership {
    /// Starts to listen for successors.
    pub(super) fn new(volume: &str, lock: Lock) -> io::Result<Self> {
        Self::of(lock, registry::listen(volume)?)
    }

    fn of(lock: Lock, listener: UnixListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { lock, listener: tokio::net::UnixListener::from_std(listener)? })
    }

    /// Waits for a successor. Cancel-safe.
    pub(super) async fn successor(&self) -> UnixStream {
        loop {
            match self.listener.accept().await.and_then(|(stream, _)| stream.into_std()) {
                Ok(stream) => return stream,
                Err(error) => tracing::warn!(%error, "cannot accept a successor's connection"),
            }
            sleep(ACCEPT_RETRY).await;
        }
    }

    /// Offers the device to a successor, and blocks the whole helper until the successor decides.
    /// After an error, the device still belongs to this helper.
    pub(super) fn offer(
        &self,
        mut successor: UnixStream,
        state: &HandoverState,
        backend: &[BorrowedFd<'_>],
    ) -> io::Result<()> {
        let state = serde_json::to_vec(state)?;
        successor.set_nonblocking(false)?;
        let descriptors = [&[self.lock.as_fd(), self.listener.as_fd()], backend].concat();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(&descriptors)));
        sendmsg(&successor, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
        successor.write_all(&state)?;
        successor.shutdown(Shutdown::Write)?;
        successor.read_exact(&mut [0])
    }
}

/// A predecessor's offer. Dropping it before [`Self::commit`] makes the predecessor resume.
pub(super) struct Offer {
    predecessor: UnixStream,
    pub(super) state: HandoverState,
    /// The backend's descriptors, in the order in which they were offered.
    pub(super) backend: std::vec::IntoIter<OwnedFd>,
}

impl Offer {
    /// Asks the running helper of `volume` for its device.
    pub(super) fn request(volume: &str) -> io::Result<(Ownership, Self)> {
        let mut predecessor = UnixStream::connect(registry::file(volume, "sock"))?;
        predecessor.set_read_timeout(Some(DRAIN_TIMEOUT))?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let flags = RecvFlags::CMSG_CLOEXEC;
        match recvmsg(&predecessor, &mut [IoSliceMut::new(&mut [0])], &mut control, flags) {
            Err(rustix::io::Errno::AGAIN) => {
                return Err(io::Error::other("its requests in flight are waiting for the volume"));
            }
            received => received?,
        };
        let mut descriptors = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received) = message {
                descriptors.extend(received);
            }
        }
        let mut backend = descriptors.into_iter();
        let ownership = Ownership::of(next(&mut backend)?.into(), next(&mut backend)?.into())?;
        let mut state = Vec::new();
        predecessor.read_to_end(&mut state)?;
        Ok((ownership, Self { predecessor, state: serde_json::from_slice(&state)?, backend }))
    }

    /// Tells the predecessor to exit. The device must not be served before this call.
    pub(super) fn commit(mut self) {
        // This fails only if the predecessor has died, which leaves the device to this helper too.
        let _ = self.predecessor.write_all(&[0]);
    }
}

/// Returns the next offered descriptor, which must exist.
pub(super) fn next(descriptors: &mut impl Iterator<Item = OwnedFd>) -> io::Result<OwnedFd> {
    descriptors
        .next()
        .ok_or_else(|| io::Error::other("the previous helper sent too few descriptors"))
}
