use super::*;
use crate::nbd::proto::{EXTENDED_REQUEST_MAGIC, REQUEST_MAGIC};
use command::{
    BLOCK_STATUS, CACHE, COMPARE_AND_WRITE, DISC, FLUSH, READ, TRIM, WRITE, WRITE_ZEROES,
};
use command_flag::{DF, FAST_ZERO, FUA, NO_HOLE, PAYLOAD_LEN, REQ_ONE};
use holdfast_block::{ArrivalOrder, Geometry};
use holdfast_testkit::device::geometry;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const SIZE: u64 = 1 << 32;
const MAX: u32 = 16 << 20;

fn rules(mode: Mode, allocation: bool, read_only: bool) -> RequestValidator {
    RequestValidator::of(&Negotiated {
        export: "demo".into(),
        geometry: Geometry { max_request_bytes: MAX, read_only, ..geometry(SIZE) },
        mode,
        contexts: Contexts { allocation },
        by_node: false,
        arrival: ArrivalOrder::next(),
        leftover: vec![],
    })
}

fn header(command: u16, flags: u16, offset: u64, len: u64) -> RequestHeader {
    RequestHeader { flags, command, cookie: 0x0123_4567_89ab_cdef, offset, len }
}

fn refuse(error: Errno) -> RequestVerdict {
    RequestVerdict::Refuse { error, payload_bytes: 0 }
}

fn zeroes(len: u64, no_hole: bool) -> RequestVerdict {
    Execute(Command::WriteZeroes { len, no_hole })
}

fn drain(error: Errno, payload_bytes: u32) -> RequestVerdict {
    RequestVerdict::Refuse { error, payload_bytes }
}

use RequestVerdict::Execute;

#[test]
fn a_compact_header_byte_by_byte() {
    let bytes = [
        0x25, 0x60, 0x95, 0x13, // magic
        0x00, 0x01, // flags: FUA
        0x00, 0x01, // type: WRITE
        0x01, 0x23, 0x45, 0x67, 0x89, 0xab, 0xcd, 0xef, // cookie
        0x00, 0x00, 0x00, 0x01, 0x00, 0x00, 0x02, 0x00, // offset
        0x80, 0x00, 0x10, 0x00, // length
    ];
    for mode in [Mode::Simple, Mode::Structured] {
        let rules = rules(mode, false, false);
        assert_eq!(rules.header_bytes(), bytes.len());
        assert_eq!(rules.parse(&bytes), Some(header(1, FUA, 0x1_0000_0200, 0x8000_1000)));
    }
}

#[test]
fn only_cluster_nodes_may_send_compare_and_write() {
    let rules = rules(Mode::Extended, true, false);
    let request = |offset, len| header(COMPARE_AND_WRITE, PAYLOAD_LEN, offset, len);
    assert_eq!(rules.validate(&request(0, 1024)), drain(Errno::Inval, 1024));
    let node = RequestValidator { by_node: true, ..rules };
    let last = SIZE - 512;
    assert_eq!(node.validate(&request(last, 1024)), Execute(Command::CompareAndWrite { len: 512 }));
    assert_eq!(node.validate(&request(last, 2048)), drain(Errno::NoSpc, 2048));
    assert_eq!(node.validate(&request(0, 512)), drain(Errno::Inval, 512));
    let read_only = RequestValidator { read_only: true, ..node };
    assert_eq!(read_only.validate(&request(0, 1024)), drain(Errno::Perm, 1024));
}

#[test]
fn an_extended_header_byte_by_byte() {
    let bytes = [
        0x21, 0xe4, 0x1c, 0x71, // magic
        0x00, 0x20, // flags: PAYLOAD_LEN
        0x00, 0x07, // type: BLOCK_STATUS
        0x01, 0x23, 0x45, 0x67, 0x89, 0xab, 0xcd, 0xef, // cookie
        0x00, 0x00, 0x00, 0x01, 0x00, 0x00, 0x02, 0x00, // offset
        0x00, 0x00, 0x12, 0x34, 0x00, 0x00, 0x00, 0x0c, // length
    ];
    let rules = rules(Mode::Extended, true, false);
    assert_eq!(rules.header_bytes(), bytes.len());
    let expected = header(7, PAYLOAD_LEN, 0x1_0000_0200, 0x1234_0000_000c);
    assert_eq!(rules.parse(&bytes), Some(expected));
}

