//! Tests of how many slots an apply pass applies concurrently.

use super::rig::{MIB, TestStore, Writer, options, range, write_op};
use crate::disk_store::{
    DiskStoreOptions,
    apply::pace::APPLY_IN_TURN_MAX,
    state::{apply_phase::ApplyPhase, output::APPLY_IN_FLIGHT_MAX},
};
use holdfast_io::{BufPool, Disk as _, IoQueue};
use holdfast_types::{Lsn, RECORD_BLOCKS_MAX, SLOT_BLOCKS, StripeId};
use holdfast_wire::RecordOp;

const VOLUME: StripeId = StripeId::from_u128(5);

/// Returns the peak concurrency of an apply pass whose backlog is `eighths` eighths of the
/// unapplied limit.
fn at_a_time(eighths: u64, before: impl FnOnce(&mut TestStore)) -> usize {
    let options = DiskStoreOptions { unapplied_bytes_max: 2 * MIB, ..options() };
    let mut rig = TestStore::with(7, 128 * MIB, options);
    rig.create(VOLUME, 1 << 16);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    let pool = BufPool::new(0);
    let records = rig.disk_store.journal.limits().unapplied_max * eighths / 8 / 8192;
    // Map every slot first, so that the measured pass only overwrites.
    for start in (0..records).step_by(64) {
        let ops = (start..records.min(start + 64)).map(|i| write_op(&pool, i * 16, 1, i));
        writer.append(&mut rig, ops.collect());
        writer.apply_all(&mut rig);
    }
    for start in (0..records).step_by(64) {
        let ops = (start..records.min(start + 64)).map(|i| write_op(&pool, i * 16, 1, i + 1));
        writer.append(&mut rig, ops.collect());
        writer.commit_all(&mut rig);
    }
    before(&mut rig);
    let mut most = 0;
    for _ in 0..10_000 {
        rig.turn();
        most = most.max(rig.disk_store.apply_pass.in_flight());
        if most > 0 && rig.disk_store.apply_pass.phase() == ApplyPhase::Idle {
            return most;
        }
    }
    panic!("no pass completed; {most} slots were applied at a time");
}

#[test]
fn a_pass_speeds_up_as_the_wal_fills() {
    let relaxed = at_a_time(3, |_| {});
    let urgent = at_a_time(7, |_| {});
    assert!(
        relaxed < APPLY_IN_FLIGHT_MAX * 2 / 3,
        "{relaxed} slots at a time with a small backlog"
    );
    assert!(
        urgent > 2 * relaxed,
        "{urgent} slots at a time near the limit, {relaxed} well below it"
    );
}

#[test]
fn a_pass_runs_at_full_depth_when_idle_or_draining() {
    let quiet = |rig: &mut TestStore| {
        rig.disk_store.tick(1);
        rig.disk_store.tick(2001);
    };
    assert_eq!(at_a_time(3, quiet), APPLY_IN_FLIGHT_MAX);
    assert_eq!(at_a_time(3, |rig| rig.disk_store.drain()), APPLY_IN_FLIGHT_MAX);
}

#[test]
fn a_pass_stays_throttled_while_clients_read() {
    let reading = |rig: &mut TestStore| {
        rig.disk_store.tick(1);
        rig.disk_store.clock.clients.call();
        rig.disk_store.tick(2001);
    };
    let depth = at_a_time(3, reading);
    assert!(depth <= APPLY_IN_FLIGHT_MAX / 4, "{depth} at a time");
}

