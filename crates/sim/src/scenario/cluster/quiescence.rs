//! The main loop of a cluster run: the fault phase, and the checks that follow it.

use super::{
    SimEvent, World,
    drive::ReplicaLocation,
    lifecycle::ProcessEnd,
    machine::{Machine, MachineState},
    params::{MS, SECOND},
};
use crate::{
    counters::Counts,
    disk::{Faults, SimDisk},
    invariants::{
        Violation, i7_applied_is_committed, i9_no_silent_corruption, i10_bounded, liveness,
    },
    rng::SimRng,
    scenario::disk_store::{await_drained, pump},
};
use holdfast_engine::core::{EngineCore, StateName};
use holdfast_meta::Command;
use holdfast_replica::{DiskStore, Event, FsckOptions, ReadError, SlotDigest, Tag, fsck};
use holdfast_types::{Generation, SlotNo};
use holdfast_wire::{Append, Fence, StreamSession};
use std::collections::BTreeSet;

/// After the faults end, every volume must be served and healthy within this time. It allows for
/// lease expiry, and for a few connection attempts and one set change per member.
const QUIESCENCE_NS: u64 = 40 * SECOND;
/// After the clients stop, all requests must be answered and all replicas in sync within this time.
const QUIET_NS: u64 = 15 * SECOND;
/// How long clients continue once the cluster is healthy.
const AFTERWARDS_NS: u64 = 500 * MS;
/// A run with more turns than this is considered livelocked.
const TURNS_MAX: u64 = 20_000_000;

impl World {
    /// Runs the fault phase, waits for the cluster to recover, and checks the client histories.
    pub(super) fn run(&mut self) -> Result<(), Violation> {
        let fault_phase_ns = self.params.fault_phase_ns;
        self.run_until(fault_phase_ns, |_| false)?;
        self.check_clients()?;
        self.end_faults()?;
        self.serve_on_full_disks()?;
        let end_ns = self.now_ns() + QUIESCENCE_NS;
        let whole = self.run_until(end_ns, Self::is_healthy)?;
        if !whole {
            return Err(liveness::overdue(&self.what_is_missing()));
        }
        let end_ns = self.now_ns() + AFTERWARDS_NS;
        self.run_until(end_ns, |_| false)?;
        let end_ns = self.now_ns() + QUIET_NS;
        if !self.run_until(end_ns, |world| world.stop_clients() && world.is_in_sync())? {
            return Err(liveness::overdue(&self.what_is_missing()));
        }
        // Let the last logged records become durable on every replica.
        let end_ns = self.now_ns() + AFTERWARDS_NS;
        self.run_until(end_ns, |_| false)?;
        // A set that seemed unrecoverable may have started to recover since, and must then finish.
        self.settle()?;
        self.check_clients()
    }

    /// Waits for a move of a replica that has begun since the cluster was last in sync.
    pub(super) fn finish_moves(&mut self) -> Result<(), Violation> {
        if self.is_in_sync() { Ok(()) } else { self.settle() }
    }

