//! Compares snapshots with the committed state (I14), and checks that their space is freed exactly
//! once (I15). Both happen during fault injection, and again at the end of a run.

use super::{
    World,
    drive::ReplicaLocation,
    packet::ByteRange,
    quiescence::digest,
    snapshots::{Awaited, pick},
};
use crate::{
    disk::{Faults, SimDisk},
    invariants::{
        Violation, i6_reads_are_linearizable, i14_snapshots_are_exact as i14,
        i15_space_is_freed_once as i15, liveness,
    },
    model::{Image, SnapshotChange},
    rng::SimRng,
    scenario::disk_store::{await_volume, pump},
};
use holdfast_io::Disk;
use holdfast_replica::{DiskStore, Event, ReadError, Tag, VolumeReport, inspect::inspect};
use holdfast_types::{BLOCK_BYTES, Lsn, SlotNo, SnapshotId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotRequest};
use std::rc::Rc;

/// The time after which no catch-up keeps a deleted snapshot from being merged.
const PINS_EXPIRED_MS: u64 = 60_000;

/// The expected result of a request to a replica.
pub(super) enum Comparison {
    Snapshot(Rc<Image>),
    SnapshotView(Rc<Image>),
    Changes {
        base: Rc<Image>,
        target: Rc<Image>,
    },
    /// Any value will do. The request races with deletions and merges.
    Usage,
}

impl World {
    /// Counts newly committed snapshot records, and tells the clients' history about reverts.
    pub(super) fn watch_snapshot_records(
        &mut self,
        index: usize,
        changes: Vec<SnapshotChange>,
    ) -> Result<(), Violation> {
        for change in changes {
            let volume = &self.volumes[index];
            let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
            let mut pulls = processes.flat_map(|process| process.core.pulls());
            let counters = &mut self.counters;
            counters.snapshot_records_in_catch_up +=
                u64::from(pulls.any(|it| it.stripe == volume.id));
            drop(pulls);
            match change {
                SnapshotChange::Created => {
                    counters.snapshots += 1;
                    counters.snapshots_encrypted += u64::from(volume.secrets.is_some());
                }
                SnapshotChange::Deleted { id, was_revert_target } => {
                    counters.snapshots_deleted += 1;
                    counters.revert_targets_deleted += u64::from(was_revert_target);
                    let is_origin = self.volumes.iter().any(|clone| clone.origin == Some(id));
                    counters.origins_deleted += u64::from(is_origin);
                }
                SnapshotChange::Reverted { is_forward } => {
                    counters.reverts += 1;
                    counters.reverts_forward += u64::from(is_forward);
                    i6_reads_are_linearizable::check_history(volume.id, &volume.clients)?;
                    self.replace_history(index);
                }
                SnapshotChange::Illegal(what) => return Err(i14::violated(what)),
            }
        }
        Ok(())
    }

    /// Makes the committed content the value that clients must read from now on.
    pub(super) fn replace_history(&mut self, index: usize) {
        let (moment, zeroing) = (self.next_moment(), self.next_write());
        self.moment += 2;
        let volume = &mut self.volumes[index];
        let Some(known) = self.metadata.catalogue().stripe(volume.id) else { return };
        let writes = &volume.reference_log.head().writes;
        let all = ByteRange { offset: 0, len: (writes.len() * BLOCK_BYTES) as u64 };
        let content = all
            .locations(known.volume.logical_block_bytes.into())
            .map(|at| (at, writes[at.block.get() as usize][usize::from(at.sector.unwrap_or(0))]));
        volume.clients.replace(moment, zeroing, content);
    }

    /// Checks the list of a replica's snapshots.
    pub(super) fn watch_listed_snapshots(
        &self,
        index: usize,
        site: ReplicaLocation,
        report: &VolumeReport,
        disk_store: &DiskStore,
    ) -> Result<(), Violation> {
        let volume = &self.volumes[index];
        let is_member = volume.replicas.get(&site) == Some(&report.replica);
        if self.params.snapshots.is_none() || !is_member || report.map_lost {
            return Ok(());
        }
        i14::check_listed(site.0, &volume.reference_log, report, &disk_store.snapshots(volume.id))
    }

