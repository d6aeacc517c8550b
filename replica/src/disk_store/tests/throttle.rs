//! A writer that is faster than the apply passes.

use super::rig::{MIB, TestStore, Writer, history, write_op};
use crate::disk_store::{DiskStoreOptions, NewVolume, WantedLog, state::apply_phase::ApplyPhase};
use holdfast_io::BufPool;
use holdfast_types::{Lsn, ReplicaId, SnapshotId, StripeId};
use holdfast_wire::{RecordOp, snapshot::SnapshotOp};

const VOLUME: StripeId = StripeId::from_u128(5);
const DEPTH: u64 = 512;
/// More blocks than a pass has records. None is next to another, so no writes are merged.
const BLOCKS: u64 = 16_384;

fn block_of(lsn: u64) -> u64 {
    lsn * 4099 % BLOCKS * 2
}

fn start(seed: u64, segments: u32) -> (TestStore, Writer) {
    let options = DiskStoreOptions::new(u64::MAX, 0, 16 * MIB);
    let mut rig = TestStore::with_log(seed, 512 * MIB, segments, options);
    let mut writer = Writer::create(&mut rig, VOLUME, 2 * BLOCKS);
    // Map every slot first, so that the passes only overwrite.
    for first in (0..2 * BLOCKS).step_by(1024) {
        for block in (first..first + 1024).step_by(16) {
            writer.write(&mut rig, block + 1, 1, 0);
        }
        writer.apply_all(&mut rig);
    }
    (rig, writer)
}

/// Fills the writer's queue within its credits, and completes one round of disk operations.
fn step(rig: &mut TestStore, writer: &mut Writer) {
    writer.commit = rig.acked_lsn(VOLUME);
    rig.disk_store.advance_commit(VOLUME, Lsn::new(writer.commit));
    let credits = rig.disk_store.credits_of(VOLUME).wal_bytes / 4096;
    let (pool, last) = (BufPool::new(0), (writer.commit + DEPTH).min(writer.last + credits));
    let ops = (writer.last + 1..=last).map(|lsn| write_op(&pool, block_of(lsn), 1, lsn)).collect();
    writer.append(rig, ops);
    rig.turn_with_all_ended();
}

fn write_until_paced(rig: &mut TestStore, writer: &mut Writer) {
    for _ in 0..1000 {
        step(rig, writer);
        let is_applying = rig.disk_store.apply_pass.phase() == ApplyPhase::Applying;
        if is_applying && rig.disk_store.journal.wal_queue.is_paced() {
            return;
        }
    }
    panic!("the writer was never paced");
}

/// Writes until `is_done`, and fails if no write is acknowledged for half a second.
fn write_without_a_stall(
    rig: &mut TestStore,
    writer: &mut Writer,
    is_done: impl Fn(&TestStore, &Writer) -> bool,
) {
    let mut pause = 0;
    for now_ms in (20..200_000).step_by(20) {
        if is_done(rig, writer) {
            return;
        }
        step(rig, writer);
        if now_ms % 100 == 0 {
            rig.disk_store.tick(now_ms);
        }
        pause = if rig.acked_lsn(VOLUME) == writer.commit { pause + 1 } else { 0 };
        assert!(pause < 25, "writes have stopped at {}", writer.last);
    }
    panic!("the load never ends");
}

#[test]
fn the_longest_pause_of_a_writer_does_not_grow_with_the_log() {
    for segments in [48, 160] {
        let (mut rig, mut writer) = start(1, segments);
        let end = writer.last + u64::from(segments) * 300;
        write_without_a_stall(&mut rig, &mut writer, |_, writer| writer.last >= end);
    }
}

#[test]
fn a_full_log_moves_without_a_stall() {
    let (mut rig, mut writer) = start(1, 96);
    write_until_paced(&mut rig, &mut writer);
    let wanted = WantedLog {
        segment_bytes: MIB as u32,
        segments: 8,
        apart: false,
        once_used: false,
        drive_bytes: 0,
    };
    rig.disk_store.shape_log(&mut rig.disk, &wanted).unwrap();
    write_without_a_stall(&mut rig, &mut writer, |rig, _| rig.disk_store.log_shape().1 == 8);
}

