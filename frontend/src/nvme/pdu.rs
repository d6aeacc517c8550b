//! The protocol data units (PDUs) of the TCP transport.
//!
//! ```text
//! 0      1       2      3     4      8        HLEN            PDO             PLEN
//! │ type │ flags │ HLEN │ PDO │ PLEN │ fields │ digest, padding │ data, digest │
//! ```

use super::{
    CAPSULE_DATA_BYTES_MAX, TRANSFER_BYTES_MAX,
    command::{Command, Fields as _, Response, Status},
};
use crc32c::{crc32c, crc32c_append};
use holdfast_block::Segments;
use holdfast_io::net::Outbox;

const IC_REQUEST: u8 = 0;
const IC_RESPONSE: u8 = 1;
const HOST_TERMINATION: u8 = 2;
const CONTROLLER_TERMINATION: u8 = 3;
const COMMAND: u8 = 4;
const RESPONSE: u8 = 5;
const HOST_DATA: u8 = 6;
const CONTROLLER_DATA: u8 = 7;
const READY_TO_TRANSFER: u8 = 9;

const HEADER_DIGEST: u8 = 1;
const DATA_DIGEST: u8 = 2;
const LAST_PDU: u8 = 4;

const COMMON_HEADER_BYTES: usize = 8;
const COMMAND_HEADER_BYTES: usize = 72;
/// The header length of every PDU except command capsules and connection initialization.
const HEADER_BYTES: usize = 24;
const DIGEST_BYTES: usize = 4;
/// The length of both PDUs of connection initialization.
pub(super) const IC_BYTES: usize = 128;

/// A fatal transport error, which ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The header field at this offset is invalid.
    #[error("invalid field at byte {0} of a PDU header")]
    InvalidField(u8),
    /// The PDU is not allowed at this point, or exceeds the queue's size.
    #[error("PDU sequence error")]
    Sequence,
    /// The header does not match this digest.
    #[error("header digest mismatch")]
    HeaderDigest(u32),
    /// The data is not the next part of the requested range.
    #[error("data transfer out of range")]
    OutOfRange,
    /// The PDU carries more data than the controller has announced that it accepts.
    #[error("data transfer limit exceeded")]
    LimitExceeded,
    /// The header field at this offset has an unsupported value.
    #[error("unsupported parameter at byte {0} of a PDU header")]
    Unsupported(u8),
    /// The host sent a termination request.
    #[error("the host reported a fatal transport error")]
    ReportedByHost,
}

impl TransportError {
    /// Queues the termination request, which quotes the header at the start of `received`.
    pub(super) fn report<M>(self, received: &[u8], out: &mut Outbox<M>) {
        let (status, information) = match self {
            Self::InvalidField(at) => (1, at.into()),
            Self::Sequence => (2, 0),
            Self::HeaderDigest(digest) => (3, digest),
            Self::OutOfRange => (4, 0),
            Self::LimitExceeded => (5, 0),
            Self::Unsupported(at) => (6, at.into()),
            Self::ReportedByHost => return,
        };
        let claimed = usize::from(received.get(2).copied().unwrap_or(0));
        let quoted = claimed.clamp(COMMON_HEADER_BYTES, IC_BYTES).min(received.len());
        let mut header = [0; HEADER_BYTES];
        header.put(0, &[CONTROLLER_TERMINATION, 0, HEADER_BYTES as u8]);
        header.put_u32(4, (HEADER_BYTES + quoted) as u32);
        header.put_u16(8, status);
        header.put_u32(10, information);
        out.push(&header);
        out.push(&received[..quoted]);
    }
}

/// A completely received command capsule.
pub(super) struct Capsule<'a> {
    pub(super) command: Command,
    /// The in-capsule data, or the command's status if the data digest does not match.
    pub(super) data: Result<&'a [u8], Status>,
}

/// The header of a data PDU from the host.
#[derive(Clone, Copy)]
pub(super) struct DataHeader {
    pub(super) command_id: u16,
    pub(super) transfer_tag: u16,
    pub(super) offset: usize,
    pub(super) len: usize,
    pub(super) is_last: bool,
}

pub(super) enum Pdu<'a> {
    Capsule(Capsule<'a>),
    /// The data and its digest follow, and may not have arrived yet.
    Data(DataHeader),
}

