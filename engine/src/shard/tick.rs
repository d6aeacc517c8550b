//! The shard's periodic work, which runs a few times a second.

use super::{Outlet, ShardCore};

/// The number of ticks between checks of idle volumes.
const TICKS_PER_SWEEP: u32 = 10;

impl ShardCore {
    /// Ticks every disk store, schedules the volumes that may have time-driven work, and closes the
    /// streams whose node is silent or whose fence has timed out. Call it a few times a second.
    /// Returns whether idle volumes were checked too.
    pub fn tick(&mut self, now_ms: u64, outlet: &mut impl Outlet) -> bool {
        self.server.tick(now_ms);
        for (place, shelf) in self.places.iter_mut() {
            shelf.set_room(outlet.room(place));
            shelf.tick(now_ms);
            self.server.review(shelf, now_ms);
        }
        // Checking thousands of idle volumes at every tick costs too much. When a node is silent,
        // though, their streams to it must close together with the others.
        let swept = self.ticks.is_multiple_of(TICKS_PER_SWEEP) || self.misses_a_node(now_ms);
        self.ticks = self.ticks.wrapping_add(1);
        for seat in self.seats.iter() {
            if !swept && seat.desk.rests() {
                continue;
            }
            for (member, node, stream) in seat.streams() {
                let why = match self.is_silent(node, stream.opened_ms(), now_ms) {
                    true => Some(format!(
                        "the replica's node has not responded for {} ms",
                        self.silent_ms()
                    )),
                    false => stream.defect(now_ms),
                };
                if let Some(why) = why {
                    outlet.cut(seat.desk.seat(), member, why);
                }
            }
            seat.list_if_due();
        }
        self.touch();
        swept
    }

    /// Returns whether any node from which this one renews leases is silent.
    fn misses_a_node(&self, now_ms: u64) -> bool {
        self.leases.nodes().any(|node| self.is_silent(node, 0, now_ms))
    }
}
