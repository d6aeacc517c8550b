//! The encoding of outgoing PDUs, with sequence numbers and digests. Read data is queued by
//! reference.

use super::{
    Parameters,
    data_out::DataOutFault,
    pdu::{NO_TAG, PduHeader, SerialNumber, at, digest, flag, padding, response},
    window::CommandWindow,
};
use crate::scsi::{CommandResponse, Residual, SENSE_BYTES, Sense, Status, Tag};
use holdfast_block::Segments;
use holdfast_io::net::{Outbox, WriteSlices};

/// The limit on queued bytes of PDUs that belong to no task, mostly ping replies. Above it, the
/// session stops reading.
pub(super) const ASIDE_BYTES_MAX: usize = 64 << 10;

/// A marker in the outbox, which is reported once all bytes before it have been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendMarker {
    /// The end of a task.
    Task(Tag),
    /// The end of a PDU of this length that belongs to no task.
    Aside(usize),
}

/// How a PDU uses the `StatSN` field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatSnMode {
    /// The PDU carries the next `StatSN` and advances it.
    Own,
    /// The PDU carries the next `StatSN` without advancing it.
    Next,
    /// The PDU carries no `StatSN`.
    None,
}

/// Encodes and queues PDUs for the initiator, with their sequence numbers and digests.
#[derive(Debug)]
pub(super) struct PduEncoder {
    outbox: Outbox<SendMarker>,
    next: SerialNumber,
    parameters: Parameters,
    aside: usize,
}

impl PduEncoder {
    /// Creates an encoder whose first `StatSN` is `next`. The bytes of `first` are sent first.
    #[must_use]
    pub(super) fn new(next: SerialNumber, parameters: Parameters, first: &[u8]) -> Self {
        let mut outbox = Outbox::default();
        outbox.push(first);
        Self { outbox, next, parameters, aside: 0 }
    }

    /// Updates the initiator's `MaxRecvDataSegmentLength`.
    pub(super) fn set_receives(&mut self, bytes: u32) {
        self.parameters.initiator_receives = bytes;
    }

    /// Returns the initiator's `MaxRecvDataSegmentLength`.
    #[must_use]
    pub(super) fn receives(&self) -> usize {
        self.parameters.initiator_receives as usize
    }

