use super::*;
use crate::{
    AppendError, Entry, RingConfig,
    test_log::{Cut, Seen, TestLog},
};

/// A log of five single-entry frames, of which tests corrupt the third.
struct FiveFrames {
    rig: TestLog,
    frames: Vec<Position>,
}

const CORRUPTED: usize = 2;

impl FiveFrames {
    /// Writes all frames concurrently, so that no durable mark covers any of them.
    fn unmarked() -> Self {
        Self::new(|rig| {
            rig.wal.set_window(5);
            rig.flush();
        })
    }

    /// Writes the frames sequentially, so that each frame's mark covers all earlier ones.
    fn marked() -> Self {
        Self::new(TestLog::settle)
    }

    fn new(each: impl Fn(&mut TestLog)) -> Self {
        let mut rig = TestLog::new(4);
        for n in 0..5u8 {
            match usize::from(n) == CORRUPTED {
                true => {
                    let entry = rig.append_external(&[n]);
                    rig.wal.release(entry)
                }
                false => drop(rig.append(&[n], 1)),
            }
            each(&mut rig);
        }
        rig.settle();
        let frames = rig.placed.iter().map(|placed| placed.frame).collect();
        Self { rig, frames }
    }

    fn at(&self) -> Position {
        self.frames[CORRUPTED]
    }

    /// Changes the fields of the third frame and recomputes its checksum.
    fn reseal(&mut self, change: impl FnOnce(&mut Header, &mut Ring)) {
        self.reseal_at(self.at(), change);
    }

    fn reseal_at(&mut self, at: Position, change: impl FnOnce(&mut Header, &mut Ring)) {
        let mut ring = self.rig.ring;
        let offset = ring.offset(at) as usize;
        let mut bytes = self.rig.disk.bytes(offset..offset + 4096);
        let frame::HeaderValidity::Sound(mut header) = frame::validate_header(&ring, at, &bytes)
        else {
            panic!("the header must be valid before the test corrupts it")
        };
        change(&mut header, &mut ring);
        header.seal(&ring, &mut bytes);
        self.rig.overwrite(offset, &bytes);
    }

    /// Corrupts the third frame so that recovery reports `finding` for it.
    fn corrupt(&mut self, finding: Finding) -> Seen {
        let offset = self.rig.offset(self.at());
        match finding {
            Finding::NeverWritten => self.rig.overwrite(offset as usize, &[0; 4096]),
            Finding::NotAFrame => self.rig.flip(offset),
            Finding::BadChecksum => self.rig.flip(offset + 140),
            Finding::OtherStream => {
                self.reseal(|_, ring| ring.stream = crate::StreamId::from_bytes([1; 16]));
            }
            Finding::StaleSegment => {
                // Make the frame belong to a different pass through the ring.
                self.reseal(|header, ring| {
                    header.position = header.position.plus(ring.config.ring_bytes());
                });
            }
            Finding::WrongChain => self.reseal(|header, _| header.previous ^= 1),
            Finding::OlderIncarnation => self.reseal(|header, _| header.incarnation -= 1),
            Finding::ExternalMissing => {
                return Seen { missing: vec![vec![CORRUPTED as u8]], ..Seen::default() };
            }
            Finding::Intact | Finding::RingEnd | Finding::TornPayload => {
                panic!("this finding is covered by a separate test")
            }
        }
        Seen::default()
    }
}

const HEADER_FINDINGS: [Finding; 7] = [
    Finding::NeverWritten,
    Finding::NotAFrame,
    Finding::BadChecksum,
    Finding::OtherStream,
    Finding::StaleSegment,
    Finding::WrongChain,
    Finding::OlderIncarnation,
];

#[test]
fn a_bad_frame_above_every_mark_ends_the_log() {
    for finding in HEADER_FINDINGS.into_iter().chain([Finding::ExternalMissing]) {
        let mut five = FiveFrames::unmarked();
        let seen = five.corrupt(finding);
        let (seen, end) = five.rig.recover_with(seen).unwrap();
        assert_eq!((end.finding, end.end, end.position), (finding, LogEndKind::Tail, five.at()));
        assert_eq!(seen.metas, [[0], [1]], "{finding:?}");
        assert!(end.frames_after_end >= 2, "{finding:?}: {end}");
        // The log continues at that position, and the discarded tail never reappears.
        five.rig.append(b"new", 1);
        five.rig.settle();
        let (seen, end) = five.rig.recover().unwrap();
        assert_eq!(seen.metas, [b"\0".to_vec(), b"\x01".to_vec(), b"new".to_vec()]);
        assert!(!end.is_suspect(), "{end}");
    }
}

