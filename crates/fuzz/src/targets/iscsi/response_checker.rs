//! Parses the target's responses as an initiator would, and panics on a protocol violation.

use crate::Labels;
use holdfast_frontend::iscsi::{
    NegotiatedSession,
    pdu::{
        BHS_BYTES, DIGEST_BYTES, NO_TAG, PduHeader, SerialNumber, at, digest, flag, padding,
        response,
    },
};
use std::collections::BTreeSet;

/// Data that the target has asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestedTransfer {
    pub(super) task: u32,
    pub(super) tag: u32,
    pub(super) offset: u32,
    pub(super) len: u32,
}

pub(super) struct ResponseChecker {
    input: Vec<u8>,
    digests: (bool, bool),
    /// The remaining bytes of the final login response, which has no digests and is skipped.
    plain: usize,
    receives: usize,
    next: Option<SerialNumber>,
    pub(super) last: SerialNumber,
    /// The tags of the outstanding tasks.
    pub(super) open: BTreeSet<u32>,
    pub(super) wanted: Vec<RequestedTransfer>,
    seen: BTreeSet<(u8, u8)>,
}

impl ResponseChecker {
    pub(super) fn new(negotiated: &NegotiatedSession) -> Self {
        let parameters = &negotiated.parameters;
        Self {
            input: Vec::new(),
            digests: (parameters.header_digest, parameters.data_digest),
            plain: negotiated.welcome.len(),
            receives: parameters.initiator_receives as usize,
            next: None,
            last: negotiated.cmd_sn,
            open: BTreeSet::new(),
            wanted: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        let plain = self.plain.min(bytes.len());
        self.plain -= plain;
        self.input.extend_from_slice(&bytes[plain..]);
        while let Some(used) = self.unit() {
            self.input.drain(..used);
        }
    }

    /// Checks the first buffered PDU and returns its length, or `None` if it is incomplete.
    fn unit(&mut self) -> Option<usize> {
        let header = PduHeader::parse(&self.input)?;
        let (bytes, pad) = (header.data_bytes(), padding(header.data_bytes()));
        let head = BHS_BYTES + if self.digests.0 { DIGEST_BYTES } else { 0 };
        let tail = if self.digests.1 && bytes > 0 { DIGEST_BYTES } else { 0 };
        let end = head + bytes + pad + tail;
        let data = self.input.get(head..end)?;
        if self.digests.0 {
            let sum = crc32c::crc32c(header.bytes());
            assert_eq!(self.input[BHS_BYTES..head], digest(sum), "wrong header digest");
        }
        if tail > 0 {
            let sum = crc32c::crc32c(&data[..bytes + pad]);
            assert_eq!(data[bytes + pad..], digest(sum), "wrong data digest");
        }
        assert!(
            bytes <= self.receives.max(512),
            "a data segment of {bytes} bytes exceeds the limit"
        );
        self.check_header(&header);
        Some(end)
    }

    fn check_header(&mut self, header: &PduHeader) {
        let kind = header.opcode();
        let task = header.task_tag();
        let ends = kind != response::READY_TO_TRANSFER
            && (kind != response::DATA_IN || header.has(flag::STATUS));
        let unsolicited = matches!(kind, response::ASYNC | response::REJECT)
            || (kind == response::NOP_IN && task == NO_TAG);
        if ends && !(kind == response::NOP_IN && task == NO_TAG) {
            let number = SerialNumber(header.u32(at::STAT_SN));
            assert!(self.next.is_none_or(|next| next == number), "StatSN is out of sequence");
            self.next = Some(number.plus(1));
        }
        let last = SerialNumber(header.u32(at::MAX_CMD_SN));
        assert!(last.since(self.last).is_some() || self.seen.is_empty(), "MaxCmdSN decreased");
        self.last = last;
        if !unsolicited {
            assert!(
                self.open.contains(&task),
                "a response to task {task:#x}, which is not outstanding"
            );
        }
        if ends && !unsolicited {
            self.open.remove(&task);
            self.wanted.retain(|wanted| wanted.task != task);
        }
        if kind == response::READY_TO_TRANSFER {
            self.wanted.push(RequestedTransfer {
                task,
                tag: header.u32(at::SECOND_TAG),
                offset: header.u32(at::BUFFER_OFFSET),
                len: header.u32(at::DESIRED_BYTES),
            });
        }
        let detail = if kind == response::COMMAND { header.u8(3) } else { header.u8(2) };
        self.seen.insert((kind, detail));
    }

    pub(super) fn labels(&self, labels: &mut Labels) {
        for (kind, detail) in &self.seen {
            let name = match *kind {
                response::NOP_IN => "pong",
                response::COMMAND => "status",
                response::TASK_MANAGEMENT => "managed",
                response::TEXT => "text",
                response::DATA_IN => "data",
                response::LOGOUT => "farewell",
                response::READY_TO_TRANSFER => "asks for data",
                response::REJECT => "rejected",
                _ => "else",
            };
            // Labels do not distinguish numbers, so the detail is encoded as a letter.
            let detail = char::from(b'a' + detail % 26);
            labels.see(format_args!("heard: {name} {detail}"));
        }
    }
}
