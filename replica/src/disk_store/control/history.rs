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
    Event, StoreError, Tag,
    control::{ControlHandler, damaged_log},
    state::{
        control_op::{ControlKind, ControlOp},
        log::LogTransition,
    },
};
use crate::store::Torn;
use holdfast_types::{Epoch, HistoryId, ReplicaId, StripeId};

impl ControlHandler<'_> {
    pub(crate) fn take_history(
        &mut self,
        tag: Tag,
        id: StripeId,
        replica_id: ReplicaId,
        epoch: Epoch,
        history: HistoryId,
    ) {
        let mut begin = || {
            let replica_no = self.copy_of(id, replica_id)?;
            if self.health.is_damaged() {
                return Err(damaged_log());
            }
            let Some(replica) = self.replicas.get_mut(replica_no) else {
                return Err(StoreError::NoVolume(id));
            };
            if replica.suspect {
                return Err(damaged_log());
            }
            let promised = replica.log.promised();
            if epoch < promised {
                return Err(StoreError::Fenced { stripe: id, promised });
            }
            // The old history's engine is rejected from now on. A repeated call is logged again,
            // because its first entry may not be durable yet.
            replica.log.step(LogTransition::Begin(epoch));
            // The records that a reset has lost belong to the old history, and will not come back.
            (replica.history, replica.torn) = (history, Torn::No);
            self.storage.space.drop_grants(self.replicas, replica_no);
            self.send(ControlOp {
                tag,
                replica_no,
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
