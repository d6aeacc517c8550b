//! The same handshake and records without a socket, for the simulator.

use super::{
    handshake, incoming::RecordReader, invalid, keys::TrafficKeys, outgoing::RecordWriter,
    transport::RecordTransport,
};
use rustix::io::Errno;
use rustls::{ClientConfig, ServerConfig, pki_types::ServerName};
use std::{
    cell::RefCell,
    collections::VecDeque,
    io::{self, IoSlice, IoSliceMut, Read as _},
    sync::Arc,
};

/// One end of a connection whose records the caller carries.
pub struct MemoryEndpoint {
    keys: TrafficKeys,
    incoming: RecordReader,
    outgoing: RecordWriter,
}

impl MemoryEndpoint {
    /// Client and server behind their handshake.
    ///
    /// # Errors
    /// One has refused the other.
    pub fn pair(
        client: Arc<ClientConfig>,
        name: ServerName<'static>,
        server: Arc<ServerConfig>,
    ) -> io::Result<[Self; 2]> {
        let keys = handshake::face_to_face(client, name, server).map_err(invalid)?;
        Ok(keys.map(|keys| Self {
            keys,
            incoming: RecordReader::default(),
            outgoing: RecordWriter::default(),
        }))
    }

    /// Adds all of `bufs` to `wire`, as records.
    ///
    /// # Errors
    /// As those of a stream.
    pub fn write(&mut self, bufs: &[IoSlice<'_>], wire: &mut VecDeque<u8>) -> io::Result<usize> {
        self.outgoing.write(&RefCell::new(wire), &mut self.keys, bufs)
    }

    /// Reads from the records at the front of `wire`.
    ///
    /// # Errors
    /// As those of a stream: it would block if no record is whole.
    pub fn read(
        &mut self,
        wire: &mut VecDeque<u8>,
        bufs: &mut [IoSliceMut<'_>],
    ) -> io::Result<usize> {
        self.incoming.read(&RefCell::new(wire), &mut self.keys, bufs)
    }
}

impl RecordTransport for RefCell<&mut VecDeque<u8>> {
    fn send(&self, bytes: &[u8]) -> Result<usize, Errno> {
        self.borrow_mut().extend(bytes);
        Ok(bytes.len())
    }

    fn receive(&self, room: &mut [u8]) -> Result<usize, Errno> {
        let mut wire = self.borrow_mut();
        wire.make_contiguous();
        wire.read(room).ok().filter(|read| *read > 0).ok_or(Errno::AGAIN)
    }
}
