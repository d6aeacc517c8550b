use super::*;
use crate::{
    Entry, EntryId,
    test_log::{TestLog, ring},
};
use holdfast_io::Op;

/// The frames that format 1 writes for the entries of [`write_sample`], header
/// blocks only, as lines of 32 bytes in hex; `*` repeats the line above.
const GOLDEN: &str = include_str!("../../tests/golden/frames-v1.hex");

/// A frame with two entries, one of them external, and a mark frame.
fn write_sample(rig: &mut TestLog) {
    rig.append(b"first", 2);
    let external = rig.append_external(b"second, elsewhere");
    rig.wal.release(external);
    rig.settle();
    rig.wal.request_mark(rig.wal.durable_mark());
}

fn to_hex(bytes: &[u8]) -> String {
    let mut out = String::new();
    let mut last: Option<String> = None;
    for line in bytes.chunks(32) {
        let line: String = line.iter().map(|byte| format!("{byte:02x}")).collect();
        if last.as_ref() != Some(&line) {
            out.push_str(&line);
            out.push('\n');
        } else if !out.ends_with("*\n") {
            out.push_str("*\n");
        }
        last = Some(line);
    }
    out
}

#[test]
fn the_bytes_of_format_1_are_pinned() {
    let mut rig = TestLog::new(4);
    write_sample(&mut rig);
    let mut found = String::new();
    let base = rig.ring.base as usize;
    for (name, at) in [("open", 0), ("entries", 4096)] {
        let block = &rig.disk.bytes(base + at..base + at + 4096);
        found.push_str(&format!("# {name} at {at}\n{}", to_hex(block)));
    }
    rig.flush();
    match rig.disk.pending()[0] {
        Op::Write { bufs, .. } => {
            found.push_str(&format!("# mark at 16384\n{}", to_hex(&bufs[0])));
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(found, GOLDEN, "a change of layout needs a new version");
}

#[test]
fn frames_of_format_1_are_read() {
    let mut rig = TestLog::new(4);
    let base = rig.ring.base as usize;
    let mut at = base;
    let mut line = Vec::new();
    for text in GOLDEN.lines() {
        if let Some((_, position_text)) = text.split_once(" at ") {
            at = base + position_text.parse::<usize>().unwrap();
            line = vec![0; 32];
            continue;
        }
        if text == "*" {
            // Repeated lines are zeroes, which the blank disk already holds.
            assert!(line.iter().all(|byte| *byte == 0));
            continue;
        }
        line = (0..32).map(|n| u8::from_str_radix(&text[2 * n..2 * n + 2], 16).unwrap()).collect();
        rig.overwrite(at, &line);
        at += 32;
    }
    rig.overwrite(base + 8192, &[b'f'; 8192]);
    let (seen, end) = rig.recover().unwrap();
    assert_eq!(seen.metas, [b"first".to_vec(), b"second, elsewhere".to_vec()]);
    assert_eq!(
        seen.verified,
        Vec::<Vec<u8>>::new(),
        "external data below a durable mark is not verified"
    );
    assert_eq!((end.entries, end.frames, end.mark.get()), (2, 3, 16384));
    assert_eq!(rig.wal.durable(), EntryId(2));
}

#[test]
fn a_newer_format_is_refused_with_position_and_versions() {
    let mut rig = TestLog::new(4);
    rig.append(b"a", 0);
    let position = rig.wal.cut().position;
    rig.settle();
    let offset = rig.offset(position) as usize;
    let mut block = rig.disk.bytes(offset..offset + 4096);
    put32(&mut block, VERSION_AT, VERSION + 1);
    let crc = checksum(&block, rig.ring.stream, 0);
    put32(&mut block, CRC_AT, crc);
    rig.overwrite(offset, &block);
    let before = rig.disk.image.clone();
    let error = rig.recover().err().map(|error| error.to_string());
    assert_eq!(
        error.as_deref(),
        Some(
            "the log at 4096 has format 3, newer than 2, which this version understands; \
             upgrade holdfast"
        )
    );
    assert!(rig.disk.image == before, "nothing was changed");
}

#[test]
fn only_a_frame_that_format_1_cannot_hold_has_format_2() {
    for (bytes, version) in [(1024, 1), (1025, 2), (crate::META_BYTES_MAX, 2)] {
        let mut rig = TestLog::new(4);
        let metas = [b"short".to_vec(), vec![7; bytes]];
        for meta in &metas {
            rig.append(meta, 1);
        }
        let position = rig.wal.cut().position;
        rig.settle();
        let at = rig.offset(position) as usize;
        assert_eq!(get32(&rig.disk.bytes(at..at + 4096), VERSION_AT), version);
        assert_eq!(rig.recover().unwrap().0.metas, metas);
    }
}

#[test]
fn a_torn_version_field_is_not_taken_for_a_newer_format() {
    let mut rig = TestLog::new(4);
    rig.append(b"a", 0);
    let position = rig.wal.cut().position;
    rig.settle();
    rig.flip(rig.offset(position) + VERSION_AT as u64 + 1);
    assert_eq!(rig.recover().unwrap().1.finding, Finding::BadChecksum);
}

fn sample(position: Position) -> Vec<u8> {
    let mut bytes = vec![0; 4096];
    let mut entries = Vec::new();
    Entry { meta: b"meta", crcs: &[7, 8], payload: None, external: true }.encode(&mut entries);
    bytes[FIXED_BYTES..FIXED_BYTES + entries.len()].copy_from_slice(&entries);
    let header = Header { entries: 1, ..Header::empty(FrameKind::Entries, position) };
    header.seal(&ring(4), &mut bytes);
    bytes
}

#[test]
fn every_flipped_bit_of_a_header_is_noticed() {
    let position = Position::new(3 * 4096);
    let good = sample(position);
    assert!(matches!(validate_header(&ring(4), position, &good), HeaderValidity::Sound(_)));
    for bit in 0..8 * 4096 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        let judgement = validate_header(&ring(4), position, &bad);
        assert_eq!(judgement, HeaderValidity::Bad(Finding::BadChecksum), "bit {bit}");
    }
}

#[test]
fn a_frame_is_valid_only_at_its_position_life_and_stream() {
    let ring = ring(4);
    let position = Position::new(3 * 4096);
    let good = sample(position);
    let next_life = position.plus(ring.config.ring_bytes());
    assert!(matches!(validate_header(&ring, next_life, &good), HeaderValidity::Stale(_)));
    let elsewhere = position.plus(4096);
    assert_eq!(
        validate_header(&ring, elsewhere, &good),
        HeaderValidity::Bad(Finding::StaleSegment)
    );
    let other = Ring { stream: StreamId::from_bytes([9; 16]), ..ring };
    assert_eq!(validate_header(&other, position, &good), HeaderValidity::Bad(Finding::OtherStream));
}

#[test]
fn inconsistent_fields_are_rejected_despite_a_valid_checksum() {
    let ring = ring(4);
    let position = Position::new(4096);
    let base = Header::empty(FrameKind::Entries, position);
    let nonsense = [
        base,
        Header { entries: 1, payload_blocks: 1, ..base },
        Header { entries: u32::MAX, ..base },
        Header { kind: FrameKind::Mark, payload_blocks: 1, ..base },
        Header { kind: FrameKind::Mark, mark: position.plus(1), ..base },
    ];
    for header in nonsense {
        let mut bytes = vec![0; 4096];
        header.seal(&ring, &mut bytes);
        let judgement = validate_header(&ring, position, &bytes);
        assert_eq!(judgement, HeaderValidity::Bad(Finding::NotAFrame), "{header:?}");
    }
}
