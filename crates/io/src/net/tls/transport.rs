//! What carries records.

use rustix::{
    io::{Result, retry_on_intr},
    net::{RecvFlags, SendFlags, recv, send},
};
use std::os::fd::OwnedFd;

/// A socket that does not block, or memory that acts as one.
pub(super) trait RecordTransport {
    fn send(&self, bytes: &[u8]) -> Result<usize>;
    fn receive(&self, room: &mut [u8]) -> Result<usize>;
}

impl RecordTransport for OwnedFd {
    fn send(&self, bytes: &[u8]) -> Result<usize> {
        retry_on_intr(|| send(self, bytes, SendFlags::NOSIGNAL))
    }

    fn receive(&self, room: &mut [u8]) -> Result<usize> {
        retry_on_intr(|| recv(self, &mut *room, RecvFlags::empty())).map(|(received, _)| received)
    }
}
