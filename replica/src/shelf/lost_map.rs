//! A replica with a damaged page in its map.
//!
//! What lies under the page is answered with an error, and is read from other replicas. Nothing can mend
//! the page: only it knew which slots hold what. So the replica is *given up* as soon as a write has to go there,
//! and made anew as a whole; that write may be the one that mends a block which could not be read.
//!
//! From then on it is suspect, durably, and says so to engines: they have it leave the set, as one whose log
//! is damaged. But it never starts over. An empty page is in the place of the damaged one, so that the log
//! goes on for the disk's other replicas until this one is deleted.

use super::{Event, control::Controller};
use holdfast_types::{SlotNo, VolumeId};
use holdfast_wire::Refusal;

impl Controller<'_> {
    /// A write has to go under the damaged page.
    pub(super) fn lose_map(&mut self, id: VolumeId, slot: SlotNo) {
        self.give_up(id);
        self.storage.store.blank_leaf(id, slot);
    }

    fn give_up(&mut self, id: VolumeId) {
        let volume = self.replicas.number(id).and_then(|at| self.replicas.get_mut(at));
        let Some(volume) = volume.filter(|volume| !volume.map_lost) else { return };
        (volume.suspect, volume.map_lost) = (true, true);
        let session = volume.log.stream().map(|stream| stream.session);
        // The next checkpoint says so.
        self.clock.note_activity();
        self.controls.memos.changed(self.clock.now_ms());
        if let Some(session) = session {
            let refusal = Refusal::Suspect;
            self.out.say(Event::Refused { volume: id, session, refusal });
        }
    }
}