#[test]
fn another_formats_magic_is_refused() {
    let with = |magic: u32| [&magic.to_be_bytes()[..], &[0; 28]].concat();
    assert_eq!(rules(Mode::Structured, false, false).parse(&with(EXTENDED_REQUEST_MAGIC)), None);
    assert_eq!(rules(Mode::Extended, false, false).parse(&with(REQUEST_MAGIC)), None);
    // Historic values that are reserved.
    for magic in [0x1256_0953, 0x2560_9514, 0] {
        assert_eq!(rules(Mode::Simple, false, false).parse(&with(magic)), None);
    }
}

/// A test case: command, flags, offset, length and expected verdict.
type Row = (u16, u16, u64, u64, RequestVerdict);

fn check(rules: RequestValidator, rows: &[Row]) {
    for &(command, flags, offset, len, expected) in rows {
        let got = rules.validate(&header(command, flags, offset, len));
        assert_eq!(got, expected, "command {command} flags {flags} {offset}+{len} {rules:?}");
    }
}

#[test]
fn valid_commands_are_accepted_in_every_mode() {
    use Command::*;
    for mode in [Mode::Simple, Mode::Structured, Mode::Extended] {
        let rows = [
            (READ, 0, 512, 1024, Execute(Read { len: 1024, unfragmented: false })),
            (READ, FUA, 0, 512, Execute(Read { len: 512, unfragmented: false })),
            (READ, 0, SIZE - 512, 512, Execute(Read { len: 512, unfragmented: false })),
            (FLUSH, 0, 0, 0, Execute(Flush)),
            (FLUSH, FUA, 0, 0, Execute(Flush)),
            (TRIM, FUA, 0, 4096, Execute(Trim { len: 4096 })),
            (WRITE_ZEROES, 0, 0, 512, zeroes(512, false)),
            (WRITE_ZEROES, NO_HOLE | FUA, 0, 512, zeroes(512, true)),
            (WRITE_ZEROES, FAST_ZERO, 0, 512, zeroes(512, false)),
            // Without a payload a length may exceed the largest payload.
            (TRIM, 0, 0, 1 << 31, Execute(Trim { len: 1 << 31 })),
            (CACHE, 0, 0, 1 << 31, Execute(Nothing)),
            (DISC, 0, 0, 0, RequestVerdict::Disconnect),
            // Commands of length zero are no-ops.
            (READ, 0, SIZE, 0, Execute(Nothing)),
            (TRIM, 0, 0, 0, Execute(Nothing)),
            (WRITE_ZEROES, 0, 0, 0, Execute(Nothing)),
            (CACHE, 0, 0, 0, Execute(Nothing)),
        ];
        check(rules(mode, true, false), &rows);
    }
}

#[test]
fn errors_without_a_payload() {
    for mode in [Mode::Simple, Mode::Structured, Mode::Extended] {
        let rows = [
            // Beyond the end.
            (READ, 0, SIZE, 512, refuse(Errno::Inval)),
            (READ, 0, u64::MAX - 511, 1024, refuse(Errno::Inval)),
            (TRIM, 0, SIZE - 512, 1024, refuse(Errno::Inval)),
            (CACHE, 0, SIZE, 512, refuse(Errno::Inval)),
            (WRITE_ZEROES, 0, SIZE - 512, 1024, refuse(Errno::NoSpc)),
            (WRITE_ZEROES, 0, u64::MAX - 511, 1024, refuse(Errno::NoSpc)),
            // Misaligned.
            (READ, 0, 1, 512, refuse(Errno::Inval)),
            (READ, 0, 0, 513, refuse(Errno::Inval)),
            (TRIM, 0, 256, 512, refuse(Errno::Inval)),
            (WRITE_ZEROES, 0, 0, 100, refuse(Errno::Inval)),
            (CACHE, 0, 0, 100, refuse(Errno::Inval)),
            // Reserved fields.
            (FLUSH, 0, 512, 0, refuse(Errno::Inval)),
            (FLUSH, 0, 0, 512, refuse(Errno::Inval)),
            // Flags that belong to other commands or are undefined.
            (READ, NO_HOLE, 0, 512, refuse(Errno::Inval)),
            (READ, REQ_ONE, 0, 512, refuse(Errno::Inval)),
            (READ, 1 << 6, 0, 512, refuse(Errno::Inval)),
            (FLUSH, DF, 0, 0, refuse(Errno::Inval)),
            (TRIM, NO_HOLE, 0, 512, refuse(Errno::Inval)),
            (CACHE, FAST_ZERO, 0, 512, refuse(Errno::Inval)),
            (WRITE_ZEROES, DF, 0, 512, refuse(Errno::Inval)),
            (WRITE_ZEROES, 1 << 15, 0, 512, refuse(Errno::Inval)),
            (WRITE_ZEROES, FAST_ZERO | NO_HOLE, 0, 512, refuse(Errno::NotSup)),
            // Unknown commands.
            (8, 0, 0, 512, refuse(Errno::Inval)),
            (u16::MAX, 0, 0, 512, refuse(Errno::Inval)),
        ];
        check(rules(mode, true, false), &rows);
    }
}