/// Parses and encodes the PDUs of one connection, with its negotiated digests and alignment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Codec {
    digests: u8,
    alignment_bytes: usize,
    /// The submission queue's head pointer, which every response reports.
    head: u16,
    pub(super) queue_entries: u16,
}

impl Codec {
    /// Answers the initialization request at the start of `bytes`, once it is complete.
    pub(super) fn initialize(
        bytes: &[u8],
        out: &mut Outbox,
    ) -> Result<Option<Self>, TransportError> {
        if bytes.len() < COMMON_HEADER_BYTES {
            return Ok(None);
        }
        require(bytes[0] == IC_REQUEST, TransportError::Sequence)?;
        require(usize::from(bytes[2]) == IC_BYTES, TransportError::InvalidField(2))?;
        require(bytes.u32_at(4) as usize == IC_BYTES, TransportError::InvalidField(4))?;
        if bytes.len() < IC_BYTES {
            return Ok(None);
        }
        require(bytes.u16_at(8) == 0, TransportError::Unsupported(8))?; // PFV
        require(bytes[10] < 32, TransportError::InvalidField(10))?; // HPDA
        let digests = bytes[11] & (HEADER_DIGEST | DATA_DIGEST);
        let mut response = [0; IC_BYTES];
        response.put(0, &[IC_RESPONSE, 0, IC_BYTES as u8, 0, IC_BYTES as u8]);
        response[11] = digests;
        response.put_u32(12, TRANSFER_BYTES_MAX as u32); // MAXH2CDATA
        out.push(&response);
        let alignment_bytes = 4 * (usize::from(bytes[10]) + 1);
        Ok(Some(Self { digests, alignment_bytes, head: 0, queue_entries: 2 }))
    }

    fn header_digest_bytes(&self) -> usize {
        if self.digests & HEADER_DIGEST == 0 { 0 } else { DIGEST_BYTES }
    }

    pub(super) fn data_digest_bytes(&self) -> usize {
        if self.digests & DATA_DIGEST == 0 { 0 } else { DIGEST_BYTES }
    }

