//! Tests that logging and checkpoints stop once the disk has failed.

use super::rig::{TestStore, Writer};
use crate::disk_store::{Event, state::apply_phase::ApplyPhase, token::TOKEN_OWNER};
use holdfast_io::{Completion, Disk, DiskError, DiskErrorKind, IoQueue, Token};
use holdfast_types::StripeId;

const VOLUME: StripeId = StripeId::from_u128(5);

fn start() -> (TestStore, Writer) {
    let mut rig = TestStore::new(1);
    let writer = Writer::create(&mut rig, VOLUME, 4096);
    (rig, writer)
}

/// Starts a write to a fresh slot and `small` small writes, and fails the fresh write before any
/// other operation completes.
fn fail_fresh_write(rig: &mut TestStore, writer: &mut Writer, small: u64) {
    let queue = &mut IoQueue::new();
    writer.write(rig, 1024, 16, 1);
    rig.disk_store.flush(queue);
    for i in 0..small {
        writer.write(rig, i, 1, i);
        rig.disk_store.flush(queue);
    }
    let mut failing = None;
    for (token, op) in queue.drain().collect::<Vec<(Token, _)>>() {
        match (token.0 >> 56) as u8 {
            TOKEN_OWNER => assert!(failing.replace(token).is_none(), "one fresh write"),
            _ => queue.push(token, op),
        }
    }
    rig.disk.submit(queue);
    let error = DiskError {
        op: "write",
        file: "data".to_owned(),
        offset: 0,
        len: 0,
        kind: DiskErrorKind::Io,
        message: "injected".to_owned(),
    };
    let (token, result) = (failing.unwrap(), Err(error));
    rig.disk_store.complete(Completion { token, result, unwritten: None });
    rig.disk_store.drain_events(&mut rig.events);
    assert!(rig.events.iter().any(|event| matches!(event, Event::DiskFailed(_))));
}

#[test]
fn queued_entries_are_not_logged_after_a_data_write_fails() {
    let (mut rig, mut writer) = start();
    writer.commit_all(&mut rig);
    fail_fresh_write(&mut rig, &mut writer, holdfast_wal::WINDOW_DEFAULT as u64 + 2);
    let head = rig.disk_store.journal.wal.cut().position;
    rig.settle();
    assert_eq!(rig.disk_store.journal.wal.cut().position, head, "nothing is logged any more");
}

/// The checkpoint must stop, because the failed write's flush may have lost applied data, and a
/// second sync would not report that.
#[test]
fn a_disk_failure_stops_the_running_checkpoint() {
    let (mut rig, mut writer) = start();
    writer.commit_write(&mut rig, 0, 4, 1);
    rig.disk_store.drain();
    while rig.disk_store.apply_pass.phase() != ApplyPhase::Checkpoint {
        rig.turn();
    }
    fail_fresh_write(&mut rig, &mut writer, 0);
    rig.settle();
    assert_eq!(
        rig.disk_store.apply_pass.phase(),
        ApplyPhase::Checkpoint,
        "the checkpoint must not complete"
    );
}
