//! Disaster recovery: a node takes over the disks of a lost node, a volume is recovered from one
//! replica with data loss, or the metadata group is restored from an old catalogue.

use super::{
    World,
    checker::end_of,
    lifecycle::ProcessEnd,
    machine::{Machine, MachineState, Process},
    params::{MS, SECOND},
    placement,
};
use crate::{metadata::put_node, model::ReferenceLog, rng::SimRng};
use holdfast_meta::{
    Catalogue, Command, DiskSpec, Incarnation, LabelReport, ReplicaLabel, StripeRef,
};
use holdfast_reconcile::{LabelAction, label_action};
use holdfast_replica::VolumeReport;
use holdfast_types::{DiskId, Generation, HistoryId, NodeId, ReplicaId};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    rc::Rc,
};

/// The downtime of nodes whose disks are taken over, or whose data is declared lost.
const GONE_NS: Range<u64> = 200 * MS..4000 * MS;
/// The downtime of each node when it restarts to join a recovered metadata group.
const JOIN_NS: Range<u64> = MS..800 * MS;
/// The time within which a replica label becomes durable, unless its process ends first.
const REPLICA_LABEL_NS: u64 = 3 * SECOND;
/// Copies of the catalogue that are kept.
const BACKUPS_MAX: usize = 40;

/// Catalogue backups, and the state that outlives a metadata group.
#[derive(Default)]
pub(super) struct Backups {
    catalogues: VecDeque<Rc<Catalogue>>,
    /// The incarnation of the current metadata group.
    incarnation: Incarnation,
    /// Replicas whose deletion has begun, although an old catalogue may still list them.
    deleted: BTreeSet<ReplicaId>,
}

impl Backups {
    pub(super) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Records that the deletion of a replica has begun.
    pub(super) fn note_deleted(&mut self, replica: ReplicaId) {
        self.deleted.insert(replica);
    }

    pub(super) fn deleted(&self, replica: ReplicaId) -> bool {
        self.deleted.contains(&replica)
    }
}

impl World {
    /// Registers a node in the catalogue, and returns whether the command was accepted.
    pub(super) fn put_node(&mut self, node: usize, id: NodeId) -> bool {
        self.command(&put_node(id, format!("node{node}"), placement::zone(node)))
    }

    /// Returns the catalogue record for a disk of node `id`.
    pub(super) fn disk_entry(&self, node: usize, at: usize, id: NodeId) -> DiskSpec {
        DiskSpec {
            id: self.machines[node].drives[at].id,
            node: id,
            path: format!("/data{at}"),
            capacity_bytes: 1 << 30,
        }
    }

    /// Replaces a lost node with a new one that has the same address and takes over its disks.
    pub(super) fn take_over(&mut self, node: usize, rng: &mut SimRng) {
        if self.metadata.is_away() || self.machines[node].state != MachineState::Up {
            return;
        }
        self.take_down(node, ProcessEnd::Cut, GONE_NS, rng);
        let (old, new) =
            (self.machines[node].id, NodeId::from_u128(u128::from(rng.bits()) << 64 | 1));
        if !self.put_node(node, new) {
            return;
        }
        for at in 0..self.params.disks {
            let disk = self.disk_entry(node, at, new);
            self.command(&Command::MoveDisk { disk, from: old });
        }
        let catalogue = Rc::clone(self.metadata.catalogue());
        let attached =
            |stripe: &StripeRef<'_>| stripe.volume.attached.is_some_and(|at| at.node == old);
        for stripe in catalogue.stripes().filter(attached) {
            self.command(&Command::attach(stripe.id.volume(), new));
        }
        self.machines[node].id = new;
        // The catalogue drops the learner of a move within the node when its disks are taken over.
        self.follow_sets();
        self.counters.disks_taken_over += self.params.disks as u64;
    }