#[test]
fn reads_and_their_flags_by_mode() {
    let read = Command::Read { len: 512, unfragmented: true };
    let over = u64::from(MAX) + 512;
    check(
        rules(Mode::Simple, false, false),
        &[(READ, DF, 0, 512, refuse(Errno::Inval)), (READ, 0, 0, over, refuse(Errno::Inval))],
    );
    for mode in [Mode::Structured, Mode::Extended] {
        check(
            rules(mode, false, false),
            &[
                (READ, DF, 0, 512, Execute(read)),
                (READ, DF, 0, over, refuse(Errno::Overflow)),
                (READ, 0, 0, over, refuse(Errno::Overflow)),
            ],
        );
    }
}

#[test]
fn compact_writes_always_carry_their_length() {
    let most = u64::from(PAYLOAD_BYTES_MAX);
    for mode in [Mode::Simple, Mode::Structured] {
        let rows = [
            (WRITE, FUA, 512, 1024, Execute(Command::Write { len: 1024 })),
            (WRITE, 0, 0, 0, Execute(Command::Nothing)),
            (WRITE, 0, SIZE - 512, 1024, drain(Errno::NoSpc, 1024)),
            (WRITE, 0, u64::MAX, 1, drain(Errno::NoSpc, 1)),
            (WRITE, 0, 1, 1024, drain(Errno::Inval, 1024)),
            (WRITE, 0, 0, 1000, drain(Errno::Inval, 1000)),
            (WRITE, DF, 0, 1024, drain(Errno::Inval, 1024)),
            (WRITE, PAYLOAD_LEN, 0, 1024, drain(Errno::Inval, 1024)),
            (WRITE, 0, 0, u64::from(MAX) + 512, drain(Errno::Inval, MAX + 512)),
            (WRITE, 0, 0, most, drain(Errno::Inval, PAYLOAD_BYTES_MAX)),
            (READ, PAYLOAD_LEN, 0, 1024, refuse(Errno::Inval)),
            (8, PAYLOAD_LEN, 0, u64::from(u32::MAX), refuse(Errno::Inval)),
        ];
        check(rules(mode, false, false), &rows);
        let verdict = rules(mode, false, false).validate(&header(WRITE, 0, 0, most + 512));
        assert!(matches!(verdict, RequestVerdict::Violation(_)));
    }
}

#[test]
fn extended_requests_carry_a_payload_if_the_flag_is_set() {
    let rows = [
        (WRITE, PAYLOAD_LEN | FUA, 0, 1024, Execute(Command::Write { len: 1024 })),
        (WRITE, PAYLOAD_LEN, 0, 0, Execute(Command::Nothing)),
        // The flag is mandatory for writes, but QEMU omits it.
        (WRITE, 0, 0, 1024, Execute(Command::Write { len: 1024 })),
        (WRITE, FUA, SIZE, 1024, drain(Errno::NoSpc, 1024)),
        (WRITE, PAYLOAD_LEN, SIZE, 512, drain(Errno::NoSpc, 512)),
        // Unexpected payloads are drained.
        (READ, PAYLOAD_LEN, 0, 512, drain(Errno::Inval, 512)),
        (FLUSH, PAYLOAD_LEN, 0, 12, drain(Errno::Inval, 12)),
        (BLOCK_STATUS, PAYLOAD_LEN, 0, 12, drain(Errno::Inval, 12)),
        (99, PAYLOAD_LEN, 0, 5, drain(Errno::Inval, 5)),
        // Lengths of 64 bits, without a payload.
        (TRIM, 0, 0, SIZE, Execute(Command::Trim { len: SIZE })),
        (WRITE_ZEROES, FAST_ZERO, 0, SIZE, zeroes(SIZE, false)),
        (READ, 0, 0, SIZE, refuse(Errno::Overflow)),
        (BLOCK_STATUS, 0, 0, SIZE, Execute(Command::Status { len: SIZE, one: false })),
        (TRIM, 0, 512, SIZE, refuse(Errno::Inval)),
        (TRIM, 0, 512, u64::MAX, refuse(Errno::Inval)),
    ];
    check(rules(Mode::Extended, true, false), &rows);
    for command in [WRITE, READ, DISC, 99] {
        let len = u64::from(PAYLOAD_BYTES_MAX) + 1;
        let verdict =
            rules(Mode::Extended, true, false).validate(&header(command, PAYLOAD_LEN, 0, len));
        assert!(matches!(verdict, RequestVerdict::Violation(_)));
    }
}

