//! What members can take. A member says what it has room for beyond the records
//! that it had received; the engine takes off what it sequenced since, so that an
//! answer that was long on its way promises nothing twice.
//!
//! Costs are counted from the beginning of the log: a member's `limit` is where that
//! count may get to, and what is left is one subtraction.

use super::{MemberId, Members, window::Window};
use holdfast_types::Lsn;
use holdfast_wire::Credits;

impl Members {
    /// Notes what a member says; `true` if that makes room in its log.
    #[must_use]
    pub(super) fn credits(
        &mut self,
        id: MemberId,
        as_of: Lsn,
        credits: Credits,
        window: &Window,
    ) -> bool {
        let Some(member) = self.get_mut(id) else { return false };
        if !member.is_reachable() {
            return false;
        }
        let spent = window.spent_at(as_of.min(member.sent()));
        let limit = spent.plus(credits);
        let makes_room = member.limit.wal_bytes < limit.wal_bytes;
        member.limit.wal_bytes = limit.wal_bytes;
        member.has_limit = true;
        // What another process said before it read of a reservation still has the slots
        // in it that the reservation takes.
        if member.is_local() || member.reserving == 0 {
            member.limit.slots = limit.slots;
        }
        makes_room
    }
}
