//! Credit-based flow control. A member reports its free slots and WAL bytes as of the last record
//! that it received. The engine subtracts the cost of the records sequenced since, so a delayed
//! report cannot promise the same space twice.
//!
//! Costs are cumulative over the engine's log. A member's `limit` is the cumulative cost that it
//! can accept, so its remaining space is one subtraction.

use super::{MemberId, Members, window::LogWindow};
use holdfast_types::Lsn;
use holdfast_wire::Credits;

impl Members {
    /// Records a member's credits. Returns `true` if its WAL limit increased.
    #[must_use]
    pub(super) fn credits(
        &mut self,
        id: MemberId,
        as_of: Lsn,
        credits: Credits,
        window: &LogWindow,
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
        // Ignore the slots of a remote member with an unanswered reservation. Its report may
        // predate the reservation and still include the slots that it takes.
        if member.is_local() || member.reserving == 0 {
            member.limit.slots = limit.slots;
        }
        makes_room
    }
}
