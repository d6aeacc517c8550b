//! Handles a replica with a damaged map page.
//!
//! Reads of the blocks that the page mapped fail, and are served by other replicas. The page cannot
//! be repaired, because it was the only record of where those blocks are. The replica is therefore
//! abandoned and rebuilt in full as soon as a write must be applied there, including a write that
//! repairs an unreadable block.
//!
//! The replica is then durably marked as suspect, and engines remove it from the replica set as
//! they do after WAL damage. Unlike such a replica, it is never reset. An empty page replaces the
//! damaged one, so that the WAL keeps working for the disk's other replicas until this one is
//! deleted.

use crate::disk_store::{Event, control::ControlHandler};
use holdfast_types::{SlotNo, StripeId};
use holdfast_wire::Refusal;

impl ControlHandler<'_> {
    /// Abandons the replica because a write must be applied under its damaged page.
    pub(crate) fn lose_map(&mut self, id: StripeId, slot: SlotNo) {
        self.give_up(id);
        self.storage.store.blank_leaf(id, slot);
    }

    /// Abandons the replica, so that it is rebuilt in full.
    pub(crate) fn give_up(&mut self, id: StripeId) {
        let replica =
            self.replicas.number(id).and_then(|replica_no| self.replicas.get_mut(replica_no));
        let Some(replica) = replica.filter(|replica| !replica.map_lost) else { return };
        (replica.suspect, replica.map_lost) = (true, true);
        let session = replica.log.stream().map(|stream| stream.session);
        // Schedule a checkpoint to persist both flags.
        self.clock.note_activity();
        self.controls.replica_labels.changed(self.clock.now_ms());
        if let Some(session) = session {
            let refusal = Refusal::Suspect;
            self.out.emit(Event::Refused { stripe: id, session, refusal });
        }
    }
}
