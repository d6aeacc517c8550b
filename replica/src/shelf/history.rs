//! Another history: data of the volume was declared lost, and it goes on from this very replica.
//!
//! All that engines and replicas say to each other is bound to one history: a fence and records by its
//! id, everything else by an epoch, which the metadata group grants under one history only. So the step
//! into another one does two things in one entry of the log: it says the new id, and it promises the
//! epoch that the metadata group had come to by then. An engine of the old history is refused by either.
//!
//! The log and what is applied stay as they are: they are what the volume goes on from. A replica whose
//! log is damaged starts over first (see `rejoin`); a damaged log takes no entries.

use super::{
    Event, ShelfError, Tag,
    control::{Control, Controller, What, damaged_log},
    log::Step,
};
use holdfast_types::{
    Epoch, HistoryId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};

/// Whether a replica of the history `held` may listen to an engine of `other`.
pub(crate) fn is_of(held: HistoryId, other: HistoryId) -> bool {
    held == other || mutant::active(Mutant::OldHistoryLetIn)
}

impl Controller<'_> {
    pub(super) fn take_history(
        &mut self,
        tag: Tag,
        id: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
        history: HistoryId,
    ) {
        let mut begin = || {
            let at = self.copy_of(id, replica)?;
            if self.health.is_damaged() {
                return Err(damaged_log());
            }
            let Some(volume) = self.replicas.get_mut(at) else {
                return Err(ShelfError::NoVolume(id));
            };
            if volume.suspect {
                return Err(damaged_log());
            }
            let promised = volume.log.promised();
            if epoch < promised {
                return Err(ShelfError::Fenced { volume: id, promised });
            }
            // From now on the old history's engine is refused. Said again, it is logged again: the
            // first entry may not be durable yet.
            volume.log.step(Step::Begin(epoch));
            volume.history = history;
            self.storage.space.drop_grants(self.replicas, at);
            self.send(Control { tag, volume: at, id, what: What::History(epoch, history) });
            Ok(())
        };
        if let Err(error) = begin() {
            self.out.say(Event::VolumeChanged { tag, result: Err(error) });
        }
    }
}
