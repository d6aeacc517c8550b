//! Units as they come from the initiator: headers checked, data put where it belongs.

use super::pdu::{BHS_BYTES, DIGEST_BYTES, PduHeader, digest, padding};
use crate::{
    clients::{PartialPayload, ReceiveBuffer},
    scsi::Tag,
};

/// Where a unit's data goes.
#[derive(Debug)]
pub(super) enum DataDestination {
    /// To the buffers of a command; what is more than that is dropped.
    Task(Tag, PartialPayload),
    /// Into this separate buffer.
    Aside(Vec<u8>),
    /// The data is discarded.
    Nowhere,
}

/// A unit that has come as a whole.
#[derive(Debug)]
pub(super) struct ReceivedPdu {
    /// Its header.
    pub(super) header: PduHeader,
    /// Its data.
    pub(super) destination: DataDestination,
    /// The data is as it was sent, as far as that can be told.
    pub(super) is_intact: bool,
}

/// A unit whose data is on its way.
#[derive(Debug)]
struct PartialPdu {
    header: PduHeader,
    destination: DataDestination,
    /// Bytes that go to the buffers of a command.
    placed: usize,
    /// Bytes of data that are still to come behind those.
    further: usize,
    crc: u32,
    /// The digest is compared.
    is_checked: bool,
}

/// The parser state for PDUs that arrive from the initiator.
#[derive(Debug)]
pub(super) struct PduParser {
    header_digest: bool,
    data_digest: bool,
    arriving: Option<PartialPdu>,
}

/// The header was changed on its way: nothing behind it can be understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadHeader;

impl PduParser {
    /// Units have these digests.
    #[must_use]
    pub(super) fn new(header_digest: bool, data_digest: bool) -> Self {
        Self { header_digest, data_digest, arriving: None }
    }

    /// Whether the rest of a unit is to come.
    #[must_use]
    pub(super) fn is_within(&self) -> bool {
        self.arriving.is_some()
    }

    /// The next header, if it is there; [`Self::begin`] follows.
    ///
    /// # Errors
    /// Its digest is wrong.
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

    /// The unit's data goes there. A command's buffers are told before how much of it they get
    /// ([`PartialPayload::expect`]).
    pub(super) fn begin(&mut self, header: PduHeader, place: DataDestination) {
        let placed =
            if let DataDestination::Task(_, filling) = &place { filling.missing() } else { 0 };
        let further = header.data_bytes() - placed;
        let is_checked = self.data_digest;
        self.arriving =
            Some(PartialPdu { header, destination: place, placed, further, crc: 0, is_checked });
    }

    /// Takes what has come of the unit; the unit, once that is all.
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
        let PartialPdu { header, destination: place, .. } = self.arriving.take()?;
        Some(ReceivedPdu { header, destination: place, is_intact })
    }

    /// Where bytes can be read to without a copy.
    pub(super) fn filling(&mut self) -> Option<&mut PartialPayload> {
        match &mut self.arriving.as_mut()?.destination {
            DataDestination::Task(_, filling) if filling.missing() > 0 => Some(filling),
            _ => None,
        }
    }

    /// The task has ended: what arrives for it is dropped.
    pub(super) fn forget(&mut self, tag: Tag) {
        let Some(arriving) = &mut self.arriving else { return };
        if let DataDestination::Task(to, filling) = &arriving.destination
            && *to == tag
        {
            if arriving.placed > 0 {
                // Of what has come, nothing is left to be checked.
                arriving.is_checked = false;
                arriving.further += filling.missing();
            }
            (arriving.placed, arriving.destination) = (0, DataDestination::Nowhere);
        }
    }
}
