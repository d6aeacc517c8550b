//! The parser for incoming PDUs. It verifies digests and routes data segments to their buffers.

use super::pdu::{BHS_BYTES, DIGEST_BYTES, PduHeader, digest, padding};
use crate::{
    clients::{PartialPayload, ReceiveBuffer},
    scsi::Tag,
};

/// The destination of a PDU's data segment.
#[derive(Debug)]
pub(super) enum DataDestination {
    /// The write buffers of a command. Excess data is discarded.
    Task(Tag, PartialPayload),
    /// A separate buffer.
    Aside(Vec<u8>),
    /// The data is discarded.
    Nowhere,
}

/// A completely received PDU.
#[derive(Debug)]
pub(super) struct ReceivedPdu {
    pub(super) header: PduHeader,
    /// The buffer that received the data segment.
    pub(super) destination: DataDestination,
    /// False if the data digest was checked and did not match.
    pub(super) is_intact: bool,
}

/// A PDU whose data segment is still being received.
#[derive(Debug)]
struct PartialPdu {
    header: PduHeader,
    destination: DataDestination,
    /// Bytes that go to the buffers of a command.
    placed: usize,
    /// The bytes of the data segment that remain to be received after the `placed` bytes.
    further: usize,
    crc: u32,
    /// Whether the data digest will be verified.
    is_checked: bool,
}

/// The parser state for PDUs that arrive from the initiator.
#[derive(Debug)]
pub(super) struct PduParser {
    header_digest: bool,
    data_digest: bool,
    arriving: Option<PartialPdu>,
}

/// The header digest did not match, so the rest of the stream cannot be framed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadHeader;

impl PduParser {
    #[must_use]
    pub(super) fn new(header_digest: bool, data_digest: bool) -> Self {
        Self { header_digest, data_digest, arriving: None }
    }

    /// Returns whether a PDU is partially received.
    #[must_use]
    pub(super) fn is_mid_pdu(&self) -> bool {
        self.arriving.is_some()
    }

    /// Consumes the next header, if it is complete. The caller must then call [`Self::begin`].
    ///
    /// # Errors
    /// The header digest does not match.
    pub(super) fn header(
        &mut self,
        inbox: &mut ReceiveBuffer,
    ) -> Result<Option<PduHeader>, BadHeader> {
        let Some(header) = PduHeader::parse(inbox.unread()) else { return Ok(None) };
        let plain = BHS_BYTES + header.additional_bytes();
        let whole = plain + if self.header_digest { DIGEST_BYTES } else { 0 };
        let Some(bytes) = inbox.unread().get(..whole) else { return Ok(None) };
        if self.header_digest && digest(crc32c::crc32c(&bytes[..plain])) != bytes[plain..] {
            return Err(BadHeader);
        }
        inbox.consume(whole);
        Ok(Some(header))
    }

    /// Starts receiving a data segment into `destination`. For a command's buffers, the caller must
    /// first set the transfer length with [`PartialPayload::expect`].
    pub(super) fn begin(&mut self, header: PduHeader, destination: DataDestination) {
        let placed = if let DataDestination::Task(_, filling) = &destination {
            filling.missing()
        } else {
            0
        };
        let further = header.data_bytes() - placed;
        let is_checked = self.data_digest;
        self.arriving =
            Some(PartialPdu { header, destination, placed, further, crc: 0, is_checked });
    }

    /// Consumes buffered bytes of the current PDU, and returns the PDU once it is complete.
    pub(super) fn advance(&mut self, inbox: &mut ReceiveBuffer) -> Option<ReceivedPdu> {
        let arriving = self.arriving.as_mut()?;
        if let DataDestination::Task(_, filling) = &mut arriving.destination
            && arriving.placed > 0
        {
            inbox.fill(filling);
            if filling.missing() > 0 {
                return None;
            }
            if arriving.is_checked {
                let parts = filling.latest(arriving.placed);
                arriving.crc = parts.fold(0, |crc, part| crc32c::crc32c_append(crc, part));
            }
            arriving.placed = 0;
        }
        if arriving.further > 0 {
            let bytes = inbox.unread();
            let bytes = &bytes[..bytes.len().min(arriving.further)];
            if arriving.is_checked {
                arriving.crc = crc32c::crc32c_append(arriving.crc, bytes);
            }
            if let DataDestination::Aside(data) = &mut arriving.destination {
                data.extend_from_slice(bytes);
            }
            let taken = bytes.len();
            inbox.consume(taken);
            arriving.further -= taken;
            if arriving.further > 0 {
                return None;
            }
        }
        let data = arriving.header.data_bytes();
        let pad = padding(data);
        let has_digest = self.data_digest && data > 0;
        let tail = pad + if has_digest { DIGEST_BYTES } else { 0 };
        let bytes = inbox.unread().get(..tail)?;
        let is_intact = !(has_digest && arriving.is_checked)
            || digest(crc32c::crc32c_append(arriving.crc, &bytes[..pad])) == bytes[pad..];
        inbox.consume(tail);
        let PartialPdu { header, destination, .. } = self.arriving.take()?;
        Some(ReceivedPdu { header, destination, is_intact })
    }

    /// Returns the payload that the socket can be read into directly, if any.
    pub(super) fn filling(&mut self) -> Option<&mut PartialPayload> {
        match &mut self.arriving.as_mut()?.destination {
            DataDestination::Task(_, filling) if filling.missing() > 0 => Some(filling),
            _ => None,
        }
    }

    /// Discards the rest of the current PDU if it belongs to `tag`, a task that has ended.
    pub(super) fn forget(&mut self, tag: Tag) {
        let Some(arriving) = &mut self.arriving else { return };
        if let DataDestination::Task(to, filling) = &arriving.destination
            && *to == tag
        {
            if arriving.placed > 0 {
                // The data received so far is dropped, so the digest cannot be verified.
                arriving.is_checked = false;
                arriving.further += filling.missing();
            }
            (arriving.placed, arriving.destination) = (0, DataDestination::Nowhere);
        }
    }
}
