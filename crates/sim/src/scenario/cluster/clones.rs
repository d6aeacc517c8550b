//! Clones of snapshots. A writable clone becomes an ordinary volume with a client, so it meets
//! every fault and is moved like any other. A read-only clone is compared with its origin and
//! deleted, and so is a writable one whose replicas were not all created in time.

use super::{
    SimEvent, VolumeFacts, World,
    drive::ReplicaLocation,
    machine::Process,
    params::MS,
    snapshot_checks::Comparison,
    snapshots::{Awaited, FollowUp},
};
use crate::{
    model::{ModelSnapshot, ReferenceLog},
    rng::SimRng,
};
use holdfast_meta::{Command, ReplicaMember};
use holdfast_replica::NewVolume;
use holdfast_types::{BLOCK_BYTES, Epoch, HistoryId, ReplicaId, SlotNo, SnapshotId, StripeId};
use std::collections::BTreeMap;

/// The time after which a clone that is not in service is abandoned.
const CLONE_NS: u64 = 400 * MS;
/// The most blocks by which a clone is larger than its origin.
const GROWTH_BLOCKS: u64 = 40;

/// A clone whose first replicas are being created.
pub(super) struct PendingClone {
    pub(super) origin: SnapshotId,
    /// The index of the origin snapshot's volume.
    source: usize,
    snapshot: ModelSnapshot,
    id: StripeId,
    history: HistoryId,
    blocks: u64,
    read_only: bool,
    replicas: BTreeMap<ReplicaLocation, ReplicaId>,
    created: usize,
}

impl World {
    /// Creates a clone's replicas beside those of the volume `source`.
    pub(super) fn begin_clone(
        &mut self,
        source: usize,
        origin: SnapshotId,
        rng: &mut SimRng,
    ) -> Option<()> {
        let volume = &self.volumes[source];
        let snapshot = volume.reference_log.snapshot(origin)?.clone();
        let by_node: BTreeMap<usize, usize> = volume.replicas.keys().copied().collect();
        let mut id = |kind| u128::from(rng.bits()) << 64 | kind;
        let replicas = by_node.into_iter().take(self.params.replicas);
        let replicas: BTreeMap<_, _> =
            replicas.map(|at| (at, ReplicaId::from_u128(id(5)))).collect();
        let (id, history) = (StripeId::from_u128(id(3)), HistoryId::from_u128(id(4)));
        let clones = self.volumes.len() - self.params.volumes;
        // The second clone is usually made from the first one.
        let is_wanted = clones == 0 || volume.origin.is_some() || rng.percent(10);
        let read_only = clones >= self.params.snapshots?.clones || !is_wanted;
        if self.operator.clone.is_some() || read_only && rng.percent(60) {
            return None;
        }
        let growth = if rng.percent(30) { rng.within(0..GROWTH_BLOCKS) } else { 0 };
        let blocks = snapshot.image.blocks.len() as u64 + growth;
        self.trace.note(&[131, blocks], || {
            format!("operator: clones {origin} as {id} with {blocks} blocks, read-only {read_only}")
        });
        let encrypted = self.params.encrypted.is_some();
        for (site, replica) in &replicas {
            let new = NewVolume { stripe: id, replica: *replica, history, blocks, encrypted };
            let shard = self.shard_at(*site);
            if let Some(Ok(tag)) = shard.map(|(core, disk)| {
                core.call(disk, |core| core.create_clone(disk, &new, origin, read_only, [].into()))
            }) {
                self.operator.awaited.insert(self.call_id(site.0, tag), Awaited::Clone(id, *site));
            }
        }
        self.operator.clone = Some(PendingClone {
            origin,
            source,
            snapshot,
            id,
            history,
            blocks,
            read_only,
            replicas,
            created: 0,
        });
        self.sched.after(CLONE_NS, SimEvent::Snapshot(FollowUp::EndClone(id)));
        Some(())
    }

    /// Handles the result of creating one replica.
    pub(super) fn clone_created(&mut self, id: StripeId, site: ReplicaLocation, exists: bool) {
        let Some(clone) = self.operator.clone.as_mut().filter(|it| exists && it.id == id) else {
            return;
        };
        clone.created += 1;
        if clone.read_only {
            self.follow_up_later(FollowUp::ReadSnapshotView(id, site));
        } else if clone.created == clone.replicas.len() {
            self.follow_up_later(FollowUp::EndClone(id));
        }
    }

    /// Starts comparing a replica of a read-only clone with its origin.
    pub(super) fn read_snapshot_view(&mut self, id: StripeId, site: ReplicaLocation) -> Option<()> {
        let clone = self.operator.clone.as_ref().filter(|it| it.id == id)?;
        let ModelSnapshot { lsn, image, .. } = clone.snapshot.clone();
        let (core, disk) = self.shard_at(site)?;
        let tag = core
            .call(disk, |core| core.digest(disk, id, lsn, SlotNo::new(0), image.slots()))
            .ok()?;
        let what = format!("the read-only clone {id} on node {}", site.0);
        let awaited = Awaited::Comparison(site, what, Comparison::SnapshotView(image));
        self.operator.awaited.insert(self.call_id(site.0, tag), awaited);
        Some(())
    }