/// The device performs a fixed number of operations per step, and the writer gets those that the
/// apply pass does not use.
#[test]
fn a_continuous_writer_keeps_a_steady_rate() {
    const IN_STEP: u64 = 24;
    const SLOTS: u64 = 8192;
    let options =
        DiskStoreOptions { unapplied_bytes_max: u64::MAX, map_cache_bytes: 16 * MIB, ..options() };
    let mut rig = TestStore::with_log(7, 1024 * MIB, 96, options);
    rig.create(VOLUME, SLOTS * SLOT_BLOCKS as u64);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    let (pool, mut written) = (BufPool::new(0), 0);
    let block = |nth| write_op(&pool, nth % SLOTS * SLOT_BLOCKS as u64, 1, nth);
    // Map every slot first, so that the measured passes only overwrite.
    for start in (0..SLOTS).step_by(64) {
        writer.append(&mut rig, (start..start + 64).map(block).collect());
        writer.apply_all(&mut rig);
    }
    let mut step = || {
        let count = IN_STEP.saturating_sub(rig.disk_store.apply_pass.in_flight() as u64).max(1);
        writer.append(&mut rig, (written..written + count).map(block).collect());
        written += count;
        rig.disk_store.advance_commit(VOLUME, Lsn::new(rig.acked_lsn(VOLUME)));
        rig.turn_with_all_ended();
        count
    };
    let counts: Vec<u64> = (0..3000).map(|_| step()).collect();
    // A checkpoint leaves the device to the writer for ten steps, so every alignment is checked.
    let rates: Vec<u64> = counts.windows(200).map(|window| window.iter().sum()).collect();
    let (first, rates) = (rates[0], &rates[500..]);
    let (least, most) = (rates.iter().min().unwrap(), rates.iter().max().unwrap());
    let mean = rates.iter().sum::<u64>() / rates.len() as u64;
    assert!(most * 10 < least * 12 && mean * 2 <= first, "{least} to {most}, after {first}");
}

#[test]
fn a_pass_without_data_writes_yields_between_turns() {
    const DISCARDS: u64 = 4;
    const SLOTS: u64 = 2 * APPLY_IN_TURN_MAX as u64;
    let mut rig = TestStore::with(7, 128 * MIB, options());
    rig.create(VOLUME, DISCARDS * SLOTS * SLOT_BLOCKS as u64);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    let blocks = SLOTS * SLOT_BLOCKS as u64;
    let discard = |n| RecordOp::Discard { range: range(n * blocks, blocks) };
    writer.append(&mut rig, (0..DISCARDS).map(discard).collect());
    writer.commit_all(&mut rig);
    rig.disk_store.drain();
    let mut turns = 0;
    while !rig.disk_store.is_drained() {
        rig.turn();
        turns += u64::from(rig.disk_store.wants_turn());
        assert!(
            rig.disk_store.wants_turn() || rig.disk.in_flight() > 0 || rig.disk_store.is_drained()
        );
    }
    assert!(turns >= DISCARDS, "{turns} turns");
}

#[test]
fn repeated_whole_slot_overwrites_reuse_freed_slots() {
    const RECORDS: u64 = 256;
    let mut rig = TestStore::with(7, 1024 * MIB, options());
    // Raise the limit, so that the backlog in the WAL never triggers a pass.
    rig.disk_store.journal.limits_mut().unapplied_max = 1024 * MIB;
    rig.create(VOLUME, RECORDS * RECORD_BLOCKS_MAX as u64);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    let mut sizes = Vec::new();
    for _ in 0..8 {
        for record in 0..RECORDS {
            let blocks = RECORD_BLOCKS_MAX as u64;
            writer.commit_write(&mut rig, record * blocks, blocks, record);
            rig.turn();
        }
        sizes.push(rig.disk_store.storage.store.slots());
    }
    assert_eq!(sizes[1], sizes[7], "the data file grows: {sizes:?} slots");
}

/// Returns the turns in which a frame and requests of the pass were in flight together, under a
/// writer that never pauses.
fn turns_with_overlap(flushes: bool) -> usize {
    let options = DiskStoreOptions { unapplied_bytes_max: 16 * MIB, ..options() };
    let mut rig = TestStore::with_log(7, 256 * MIB, 32, options);
    rig.disk_store.journal.wal.set_flushing(flushes);
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 16);
    let mut overlaps = 0;
    for nth in 0..1500 {
        writer.write(&mut rig, nth % 128 * 16 + nth / 128 % 8 * 2, 1, nth);
        rig.disk_store.advance_commit(VOLUME, Lsn::new(rig.acked_lsn(VOLUME)));
        rig.turn_with_all_ended();
        let journal = &rig.disk_store.journal;
        let has_frame = journal.wal_queue.framed_upto() > journal.wal.durable();
        overlaps += usize::from(has_frame && rig.disk_store.apply_pass.in_flight() > 0);
    }
    assert!(rig.acked_lsn(VOLUME) > 1490, "the writer is served");
    assert!(rig.disk_store.volumes()[0].applied_lsn > Lsn::ZERO, "a pass has ended");
    overlaps
}

#[test]
fn a_pass_and_the_log_alternate_only_on_a_disk_that_flushes() {
    assert_eq!(turns_with_overlap(true), 0);
    assert!(turns_with_overlap(false) > 0);
}