    /// Has every running replica read a snapshot, and one of them list its changes and its usage.
    pub(super) fn compare_snapshot(
        &mut self,
        index: usize,
        id: SnapshotId,
        rng: &mut SimRng,
    ) -> Option<()> {
        let (stripe, log) = (self.volumes[index].id, &self.volumes[index].reference_log);
        let target = log.snapshot(id)?.image.clone();
        let base = pick(log.live_snapshots(), rng).filter(|(other, _)| *other != id);
        let (base_id, base) = base.map(|(id, it)| (id, it.image.clone())).unzip();
        let sites: Vec<_> = self.volumes[index].replicas.keys().copied().collect();
        let what = |site: ReplicaLocation| format!("{id} of {stripe} on node {}", site.0);
        let from = SlotNo::new(0);
        for site in sites.iter().copied() {
            let Some((core, disk)) = self.shard_at(site) else { continue };
            if let Ok(tag) = core.call(disk, |core| {
                core.digest_snapshot(disk, stripe, (id, Lsn::ZERO), from, target.slots())
            }) {
                let awaited =
                    Awaited::Comparison(site, what(site), Comparison::Snapshot(target.clone()));
                self.operator.awaited.insert(self.call_id(site.0, tag), awaited);
            }
        }
        let site = pick(sites, rng)?;
        let changes = || Comparison::Changes {
            base: base.clone().unwrap_or_default(),
            target: target.clone(),
        };
        let slots = (0..target.slots()).map(SlotNo::new).collect();
        let blocks = base_id
            .map(|base| (SnapshotRequest::ChangedBlocks { base, target: id, slots }, changes()));
        let requests = [
            (SnapshotRequest::Changes { base: base_id, target: id, from }, changes()),
            (SnapshotRequest::Usage { snapshot: id }, Comparison::Usage),
        ];
        for (request, comparison) in requests.into_iter().chain(blocks) {
            let (core, disk) = self.shard_at(site)?;
            let tag = core.call(disk, |core| core.snapshot_request(disk, stripe, request)).ok()?;
            let what = format!("{}, since {base_id:?}", what(site));
            let awaited = Awaited::Comparison(site, what, comparison);
            self.operator.awaited.insert(self.call_id(site.0, tag), awaited);
        }
        Some(())
    }

    /// Checks a replica's answer. It may refuse, because the list of its snapshots is checked
    /// anyway.
    pub(super) fn check_comparison(
        &mut self,
        site: ReplicaLocation,
        what: &str,
        comparison: &Comparison,
        event: Event,
    ) -> Result<(), Violation> {
        match (comparison, event) {
            (Comparison::Snapshot(image), Event::Digest { result: Ok(found), .. }) => {
                self.counters.snapshots_compared += 1;
                i14::check_content(what, image, &found)
            }
            (Comparison::SnapshotView(image), Event::Digest { result: Ok(found), .. }) => {
                self.counters.snapshot_views_compared += 1;
                i14::check_content(what, image, &found)
            }
            (
                Comparison::Changes { base, target },
                Event::Snapshot { result: Ok(SnapshotReply::Changes { runs, next }), .. },
            ) => {
                self.counters.changes_compared += 1;
                i14::check_changes(what, (base, target), &runs, next)
            }
            (
                Comparison::Changes { base, target },
                Event::Snapshot { result: Ok(SnapshotReply::ChangedBlocks(masks)), .. },
            ) => i14::check_changed_blocks(what, (base, target), &masks),
            (Comparison::Usage, Event::Snapshot { result: Ok(SnapshotReply::Usage(_)), .. }) => {
                Ok(())
            }
            (
                _,
                Event::Digest { result: Err(error), .. }
                | Event::Snapshot { result: Err(error), .. },
            ) => match error {
                ReadError::Refused(_) | ReadError::Disk(_) => Ok(()),
                _ if self.drive_at(site).has_damage() => Ok(()),
                _ => Err(i14::violated(format!("{what} cannot be read: {error}"))),
            },
            (_, event) => Err(i14::violated(format!("{what} is answered by {event:?}"))),
        }
    }