#[test]
fn a_power_cut_while_writers_are_paced_loses_no_acknowledged_write() {
    for seed in 0..4 {
        let (mut rig, mut writer) = start(seed, 32);
        let first = writer.last + 1;
        write_until_paced(&mut rig, &mut writer);
        (0..seed * 17).for_each(|_| step(&mut rig, &mut writer));
        let acked = rig.acked_lsn(VOLUME);
        rig.crash();
        let writer = Writer::serve(&mut rig, VOLUME, 2);
        for lsn in first..=acked {
            assert_eq!(writer.read(&mut rig, block_of(lsn), 1), [lsn]);
        }
    }
}

#[test]
fn a_fence_does_not_wait_for_the_pass() {
    let (mut rig, mut writer) = start(1, 48);
    write_until_paced(&mut rig, &mut writer);
    rig.disk.hold_writes = true;
    assert_eq!(rig.fence(VOLUME, 2).unwrap().last_lsn.get(), writer.last);
    assert_eq!(rig.disk_store.apply_pass.phase(), ApplyPhase::Applying);
}

#[test]
fn a_hold_that_begins_between_two_writes_does_not_stall_them() {
    let (mut rig, mut writer) = start(1, 48);
    write_until_paced(&mut rig, &mut writer);
    writer.commit_all(&mut rig);
    rig.disk_store.hold(VOLUME, u64::MAX).unwrap();
    assert!(rig.disk_store.credits_of(VOLUME).wal_bytes > 0);
    let end = writer.last + 8 * DEPTH;
    write_without_a_stall(&mut rig, &mut writer, |_, writer| writer.last >= end);
}

/// A second volume has a record that is never committed, which steps must carry forward.
#[test]
fn power_cuts_during_steps_lose_no_acknowledged_write() {
    const STALLED: StripeId = StripeId::from_u128(6);
    for seed in 0..3 {
        let (mut rig, mut writer) = start(seed, 32);
        let mut stalled = Writer::create(&mut rig, STALLED, 16);
        stalled.write(&mut rig, 3, 1, 77);
        let (mut acked, mut steps) = (Vec::new(), 0);
        for life in 0..12 {
            let first = writer.last + 1;
            for _ in 0..20 + (seed + life) % 5 * 17 {
                let before = rig.disk_store.apply_pass.start().position;
                let is_step = rig.disk_store.apply_pass.is_step();
                step(&mut rig, &mut writer);
                steps += u64::from(is_step && rig.disk_store.apply_pass.start().position > before);
            }
            acked.extend(first..=rig.acked_lsn(VOLUME));
            rig.crash();
            writer = Writer::serve(&mut rig, VOLUME, 2 + life);
        }
        assert!(steps >= 3, "seed {seed} has {steps} steps");
        // A later write to the same block may have survived without an acknowledgement.
        for lsn in acked {
            let found = writer.read(&mut rig, block_of(lsn), 1)[0];
            assert!(found >= lsn && block_of(found) == block_of(lsn), "{found} for {lsn}");
        }
        assert_eq!(Writer::serve(&mut rig, STALLED, 2).read(&mut rig, 3, 1), [77]);
    }
}

/// The snapshot is the newest record of a full log, so steps would reach it only after several passes.
#[test]
fn a_clone_waits_for_no_step_but_the_running_one() {
    let (mut rig, mut writer) = start(1, 48);
    write_until_paced(&mut rig, &mut writer);
    let id = SnapshotId::from_u128(1);
    writer.append(&mut rig, vec![RecordOp::Snapshot(SnapshotOp::Create { id, label: [].into() })]);
    let new = NewVolume {
        stripe: StripeId::from_u128(6),
        replica: ReplicaId::from_u128(6),
        history: history(),
        blocks: 2 * BLOCKS,
        encrypted: false,
    };
    let (tag, snapshot_lsn) = (rig.tag(), writer.last);
    while writer.commit < snapshot_lsn {
        step(&mut rig, &mut writer);
    }
    rig.disk_store.create_clone(tag, &new, id, false, [].into());
    let running = rig.disk_store.apply_pass.upto();
    while rig.disk_store.volume_report(new.stripe).is_none() {
        let pass = &rig.disk_store.apply_pass;
        assert!(pass.upto() == running || !pass.is_step());
        step(&mut rig, &mut writer);
    }
}
