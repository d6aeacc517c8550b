//! A connection behind its handshake: both directions, and how it ends.

use super::{
    incoming::{ReadEnd, RecordReader},
    invalid,
    keys::TrafficKeys,
    outgoing::RecordWriter,
};
use crate::net::Hangup;
use rustls::{AlertDescription, Error, InvalidMessage, pki_types::CertificateDer};
use std::{
    fmt,
    io::{self, IoSlice, IoSliceMut},
    os::fd::OwnedFd,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

pub(in crate::net) struct TlsSession {
    socket: Arc<OwnedFd>,
    certificates: Vec<CertificateDer<'static>>,
    /// Nobody ever waits for it: one thread at a time uses a stream. It is what lets tasks
    /// that borrow one move between the threads of the control plane.
    state: Mutex<TlsState>,
}

struct TlsState {
    keys: TrafficKeys,
    incoming: RecordReader,
    outgoing: RecordWriter,
}

impl TlsSession {
    pub(super) fn new(
        socket: Arc<OwnedFd>,
        certificates: Vec<CertificateDer<'static>>,
        keys: TrafficKeys,
    ) -> Self {
        let state =
            TlsState { keys, incoming: RecordReader::default(), outgoing: RecordWriter::default() };
        Self { socket, certificates, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, TlsState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::net) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// Whether a read may yield something although the kernel has no news.
    pub(in crate::net) fn has_more(&self) -> bool {
        self.state().incoming.has_more()
    }

    /// What reading has found out.
    pub(in crate::net) fn hangup(&self) -> Hangup {
        match self.state().incoming.end() {
            None => Hangup::No,
            Some(ReadEnd::Closed) => Hangup::Half,
            Some(_) => Hangup::Full,
        }
    }

    pub(in crate::net) fn read(&self, bufs: &mut [IoSliceMut<'_>]) -> io::Result<usize> {
        let TlsState { keys, incoming, .. } = &mut *self.state();
        incoming.read(&*self.socket, keys, bufs)
    }

    pub(in crate::net) fn write(&self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let TlsState { keys, incoming, outgoing } = &mut *self.state();
        unless_failed(incoming)?;
        let outcome = outgoing.write(&*self.socket, keys, bufs);
        if outcome.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            // A peer that has refused us said why before it left.
            incoming.look_ahead(&*self.socket, keys);
            unless_failed(incoming)?;
        }
        outcome
    }

    /// Tells the peer that nothing more comes, and why. To be called again if it would block.
    pub(in crate::net) fn close(&self) -> io::Result<()> {
        let TlsState { keys, incoming, outgoing } = &mut *self.state();
        let alert = match incoming.end() {
            Some(ReadEnd::Protocol(error)) => match error {
                Error::AlertReceived(_) => return Ok(()),
                Error::DecryptError => AlertDescription::BadRecordMac,
                Error::PeerSentOversizedRecord => AlertDescription::RecordOverflow,
                Error::InvalidMessage(InvalidMessage::InvalidKeyUpdate) => {
                    AlertDescription::IllegalParameter
                }
                _ => AlertDescription::UnexpectedMessage,
            },
            _ => AlertDescription::CloseNotify,
        };
        outgoing.close(&*self.socket, keys, alert)
    }
}

fn unless_failed(incoming: &RecordReader) -> io::Result<()> {
    match incoming.end() {
        Some(ReadEnd::Protocol(error)) => Err(invalid(error.clone())),
        _ => Ok(()),
    }
}

/// Reads the peer's last words, if they are few. A socket that is closed with unread bytes resets
/// the connection, and what it has not yet sent is lost.
pub(super) fn discard_unread(socket: &OwnedFd) {
    let _ = rustix::io::read(socket, &mut [0; 4096]);
}

impl Drop for TlsSession {
    fn drop(&mut self) {
        // A peer that takes nothing is not waited for.
        let _ = self.close();
        discard_unread(&self.socket);
    }
}

/// Shows neither keys nor data.
impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}