    /// Compares every snapshot of a replica that has all committed records.
    pub(super) fn check_stored_snapshots(
        &mut self,
        index: usize,
        (what, excused): (&str, bool),
        disk_store: &mut DiskStore,
        disk: &mut SimDisk,
    ) -> Result<(), Violation> {
        let volume = &self.volumes[index];
        for (id, snapshot) in volume.reference_log.live_snapshots() {
            let (from, slots) = (SlotNo::new(0), snapshot.image.slots());
            let found = digest(disk_store, disk, |disk_store, tag| {
                disk_store.digest_snapshot(tag, volume.id, id, Lsn::ZERO, from, slots);
            })?;
            let what = format!("{id} of {what}");
            match found {
                Ok(found) => i14::check_content(&what, &snapshot.image, &found)?,
                Err(_) if excused => continue,
                Err(error @ ReadError::Corrupt { .. }) if self.counters.blocks_rotted > 0 => {
                    return Err(liveness::overdue(&format!("{what}, after a scrub: {error}")));
                }
                Err(error) => return Err(i14::violated(format!("{what} cannot be read: {error}"))),
            }
            self.counters.snapshots_compared += 1;
        }
        Ok(())
    }

    /// Checks the last checkpoint of a disk that a process has just opened.
    pub(super) fn check_reachability_after_crash(
        &mut self,
        site: ReplicaLocation,
    ) -> Result<(), Violation> {
        let drive = self.drive_at(site);
        if self.params.snapshots.is_none() || drive.has_damage() {
            return Ok(());
        }
        let mut copy = drive.disk.killed(0);
        copy.set_faults(Faults::NONE);
        self.counters.reachability_checks += 1;
        let what = format!("node {}, after a crash", site.0);
        i15::check_reachability(&what, inspect(&mut copy, false).map(|it| it.store)).map(drop)
    }

    /// Checks a drained disk. It then deletes the replicas one at a time, and checks the disk after
    /// each, so that no space may remain in use at the end.
    pub(super) fn check_space_at_end(
        &mut self,
        node: usize,
        disk_store: &mut DiskStore,
        disk: &mut SimDisk,
    ) -> Result<(), Violation> {
        // Skip data verification after bit rot, because a scrub does not repair blocks that only a
        // hidden map references.
        let mut deep = self.counters.blocks_rotted == 0;
        let mut what = format!("node {node}, drained");
        disk_store.tick(self.time_at(node).boot_ms + PINS_EXPIRED_MS);
        loop {
            // The collector looks for its next map in the turn after a checkpoint, so wait for two
            // consecutive drained turns.
            let mut was_drained = false;
            pump(disk_store, disk, "a drained disk store", |disk_store, disk, _| {
                let is_drained = disk_store.is_drained() && disk.in_flight() == 0;
                std::mem::replace(&mut was_drained, is_drained) && is_drained
            })?;
            let found = i15::check_reachability(&what, inspect(disk, deep).map(|it| it.store))?;
            let replicas = disk_store.volumes();
            if replicas.iter().any(|it| it.suspect || it.fetched_lsn > it.applied_lsn) {
                return Ok(());
            }
            i15::check_nothing_is_left(&what, &found)?;
            let Some(next) = pick(replicas, &mut self.operator.rng) else { return Ok(()) };
            (deep, what) = (false, format!("node {node}, after deleting {}", next.stripe));
            disk_store.delete_volume(Tag(1), next.stripe);
            await_volume(disk_store, disk)?;
            disk_store.drain();
        }
    }
}