    /// Recovers a volume from one replica, after taking down the nodes of all its other replicas.
    pub(super) fn declare_loss(&mut self, rng: &mut SimRng) {
        let index = self.any_volume(rng);
        let id = self.volumes[index].id;
        let truth = self.metadata.catalogue().stripe(id).map(StripeRef::summary);
        let hurt = self.machines.iter().any(Machine::has_damage);
        let Some(truth) = truth.filter(|_| !hurt && !self.metadata.is_away()) else { return };
        if self.metadata.catalogue().unconfirmed_stripe(id).is_some() {
            return;
        }
        let sound = |copy: &holdfast_meta::ReplicaMember| {
            let node = self.node_of(copy.node)?;
            let process = self.machines[node].process.as_ref()?;
            let (_, held) = process.replica(id, copy.replica)?;
            let is_sound = held.history == truth.history
                && !held.suspect
                && held.fetched_lsn <= held.applied_lsn
                && process.core.attached_volume_of(id).is_none();
            is_sound.then_some((node, copy.replica))
        };
        let left: Vec<_> = truth.set.members.iter().filter_map(sound).collect();
        if left.is_empty() {
            return;
        }
        let (home, kept) = left[rng.within(0..left.len() as u64) as usize];
        // Take down every node that has another replica, or an engine that could use one.
        for node in 0..self.machines.len() {
            let process = self.machines[node].process.as_ref();
            let has_engine =
                process.is_some_and(|process| process.core.attached_volume_of(id).is_some());
            let has_replica = self.volumes[index].replicas.keys().any(|site| site.0 == node);
            if has_engine || (node != home && has_replica) {
                self.take_down(node, ProcessEnd::Kill, GONE_NS, rng);
            }
        }
        let command = Command::RecoverVolume {
            stripe: id,
            epoch: truth.epoch,
            generation: truth.set.generation,
            replica: kept,
            history: HistoryId::from_u128(u128::from(rng.bits()) << 64 | 4),
        };
        if !self.command(&command) {
            return;
        }
        self.counters.losses_declared += 1;
        self.follow_sets();
    }

    /// Tells the model that a replica has begun a new history, which ends the old one at its last
    /// record.
    pub(super) fn lose_beyond(&mut self, held: &VolumeReport) {
        let Some(index) = self.volume_of(held.stripe) else { return };
        let moment = self.next_moment();
        let facts = &mut self.volumes[index];
        let live = |log: &ReferenceLog| log.live_snapshots().map(|(id, _)| id).collect();
        let before: BTreeSet<_> = live(&facts.reference_log);
        facts.reference_log.lose_beyond(end_of(held, held.last_lsn));
        let changed = before.symmetric_difference(&live(&facts.reference_log)).count();
        self.counters.snapshots_changed_by_loss += changed as u64;
        facts.clients.give_up(moment);
    }

    /// Backs up the current catalogue.
    pub(super) fn back_up(&mut self) {
        self.backups.catalogues.push_front(Rc::clone(self.metadata.catalogue()));
        self.backups.catalogues.truncate(BACKUPS_MAX);
    }

    /// Restores a lost metadata group from a catalogue backup. All nodes restart and join it.
    pub(super) fn restore_metadata(&mut self, rng: &mut SimRng) {
        let kept = self.backups.catalogues.len() as u64;
        if self.metadata.is_away() || kept == 0 {
            return;
        }
        let old = Rc::clone(&self.backups.catalogues[rng.within(0..kept) as usize]);
        let known = |stripe: StripeRef<'_>| self.has_current_labels(&old, stripe);
        if !self.metadata.catalogue().stripes().all(known) {
            return;
        }
        let before = self.backups.incarnation;
        // The incarnation must exceed every epoch, because new epochs count up from it.
        let incarnation = Incarnation((self.now_ns() / 1000).max(before.0 + 1) + 1);
        let catalogue = old.restored(before, incarnation);
        self.backups.incarnation = incarnation;
        self.backups.catalogues.clear();
        self.forget_observations();
        self.trace.note(&[86, incarnation.0], || {
            "the metadata group is restored from a backup".to_owned()
        });
        self.counters.metadata_recovered += 1;
        self.counters.questions += 1;
        self.metadata.replace(catalogue);
        for node in 0..self.machines.len() {
            self.take_down(node, ProcessEnd::Kill, JOIN_NS, rng);
            // A joining node registers itself. It may have had another id when the backup was made.
            let id = self.machines[node].id;
            if self.metadata.catalogue().node(id).is_none() {
                self.put_node(node, id);
            }
        }
        let catalogue = Rc::clone(self.metadata.catalogue());
        for index in 0..self.volumes.len() {
            let attached =
                catalogue.stripe(self.volumes[index].id).and_then(|held| held.volume.attached);
            if let Some(home) = attached.and_then(|at| self.node_of(at.node)) {
                self.volumes[index].home = home;
            }
        }
        self.follow_sets();
    }

