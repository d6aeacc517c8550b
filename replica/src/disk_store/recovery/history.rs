//! Starts a new history from this replica, after an operator has accepted data loss.
//!
//! Every message between engines and replicas is bound to one history. Fences and records carry its
//! id, and all other messages carry an epoch, which the metadata group grants under only one
//! history. A single WAL entry therefore both records the new id and promises the metadata group's
//! current epoch. Either one rejects an engine of the old history.
//!
//! The log and the applied data are unchanged, since the volume continues from them. A replica with
//! a damaged WAL must be reset first (see `rejoin`), because that WAL accepts no entries.

use crate::disk_store::{
    DiskStoreError, Event, Tag,
    control::{ControlHandler, ControlKind, ControlOp, damaged_log},
    log::LogTransition,
};
use crate::store::Torn;
use holdfast_types::{
    Epoch, HistoryId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};

/// Whether a replica of history `held` may accept an engine of history `other`.
pub(crate) fn history_matches(held: HistoryId, other: HistoryId) -> bool {
    held == other || mutant::active(Mutant::OldHistoryLetIn)
}

impl ControlHandler<'_> {
    pub(crate) fn take_history(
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
                return Err(DiskStoreError::NoVolume(id));
            };
            if volume.suspect {
                return Err(damaged_log());
            }
            let promised = volume.log.promised();
            if epoch < promised {
                return Err(DiskStoreError::Fenced { volume: id, promised });
            }
            // The old history's engine is rejected from now on. A repeated call is logged again,
            // because its first entry may not be durable yet.
            volume.log.step(LogTransition::Begin(epoch));
            // The records that a reset has lost belong to the old history, and will not come back.
            (volume.history, volume.torn) = (history, Torn::No);
            self.storage.space.drop_grants(self.replicas, at);
            self.send(ControlOp {
                tag,
                volume: at,
                id,
                what: ControlKind::History(epoch, history),
            });
            Ok(())
        };
        if let Err(error) = begin() {
            self.out.emit(Event::VolumeChanged { tag, result: Err(error) });
        }
    }
}