    pub(super) fn end_clone(&mut self, id: StripeId, rng: &mut SimRng) {
        if let Some(clone) = self.operator.clone.take_if(|it| it.id == id)
            && self.put_into_service(&clone, rng).is_none()
        {
            self.operator.abandoned.insert(id);
        }
    }

    fn put_into_service(&mut self, clone: &PendingClone, rng: &mut SimRng) -> Option<()> {
        let (stripe, index) = (clone.id, self.volumes.len());
        if clone.read_only || clone.created < self.params.replicas || !self.in_fault_phase {
            return None;
        }
        let member = |(site, replica): (&ReplicaLocation, &ReplicaId)| {
            let machine = &self.machines[site.0];
            let (disk, held) = machine.process.as_ref()?.replica(stripe, *replica)?;
            let member = ReplicaMember { replica: *replica, node: machine.id, disk, ready: false };
            (!held.suspect).then_some(member)
        };
        let source = self.metadata.catalogue().stripe(self.volumes[clone.source].id)?;
        let create = Command::create(holdfast_meta::NewVolume {
            id: stripe.volume(),
            name: format!("volume{index}").parse().ok()?,
            size_bytes: clone.blocks * BLOCK_BYTES as u64,
            logical_block_bytes: source.volume.logical_block_bytes,
            history: clone.history,
            members: clone.replicas.iter().map(member).collect::<Option<_>>()?,
            replicas: self.params.replicas as u8,
            min_replicas: self.params.min_replicas,
        });
        self.command(&create).then_some(())?;
        // Mark the replicas as ready, so that no node creates them empty. Then consume the first
        // epoch, which belongs to the inherited records.
        for replica in clone.replicas.values().copied() {
            self.command(&Command::ReplicaReady { stripe, replica });
        }
        let home = self.any_node(rng);
        let node = self.machines[home].id;
        let attached = self.command(&Command::attach(stripe.volume(), node));
        let granted = self.command(&Command::GrantEpoch {
            volume: stripe.volume(),
            node,
            expected: Epoch::ZERO,
        });
        assert!(attached && granted, "a new volume can be attached");

        let log = ReferenceLog::of_clone(&clone.snapshot, clone.blocks);
        let source = &self.volumes[clone.source];
        self.counters.clones += 1;
        self.counters.clones_of_clones += u64::from(source.origin.is_some());
        let facts = VolumeFacts {
            secrets: source
                .secrets
                .as_ref()
                .map(|it| it.for_clone(stripe, SimRng::new(rng.bits()))),
            origin: Some(clone.origin),
            ..VolumeFacts::new(stripe, log, clone.replicas.clone(), home)
        };
        self.volumes.push(facts);
        self.replace_history(index);
        self.move_client(self.volumes.len() - self.params.volumes, index);
        if self.scrubs.enabled {
            self.sched.after(MS, SimEvent::Scrub(index));
        }
        Some(())
    }

    /// Deletes a node's replicas of abandoned clones, and releases origins that no longer exist.
    pub(super) fn clean_up_clones(&mut self, node: usize, process: &mut Process) {
        if self.params.snapshots.is_none() {
            return;
        }
        let (mut replicas, mut origins) = (Vec::new(), Vec::new());
        for (_, disk_store) in process.core.disk_stores().filter(|(_, it)| it.failure().is_none()) {
            let disk = disk_store.disk_id();
            let abandoned = self.operator.abandoned.iter();
            replicas
                .extend(abandoned.filter_map(|id| Some((disk, disk_store.volume_report(*id)?))));
            origins.extend(disk_store.origins().into_iter().map(|origin| (disk, origin)));
        }
        for stripe in process.core.first().unfloored() {
            if self.operator.abandoned.contains(&stripe) {
                process.core.first().forget_leases(stripe);
            }
        }
        let now_ms = self.time_at(node).boot_ms;
        for (disk, held) in replicas {
            // A later tick retries.
            let _ = match held.suspect {
                true => process.core.of_disk(disk).abandon_replica(disk, held.stripe, held.replica),
                false => process.core.of_disk(disk).delete_replica(disk, held.stripe, now_ms),
            };
        }
        for (disk, origin) in origins {
            let mut known = self.volumes.iter().filter_map(|it| it.reference_log.snapshot(origin));
            if known.all(|snapshot| snapshot.deleted.is_some()) {
                self.counters.origins_released += 1;
                process.core.of_disk(disk).release_origin(disk, origin);
            }
        }
    }
}