#[test]
fn mutants_that_accept_a_bad_frame_are_caught() {
    mutant::assert_caught(Mutant::StaleFrameAccepted, a_bad_frame_above_every_mark_ends_the_log);
    mutant::assert_caught(Mutant::FrameChainIgnored, a_bad_frame_above_every_mark_ends_the_log);
}

#[test]
fn a_bad_frame_below_a_mark_is_damage() {
    for finding in HEADER_FINDINGS {
        let mut five = FiveFrames::marked();
        five.corrupt(finding);
        let before = five.rig.disk.image.clone();
        let (seen, end) = five.rig.recover().unwrap();
        assert_eq!((end.finding, end.end, end.position), (finding, LogEndKind::Damage, five.at()));
        assert_eq!(
            (end.mark, end.mark_source),
            (five.frames[4], MarkSource::Behind(five.frames[4]))
        );
        assert_eq!(seen.metas, [[0], [1]], "the entries before the damage are readable");
        assert!(five.rig.disk.image == before, "a damaged log is left as it is");
    }
}

#[test]
fn a_damaged_log_rejects_appends() {
    let mut five = FiveFrames::marked();
    five.corrupt(Finding::NeverWritten);
    five.rig.recover().unwrap();
    let rig = &mut five.rig;
    assert!(rig.wal.is_damaged());
    let entry = Entry { meta: b"m", crcs: &[], payload: None, external: false };
    assert_eq!(rig.wal.append(entry), Err(AppendError::Damaged));
    rig.wal.request_mark(rig.wal.durable_mark());
    rig.flush();
    assert!(rig.disk.pending().is_empty());
    assert_eq!(rig.wal.durable(), EntryId(2));
}

#[test]
fn a_torn_payload_is_treated_like_a_torn_header() {
    for (mut five, verdict) in
        [(FiveFrames::unmarked(), LogEndKind::Tail), (FiveFrames::marked(), LogEndKind::Damage)]
    {
        let at = five.frames[1];
        five.rig.flip(five.rig.offset(at) + 4096 + 4095);
        let (seen, end) = five.rig.recover().unwrap();
        assert_eq!((end.finding, end.end, end.position), (Finding::TornPayload, verdict, at));
        assert_eq!(seen.metas, [[0]]);
    }
}

#[test]
fn external_data_is_verified_only_where_no_mark_covers_it() {
    let mut five = FiveFrames::marked();
    let missing = five.corrupt(Finding::ExternalMissing);
    let (seen, end) = five.rig.recover_with(missing).unwrap();
    assert_eq!((seen.metas.len(), seen.verified.len()), (5, 0));
    assert!(!end.is_suspect());

    let mut five = FiveFrames::unmarked();
    let (seen, _) = five.rig.recover().unwrap();
    assert_eq!((seen.metas.len(), seen.verified), (5, vec![vec![CORRUPTED as u8]]));
}

#[test]
fn a_mark_behind_a_hole_covers_external_data_before_it() {
    let mut five = FiveFrames::marked();
    let missing = five.corrupt(Finding::ExternalMissing);
    let hole = five.frames[CORRUPTED + 1];
    five.rig.flip(five.rig.offset(hole));
    let (seen, end) = five.rig.recover_with(missing).unwrap();
    assert_eq!((seen.metas.len(), seen.verified.len()), (CORRUPTED + 1, 0));
    assert_eq!((end.end, end.position), (LogEndKind::Damage, hole));
}

#[test]
fn the_superblock_mark_alone_reveals_a_lost_frame() {
    // The last frame is lost. That is damage only if the superblock's mark covers it.
    for (promised, verdict) in [(true, LogEndKind::Damage), (false, LogEndKind::Tail)] {
        let mut five = FiveFrames::marked();
        let last = five.frames[4];
        five.rig.start.mark = if promised { five.rig.wal.durable_mark() } else { last };
        five.rig.overwrite(five.rig.offset(last) as usize, &[0; 4096]);
        let (seen, end) = five.rig.recover().unwrap();
        assert_eq!((end.finding, end.end), (Finding::NeverWritten, verdict));
        assert_eq!((seen.metas.len(), end.mark_source), (4, MarkSource::Start));
    }
}

