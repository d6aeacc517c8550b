//! Power loss during an apply pass. The replica must still be able to serve its slots to a
//! catch-up, even if no engine has contacted it since.

use super::{
    pair::VOLUME,
    rig::{TestStore, Writer, values},
};
use crate::disk_store::{Event, state::apply_phase::ApplyPhase};
use holdfast_types::{Epoch, Lsn, SlotNo};

const BLOCKS: u64 = 96;

/// Writes every block twice. The first writes are applied. The second ones are committed, but the
/// WAL does not record that, because no record follows them.
fn written(seed: u64) -> TestStore {
    let mut rig = TestStore::new(seed);
    rig.create(VOLUME, BLOCKS);
    let mut writer = Writer::start(&mut rig, VOLUME, 1);
    for value in [1000, 2000] {
        for block in 0..BLOCKS {
            writer.write(&mut rig, block, 1, value + block);
        }
        writer.commit_all(&mut rig);
        if value == 1000 {
            rig.drain();
        }
    }
    rig
}

/// Opens the replica as a source, and returns its applied LSN and the values of all its blocks.
fn read_as_source(rig: &mut TestStore) -> (Lsn, Vec<u64>) {
    let settled = rig.disk_store.volumes()[0].commit_lsn;
    let opened = rig.open_source(Lsn::ZERO, settled).unwrap();
    let (mut next, mut blocks) = (Some(SlotNo::new(0)), Vec::new());
    while let Some(from) = next {
        let tag = rig.tag();
        rig.disk_store.source_slots(tag, VOLUME, from, Lsn::ZERO);
        let (slots, more, _) = rig.wait(|event| match event {
            Event::SourceSlots { result, .. } => Some(result.clone().unwrap()),
            _ => None,
        });
        next = more;
        blocks.extend(slots.iter().flat_map(|slot| values(&slot.data)));
    }
    (opened.applied, blocks)
}

#[test]
fn every_slot_can_be_served_after_power_loss_during_an_apply_pass() {
    let (mut before, mut mid_pass) = (0, 0);
    for turns in 0.. {
        let mut rig = written(turns);
        rig.disk_store.drain();
        (0..turns).for_each(|_| rig.turn());
        if rig.disk_store.is_drained() {
            break;
        }
        mid_pass += u64::from(rig.disk_store.apply_pass.phase() == ApplyPhase::Applying);
        rig.crash();
        let (applied, blocks) = read_as_source(&mut rig);
        let old = blocks.iter().filter(|value| **value < 2000).count() as u64;
        assert_eq!(blocks.len() as u64, BLOCKS, "cut in turn {turns}");
        assert_eq!(
            old,
            1 + 2 * BLOCKS - applied.get(),
            "the data must match the applied LSN {applied}"
        );
        before += u64::from(old > 0);
    }
    assert!(before > 0 && mid_pass > 0, "{before} cuts before the note, {mid_pass} while applying");
}

/// Only the pass that applies a volume's last records needs a commit note for them. The note itself
/// must not trigger another pass.
#[test]
fn a_commit_note_is_written_once_and_triggers_no_pass() {
    let mut rig = written(1);
    rig.drain();
    let head = rig.disk_store.journal.wal.cut().position;
    assert!(!rig.disk_store.pace().has_work());
    rig.drain();
    rig.settle();
    assert_eq!(rig.disk_store.journal.wal.cut().position, head, "nothing more is logged");
    assert_eq!(rig.disk_store.volumes()[0].applied_lsn, Lsn::new(1 + 2 * BLOCKS));
    rig.crash();
    let writer = Writer::serve(&mut rig, VOLUME, 2);
    assert_eq!(writer.read(&mut rig, 7, 2), [2007, 2008]);
    assert_eq!(rig.disk_store.volumes()[0].promised, Epoch::new(2));
}