#[test]
fn block_status_needs_a_context_and_a_range() {
    let rows = [
        (BLOCK_STATUS, 0, 0, 512, Execute(Command::Status { len: 512, one: false })),
        (BLOCK_STATUS, REQ_ONE, 0, 512, Execute(Command::Status { len: 512, one: true })),
        (BLOCK_STATUS, 0, 0, 0, refuse(Errno::Inval)),
        (BLOCK_STATUS, 0, SIZE, 512, refuse(Errno::Inval)),
        (BLOCK_STATUS, 0, 7, 512, refuse(Errno::Inval)),
        (BLOCK_STATUS, DF, 0, 512, refuse(Errno::Inval)),
    ];
    for mode in [Mode::Structured, Mode::Extended] {
        check(rules(mode, true, false), &rows);
        check(rules(mode, false, false), &[(BLOCK_STATUS, 0, 0, 512, refuse(Errno::Inval))]);
    }
    check(rules(Mode::Simple, true, false), &[(BLOCK_STATUS, 0, 0, 512, refuse(Errno::Inval))]);
}

#[test]
fn a_read_only_export_permits_no_change() {
    let rules = rules(Mode::Structured, true, true);
    let rows = [
        (WRITE, 0, 0, 512, drain(Errno::Perm, 512)),
        (WRITE, 0, SIZE, 512, drain(Errno::Perm, 512)),
        (TRIM, 0, 0, 512, refuse(Errno::Perm)),
        (WRITE_ZEROES, 0, 0, 512, refuse(Errno::Perm)),
        (FLUSH, 0, 0, 0, Execute(Command::Flush)),
        (READ, 0, 0, 512, Execute(Command::Read { len: 512, unfragmented: false })),
    ];
    check(rules, &rows);
}

/// No header causes a panic, and every accepted command lies within the export and the advertised
/// limits.
#[test]
fn arbitrary_headers_are_validated_safely() {
    let mut rng = ChaCha8Rng::seed_from_u64(7);
    let (mut executed, mut violations) = (0, 0);
    for _ in 0..200_000 {
        let mode = [Mode::Simple, Mode::Structured, Mode::Extended][rng.random_range(0..3)];
        let rules = rules(mode, rng.random(), rng.random_bool(0.1));
        let mut bytes = [0; EXTENDED_REQUEST_BYTES];
        rng.fill(&mut bytes[..]);
        let magic = if mode == Mode::Extended { EXTENDED_REQUEST_MAGIC } else { REQUEST_MAGIC };
        bytes[..4].copy_from_slice(&magic.to_be_bytes());
        let flags: u16 = if rng.random_bool(0.5) { 0 } else { 1 << rng.random_range(0..7) };
        bytes[4..6].copy_from_slice(&flags.to_be_bytes());
        bytes[6..8].copy_from_slice(&rng.random_range(0..9u16).to_be_bytes());
        if rng.random_bool(0.8) {
            let offset = rng.random_range(0..SIZE / 512) * 512;
            bytes[16..24].copy_from_slice(&offset.to_be_bytes());
            let magnitude = rng.random_range(1..18);
            let len = rng.random_range(0..1u64 << magnitude) * 512;
            match mode {
                Mode::Extended => bytes[24..32].copy_from_slice(&u64::to_be_bytes(len)),
                _ => bytes[24..28].copy_from_slice(&u32::to_be_bytes(len as u32)),
            }
        }
        let header = rules.parse(&bytes).unwrap();
        match rules.validate(&header) {
            RequestVerdict::Execute(command) => {
                executed += 1;
                let len = match command {
                    Command::Nothing | Command::Flush | Command::Identify(_) => continue,
                    Command::Read { len, .. } | Command::Write { len } => {
                        assert!(len <= MAX);
                        u64::from(len)
                    }
                    Command::CompareAndWrite { .. } => {
                        unreachable!("compare-and-write is accepted only from cluster nodes")
                    }
                    Command::Trim { len }
                    | Command::WriteZeroes { len, .. }
                    | Command::Status { len, .. } => len,
                };
                assert!(len > 0 && len.is_multiple_of(512) && header.offset.is_multiple_of(512));
                assert!(header.offset + len <= SIZE);
            }
            RequestVerdict::Refuse { payload_bytes, .. } => {
                assert!(payload_bytes <= PAYLOAD_BYTES_MAX)
            }
            RequestVerdict::Violation(_) => violations += 1,
            RequestVerdict::Disconnect => {}
        }
    }
    assert!(executed > 20_000 && violations > 1000, "{executed} {violations}");
}