#[test]
fn a_light_writer_does_not_wait_for_long_groups_because_of_a_backlog() {
    const SLOTS: u64 = 4096;
    let options =
        DiskStoreOptions { unapplied_bytes_max: 40 * MIB, map_cache_bytes: 16 * MIB, ..options() };
    let mut rig = TestStore::with_log(7, 512 * MIB, 96, options);
    rig.disk_store.journal.wal.set_flushing(true);
    let mut writer = Writer::create(&mut rig, VOLUME, SLOTS * SLOT_BLOCKS as u64);
    let pool = BufPool::new(0);
    let backlog = rig.disk_store.journal.limits().unapplied_max * 48 / 100 / 8192;
    let block = |nth| write_op(&pool, nth * SLOT_BLOCKS as u64, 1, nth);
    for start in (0..backlog).step_by(16) {
        writer.append(&mut rig, (start..start + 16).map(block).collect());
        rig.settle();
    }
    let mut groups = Vec::new();
    for nth in backlog..backlog + 60 {
        rig.disk_store.advance_commit(VOLUME, Lsn::new(rig.acked_lsn(VOLUME)));
        let (lsn, mut most) = (writer.append(&mut rig, vec![block(nth)]), 0);
        while rig.acked_lsn(VOLUME) < lsn {
            rig.turn_with_all_ended();
            most = most.max(rig.disk_store.apply_pass.in_flight());
        }
        groups.push(most);
    }
    assert!(groups[22..].iter().all(|writes| (1..=5).contains(writes)), "{groups:?}");
}

#[test]
fn turns_with_only_writes_start_a_pass_and_keep_buffers_free() {
    let options = DiskStoreOptions::new(16 * MIB, 16 * MIB, MIB);
    let mut rig = TestStore::with_log(7, 128 * MIB, 16, options);
    rig.create(VOLUME, 1 << 16);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    let (pool, mut queue, mut done) = (BufPool::new(1 << 20), IoQueue::new(), Vec::new());
    rig.disk_store.out.pool = pool.clone();
    while rig.disk_store.apply_pass.is_idle() {
        assert!(writer.last < 16 * MIB / 8192 / 3 + 32, "no pass has started");
        writer.commit = writer.append(&mut rig, vec![write_op(&pool, writer.last % 16, 1, 1)]);
        rig.disk_store.flush_writes(&mut queue);
        rig.disk.submit(&mut queue);
        while rig.disk.in_flight() > 0 {
            rig.disk.poll(&mut done);
        }
        done.drain(..).for_each(|completion| rig.disk_store.complete(completion));
    }
    assert!(writer.last > 512 && rig.disk_store.replicas.totals().cached > MIB / 2);
    assert_eq!(pool.stats().overflow_total, 0);
}

/// The clock stands still, so the idle timer starts no pass.
#[test]
fn a_small_log_that_is_too_full_for_a_large_write_is_applied_at_once() {
    let mut rig = TestStore::new(1);
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 20);
    // A nearly full disk logs large writes too.
    let mut start = 0;
    while rig.disk_store.credits().slots > 32 {
        writer.write(&mut rig, start, 64, start);
        writer.apply_all(&mut rig);
        start += 64;
    }
    for round in 0..400 {
        for _ in 0..=round % 2 {
            writer.write(&mut rig, 0, 64 - round % 7 / 6 * (round % 60), round);
        }
        writer.commit_all(&mut rig);
        rig.settle();
        let bytes = rig.disk_store.credits_of(VOLUME).wal_bytes;
        assert!(bytes >= holdfast_types::RECORD_BYTES_MAX as u64, "{bytes} in round {round}");
    }
}

#[test]
fn large_writes_bypass_the_log_of_a_part_that_grows_in_small_steps() {
    let mut rig = TestStore::with(1, 128 * MIB, options());
    let shares = crate::store::DriveShares::new(2, 1 << 20, None);
    shares.set_file_system_bytes(32 * MIB);
    rig.disk_store.join_drive(shares.into());
    rig.disk_store.storage.store.set_growth_min(16);
    rig.disk_store.storage.store.tick(0);
    let mut writer = Writer::create(&mut rig, VOLUME, 1 << 20);
    for round in 0..320 {
        writer.write(&mut rig, round * 64, 64, round);
        assert!(!rig.disk_store.journal.fresh.is_empty(), "write {round} went to the log");
        writer.commit_all(&mut rig);
        rig.settle();
    }
}
