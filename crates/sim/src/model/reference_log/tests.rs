//! Tests of the reference log.

use super::*;
use holdfast_types::{Generation, HistoryId, StripeId};
use holdfast_wire::StreamSession;

fn append(epoch: u64, prev: (u64, u64), records: &[(u64, u64)]) -> Append {
    let record = |(lsn, epoch): &(u64, u64)| Record {
        lsn: Lsn::new(*lsn),
        epoch: Epoch::new(*epoch),
        op: RecordOp::Resize { blocks: 100 * epoch + lsn },
    };
    Append {
        stripe: StripeId::from_u128(1),
        history: HistoryId::from_u128(2),
        epoch: Epoch::new(epoch),
        generation: Generation::new(1),
        session: StreamSession(1),
        prev_epoch: Epoch::new(prev.1),
        prev_lsn: Lsn::new(prev.0),
        records: records.iter().map(record).collect(),
        commit_lsn: Lsn::ZERO,
    }
}

fn point(lsn: u64, epoch: u64) -> RecordId {
    RecordId { lsn: Lsn::new(lsn), epoch: Epoch::new(epoch) }
}

#[test]
fn a_record_determines_all_its_predecessors() {
    let mut reference_log = ReferenceLog::new(10);
    reference_log.sent(&append(1, (0, 0), &[(1, 1), (2, 1), (3, 1)])).unwrap();
    reference_log.sent(&append(3, (2, 1), &[(3, 3), (4, 3)])).unwrap();
    reference_log.sent(&append(3, (1, 1), &[(2, 1), (3, 3)])).unwrap();
    assert_eq!(reference_log.epoch_at(point(4, 3), Lsn::new(2)), Some(Epoch::new(1)));
    assert!(
        reference_log.holds(point(4, 3), point(2, 1))
            && !reference_log.holds(point(4, 3), point(3, 1))
    );
    assert!(
        !reference_log.holds(point(2, 1), point(3, 1)),
        "a log does not hold a record beyond its end"
    );
    let spans: Vec<_> =
        reference_log.spans(point(4, 3)).iter().map(|s| (s.epoch.get(), s.first.get())).collect();
    assert_eq!(spans, [(1, 1), (3, 3)]);
    reference_log.commit(point(3, 3));
    assert_eq!(reference_log.blocks().len(), 303);
}

#[test]
fn a_resent_partial_write_has_a_record_in_each_epoch() {
    let (old, new) = (WriteId(7), WriteId(8));
    let (mut block, mut part) = ([0; BLOCK_BYTES], [0; BLOCK_BYTES]);
    old.fill(BlockNo::new(0), &mut block);
    new.fill(BlockNo::new(0), &mut part);
    block[..SECTOR_BYTES].copy_from_slice(&part[..SECTOR_BYTES]);
    let mut reference_log = ReferenceLog::new(10);
    // The first engine's record is never committed, and that engine continues unaware of the
    // second.
    for at in [point(5, 2), point(6, 3), point(6, 2)] {
        reference_log.note_writes(&block, at);
    }
    let record = |epoch| reference_log.record_of(new, Epoch::new(epoch));
    assert_eq!([record(2), record(3), record(4)], [Some(point(5, 2)), Some(point(6, 3)), None]);
    assert!(reference_log.was_sent_before(new, Epoch::new(3)));
    assert!(!reference_log.was_sent_before(new, Epoch::new(2)));
}

#[test]
fn declared_loss_drops_the_commits_that_the_survivor_lacks() {
    let mut reference_log = ReferenceLog::new(10);
    reference_log.sent(&append(1, (0, 0), &[(1, 1), (2, 1), (3, 1)])).unwrap();
    reference_log.sent(&append(2, (2, 1), &[(3, 2), (4, 2)])).unwrap();
    reference_log.commit(point(4, 2));
    assert_eq!(reference_log.blocks().len(), 204);
    // The surviving log has a record 3, but from another epoch.
    reference_log.lose_beyond(point(3, 1));
    assert_eq!(reference_log.committed(), point(2, 1));
    assert_eq!(reference_log.blocks().len(), 102);
    reference_log.sent(&append(5, (3, 1), &[(4, 5)])).unwrap();
    reference_log.commit(point(4, 5));
    reference_log.lose_beyond(point(4, 5));
    assert_eq!(reference_log.committed(), point(4, 5), "a complete log must keep every commit");
}

#[test]
fn a_record_never_changes_its_position_or_content() {
    let mut reference_log = ReferenceLog::new(10);
    reference_log.sent(&append(1, (0, 0), &[(1, 1), (2, 1)])).unwrap();
    reference_log.sent(&append(2, (2, 1), &[(3, 2)])).unwrap();
    assert!(reference_log.sent(&append(3, (1, 1), &[(2, 2)])).is_err(), "epoch 2 starts at LSN 3");
    assert!(
        reference_log.sent(&append(3, (2, 2), &[(3, 2)])).is_err(),
        "the record has a different predecessor"
    );
    assert!(reference_log.sent(&append(3, (3, 2), &[(4, 1)])).is_err(), "the epoch decreased");
    assert!(reference_log.sent(&append(3, (3, 2), &[(5, 3)])).is_err(), "the log has a gap");
}
