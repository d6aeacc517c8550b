//! Space that is freed between the slots of snapshots moves between the parts of a raw device.

use super::{
    disk::Rng,
    drive_rig::TestDrive,
    rig::{TestStore, range, values},
    snapshot_model::{any_snapshot, seeds, step},
    snapshot_rig::{BLOCKS, Subject},
};
use crate::{
    disk_store::{Event, state::record::LogOp},
    store::PhysSlot,
};
use holdfast_io::{Disk as _, Op};
use holdfast_types::{Epoch, Lsn, SLOT_BYTES};

/// Half of the drive. A part can fill it only if the other one shrinks to little more than its reserve.
const FILLED_SLOTS: u64 = 1920;
const EXTENTS: u64 = 15;
const GROUP_SLOTS: u64 = 32;

struct Model {
    drive: TestDrive,
    /// The volumes of each part. The first one is the origin of the others.
    subjects: [Vec<Subject>; 2],
    volumes: u128,
    rng: Rng,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut drive = TestDrive::new(seed, EXTENTS);
        let subjects = [0, 1].map(|part| {
            let is_encrypted = seed % 2 == part as u64;
            vec![Subject::create_as(&mut drive.parts[part], 1 + part as u128, is_encrypted)]
        });
        Self { drive, subjects, volumes: 2, rng: Rng(seed) }
    }

    /// Waits for the space of a group of slots, as an engine does, and writes to each of them.
    fn write_group(&mut self, part: usize, first: u64) -> bool {
        let (subject, rig) = (&mut self.subjects[part][0], &mut self.drive.parts[part]);
        let tag = rig.tag();
        rig.disk_store.reserve(tag, subject.id, range(first * 16, GROUP_SLOTS * 16));
        let answer = (0..1000).find_map(|_| {
            self.drive.tick(1 + self.rng.below(8));
            self.drive.parts[part].events.drain(..).find_map(|event| match event {
                Event::Reserved { granted, .. } => Some(granted),
                _ => None,
            })
        });
        let (is_granted, rig) =
            (answer.expect("the wait for space ends"), &mut self.drive.parts[part]);
        if is_granted {
            // The first write spans two slots, which need not be adjacent on the device.
            subject.write(rig, first * 16, 32);
            (first + 2..first + GROUP_SLOTS).for_each(|slot| subject.write(rig, slot * 16, 1));
            rig.disk_store.unreserve_all(subject.id);
        }
        is_granted
    }

    fn fill(&mut self, part: usize, between: fn(&mut Self, usize)) -> bool {
        (0..FILLED_SLOTS).step_by(GROUP_SLOTS as usize).all(|first| {
            between(self, 1 - part);
            self.write_group(part, first)
        })
    }

    /// Discards most slots of every extent, and takes a snapshot of the rest.
    fn thin_out(&mut self, part: usize) {
        let (subject, rig) = (&mut self.subjects[part][0], &mut self.drive.parts[part]);
        rig.drain();
        for first in (0..FILLED_SLOTS).step_by(GROUP_SLOTS as usize) {
            let kept = 1 + self.rng.below(2);
            subject.discard(rig, (first + kept) * 16, (GROUP_SLOTS - kept) * 16);
        }
        subject.snapshot(rig);
        rig.drain();
    }

    /// Changes the part that returns space, or cuts the power.
    fn disturb(&mut self, part: usize) {
        let Self { drive, subjects, rng, volumes } = self;
        let (count, rig) = (subjects[part].len(), &mut drive.parts[part]);
        let nth = rng.below(count as u64) as usize;
        let subject = &mut subjects[part][nth];
        match (rng.below(10), any_snapshot(subject, rng)) {
            (0, Some(id)) if count < 3 => {
                *volumes += 1;
                let clone = subject.clone_of(rig, id, *volumes);
                subjects[part].push(clone);
            }
            (1, _) if nth > 0 => rig.delete_replica(subjects[part].remove(nth).id),
            (2..4, _) => {
                drive.tick(rng.below(8));
                drive.crash();
                drive.allow_fragments();
                for (rig, subjects) in drive.parts.iter_mut().zip(subjects) {
                    subjects.iter_mut().for_each(|it| it.writer.commit_all(rig));
                }
                drive.tick(0);
            }
            (4..6, _) => {
                read_during_tick(drive, part, subject, rng.below(FILLED_SLOTS / GROUP_SLOTS))
            }
            _ => (0..4).for_each(|_| step(subject, rig, rng, true)),
        }
    }

    fn check(&mut self) {
        for (rig, subjects) in self.drive.parts.iter_mut().zip(&self.subjects) {
            subjects.iter().for_each(|it| it.check(rig));
            rig.collect();
        }
    }
}

