//! A control operation on its way through the WAL.

use crate::disk_store::{
    Event, StoreError, Tag,
    meta::{EntryBody, EntryMeta},
    state::{
        health::DiskStoreHealth, replica::ReplicaNo, replicas::ReplicaTable,
        space::SlotReservations,
    },
};
use holdfast_types::{Epoch, HistoryId, Lsn, StripeId};
use holdfast_wal::EntryId;
use holdfast_wire::Refusal;

/// A control operation that is not yet durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ControlOp {
    pub(crate) tag: Tag,
    pub(crate) replica_no: ReplicaNo,
    /// The volume id, for replying after the replica has been removed.
    pub(crate) id: StripeId,
    pub(crate) what: ControlKind,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlKind {
    Promise(Epoch),
    Floor(Epoch),
    Truncate(Epoch, Lsn),
    History(Epoch, HistoryId),
    Create,
    Delete,
}

impl ControlOp {
    /// Returns the WAL metadata for this operation, or `None` if it is no longer valid.
    pub(crate) fn meta(&self, replicas: &ReplicaTable) -> Option<EntryMeta> {
        let replica = replicas.get(self.replica_no)?;
        let body = match self.what {
            ControlKind::Promise(epoch) | ControlKind::Floor(epoch) => EntryBody::Promise { epoch },
            ControlKind::Truncate(epoch, last) => {
                replica.log.accept_truncate(epoch, last).ok()?;
                EntryBody::Truncate { epoch, last }
            }
            ControlKind::History(epoch, history) => EntryBody::History { epoch, history },
            ControlKind::Create => EntryBody::Create {
                stripe: replica.stripe,
                history: replica.history,
                blocks: replica.log.blocks(),
                encrypted: replica.encrypted,
            },
            ControlKind::Delete => EntryBody::Delete { stripe: replica.stripe },
        };
        Some(EntryMeta::new(replica.id, body))
    }

    /// Updates the in-memory state at the moment the operation's entry is appended to the WAL,
    /// which keeps it ordered with the records.
    pub(crate) fn logged(
        &self,
        entry: EntryId,
        replicas: &mut ReplicaTable,
        space: &mut SlotReservations,
    ) {
        match self.what {
            ControlKind::Promise(_)
            | ControlKind::Floor(_)
            | ControlKind::History(..)
            | ControlKind::Create => {}
            ControlKind::Truncate(_, last) => {
                replicas.truncate_log(self.replica_no, last, entry, space)
            }
            ControlKind::Delete => {
                if let Some(replica) = replicas.get_mut(self.replica_no) {
                    replica.deleted = Some(entry);
                }
            }
        }
    }

    /// Returns the reply to an operation that was superseded before it was logged.
    pub(crate) fn superseded_reply(
        &self,
        replicas: &ReplicaTable,
        health: &DiskStoreHealth,
    ) -> Event {
        let refusal = match (replicas.get(self.replica_no), self.what) {
            (Some(replica), ControlKind::Truncate(epoch, last)) => {
                replica.log.accept_truncate(epoch, last).err().unwrap_or(Refusal::Unknown)
            }
            _ => Refusal::Unknown,
        };
        self.refused(refusal, health)
    }

    /// Returns the reply to an operation that will never become durable.
    pub(crate) fn refused(&self, refusal: Refusal, health: &DiskStoreHealth) -> Event {
        let tag = self.tag;
        match self.what {
            ControlKind::Promise(_) => Event::Promised { tag, result: Err(refusal) },
            ControlKind::Truncate(..) => Event::Truncated { tag, result: Err(refusal) },
            ControlKind::Floor(_)
            | ControlKind::History(..)
            | ControlKind::Create
            | ControlKind::Delete => {
                let error = match health.failure() {
                    Some(error) => error.clone().into(),
                    None => StoreError::NoVolume(self.id),
                };
                Event::VolumeChanged { tag, result: Err(error) }
            }
        }
    }
}
