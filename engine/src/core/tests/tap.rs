//! The commit tap yields exactly the committed changes, and shows every loss as a jump in the LSNs.

use super::rig::TestEngine;
use crate::{
    Encryption,
    cipher::VolumeKey,
    core::CommitTap,
    core::{Commits, EngineEvent, EngineMemory, SnapshotAction},
};
use holdfast_block::Op;
use holdfast_replica::{MemoryShare, Tag};
use holdfast_types::{Epoch, SnapshotId};
use holdfast_wire::RecordOp;
use std::time::Duration;

/// The LSNs that are covered, and the LSN, first block, block count and fill of each change.
fn show(commits: &Commits) -> String {
    let changes = commits.changes.iter().map(|change| {
        let fill = change.data.map(|at| {
            let data = &commits.data[at..][..change.range.bytes() as usize];
            assert_eq!(data, vec![data[0]; data.len()]);
            data[0]
        });
        format!(", {} {}+{} {fill:?}", change.lsn, change.range.start, change.range.count)
    });
    format!("{} to {}{}", commits.after, commits.last, changes.collect::<String>())
}

fn start(rig: &mut TestEngine, unchanged: bool) -> CommitTap {
    let tap = CommitTap::default();
    rig.core.start_tap(&tap, unchanged);
    tap
}

fn commit_all(rig: &mut TestEngine) {
    rig.turn();
    rig.ack(0, rig.core.last_lsn().get());
    rig.turn();
}

#[test]
fn changes_appear_at_their_commit_in_order_and_with_the_time_of_their_sequencing() {
    let mut rig = TestEngine::serving(3);
    let (tap, first_ms) = (start(&mut rig, false), rig.boot_ms);
    rig.send_write(1, 8192, 8192, 1);
    rig.tick(Duration::from_millis(30));
    rig.request(1, 2, Op::Discard { offset: 65536, len: 4096 });
    rig.send_write(3, 0, 4096, 2);
    rig.tick(Duration::from_millis(30));
    rig.ack(0, 14);
    rig.turn();
    assert_eq!(show(&tap.take()), "11 to 11", "one replica is not a quorum");
    rig.ack(1, 13);
    rig.turn();
    let commits = tap.take();
    assert_eq!(show(&commits), "11 to 13, 12 2+2 Some(1), 13 16+1 None");
    let times: Vec<_> = commits.changes.iter().map(|change| change.boot_ms).collect();
    assert_eq!(times, [first_ms, first_ms + 30]);
    rig.ack(1, 14);
    rig.turn();
    assert_eq!(show(&tap.take()), "13 to 14, 14 0+1 Some(2)");
}

#[test]
fn the_tap_of_an_unused_engine_continues_where_its_predecessor_has_stopped() {
    let mut rig = TestEngine::serving(1);
    assert_eq!(show(&start(&mut rig, true).take()), "10 to 11");
}

#[test]
fn an_encrypted_volume_yields_plaintext() {
    let key = Encryption::Key(VolumeKey::new(&[3; 32]));
    let mut rig = TestEngine::with(1, |config| config.encryption = key).serve();
    let tap = start(&mut rig, false);
    rig.write(1, 4096, 8192, 7);
    commit_all(&mut rig);
    let RecordOp::Write { data, .. } = &rig.records[0].op else {
        panic!("the change must be a write")
    };
    assert_ne!(data[..], [7; 8192], "the replicas get ciphertext");
    assert_eq!(show(&tap.take()), "11 to 12, 12 1+2 Some(7)");
}

#[test]
fn a_revert_is_a_gap() {
    let mut rig = TestEngine::serving(1);
    let tap = start(&mut rig, false);
    rig.write(1, 0, 4096, 1);
    commit_all(&mut rig);
    let action = SnapshotAction::Revert { id: SnapshotId::from_u128(7), serial: 1 };
    rig.core.handle(EngineEvent::Snapshot { tag: Tag(1), epoch: Epoch::new(5), action });
    commit_all(&mut rig);
    rig.write(2, 0, 4096, 2);
    commit_all(&mut rig);
    assert_eq!(show(&tap.take()), "13 to 14, 14 0+1 Some(2)");
}

#[test]
fn an_overflow_is_a_gap_and_no_client_waits() {
    const WRITES: u64 = 520;
    let mut rig = TestEngine::serving(1);
    let tap = start(&mut rig, false);
    for tag in 0..WRITES {
        rig.write(tag, 0, 256 << 10, 1);
        // `TestEngine::turn` would describe every byte of the record.
        rig.core.flush();
        rig.ack(0, 12 + tag);
        rig.core.flush();
        rig.core.take_commands(&mut Vec::new());
    }
    let commits = tap.take();
    assert_eq!(commits.last.get(), 11 + WRITES);
    assert_eq!(commits.after.get(), 11 + 512, "128 MiB fill the buffer");
    assert_eq!(commits.changes.len() as u64, WRITES - 512);
}

#[test]
fn only_a_detach_with_everything_committed_and_a_lease_counts_as_drained() {
    for has_lease in [true, false] {
        let mut rig = TestEngine::serving(3);
        let tap = start(&mut rig, false);
        rig.send_write(1, 0, 4096, 1);
        rig.core.handle(EngineEvent::Detach { deadline: rig.now + Duration::from_secs(10) });
        rig.turn();
        assert_eq!(tap.drained_ms(), None);
        if !has_lease {
            (1..3).for_each(|member| rig.lease(member, 0));
        }
        rig.ack(1, 12);
        commit_all(&mut rig);
        assert_eq!(tap.drained_ms(), has_lease.then_some(rig.boot_ms));
        assert_eq!(show(&tap.take()), "11 to 12, 12 0+1 Some(1)");
    }
}

#[test]
fn a_tap_beyond_its_share_is_dropped_only_if_its_reader_stays_away() {
    for (away_ms, kept_bytes) in [(10, 512 << 10), (300, 0)] {
        let mut rig = TestEngine::serving(1);
        let memory = EngineMemory { taps: MemoryShare::new(0), ..EngineMemory::default() };
        rig.core.share_memory(&memory);
        let tap = start(&mut rig, false);
        for tag in 1..3 {
            rig.send_write(tag, 0, 256 << 10, 1);
            commit_all(&mut rig);
            rig.tick(Duration::from_millis(away_ms));
        }
        assert_eq!(tap.take().data.len(), kept_bytes);
    }
}