#[test]
fn the_first_log_is_empty_and_opens_the_first_incarnation() {
    let mut rig = TestLog::new(4);
    let (seen, end) = rig.recover().unwrap();
    assert_eq!(seen, Seen::default());
    assert_eq!((end.finding, end.position.get()), (Finding::NeverWritten, 4096));
    assert_eq!((end.entries, end.frames, end.incarnation), (0, 1, 2));
    assert_eq!(
        end.to_string(),
        "log ends at 4096: never written; durable mark 0 from the superblock; \
         0 entries in 1 frames"
    );
}

#[test]
fn a_recovered_log_is_recorded_as_durable_at_once() {
    let mut rig = TestLog::new(4);
    rig.append(b"a", 1);
    rig.settle();
    let end = rig.recover().unwrap().1;
    assert_eq!(rig.wal.recorded_mark(), end.position);
    assert_eq!(rig.wal.durable_mark(), rig.wal.cut().position);
    rig.flip(rig.offset(Position::new(4096)));
    assert!(rig.recover().unwrap().1.is_suspect());
}

#[test]
fn a_full_ring_ends_the_walk_at_its_own_start() {
    let mut rig = TestLog::new(4);
    let mut restarts = 0;
    let error = loop {
        match rig.recover() {
            Ok((_, end)) => assert!(!end.is_suspect(), "{end}"),
            Err(error) => break error,
        }
        restarts += 1;
    };
    assert!(matches!(error, RecoverError::NoRoom));
    assert_eq!(restarts, rig.ring.config.ring_bytes() / 4096 - 1);
    // A mark beyond the end of the ring implies lost frames.
    rig.start.mark = rig.ring.limit(rig.start.position).plus(4096);
    let (_, end) = rig.recover().unwrap();
    assert_eq!((end.finding, end.end), (Finding::RingEnd, LogEndKind::Damage));
}

#[test]
fn rewriting_identical_entries_does_not_revive_a_discarded_tail() {
    let mut five = FiveFrames::unmarked();
    let at = five.frames[0];
    five.rig.flip(five.rig.offset(at));
    for n in 0..3 {
        let (seen, _) = five.rig.recover().unwrap();
        assert_eq!(
            seen.metas.len(),
            n,
            "the intact frames of the discarded tail must not reappear"
        );
        five.rig.append(&[n as u8], 1);
        five.rig.settle();
    }
}

#[test]
fn an_incarnation_is_never_used_twice() {
    let mut five = FiveFrames::unmarked();
    five.rig.flip(five.rig.offset(five.frames[0]));
    let mut last = 0;
    for _ in 0..4 {
        let end = five.rig.recover().unwrap().1;
        assert!(end.incarnation > last);
        last = end.incarnation;
        assert_eq!(five.rig.wal.cut().incarnation, last);
    }
}

#[test]
fn the_new_incarnation_exceeds_those_in_the_discarded_tail() {
    let mut five = FiveFrames::unmarked();
    five.rig.flip(five.rig.offset(five.frames[0]));
    five.reseal(|header, _| header.incarnation = 9);
    assert_eq!(five.rig.recover().unwrap().1.incarnation, 10);
}

/// Only the first sector of a frame reaches the disk. Recovery discards the frame, and is itself
/// interrupted twice while it writes to the same block.
#[test]
fn a_torn_frame_is_never_completed_by_what_recovery_writes() {
    const MASKS: [u8; 4] = [0xfe, 0x01, 0x00, 0xaa];
    // The number of recovery steps (sync, wipe, open frame) that succeed.
    const FAIL_AFTER: [u32; 2] = [1, 2];
    for (fail_after, masks) in pairs(&FAIL_AFTER).flat_map(|f| pairs(&MASKS).map(move |m| (f, m))) {
        let mut rig = TestLog::new(4);
        let at = rig.wal.cut().position;
        let offset = rig.offset(at) as usize;
        // An earlier use of the segment has left data in the whole block.
        rig.overwrite(offset, &[0xaa; 4096]);
        rig.append(b"torn", 0);
        rig.flush();
        rig.disk.cut_power(Cut::Mask(0x01));
        for (fuse, mask) in [(fail_after.0, masks.0), (fail_after.1, masks.1)] {
            rig.disk.fuse = Some(fuse);
            match rig.recover() {
                Ok((seen, _)) => assert!(seen.metas.is_empty()),
                Err(error) => assert!(matches!(error, RecoverError::Disk(_))),
            }
            rig.disk.cut_power(Cut::Mask(mask));
        }
        let (seen, end) = rig.recover().unwrap();
        assert!(seen.metas.is_empty(), "{fail_after:?} {masks:x?}: a discarded frame came back");
        assert!(!end.is_suspect());
    }
}

