//! The shard's periodic work, which runs a few times a second.

use super::{ShardCore, ShardIo, attached_volume::AttachedVolume};

/// The number of ticks between checks of idle volumes.
const TICKS_PER_SWEEP: u32 = 10;
/// After a longer gap between ticks, the shard's thread did not run, and has missed lease renewals.
const TICK_GAP_MS_MAX: u64 = 500;

/// Detects the shard's own pauses. Other nodes' timeouts restart after one, because the shard has
/// neither asked them anything nor read their answers.
#[derive(Default)]
pub(super) struct Pauses {
    ticked_ms: Option<u64>,
    resumed_ms: u64,
}

impl Pauses {
    fn tick(&mut self, now_ms: u64) {
        if self.ticked_ms.replace(now_ms).is_some_and(|before| now_ms > before + TICK_GAP_MS_MAX) {
            self.resumed_ms = now_ms;
        }
    }
}

impl ShardCore {
    /// Ticks every disk store, schedules the volumes that may have time-driven work, and closes the
    /// streams whose node is silent or whose fence has timed out. Call it a few times a second.
    pub fn tick(&mut self, now_ms: u64, io: &mut impl ShardIo) {
        self.pauses.tick(now_ms);
        self.server.tick(now_ms);
        for (disk_index, disk_store) in self.disks.iter_mut() {
            disk_store.set_free_space(io.free_space(disk_index));
            disk_store.tick(now_ms);
            self.server.review(disk_store, now_ms);
        }
        // Check idle volumes only every `TICKS_PER_SWEEP` ticks, because there may be thousands.
        // While a node is silent, check them at every tick, so that all streams to it close
        // together.
        let swept = self.ticks.is_multiple_of(TICKS_PER_SWEEP) || self.has_silent_node(now_ms);
        self.ticks = self.ticks.wrapping_add(1);
        let check = |attached_volume| self.check_volume(attached_volume, now_ms, io);
        match swept {
            true => self.attached_volumes.iter().for_each(check),
            false => self.attached_volumes.active().for_each(check),
        }
        self.attached_volumes.prune_active();
        self.touch();
    }

    fn check_volume(&self, volume: &AttachedVolume, now_ms: u64, io: &mut impl ShardIo) {
        for (member, node, stream) in volume.streams() {
            let since_ms = stream.opened_ms().max(self.pauses.resumed_ms);
            let why = match self.is_silent(node, since_ms, now_ms) {
                true => Some(format!(
                    "the replica's node has not responded for {} ms",
                    self.silent_ms()
                )),
                false => stream.fence_timeout(since_ms, now_ms),
            };
            if let Some(why) = why {
                io.close_member_stream(volume.request_queue.attached_volume(), member, why);
            }
        }
        volume.schedule_if_due();
    }

    /// Returns whether any node from which this one renews leases is silent.
    fn has_silent_node(&self, now_ms: u64) -> bool {
        self.leases.nodes().any(|node| self.is_silent(node, 0, now_ms))
    }
}
