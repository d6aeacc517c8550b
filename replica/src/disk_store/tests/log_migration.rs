//! Tests of resizing and moving the WAL while the disk is in use.

use super::{
    super::WantedLog,
    rig::{MIB, TestStore, Writer, options},
};
use holdfast_types::StripeId;
use holdfast_wire::RecordOp;

const VOLUME: StripeId = StripeId::from_u128(5);
const SHAPE: (u32, u32) = (MIB as u32, 8);
const WANTED: WantedLog = WantedLog {
    segment_bytes: SHAPE.0,
    segments: SHAPE.1,
    apart: false,
    once_used: false,
    drive_bytes: 512 * MIB,
};

fn started(seed: u64) -> (TestStore, Writer) {
    let mut rig = TestStore::with(seed, 512 * MIB, options());
    rig.create(VOLUME, 4096);
    let writer = Writer::serve(&mut rig, VOLUME, 1);
    (rig, writer)
}

fn request_move(rig: &mut TestStore) {
    rig.disk_store.shape_log(&mut rig.disk, &WANTED).unwrap();
}

/// Runs turns and advances the clock until the WAL has moved. Returns `false` on a timeout.
fn await_move(
    rig: &mut TestStore,
    now_ms: &mut u64,
    mut between: impl FnMut(&mut TestStore),
) -> bool {
    for _ in 0..6000 {
        *now_ms += 10;
        rig.disk_store.tick(*now_ms);
        rig.turn();
        between(rig);
        if rig.disk_store.log_shape() == SHAPE {
            return true;
        }
    }
    false
}

#[test]
fn the_wal_moves_during_writes_without_losing_data() {
    let (mut rig, mut writer) = started(1);
    request_move(&mut rig);
    assert_eq!(rig.disk_store.new_log_progress().map(|(done, _)| done), Some(0));
    let (mut now_ms, mut n) = (0, 0);
    let moved = await_move(&mut rig, &mut now_ms, |rig| {
        n += 1;
        writer.commit_write(rig, n % 512, 1, n);
    });
    assert!(moved && rig.disk_store.new_log_progress().is_none());
    assert!(n > 8, "writes continued during the move");
    let newest = |block: u64| (1..=n).rev().find(|value| value % 512 == block).unwrap_or(0);
    let expected: Vec<u64> = (0..64).map(newest).collect();
    assert_eq!(writer.read(&mut rig, 0, 64), expected);
    writer.commit_write(&mut rig, 9, 1, 7000);
    rig.crash();
    assert_eq!(rig.disk_store.log_shape(), SHAPE);
    let writer = Writer::attach(&mut rig, VOLUME, 2);
    assert_eq!(writer.last, n + 2, "no record was lost");
}

#[test]
fn an_uncommitted_record_postpones_the_wal_move() {
    let (mut rig, mut writer) = started(2);
    let last = writer.write(&mut rig, 3, 1, 33);
    rig.acked(VOLUME, last);
    request_move(&mut rig);
    let mut now_ms = 0;
    assert!(
        !await_move(&mut rig, &mut now_ms, |_| {}),
        "the uncommitted record exists only in the old ring"
    );
    writer.commit_write(&mut rig, 4, 1, 44);
    assert!(await_move(&mut rig, &mut now_ms, |_| {}));
    assert_eq!(writer.read(&mut rig, 3, 2), [33, 44]);
}