fn pairs<T: Copy>(of: &[T]) -> impl Iterator<Item = (T, T)> {
    of.iter().flat_map(move |a| of.iter().map(move |b| (*a, *b)))
}

#[test]
fn recovery_first_syncs_the_cached_writes_of_a_killed_process() {
    let mut rig = TestLog::new(4);
    rig.append(b"a", 1);
    rig.flush();
    // The whole write reached the cache, but nothing was flushed.
    rig.disk.kill_with_partial_writes(|| true);
    assert_eq!(rig.recover().unwrap().0.metas.len(), 1);
    rig.disk.cut_power(Cut::Lost);
    assert_eq!(
        rig.recover().unwrap().0.metas.len(),
        1,
        "an entry that recovery has returned must be durable"
    );
}

#[test]
fn recovery_returns_every_field_of_an_appended_entry() {
    let mut rig = TestLog::new(4);
    for n in 0..40u8 {
        rig.append(&[n; 200], usize::from(n % 3));
    }
    rig.settle();
    let placed = rig.placed.clone();
    let (seen, end) = rig.recover().unwrap();
    assert_eq!(end.entries, 40);
    for (n, placed) in placed.iter().enumerate() {
        assert_eq!(seen.metas[n], [n as u8; 200]);
        assert_eq!(seen.frames[n], placed.frame);
        assert_eq!(seen.payloads[n], (placed.payload_at, (n as u32 % 3) * 4096));
    }
    assert_eq!(rig.append(b"next", 0), EntryId(41));
}

/// The time limit checks only liveness. The printed time is meaningful in release builds.
#[test]
fn recovery_reads_a_large_log_in_little_time() {
    let config = RingConfig { segment_bytes: 16 << 20, segments: 6 };
    let mut rig = TestLog::with_config(config);
    while rig.wal.free_bytes() >= Entry::ring_bytes(64 * 4096) {
        for n in 0..32u8 {
            rig.append(&[n; 96], 1);
        }
        rig.settle();
    }
    rig.disk.bytes_read = 0;
    let started = std::time::Instant::now();
    let end = rig.recover().unwrap().1;
    let took = started.elapsed();
    println!("{} entries, {} bytes of log in {took:?}", end.entries, end.log_bytes);
    assert!(end.log_bytes > 4 * config.segment());
    let ring = config.ring_bytes();
    assert!(rig.disk.bytes_read < ring + ring / 8, "each byte is read about once");
    assert!(took.as_secs() < 20);
}

#[test]
fn marks_in_later_segments_reveal_two_lost_segments() {
    let mut rig = TestLog::new(12);
    let segment = rig.ring.config.segment();
    while rig.wal.cut().position.get() < 2 * segment + segment / 2 {
        rig.append(b"x", 8);
        rig.settle();
    }
    // Erase the rest of the first segment and all of the second.
    let hole = rig.placed[3].frame;
    let offset = rig.offset(hole) as usize;
    let lost = (2 * segment - hole.get()) as usize;
    rig.overwrite(offset, &vec![0; lost]);
    for segment in [0, segment] {
        let index = rig.ring.index_offset(crate::Position::new(segment)) as usize;
        rig.overwrite(index, &[0; 4096]);
    }
    let (seen, end) = rig.recover().unwrap();
    assert_eq!((seen.metas.len(), end.end, end.position), (3, LogEndKind::Damage, hole));
    assert!(matches!(end.mark_source, MarkSource::Behind(at) if at.get() >= 2 * segment), "{end}");
}
