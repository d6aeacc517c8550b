//! Connections that use the production TLS handshake, with mutual authentication, and the
//! production record layer.
//!
//! Their keys are random, and nothing else depends on them: records have the same lengths under any
//! key.

use crate::{
    invariants::{Invariant::I9NoSilentCorruption, Violation},
    net::{ConnId, EndId},
};
use holdfast_io::net::tls::{MemoryEndpoint, client_config, server_config};
use holdfast_trust::{KeyPossessionVerifier, KeyStore, SERVER_NAME, TrustStore};
use holdfast_types::NodeId;
use std::{
    collections::{BTreeMap, VecDeque, btree_map::Entry},
    error::Error,
    io::{self, IoSlice, IoSliceMut},
    sync::Arc,
};

/// The issue time of the certificates, in seconds since 1970.
const MADE_S: u64 = 1_800_000_000;
/// The sizes of write and read buffers, and the number of buffers per read. They deliberately do
/// not align with record boundaries.
const WRITTEN_PIECE_BYTES: usize = 4099;
const READ_PIECE_BYTES: usize = 3001;
const READ_PIECES: usize = 7;
/// The length of a full TLS 1.3 record: header, content, content type and tag.
const RECORD_BYTES: usize = 5 + (1 << 14) + 1 + 16;
/// A header starts with a legacy type and version, whose exact values rustls does not require. A
/// flip there need not damage the record, so the flip is moved to the bytes that follow.
const IGNORED_HEADER_BYTES: usize = 3;

type Handshake = Box<dyn Fn() -> io::Result<[MemoryEndpoint; 2]>>;

/// Both ends of every connection on which something was sent.
pub(super) struct TlsSessions {
    handshake: Handshake,
    ends: BTreeMap<ConnId, [MemoryEndpoint; 2]>,
}

impl TlsSessions {
    pub(super) fn new() -> Result<Self, Violation> {
        let handshake = handshake().map_err(|error| broken(&error))?;
        Ok(Self { handshake, ends: BTreeMap::new() })
    }

    /// Sends `bytes` through TLS, and returns whether they arrived. They must arrive unless `flip`
    /// names a bit to flip in their records. An odd bit number counts from the end.
    pub(super) fn carry(
        &mut self,
        from: EndId,
        bytes: &[u8],
        flip: Option<usize>,
    ) -> Result<bool, Violation> {
        let [client, server] = match self.ends.entry(from.conn) {
            Entry::Occupied(ends) => ends.into_mut(),
            Entry::Vacant(vacant) => {
                vacant.insert((self.handshake)().map_err(|error| broken(&error))?)
            }
        };
        let (writer, reader) = if from.dialled { (client, server) } else { (server, client) };
        let pieces: Vec<_> = bytes.chunks(WRITTEN_PIECE_BYTES).map(IoSlice::new).collect();
        let mut wire = VecDeque::new();
        writer.write(&pieces, &mut wire).map_err(|error| broken(&error))?;
        if let Some(bit) = flip.map(|bit| if bit % 2 == 0 { bit } else { 8 * wire.len() - bit }) {
            let is_ignored = bit / 8 % RECORD_BYTES < IGNORED_HEADER_BYTES;
            wire[bit / 8 + if is_ignored { IGNORED_HEADER_BYTES } else { 0 }] ^= 1 << (bit % 8);
        }
        let arrived = read(reader, wire, bytes.len());
        match (flip, arrived.len() == bytes.len()) {
            _ if !bytes.starts_with(&arrived) => {
                Err(broken(&"TLS delivered bytes that were not sent"))
            }
            (None, false) => Err(broken(&"intact TLS records were rejected")),
            (Some(_), true) => Err(broken(&"a corrupt TLS record was accepted")),
            (None, true) => Ok(true),
            (Some(_), false) => {
                self.ends.remove(&from.conn);
                Ok(false)
            }
        }
    }
}

/// Reads up to `len` bytes, until the reader fails or would block.
fn read(reader: &mut MemoryEndpoint, mut wire: VecDeque<u8>, len: usize) -> Vec<u8> {
    let (mut bytes, mut arrived) = (vec![0; len], 0);
    loop {
        let buffers = bytes[arrived..].chunks_mut(READ_PIECE_BYTES).take(READ_PIECES);
        let mut buffers: Vec<_> = buffers.map(IoSliceMut::new).collect();
        let Ok(read @ 1..) = reader.read(&mut wire, &mut buffers) else { break };
        arrived += read;
    }
    bytes.truncate(arrived);
    bytes
}

fn handshake() -> Result<Handshake, Box<dyn Error>> {
    let key_store = KeyStore::recreate(&TrustStore::default(), NodeId::from_u128(1))?;
    let own = Arc::new(key_store.certify(&[], MADE_S)?);
    let client = client_config(Arc::new(KeyPossessionVerifier), Some(own.clone()));
    let server = server_config(Arc::new(KeyPossessionVerifier), own);
    Ok(Box::new(move || {
        let name = SERVER_NAME.try_into().map_err(io::Error::other)?;
        MemoryEndpoint::pair(client.clone(), name, server.clone())
    }))
}

fn broken(cause: &dyn std::fmt::Display) -> Violation {
    Violation { invariant: I9NoSilentCorruption, what: format!("TLS: {cause}") }
}