#[test]
fn a_wal_move_without_free_space_is_abandoned_and_writes_continue() {
    let (mut rig, mut writer) = started(3);
    request_move(&mut rig);
    let mut now_ms = 0;
    let mut turn_until = |rig: &mut TestStore, end: fn((u64, u64)) -> bool| {
        for _ in 0..6000 {
            if rig.disk_store.new_log_progress().is_none_or(end) {
                return;
            }
            now_ms += 10;
            rig.disk_store.tick(now_ms);
            rig.turn();
        }
        panic!("the log migration never ends");
    };
    turn_until(&mut rig, |(done, _)| done > 0);
    assert!(rig.disk_store.new_log_progress().is_some());
    rig.disk.lacks_space = true;
    turn_until(&mut rig, |_| false);
    assert!(rig.disk_store.credits().slots > 0, "clients may write");
    rig.disk.lacks_space = false;
    writer.commit_write(&mut rig, 3, 1, 33);
    assert_eq!(writer.read(&mut rig, 3, 1), [33]);
    assert_ne!(rig.disk_store.log_shape(), SHAPE);
}

#[test]
fn power_loss_at_any_point_of_the_move_loses_nothing() {
    let (mut before, mut after) = (0, 0);
    for seed in 0..60 {
        let (mut rig, mut writer) = started(seed);
        for block in 0..200 {
            writer.write(&mut rig, block, 1, 1000 * seed + block);
            if block % 32 == 31 {
                writer.commit_all(&mut rig);
            }
        }
        writer.commit_all(&mut rig);
        request_move(&mut rig);
        // Each seed crashes later in the sequence of initial delay, zeroing and switch of rings.
        for turn in 1..=40 + 2 * seed {
            rig.disk_store.tick(turn * 100);
            rig.turn();
        }
        rig.crash();
        match rig.disk_store.log_shape() == SHAPE {
            true => after += 1,
            false => before += 1,
        }
        let mut writer = Writer::attach(&mut rig, VOLUME, 2);
        assert_eq!(writer.last, 201, "seed {seed}");
        writer.append(&mut rig, vec![RecordOp::EpochStart]);
        writer.commit_all(&mut rig);
        let expected: Vec<u64> = (0..200).map(|block| 1000 * seed + block).collect();
        assert_eq!(writer.read(&mut rig, 0, 200), expected, "seed {seed}");
    }
    assert!(before > 5 && after > 5, "{before} before the move, {after} after");
}

#[test]
fn the_wal_moves_to_a_dedicated_disk_and_back() {
    let (mut rig, mut writer) = started(4);
    let (mut now_ms, mut value) = (0, 0);
    for apart in [true, true, false] {
        // Move the WAL to a dedicated disk, resize it there, and move it back.
        let segments = rig.disk_store.log_shape().1 + 4;
        rig.disk_store.shape_log(&mut rig.disk, &WantedLog { segments, apart, ..WANTED }).unwrap();
        for _ in 0..6000 {
            now_ms += 10;
            value += 1;
            rig.disk_store.tick(now_ms);
            rig.turn();
            writer.commit_write(&mut rig, value % 64, 1, value);
            if rig.disk_store.log_shape().1 == segments {
                break;
            }
        }
        assert_eq!(
            (rig.disk_store.log_shape().1, rig.disk_store.wal_on_dedicated_disk()),
            (segments, apart)
        );
        rig.crash();
        assert_eq!(
            (rig.disk_store.log_shape().1, rig.disk_store.wal_on_dedicated_disk()),
            (segments, apart)
        );
        writer = Writer::serve(&mut rig, VOLUME, writer.last_epoch + 1);
        assert_eq!(writer.read(&mut rig, value % 64, 1), [value]);
    }
}

#[test]
fn a_busy_disk_prepares_the_new_ring_as_fast_as_clients_fill_the_log() {
    let (mut rig, mut writer) = started(9);
    request_move(&mut rig);
    rig.disk_store.tick(0);
    rig.settle();
    rig.disk_store.clock.note_activity();
    rig.disk_store.tick(3000);
    for nth in 0..128 {
        writer.commit_write(&mut rig, nth * 16, 7, nth);
    }
    let (prepared, _) = rig.disk_store.log_migration.progress().unwrap();
    assert!(
        (3 * MIB..5 * MIB).contains(&prepared),
        "{prepared} bytes were prepared during 4 MiB of frames"
    );
}
