//! Generates the initiator's PDUs from the fuzz input. Most of them are valid.

use super::{NAME, response_checker::ResponseChecker};
use crate::Input;
use holdfast_frontend::iscsi::{
    NegotiatedSession,
    pdu::{NO_TAG, PduHeader, SerialNumber, at, digest, flag, padding, request},
    text::TextPairs,
};

/// The number of the first command.
const FIRST: u32 = 5;
/// The operation codes of common SCSI commands.
const COMMANDS: [u8; 24] = [
    0x00, 0x03, 0x08, 0x0a, 0x12, 0x1a, 0x25, 0x28, 0x2a, 0x2e, 0x2f, 0x35, 0x41, 0x42, 0x5e, 0x5f,
    0x88, 0x89, 0x8a, 0x93, 0x9e, 0xa0, 0xa3, 0xa8,
];
/// The data segment lengths from which the input chooses.
const DATA_BYTES: [usize; 8] = [0, 512, 1024, 4096, 24, 8192, 3, 65_536];

/// Appends a login request with the negotiation keys that the input selects.
pub(super) fn login(input: &mut Input<'_>, client_bytes: &mut Vec<u8>) {
    let (flags, keys) = (input.u8(), input.u8());
    let mut text = TextPairs::default();
    if flags & 1 == 0 {
        text.push("InitiatorName", "iqn.x:me");
    }
    text.push("TargetName", if flags & 2 == 0 { NAME } else { "iqn.x:other" });
    if flags & 4 != 0 {
        text.push("SessionType", "Discovery");
    }
    if flags & 8 != 0 {
        text.push("AuthMethod", "CHAP,None");
    }
    let values = [
        ("HeaderDigest", "CRC32C"),
        ("DataDigest", "CRC32C,None"),
        ("InitialR2T", "No"),
        ("ImmediateData", "No"),
        ("MaxBurstLength", "4096"),
        ("FirstBurstLength", "1024"),
        ("MaxOutstandingR2T", "4"),
        ("MaxRecvDataSegmentLength", "1000"),
    ];
    for (bit, (key, value)) in values.into_iter().enumerate() {
        if keys & (1 << bit) != 0 {
            text.push(key, value);
        }
    }
    let stages = if flags & 8 != 0 { 0x81 } else { 0x87 };
    let header = PduHeader::new(request::LOGIN | 0x40, stages)
        .with_u32(at::CMD_SN, FIRST)
        .with_data_bytes(text.bytes().len());
    push_pdu(header, text.bytes(), (false, false), client_bytes);
}

fn push_pdu(header: PduHeader, data: &[u8], digests: (bool, bool), client_bytes: &mut Vec<u8>) {
    client_bytes.extend_from_slice(header.bytes());
    if digests.0 {
        client_bytes.extend(digest(crc32c::crc32c(header.bytes())));
    }
    let from = client_bytes.len();
    client_bytes.extend_from_slice(data);
    client_bytes.resize(client_bytes.len() + padding(data.len()), 0);
    if digests.1 && !data.is_empty() {
        let sum = crc32c::crc32c(&client_bytes[from..]);
        client_bytes.extend(digest(sum));
    }
}

pub(super) enum PduGenerator<'a> {
    /// Sends these bytes once, unchanged.
    Raw(&'a [u8]),
    /// Sends the PDUs that the input describes.
    Generated { input: Input<'a>, next: SerialNumber, task: u32, digests: (bool, bool) },
}

impl<'a> PduGenerator<'a> {
    pub(super) fn raw(bytes: &'a [u8]) -> Self {
        Self::Raw(bytes)
    }

    pub(super) fn new(input: Input<'a>, negotiated: &NegotiatedSession) -> Self {
        let digests = (negotiated.parameters.header_digest, negotiated.parameters.data_digest);
        Self::Generated { input, next: negotiated.cmd_sn, task: 0, digests }
    }

    /// Appends the next PDU. Returns false when the input is exhausted.
    pub(super) fn generate(
        &mut self,
        checker: &mut ResponseChecker,
        client_bytes: &mut Vec<u8>,
    ) -> bool {
        let (input, next, task, digests) = match self {
            Self::Raw(bytes) => {
                // Any four bytes could be parsed as a task tag, so allow responses to all of them.
                for at in 0..bytes.len().saturating_sub(3) {
                    let tag = [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
                    checker.open.insert(u32::from_be_bytes(tag));
                }
                checker.open.insert(0);
                client_bytes.extend_from_slice(std::mem::take(bytes));
                return !client_bytes.is_empty();
            }
            Self::Generated { input, next, task, digests } => (input, next, task, *digests),
        };
        if input.is_empty() {
            return false;
        }
        let (kind, flags) = (input.u8(), input.u8());
        if let (0..=99, Some(wanted)) = (kind, checker.wanted.first().copied()) {
            // Answer a pending R2T, usually with all requested data in one PDU.
            checker.wanted.remove(0);
            let len = if flags & 0x0f == 1 { wanted.len / 2 } else { wanted.len }.min(65_536);
            let header = PduHeader::new(request::DATA_OUT, flag::FINAL)
                .with_u32(at::TASK_TAG, wanted.task)
                .with_u32(at::SECOND_TAG, wanted.tag)
                .with_u32(at::DATA_SN, u32::from(flags & 0x0f == 2))
                .with_u32(at::BUFFER_OFFSET, wanted.offset)
                .with_data_bytes(len as usize);
            push_pdu(header, &vec![flags; len as usize], digests, client_bytes);
            return true;
        }
        let immediate = if flags & 0x40 != 0 { 0x40 } else { 0 };
        *task += 1;
        let header = match kind {
            0..=199 => {
                let mut cdb = [0; 16];
                cdb[0] = COMMANDS[usize::from(kind) % COMMANDS.len()];
                for (index, value) in input.bytes(4).iter().enumerate() {
                    cdb[[1, 5, 8, 13][index]] = *value;
                }
                PduHeader::new(request::COMMAND | immediate, flags | flag::FINAL).with(at::CDB, cdb)
            }
            200..=214 => PduHeader::new(request::NOP_OUT | immediate, flag::FINAL),
            215..=229 => {
                PduHeader::new(request::TASK_MANAGEMENT | immediate, flag::FINAL | flags & 0x0f)
            }
            230..=239 => PduHeader::new(request::TEXT | immediate, flag::FINAL),
            240..=244 => PduHeader::new(request::LOGOUT | immediate, flag::FINAL),
            _ => PduHeader::new(flags & 0x3f | immediate, flags),
        };
        let len = DATA_BYTES[usize::from(input.u8() % 8)];
        let second = match header.opcode() {
            request::COMMAND => len as u32 * u32::from(1 + flags % 3),
            // The referenced task is the previous one.
            request::TASK_MANAGEMENT => *task - 1,
            _ => NO_TAG,
        };
        let data = match header.opcode() {
            request::COMMAND if flags & 0x10 == 0 => vec![flags; len],
            request::TEXT => b"SendTargets=\0".to_vec(),
            request::NOP_OUT => vec![1; len.min(1024)],
            _ => Vec::new(),
        };
        let header = header
            .with_u32(at::TASK_TAG, *task)
            .with_u32(at::SECOND_TAG, second)
            .with_u32(at::CMD_SN, next.0)
            .with_data_bytes(data.len());
        if immediate == 0 && checker.last.since(*next).is_some() {
            *next = next.plus(1);
        }
        checker.open.insert(*task);
        push_pdu(header, &data, digests, client_bytes);
        true
    }
}