    #[must_use]
    pub(super) fn is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Returns whether queued PDUs without a task exceed their limit, so that reading must stop.
    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.aside > ASIDE_BYTES_MAX
    }

    /// Returns the slices for the next vectored write, and their total length.
    #[must_use]
    pub(super) fn gather(&self) -> (WriteSlices<'_>, usize) {
        self.outbox.gather()
    }

    /// Records that `bytes` bytes were sent, and calls `ended` for each fully sent task.
    pub(super) fn sent(&mut self, bytes: usize, mut ended: impl FnMut(Tag)) {
        let aside = &mut self.aside;
        self.outbox.advance(bytes, |mark| match mark {
            SendMarker::Task(tag) => ended(tag),
            SendMarker::Aside(bytes) => *aside -= bytes,
        });
    }

    /// Queues a PDU that belongs to no task.
    pub(super) fn queue_pdu(
        &mut self,
        header: PduHeader,
        number: StatSnMode,
        data: &[u8],
        window: &CommandWindow,
    ) {
        let before = self.outbox.bytes();
        self.queue_task_pdu(header, number, data, window);
        let bytes = self.outbox.bytes() - before;
        self.aside += bytes;
        self.outbox.push_mark(SendMarker::Aside(bytes));
    }

    /// Queues a PDU of a task without marking the end of the task.
    pub(super) fn queue_task_pdu(
        &mut self,
        header: PduHeader,
        number: StatSnMode,
        data: &[u8],
        window: &CommandWindow,
    ) {
        self.head(header.with_data_bytes(data.len()), number, window);
        if !data.is_empty() {
            self.outbox.push(data);
            self.tail(data.len(), || crc32c::crc32c(data));
        }
    }

    /// Queues a command's read data and status, and marks the end of its task.
    pub(super) fn answer(
        &mut self,
        tag: Tag,
        command: &PduHeader,
        answer: &CommandResponse,
        window: &CommandWindow,
    ) {
        let (residual, bytes) = match answer.residual {
            Residual::None => (0, 0),
            Residual::Underflow(bytes) => (flag::UNDERFLOW, bytes),
            Residual::Overflow(bytes) => (flag::OVERFLOW, bytes),
        };
        let is_good = answer.status == Status::Good && answer.sense.is_none();
        if !answer.data.is_empty() {
            // A successful read carries its status in the last Data-In PDU.
            let status = is_good.then_some((residual, bytes));
            self.data_in(command, &answer.data, status, window);
        }
        if !is_good || answer.data.is_empty() {
            let header = PduHeader::new(response::COMMAND, flag::FINAL | residual)
                .with(3, [answer.status as u8])
                .with_u32(at::TASK_TAG, command.task_tag())
                .with_u32(at::RESIDUAL, bytes);
            self.sense(header, answer.sense.as_ref().map(Sense::to_bytes), window);
        }
        self.outbox.push_mark(SendMarker::Task(tag));
    }

    /// Queues the response to a write whose data transfer failed (§11.4.7.2). The initiator may
    /// retry the write.
    pub(super) fn fault(
        &mut self,
        tag: Tag,
        command: &PduHeader,
        fault: DataOutFault,
        window: &CommandWindow,
    ) {
        let [code, qualifier] = match fault {
            DataOutFault::Unexpected => [0x0c, 0x0c],
            DataOutFault::Damaged => [0x47, 0x05],
        };
        // ABORTED COMMAND, in fixed format.
        let mut sense = [0; SENSE_BYTES];
        (sense[0], sense[2], sense[7]) = (0x70, 0x0b, SENSE_BYTES as u8 - 8);
        (sense[12], sense[13]) = (code, qualifier);
        let header = PduHeader::new(response::COMMAND, flag::FINAL)
            .with(3, [Status::CheckCondition as u8])
            .with_u32(at::TASK_TAG, command.task_tag());
        self.sense(header, Some(sense), window);
        self.outbox.push_mark(SendMarker::Task(tag));
    }

    fn sense(
        &mut self,
        header: PduHeader,
        sense: Option<[u8; SENSE_BYTES]>,
        window: &CommandWindow,
    ) {
        let Some(sense) = sense else {
            return self.queue_task_pdu(header, StatSnMode::Own, &[], window);
        };
        let mut data = [0; 2 + SENSE_BYTES];
        data[..2].copy_from_slice(&(sense.len() as u16).to_be_bytes());
        data[2..].copy_from_slice(&sense);
        self.queue_task_pdu(header, StatSnMode::Own, &data, window);
    }

    /// Splits read data into Data-In PDUs and sequences of the negotiated maximum lengths.
    fn data_in(
        &mut self,
        command: &PduHeader,
        data: &Segments,
        status: Option<(u8, u32)>,
        window: &CommandWindow,
    ) {
        let total: usize = data.iter().map(|piece| piece.len()).sum();
        let (mut at, mut number) = (0, 0);
        let (mut piece, mut from) = (0, 0);
        while at < total {
            let burst = self.parameters.max_burst as usize;
            let left_of_burst = burst - at % burst;
            let len = (total - at).min(self.receives()).min(left_of_burst);
            let is_last = at + len == total;
            let ends_burst = is_last || len == left_of_burst;
            let mut header = PduHeader::new(response::DATA_IN, 0)
                .with(at::LUN, command.array::<8>(at::LUN))
                .with_u32(at::TASK_TAG, command.task_tag())
                .with_u32(at::SECOND_TAG, NO_TAG)
                .with_u32(at::DATA_SN, number)
                .with_u32(at::BUFFER_OFFSET, at as u32)
                .with_data_bytes(len);
            if ends_burst {
                header = header.with_flags(flag::FINAL);
            }
            let mut count = StatSnMode::None;
            if let (true, Some((residual, bytes))) = (is_last, status) {
                header = header.with_flags(flag::STATUS | residual).with_u32(at::RESIDUAL, bytes);
                count = StatSnMode::Own;
            }
            self.head(header, count, window);
            let mut crc = 0;
            let mut left = len;
            while left > 0 {
                let bytes = &data[piece];
                let taken = (bytes.len() - from).min(left);
                if self.parameters.data_digest {
                    crc = crc32c::crc32c_append(crc, &bytes[from..from + taken]);
                }
                self.outbox.push_shared(bytes.slice(from..from + taken));
                left -= taken;
                from += taken;
                if from == bytes.len() {
                    (piece, from) = (piece + 1, 0);
                }
            }
            self.tail(len, || crc);
            at += len;
            number += 1;
        }
    }

    fn head(&mut self, header: PduHeader, number: StatSnMode, window: &CommandWindow) {
        let (expected, last) = window.advertised();
        let counted = match number {
            StatSnMode::None => header,
            StatSnMode::Own | StatSnMode::Next => header.with_u32(at::STAT_SN, self.next.0),
        };
        if number == StatSnMode::Own {
            self.next = self.next.plus(1);
        }
        let header = counted.with_u32(at::EXP_CMD_SN, expected.0).with_u32(at::MAX_CMD_SN, last.0);
        self.outbox.push(header.bytes());
        if self.parameters.header_digest {
            self.outbox.push(&digest(crc32c::crc32c(header.bytes())));
        }
    }

    /// Queues the padding and the digest that follow a data segment.
    fn tail(&mut self, bytes: usize, crc: impl FnOnce() -> u32) {
        let zeroes = &[0; 3][..padding(bytes)];
        if !zeroes.is_empty() {
            self.outbox.push(zeroes);
        }
        if self.parameters.data_digest {
            // The digest covers the padding too (§11.2.3).
            self.outbox.push(&digest(crc32c::crc32c_append(crc(), zeroes)));
        }
    }
}