    /// Parses the PDU at the start of `bytes`. Returns it with the number of bytes that the caller
    /// must consume, or `None` if more bytes are needed.
    pub(super) fn parse<'a>(
        &mut self,
        bytes: &'a [u8],
    ) -> Result<Option<(Pdu<'a>, usize)>, TransportError> {
        use TransportError::InvalidField;
        if bytes.len() < COMMON_HEADER_BYTES {
            return Ok(None);
        }
        let (header_bytes, data_bytes_max) = match bytes[0] {
            COMMAND => (COMMAND_HEADER_BYTES, CAPSULE_DATA_BYTES_MAX),
            HOST_DATA => (HEADER_BYTES, TRANSFER_BYTES_MAX),
            HOST_TERMINATION => return Err(TransportError::ReportedByHost),
            IC_REQUEST => return Err(TransportError::Sequence),
            _ => return Err(InvalidField(0)),
        };
        let (flags, total) = (bytes[1], bytes.u32_at(4) as usize);
        require(usize::from(bytes[2]) == header_bytes, InvalidField(2))?;
        require((flags ^ self.digests) & HEADER_DIGEST == 0, InvalidField(1))?;
        let header_end = header_bytes + self.header_digest_bytes();
        if bytes.len() < header_end {
            return Ok(None);
        }
        if header_end > header_bytes {
            let digest = bytes.u32_at(header_bytes);
            require(
                digest == crc32c(&bytes[..header_bytes]),
                TransportError::HeaderDigest(digest),
            )?;
        }
        require(total >= header_end, InvalidField(4))?;
        let mut data = total..total;
        if total > header_end {
            require((flags ^ self.digests) & DATA_DIGEST == 0, InvalidField(1))?;
            data = usize::from(bytes[3])..total - self.data_digest_bytes();
            require(data.start >= header_end && !data.is_empty(), InvalidField(3))?;
            require(data.len() <= data_bytes_max, TransportError::LimitExceeded)?;
        }
        if bytes[0] == HOST_DATA {
            require(!data.is_empty() && bytes.u32_at(16) as usize == data.len(), InvalidField(16))?;
            let header = DataHeader {
                command_id: bytes.u16_at(8),
                transfer_tag: bytes.u16_at(10),
                offset: bytes.u32_at(12) as usize,
                len: data.len(),
                is_last: flags & LAST_PDU != 0,
            };
            return Ok((bytes.len() >= data.start).then_some((Pdu::Data(header), data.start)));
        }
        if bytes.len() < total {
            return Ok(None);
        }
        self.head = if self.head + 1 >= self.queue_entries { 0 } else { self.head + 1 };
        let is_intact = data.end == total || bytes.u32_at(data.end) == crc32c(&bytes[data.clone()]);
        let data = if is_intact { Ok(&bytes[data]) } else { Err(Status::TRANSIENT_TRANSPORT) };
        let command = Command(bytes.array_at(COMMON_HEADER_BYTES));
        Ok(Some((Pdu::Capsule(Capsule { command, data }), total)))
    }

    /// Queues the data of `response`, if it has any, and its response capsule.
    pub(super) fn respond<M>(
        &self,
        queue_id: u16,
        command_id: u16,
        response: &Response,
        out: &mut Outbox<M>,
    ) {
        if !response.data.is_empty() {
            self.data_header(command_id, response.data.len(), out);
            out.push(&response.data);
            if self.data_digest_bytes() > 0 {
                out.push(&crc32c(&response.data).to_le_bytes());
            }
        }
        let mut header = self.header(RESPONSE);
        header.put_u64(8, response.result);
        header.put_u16(16, self.head);
        header.put_u16(18, queue_id);
        header.put_u16(20, command_id);
        header.put_u16(22, response.status.0 << 1);
        self.push_header(&header, out);
    }

    /// Queues the data of a read without copying it.
    pub(super) fn read_data<M>(&self, command_id: u16, data: Segments, out: &mut Outbox<M>) {
        self.data_header(command_id, data.iter().map(|piece| piece.len()).sum(), out);
        let digest = (self.data_digest_bytes() > 0)
            .then(|| data.iter().fold(0, |crc, piece| crc32c_append(crc, piece)));
        data.into_iter().for_each(|piece| out.push_shared(piece));
        if let Some(digest) = digest {
            out.push(&digest.to_le_bytes());
        }
    }

    /// Queues an R2T for all `len` bytes of a command's data.
    pub(super) fn request_data<M>(
        &self,
        command_id: u16,
        tag: u16,
        len: usize,
        out: &mut Outbox<M>,
    ) {
        let mut header = self.header(READY_TO_TRANSFER);
        header.put_u16(8, command_id);
        header.put_u16(10, tag);
        header.put_u32(16, len as u32);
        self.push_header(&header, out);
    }

    fn data_header<M>(&self, command_id: u16, len: usize, out: &mut Outbox<M>) {
        let header_end = HEADER_BYTES + self.header_digest_bytes();
        let data_start = header_end.next_multiple_of(self.alignment_bytes);
        let mut header = self.header(CONTROLLER_DATA);
        header[1] = self.digests | LAST_PDU;
        header[3] = data_start as u8;
        header.put_u32(4, (data_start + len + self.data_digest_bytes()) as u32);
        header.put_u16(8, command_id);
        header.put_u32(16, len as u32);
        self.push_header(&header, out);
        if data_start > header_end {
            out.push(&[0; IC_BYTES][header_end..data_start]);
        }
    }

    fn header(&self, kind: u8) -> [u8; HEADER_BYTES] {
        let mut header = [0; HEADER_BYTES];
        header.put(0, &[kind, self.digests & HEADER_DIGEST, HEADER_BYTES as u8]);
        header.put_u32(4, (HEADER_BYTES + self.header_digest_bytes()) as u32);
        header
    }

    fn push_header<M>(&self, header: &[u8], out: &mut Outbox<M>) {
        out.push(header);
        if self.header_digest_bytes() > 0 {
            out.push(&crc32c(header).to_le_bytes());
        }
    }
}

pub(super) fn require<E>(condition: bool, error: E) -> Result<(), E> {
    if condition { Ok(()) } else { Err(error) }
}

/// Removes and returns everything in `outbox`.
pub(super) fn drain(outbox: &mut Outbox) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(outbox.bytes());
    while !outbox.is_empty() {
        let (pieces, total) = outbox.gather();
        pieces.into_iter().for_each(|piece| bytes.extend_from_slice(&piece));
        outbox.advance(total, |never| never);
    }
    bytes
}