    /// Runs until every replica is in sync and the repair controllers have nothing left to do.
    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        let end_ns = self.now_ns() + QUIESCENCE_NS;
        let settled = |world: &mut Self| {
            let mut volumes = 0..world.volumes.len();
            world.is_in_sync()
                && world.is_at_rest()
                && volumes.all(|index| {
                    world.health_problem(index).is_none() && !world.is_misplaced(index)
                })
        };
        if !self.run_until(end_ns, settled)? {
            return Err(liveness::overdue(&self.what_is_missing()));
        }
        Ok(())
    }

    /// Returns the run's counters, including those of the disks.
    pub(super) fn totals(&mut self) -> Counts {
        for drive in self.machines.iter().flat_map(|machine| &machine.drives) {
            let disk = drive.disk.counts();
            self.counters.io_errors += disk.io_errors;
            self.counters.no_space += disk.no_space;
            self.counters.writes_diverted += disk.writes_diverted;
        }
        self.counters.simulated_ms += self.now_ns() / MS;
        self.counters
    }

    /// Runs until `reached` holds or the time is `end_ns`, and returns whether `reached` held.
    pub(super) fn run_until(
        &mut self,
        end_ns: u64,
        mut reached: impl FnMut(&mut Self) -> bool,
    ) -> Result<bool, Violation> {
        let mut looked_ns = self.now_ns();
        while self.now_ns() < end_ns {
            self.step()?;
            if let Some(violation) = self.pending_violation.take() {
                return Err(violation);
            }
            // The condition is expensive, so it is evaluated only at intervals.
            if self.now_ns() > looked_ns + 20 * MS {
                looked_ns = self.now_ns();
                if reached(self) {
                    return Ok(true);
                }
            }
            if self.turns > TURNS_MAX {
                return Err(i10_bounded::stalled("the turn limit was exceeded"));
            }
        }
        Ok(false)
    }

    /// Processes the next network arrival or scheduled event.
    fn step(&mut self) -> Result<(), Violation> {
        let due_ns = self.sched.due_ns();
        if let Some((at_ns, end)) = self.net.due()
            && due_ns.is_none_or(|due_ns| at_ns < due_ns)
        {
            self.sched.advance_to(at_ns);
            self.trace.at(at_ns);
            return self.deliver(end);
        }
        let Some(what) = self.sched.take_next() else {
            return Err(i10_bounded::stalled("the event queue is empty"));
        };
        self.trace.at(self.now_ns());
        match what {
            SimEvent::Turn(node, which) => self.turn(node, which)?,
            SimEvent::Resume(node, process_no) => self.resume(node, process_no),
            SimEvent::Start(node, process_no) => {
                if self.machines[node].process_no == process_no {
                    self.start(node)?;
                }
            }
            SimEvent::Ask(question) => self.question_arrives(question),
            SimEvent::Answer(node, process_no, id, answer) => {
                self.answer_arrives(node, process_no, id, answer)
            }
            SimEvent::View(node) => self.view_arrives(node),
            SimEvent::Client(index, plan) => self.client_acts(index, plan),
            SimEvent::Fault(planned) => self.inject(planned),
            SimEvent::TargetedCut { node, process_no, seed } => {
                self.execute_targeted_cut(node, process_no, seed)
            }
            SimEvent::Isolate(isolation) => self.advance_isolation(isolation),
            SimEvent::Forget(isolation) => self.forget(isolation),
            SimEvent::Damage { lagging, seed } => self.damage_now(lagging, seed),
            SimEvent::CheckPatches(node) => self.check_patches(node)?,
            SimEvent::Scrub(index) => self.scrub(index)?,
            SimEvent::Snapshot(follow_up) => self.follow_up(follow_up),
            SimEvent::RepairPass => self.run_repair_controllers(),
            SimEvent::EndOutage(outage_id) => self.end_outage(outage_id),
            SimEvent::Return => self.metadata_returns(),
            SimEvent::Restart { node, process_no, seed } => self.restart(node, process_no, seed),
        }
        Ok(())
    }

    /// Ends the fault phase, clears all faults and restarts the nodes that are down.
    fn end_faults(&mut self) -> Result<(), Violation> {
        self.trace.note(&[90], || "QUIESCENCE".to_owned());
        self.in_fault_phase = false;
        self.metadata.set_away(false);
        self.end_all_outages();
        for node in 0..self.machines.len() {
            for drive in &mut self.machines[node].drives {
                drive.disk.set_faults(Faults::NONE);
                drive.disk.disarm_stray_write();
            }
            if self.has_failed(node) {
                let rng = &mut SimRng::new(self.machines[node].rng.bits());
                self.end(node, ProcessEnd::Kill, rng);
            }
            match self.machines[node].state {
                MachineState::Down => self.start(node)?,
                MachineState::Paused => {
                    let process_no = self.machines[node].process_no;
                    self.resume(node, process_no);
                }
                MachineState::Up => {}
            }
        }
        let up = self.machines.iter().position(|machine| machine.state == MachineState::Up);
        for index in 0..self.volumes.len() {
            // Reattach the volume, on a node that is up.
            let home = self.volumes[index].home;
            if let (MachineState::Down, Some(up)) = (self.machines[home].state, up) {
                self.volumes[index].home = up;
            }
            let node = self.machines[self.volumes[index].home].id;
            let stripe = self.volumes[index].id;
            let relays: Vec<_> = self.metadata.catalogue().relays(stripe.volume()).collect();
            self.command(&Command::attach(stripe.volume(), node));
            // Attaching removed the relays, but clients must be served through them too.
            for node in relays {
                self.command(&Command::Relay { volume: stripe.volume(), node, relays: true });
            }
        }
        self.publish_catalogue();
        Ok(())
    }

    /// Checks that each volume can commit records while other users still occupy most of the disks.
    /// Discards and snapshot deletions depend on that.
    fn serve_on_full_disks(&mut self) -> Result<(), Violation> {
        let hurt = self.machines.iter().any(Machine::has_damage);
        let mut drives = self.machines.iter().flat_map(|machine| &machine.drives);
        if !hurt && drives.any(|drive| drive.disk.taken() > 0) {
            let end_ns = self.now_ns() + QUIESCENCE_NS;
            let all = |world: &mut Self| {
                let mut volumes = 0..world.volumes.len();
                volumes.all(|index| world.can_commit(index) || world.is_unrecoverable(index))
            };
            if !self.run_until(end_ns, all)? {
                let missing = self.what_is_missing();
                return Err(liveness::overdue(&format!("with full disks: {missing}")));
            }
        }
        for drive in self.machines.iter_mut().flat_map(|machine| &mut machine.drives) {
            drive.disk.set_taken(0);
        }
        self.space_returned_ns = Some(self.now_ns());
        Ok(())
    }

    /// Whether a volume is served by a quorum, and no record blocks its log.
    fn can_commit(&self, index: usize) -> bool {
        let is_clear = |it: &EngineCore| it.has_quorum() && it.commit_lsn() == it.last_lsn();
        self.is_served(index) && self.home_engine(index).is_some_and(is_clear)
    }

    /// The volume's engine on the node to which it is attached.
    pub(super) fn home_engine(&self, index: usize) -> Option<&EngineCore> {
        let volume = &self.volumes[index];
        let core = &self.machines[volume.home].process.as_ref()?.core;
        core.engine(core.attached_volume_of(volume.id)?)
    }

    fn is_served(&self, index: usize) -> bool {
        self.home_engine(index).map(EngineCore::state) == Some(StateName::Serving)
    }

    /// Returns whether every volume is served on its node, every replica set is complete, and every
    /// client makes progress.
    fn is_healthy(&mut self) -> bool {
        (0..self.volumes.len()).all(|index| self.health_problem(index).is_none())
            && self.clients_are_served()
    }

    /// Returns whether a volume cannot become healthy unless an operator declares data lost. That
    /// is the case if:
    ///
    /// - every voter is on a damaged node or has a damaged log, so no catch-up source exists;
    /// - the voters with intact logs are no quorum, and `min_replicas` forbids removing an absent
    ///   one; or
    /// - a shrunken set cannot grow to the `min_replicas` that writes need.
    pub(super) fn is_unrecoverable(&self, index: usize) -> bool {
        let Some(truth) = self.metadata.catalogue().stripe(self.volumes[index].id) else {
            return false;
        };
        let site_of =
            |member: &holdfast_meta::ReplicaMember| self.site_of(member.node, member.disk);
        let sites: Vec<ReplicaLocation> = truth.set.members.iter().filter_map(site_of).collect();
        let damaged = |site: &ReplicaLocation| self.drive_at(*site).damaged;
        let lost =
            |site: &ReplicaLocation| damaged(site) || self.machines[site.0].is_down_with_damage();
        let (sound, all) = (sites.iter().filter(|site| !lost(site)).count(), sites.len());
        let commits = |all: usize| 2 * sound > all;
        let least = usize::from(truth.min_replicas);
        let starts_over = |site: &ReplicaLocation| {
            damaged(site) && self.machines[site.0].state == MachineState::Up
        };
        let shrinks = (all > least || sites.iter().any(starts_over)) && commits(all - 1);
        let hurt = |site: &ReplicaLocation| self.is_exempt(*site) || damaged(site);
        let able = self.volumes[index].replicas.keys().filter(|site| !self.is_exempt(**site));
        let able: BTreeSet<usize> = able.map(|(node, _)| *node).collect();
        let short = all.max(able.len()) < least;
        sites.iter().all(hurt) || !(commits(all) || shrinks) || short
    }

    /// Describes why a volume is not healthy, or returns `None` if it is.
    fn health_problem(&self, index: usize) -> Option<String> {
        let volume = &self.volumes[index];
        let truth = self.metadata.catalogue().stripe(volume.id)?;
        if self.is_unrecoverable(index) {
            return None;
        }
        if !self.is_served(index) {
            let state = self.home_engine(index).map(EngineCore::state);
            return Some(format!("{} is not served on node {}: {state:?}", volume.id, volume.home));
        }
        let counts = |site: &ReplicaLocation| {
            let id = self.machines[site.0].id;
            truth.set.members.iter().any(|member| member.node == id)
        };
        let missing = |site: &&ReplicaLocation| !counts(site) && !self.is_exempt(**site);
        let missing: Vec<&ReplicaLocation> = volume.replicas.keys().filter(missing).collect();
        if !missing.is_empty() {
            return Some(format!("the set of {} lacks nodes {missing:?}", volume.id));
        }
        let able = self.machines.iter().filter(|machine| !machine.has_damage()).count();
        let (members, wanted) =
            (truth.set.members.len(), usize::from(truth.volume.settings.replicas));
        let heals = self.params.replace_after_ms.is_some() && members < wanted.min(able);
        heals.then(|| format!("the set of {} has {members} members", volume.id))
    }

    /// Returns whether every replica holds all committed records and knows the commit LSN.
    fn is_in_sync(&mut self) -> bool {
        (0..self.volumes.len()).all(|index| self.lags(index).is_none())
    }

    fn lags(&self, index: usize) -> Option<String> {
        let volume = &self.volumes[index];
        if self.is_unrecoverable(index) {
            return None;
        }
        let committed = volume.reference_log.committed().lsn;
        for ((node, _), replica) in
            volume.replicas.iter().filter(|(site, _)| !self.is_exempt(**site))
        {
            let Some(process) = &self.machines[*node].process else {
                return Some(format!("node {node} is down"));
            };
            let Some((_, report)) = process.replica(volume.id, *replica) else {
                return Some(format!("node {node} has not created its replica"));
            };
            if report.last_lsn != committed || report.commit_lsn != committed {
                return Some(format!(
                    "node {node} holds LSN {}, knows of {}, committed is {committed}",
                    report.last_lsn, report.commit_lsn
                ));
            }
        }
        None
    }

    pub(super) fn what_is_missing(&self) -> String {
        let volumes = 0..self.volumes.len();
        let mut missing: Vec<String> = volumes
            .filter_map(|index| self.health_problem(index).or_else(|| self.lags(index)))
            .collect();
        let misplaced = (0..self.volumes.len()).filter(|index| self.is_misplaced(*index));
        missing.extend(
            misplaced
                .map(|index| format!("{} violates its placement rules", self.volumes[index].id)),
        );
        if missing.is_empty() && !self.is_at_rest() {
            missing.push("repair controllers never become idle".to_owned());
        }
        match missing.is_empty() {
            true => "a client is not served, or not answered".to_owned(),
            false => missing.join("; "),
        }
    }

    /// Checks that all replicas are identical at one LSN: in their current state, after a crash,
    /// and after an apply pass and checkpoint.
    pub(super) fn check_replicas(&mut self) -> Result<(), Violation> {
        for node in 0..self.machines.len() {
            let Some(process) = self.machines[node].process.take() else { continue };
            for (at, mut disk_store) in process.core.into_disk_stores() {
                let drive = &mut self.machines[node].drives[at];
                let mut disk = std::mem::replace(&mut drive.disk, blank());
                let result = self.check_disk((node, at), &mut disk_store, &mut disk);
                self.machines[node].drives[at].disk = disk;
                result?;
            }
        }
        Ok(())
    }

    fn check_disk(
        &mut self,
        (node, at): (usize, usize),
        disk_store: &mut DiskStore,
        disk: &mut SimDisk,
    ) -> Result<(), Violation> {
        if disk_store.failure().is_some() {
            return Ok(());
        }
        self.check_digests((node, at), "as it is", disk_store, disk)?;
        if self.machines[node].drives[at].store_damaged {
            return Ok(());
        }
        // Undo the log's undetected stray writes, because the cluster can no longer repair them.
        disk.undo_stray_writes("wal");
        let mut crashed = disk.power_cut(node as u64);
        let options = self.params.disk_store.clone();
        let reopened = DiskStore::open(&mut crashed, self.pool.clone(), options.clone());
        match reopened {
            Ok((mut disk_store, _)) => {
                self.announce_commit(&mut disk_store, &mut crashed)?;
                self.check_digests((node, at), "reopened", &mut disk_store, &mut crashed)?;
            }
            Err(error) => {
                return Err(crate::invariants::i5_nothing_acknowledged_is_lost::check_opens(
                    &error,
                ));
            }
        }
        disk_store.drain();
        await_drained(disk_store, disk)?;
        self.check_digests((node, at), "drained", disk_store, disk)?;
        // Discards of free space may have started meanwhile.
        await_drained(disk_store, disk)?;
        self.counters.checked += 1;
        if self.params.snapshots.is_some() {
            return self.check_space_at_end(node, disk_store, disk);
        }
        let options = FsckOptions { deep: true, ..FsckOptions::default() };
        match fsck(disk, &options) {
            Ok(report) => i7_applied_is_committed::check_store(&report.faults),
            Err(error) => i7_applied_is_committed::check_store(&[error]),
        }
    }

    /// Acts as an engine that tells each reopened replica the commit LSN, with an append after its
    /// last record.
    fn announce_commit(
        &self,
        disk_store: &mut DiskStore,
        disk: &mut SimDisk,
    ) -> Result<(), Violation> {
        for report in disk_store.volumes() {
            let Some(index) = self.volume_of(report.stripe) else { continue };
            let volume = &self.volumes[index];
            let (epoch, committed) = (report.promised.next(), volume.reference_log.committed());
            let node = self.machines[volume.home].id;
            let fence = Fence {
                stripe: volume.id,
                history: report.history,
                epoch,
                node,
                encrypted: report.encrypted,
            };
            disk_store.fence(Tag(1), &fence);
            pump(disk_store, disk, "a promise", |_, _, events| {
                events.iter().any(|event| matches!(event, Event::Promised { .. }))
            })?;
            disk_store.append(Append {
                stripe: volume.id,
                history: report.history,
                epoch,
                generation: Generation::new(1),
                session: StreamSession(1),
                prev_epoch: committed.epoch,
                prev_lsn: committed.lsn,
                records: Vec::new(),
                commit_lsn: committed.lsn,
            });
            pump(disk_store, disk, "an answer to an empty append", |_, _, events| {
                let answers =
                    |event: &Event| matches!(event, Event::Ack(_) | Event::Refused { .. });
                events.iter().any(answers)
            })?;
        }
        Ok(())
    }

    fn check_digests(
        &mut self,
        (node, at): (usize, usize),
        how: &str,
        disk_store: &mut DiskStore,
        disk: &mut SimDisk,
    ) -> Result<(), Violation> {
        for index in 0..self.volumes.len() {
            let volume = &self.volumes[index];
            if !volume.replicas.contains_key(&(node, at)) {
                continue;
            }
            let head = volume.reference_log.head();
            let (expected, slots) = (head.digests(), head.slots());
            let committed = volume.reference_log.committed().lsn;
            let excused = self.is_exempt((node, at)) || self.is_unrecoverable(index);
            let level = disk_store.volume_report(volume.id).map(|report| report.last_lsn);
            if excused && level != Some(committed) {
                continue;
            }
            let found = digest(disk_store, disk, |disk_store, tag| {
                disk_store.digest(tag, volume.id, committed, SlotNo::new(0), slots);
            })?;
            let what = format!("{} on node {node}, {how}, at LSN {committed}", volume.id);
            match found {
                Ok(found) if excused => {
                    i9_no_silent_corruption::check_digest(&what, &expected, &found)?;
                }
                Ok(found) => i7_applied_is_committed::check_digest(&what, &expected, &found)?,
                Err(_) if excused => self.counters.damage_answered += 1,
                Err(error @ ReadError::Corrupt { .. }) if self.counters.blocks_rotted > 0 => {
                    return Err(liveness::overdue(&format!("{what}, after a scrub: {error}")));
                }
                Err(error) => return Err(i7_applied_is_committed::not_comparable(&what, &error)),
            }
            self.counters.digests += 1;
            self.check_stored_snapshots(index, (&what, excused), disk_store, disk)?;
        }
        Ok(())
    }
}

fn blank() -> SimDisk {
    let options = crate::disk::DiskOptions { device: false, capacity_bytes: 0 };
    SimDisk::new(0, options, crate::trace::Trace::default())
}

/// Has a disk store answer the digest request that `ask` makes, outside of simulated time.
pub(super) fn digest(
    disk_store: &mut DiskStore,
    disk: &mut SimDisk,
    ask: impl FnOnce(&mut DiskStore, Tag),
) -> Result<Result<Vec<SlotDigest>, ReadError>, Violation> {
    let tag = Tag(u64::MAX >> 1);
    ask(disk_store, tag);
    let mut found = None;
    pump(disk_store, disk, "a digest", |_, _, events| {
        for event in events.drain(..) {
            if let Event::Digest { tag: answered, result } = event
                && answered == tag
            {
                found = Some(result);
            }
        }
        found.is_some()
    })?;
    found.ok_or_else(|| i10_bounded::stalled("a digest"))
}