fn read_during_tick(drive: &mut TestDrive, part: usize, subject: &Subject, group: u64) {
    let (tag, start) = (drive.parts[part].tag(), group * GROUP_SLOTS * 16);
    let (epoch, at) = (Epoch::new(subject.writer.epoch), Lsn::new(subject.writer.commit));
    drive.parts[part].disk_store.read(tag, subject.id, epoch, at, range(start, 32));
    drive.tick(4);
    let found = drive.parts[part].wait(result_of!(Read, tag)).unwrap();
    let wanted = (start..start + 32).map(|it| subject.head.get(&it).copied().unwrap_or(0));
    assert_eq!(values(&found), Vec::from_iter(wanted));
}

#[test]
fn space_between_shared_slots_moves_back_and_forth_through_power_cuts() {
    for seed in seeds(1..5) {
        let mut model = Model::new(seed);
        model.drive.allow_fragments();
        assert!(model.fill(0, |_, _| {}));
        for part in [1, 0] {
            model.thin_out(1 - part);
            assert!(
                model.fill(part, Model::disturb),
                "part {part} lacks space: {}",
                model.drive.usage()
            );
            model.check();
        }
        for (rig, subjects) in model.drive.parts.iter_mut().zip(&model.subjects) {
            subjects.iter().for_each(|it| rig.delete_replica(it.id));
            assert_eq!(rig.collect().data_slots, 0);
        }
        model.drive.crash();
    }
}

#[test]
fn a_drive_returns_single_slots_only_once_that_is_allowed_and_still_reports_when_it_is_full() {
    let mut model = Model::new(1);
    assert!(model.fill(0, |_, _| {}));
    model.thin_out(0);
    assert!(!model.fill(1, |_, _| {}));
    assert_eq!(model.drive.pool.free_bytes(), 0);
    model.drive.allow_fragments();
    model.drive.tick(0);
    assert!(model.fill(1, |_, _| {}));
    let mut further = (FILLED_SLOTS..BLOCKS / 16).step_by(GROUP_SLOTS as usize);
    assert!(!further.all(|first| model.write_group(1, first)));
    model.drive.parts.iter_mut().for_each(TestStore::settle);
    model.check();
}

#[test]
fn a_punched_slot_that_the_log_still_names_is_not_counted_as_space() {
    let Model { mut drive, mut subjects, .. } = Model::new(1);
    let (writer, rig) = (&mut subjects[0][0].writer, &mut drive.parts[0]);
    rig.settle();
    let last = writer.write(rig, 0, 16, 7);
    rig.acked(writer.stripe, last);
    let fresh =
        rig.disk_store.replicas.iter().flat_map(|it| it.log.records()).find_map(|(_, record)| {
            match &record.op {
                LogOp::Fresh { slots, .. } => Some(PhysSlot(slots[0])),
                _ => None,
            }
        });
    rig.fence(writer.stripe, writer.epoch + 1).unwrap();
    rig.truncate(writer.stripe, writer.epoch + 1, last - 1).unwrap();
    drive.crash();

    let rig = &mut drive.parts[0];
    assert!(rig.disk_store.storage.space.holds());
    let backed = rig.disk_store.storage.store.slots();
    let (file, offset) = rig.disk_store.storage.store.location(fresh.unwrap());
    rig.part.as_mut().unwrap().run(Op::Discard { file, offset, len: SLOT_BYTES as u64 }).unwrap();
    drive.crash();
    assert_eq!(drive.parts[0].disk_store.storage.store.slots(), backed - 1);
}
