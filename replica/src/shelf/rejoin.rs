//! How a replica whose log was damaged comes back.
//!
//! Such a replica is *suspect*: it may have lost records that it acknowledged and
//! promises that it made. What it still has is true, but may be too little, so:
//!
//! 1. It answers no fence until it is told how high its promises can have been: not
//!    above the epoch that the metadata group has granted by then ([`Shelf::set_floor`]).
//!    From then on it promises as if it had lost nothing. Its log counts for nobody.
//! 2. Once it is out of the replica set, nobody counts on what it acknowledged, and it
//!    may start over from what it has applied ([`Shelf::reset`]): as a replica that
//!    was away for long, which catch-up brings level.
//!
//! Out of the set must be true at the moment of starting over, and of all that is still on
//! its way. An engine that has not noticed the restart may still take this replica for level,
//! and propose it as a member on the strength of what is lost. So the replica starts over
//! only when the engine of the epoch in force has asked for its promise since (which
//! ends what the engine thought of it), and when the metadata group has confirmed the set
//! without it under a new generation after that (which voids what was proposed
//! before). The first is checked here, the second is the caller's.
//!
//! What in-place writes of a round without its checkpoint have left in the store is of
//! records above the applied LSN, which were committed. Catch-up fetches every slot that
//! changed above it, or every record, so all of it is written again before the replica counts.
//!
//! One damaged log is that of all the replicas of its disk, and it takes no entries. The
//! first replica to start over gives it up: what it says of committed records is
//! applied for all of them, then one checkpoint makes durable, in this order, maps and data, the mark
//! *suspect* of all others, and a start of the log above everything in its ring. Before
//! the superblock turns, all is as it was; after, the log is sound and empty.
//!
//! [`Shelf::set_floor`]: super::Shelf::set_floor
//! [`Shelf::reset`]: super::Shelf::reset

use super::{
    Event, ShelfError, Tag,
    control::{Control, Controller, What},
    log::Step,
    out::Out,
    replica::VolIx,
    replicas::Replicas,
    space::Space,
};
use crate::store::Store;
use holdfast_io::DiskError;
use holdfast_types::{Epoch, ReplicaId, VolumeId};
use holdfast_wal::EntryId;

/// A suspect replica that is to start over.
#[derive(Debug)]
struct Reset {
    tag: Tag,
    volume: VolIx,
    /// It was asked before the round began that runs: all that it has in the log lies below the cut.
    cut: bool,
    /// The checkpoint that runs, or waits for its barrier, says so.
    staged: bool,
}

impl Controller<'_> {
    pub(super) fn take_floor(&mut self, tag: Tag, id: VolumeId, replica: ReplicaId, epoch: Epoch) {
        match self.copy_of(id, replica) {
            Err(error) => self.out.say(Event::VolumeChanged { tag, result: Err(error) }),
            Ok(at) => {
                let Some(volume) = self.replicas.get_mut(at) else { return };
                let floor = volume.log.promised().max(epoch);
                volume.log.step(Step::Promise(floor));
                self.storage.space.drop_grants(self.replicas, at);
                self.send(Control { tag, volume: at, id, what: What::Floor(floor) });
            }
        }
    }

    pub(super) fn take_reset(&mut self, tag: Tag, id: VolumeId, replica: ReplicaId, epoch: Epoch) {
        let result = match self.copy_of(id, replica) {
            Err(error) => Err(error),
            Ok(at) => match self.replicas.get_mut(at) {
                None => Err(ShelfError::NoVolume(id)),
                Some(volume) if !volume.suspect => Ok(()),
                Some(volume) if volume.map_lost => Err(ShelfError::Damaged(
                    "a part of the replica's map is lost: it is to be deleted".to_owned(),
                )),
                Some(volume) if epoch == Epoch::ZERO || volume.heard < epoch => {
                    Err(ShelfError::Unheard { volume: id, epoch })
                }
                Some(_) => return self.begin_reset(tag, at),
            },
        };
        self.out.say(Event::VolumeChanged { tag, result });
    }

    pub(super) fn take_abandon(&mut self, tag: Tag, id: VolumeId, replica: ReplicaId) {
        let result = match self.copy_of(id, replica) {
            Err(error) => Err(error),
            Ok(at) if self.replicas.get(at).is_some_and(|volume| volume.suspect) => {
                return self.begin_reset(tag, at);
            }
            Ok(_) => Ok(()),
        };
        self.out.say(Event::VolumeChanged { tag, result });
    }

    fn begin_reset(&mut self, tag: Tag, at: VolIx) {
        let Some(volume) = self.replicas.get_mut(at) else { return };
        volume.end_hold();
        let settled = volume.log.settled();
        // Not while the log is as it was found: it is left so until it is given up.
        if !self.health.is_damaged() {
            self.replicas.truncate_log(
                at,
                settled,
                self.intake.placed_upto(),
                &mut self.storage.space,
            );
        }
        self.clock.note_activity();
        self.controls.resets.0.push(Reset { tag, volume: at, cut: false, staged: false });
    }

    /// This very copy, if it can be changed.
    pub(super) fn copy_of(&self, id: VolumeId, replica: ReplicaId) -> Result<VolIx, ShelfError> {
        if let Some(error) = self.health.failure() {
            return Err(error.clone().into());
        }
        let at = self.replicas.serving(id).map_err(|_| ShelfError::NoVolume(id))?;
        match self.replicas.get(at) {
            Some(volume) if volume.replica == replica && volume.created => Ok(at),
            _ => Err(ShelfError::NoVolume(id)),
        }
    }
}

/// All that are to start over.
#[derive(Debug, Default)]
pub(super) struct Resets(Vec<Reset>);

impl Resets {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A round begins.
    pub(super) fn cut(&mut self) {
        for reset in &mut self.0 {
            reset.cut = true;
        }
    }

    /// A checkpoint is about to begin: it says who is trusted again.
    pub(super) fn stage(&mut self, replicas: &Replicas, store: &mut Store) {
        for reset in self.0.iter_mut().filter(|reset| reset.cut) {
            reset.staged = true;
            // One that is gone by now has no state either.
            let volume = replicas.get(reset.volume);
            let state = volume.and_then(|volume| store.volume_mut(volume.id));
            if let Some(state) = state {
                state.suspect = false;
            }
        }
    }

    /// The checkpoint is durable.
    pub(super) fn finish(&mut self, replicas: &mut Replicas, out: &mut Out) {
        for reset in self.0.extract_if(.., |reset| reset.staged) {
            let volume = replicas.get_mut(reset.volume);
            let result = match volume.filter(|volume| !volume.closing) {
                Some(volume) => {
                    volume.suspect = false;
                    Ok(())
                }
                None => Err(ShelfError::Damaged("the replica was deleted meanwhile".to_owned())),
            };
            out.say(Event::VolumeChanged { tag: reset.tag, result });
        }
    }

    /// The disk has failed.
    pub(super) fn refuse_all(&mut self, error: &DiskError, out: &mut Out) {
        for reset in self.0.drain(..) {
            out.say(Event::VolumeChanged { tag: reset.tag, result: Err(error.clone().into()) });
        }
    }
}

/// All that a damaged log says of committed records is applied; the rest goes.
pub(super) fn drop_logs(replicas: &mut Replicas, upto: EntryId, space: &mut Space) {
    for at in replicas.numbers() {
        let Some(log) = replicas.get(at).map(|volume| &volume.log) else { continue };
        assert!(log.settled() == log.applied(), "a damaged log holds back nothing");
        replicas.truncate_log(at, log.applied(), upto, space);
    }
}