    /// Returns whether enough replicas of the old set have a durable label with the current set.
    fn has_current_labels(&self, old: &Catalogue, now: StripeRef<'_>) -> bool {
        let Some(before) = old.stripe(now.id) else { return false };
        let decided = |catalogue: &Catalogue, generation| {
            let incarnation =
                catalogue.unconfirmed_stripe(now.id).map(|unconfirmed| unconfirmed.incarnation);
            (incarnation.unwrap_or(self.backups.incarnation), generation)
        };
        let truth = decided(self.metadata.catalogue(), now.set.generation);
        if decided(old, before.set.generation) == truth && before.history == now.history {
            return true;
        }
        let remembers = |copy: &&holdfast_meta::ReplicaMember| {
            let process =
                self.node_of(copy.node).and_then(|node| self.machines[node].process.as_ref());
            let since = process.and_then(|process| process.replica_labels.get(&copy.replica));
            since.is_some_and(|(rank, since_ns)| {
                *rank == truth && self.now_ns() > since_ns + REPLICA_LABEL_NS
            })
        };
        let of = before.set.members.len();
        before.set.members.iter().filter(remembers).count() >= of - of / 2
    }

    /// Returns whether a node belongs to the current incarnation of the metadata group.
    pub(super) fn is_of_this_group(&self, node: usize) -> bool {
        let process = self.machines[node].process.as_ref();
        process.is_none_or(|process| process.incarnation == self.backups.incarnation)
    }

    /// Writes the labels of the volume's local replicas, or reports them to a restored catalogue.
    /// Returns whether the volume is unconfirmed.
    pub(super) fn sync_labels(
        &mut self,
        node: usize,
        process: &mut Process,
        stripe: StripeRef<'_>,
    ) -> bool {
        for held in process.replicas(stripe.id).collect::<Vec<_>>() {
            self.sync_label(node, process, stripe, held);
        }
        process.view.unconfirmed_stripe(stripe.id).is_some()
    }

    fn sync_label(
        &mut self,
        node: usize,
        process: &mut Process,
        stripe: StripeRef<'_>,
        (disk, held): (DiskId, VolumeReport),
    ) {
        match label_action(&process.view, stripe, &held, process.incarnation) {
            Some(LabelAction::Report(report)) => self.report_label(node, process, disk, report),
            Some(LabelAction::Write(label)) => {
                let (copy, bytes) = ((stripe.id, held.replica), label.to_bytes().into());
                if process.core.of_disk(disk).set_replica_label(disk, copy, bytes).is_ok() {
                    process.replica_labels.insert(held.replica, (label.rank(), self.now_ns()));
                }
            }
            None if process.replica_labels.contains_key(&held.replica) => {}
            // The label was on disk when the process started.
            None => {
                let stored = ReplicaLabel::from_bytes(&held.replica_label);
                process.replica_labels.extend(stored.map(|it| (held.replica, (it.rank(), 0))));
            }
        }
    }

    fn report_label(
        &mut self,
        node: usize,
        process: &mut Process,
        disk: DiskId,
        label_report: LabelReport,
    ) {
        let at = self.machines[node].drives.iter().position(|drive| drive.id == disk);
        let disk = self.disk_entry(node, at.unwrap_or(0), self.machines[node].id);
        self.propose_once(
            node,
            process,
            Command::ReportReplicas { disk, replicas: vec![label_report] },
        );
    }

    /// Updates the model's replicas from the catalogue, after a change that no repair controller
    /// made.
    pub(super) fn follow_sets(&mut self) {
        let catalogue = Rc::clone(self.metadata.catalogue());
        for index in 0..self.volumes.len() {
            let Some(truth) = catalogue.stripe(self.volumes[index].id) else { continue };
            let copies = truth.set.all();
            let now =
                copies.filter_map(|copy| Some((self.site_of(copy.node, copy.disk)?, copy.replica)));
            let now: BTreeMap<_, _> = now.collect();
            let volume = &mut self.volumes[index];
            volume.held.retain(|site, _| now.get(site) == volume.replicas.get(site));
            for site in now.keys() {
                volume.held.entry(*site).or_default();
            }
            volume.replicas = now;
        }
    }
}

/// The incarnation and generation in each replica's label, and the time at which it was written.
pub(super) type ReplicaLabels = BTreeMap<ReplicaId, ((Incarnation, Generation), u64)>;
