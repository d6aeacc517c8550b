//! The final phase of the scrub scenario. After the clients have left, blocks are corrupted on disk
//! and each volume gets *one* scrub. Nothing else can find the corruption, and the final check of
//! the replicas tolerates none.

use super::{
    VolumeFacts, World,
    machine::Machine,
    params::{MS, SECOND},
};
use crate::{
    invariants::{Violation, liveness},
    model::WriteId,
};
use holdfast_engine::scrub::HOLD_MS;
use holdfast_types::{BLOCK_BYTES, block_crc};
use std::{collections::BTreeSet, ops::Range};

/// The time limit for a scrub in the absence of faults.
const SCRUB_NS: u64 = 120 * SECOND;
/// The time limit for unreleased holds to expire and for all records to be applied.
const APPLIED_NS: u64 = HOLD_MS * MS + 15 * SECOND;
/// The number of corrupted ranges per replica, and their lengths. Some cover whole slots.
const STRETCHES: Range<u64> = 0..4;
const STRETCH_BLOCKS: Range<u64> = 1..40;
/// For how long one node does not answer the scrub.
const UNRESPONSIVE_NS: Range<u64> = 0..6 * SECOND;

impl World {
    /// Corrupts blocks after the clients have left, and gives each volume one scrub to repair them.
    pub(super) fn rot_and_scrub(&mut self) -> Result<(), Violation> {
        self.scrub_once(Vec::new())?;
        // Inject nothing if earlier damage may have used up the redundancy, or on a raw device,
        // where a flip could hit the log.
        let volumes = 0..self.volumes.len();
        if self.params.disk.device
            || self.machines.iter().any(Machine::has_damage)
            || volumes.clone().any(|index| self.is_unrecoverable(index))
        {
            return Ok(());
        }
        self.apply_all()?;
        self.rot();
        let node = self.scrubs.rng.within(0..self.machines.len() as u64) as usize;
        self.scrubs.unresponsive =
            Some((node, self.now_ns() + self.scrubs.rng.within(UNRESPONSIVE_NS)));
        self.scrub_once(volumes.collect())?;
        self.apply_all()
    }

    /// Stops scrubbing all other volumes, and waits for one scrub of each of `volumes`.
    fn scrub_once(&mut self, volumes: Vec<usize>) -> Result<(), Violation> {
        self.scrubs.wanted = Some(volumes);
        let over = self.run_until(self.now_ns() + SCRUB_NS, |world| world.scrubs.are_over())?;
        over.then_some(()).ok_or_else(|| liveness::overdue("a scrub does not end"))
    }

    fn apply_all(&mut self) -> Result<(), Violation> {
        let applied = |world: &mut Self| {
            world.volumes.iter().all(|volume| {
                let mut replicas = volume.replicas.iter().filter_map(|((node, _), replica)| {
                    world.machines[*node].process.as_ref()?.replica(volume.id, *replica)
                });
                replicas.all(|(_, held)| held.applied_lsn == volume.reference_log.committed().lsn)
            })
        };
        let done = self.run_until(self.now_ns() + APPLIED_NS, applied)?;
        done.then_some(())
            .ok_or_else(|| liveness::overdue("a replica applies nothing after a scrub"))
    }

    /// Flips a bit in stretches of blocks, in heads and in snapshots. Clones share blocks, so each
    /// block number stays intact on one replica of every volume.
    fn rot(&mut self) {
        let rng = &mut self.scrubs.rng;
        let copies = self.volumes.iter().map(|volume| volume.replicas.len()).min().unwrap_or(0);
        let blocks = self.volumes.iter().map(|it| it.reference_log.blocks().len()).max();
        let mut good = vec![copies; blocks.unwrap_or(0)];
        let sites: BTreeSet<_> = self.volumes.iter().flat_map(|it| it.replicas.keys()).collect();
        for site @ (node, at) in sites {
            let mut bad = BTreeSet::new();
            for _ in 0..rng.within(STRETCHES) {
                let first = rng.within(0..good.len() as u64);
                bad.extend(first as usize..(first + rng.within(STRETCH_BLOCKS)) as usize);
            }
            bad.retain(|block| good.get(*block).is_some_and(|copies| *copies > 1));
            bad.iter().for_each(|block| good[*block] -= 1);
            let disk = &mut self.machines[*node].drives[*at].disk;
            for page in 0..disk.file_bytes("data") / BLOCK_BYTES as u64 {
                let Some(bytes) = disk.content("data", page) else { continue };
                let crc = block_crc(&bytes);
                let is_bad = |volume: &VolumeFacts| {
                    let encrypted =
                        volume.secrets.as_ref().and_then(|secrets| secrets.named_by(crc));
                    let (block, digest) = encrypted.unwrap_or((WriteId::named_in(&bytes).1, crc));
                    let (block, log) = (block.get() as usize, &volume.reference_log);
                    let mut images =
                        log.live_snapshots().map(|(_, it)| &*it.image).chain([log.head()]);
                    bad.contains(&block)
                        && images.any(|it| it.blocks.get(block) == Some(&Some(digest)))
                };
                if self.volumes.iter().filter(|it| it.replicas.contains_key(site)).any(is_bad) {
                    disk.flip_bit("data", page, rng.within(0..8 * BLOCK_BYTES as u64) as usize);
                    self.counters.blocks_rotted += 1;
                }
            }
        }
    }
}
