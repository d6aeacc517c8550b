//! Volumes in a catalogue that was restored from a backup or from disks. Their replica sets may
//! have changed since.
//!
//! Each replica stores the last set that it knew ([`ReplicaLabel`]). A set changes by one member at
//! a time, and its engine needs a majority for that, so any majority of an old set includes a
//! replica that knows the next set. A volume is *unconfirmed* until a majority has reported its
//! labels. Meanwhile no epoch is granted, and the set changes only when a newer label corrects it.

use super::limits::{COPIES_MAX, MEMBERS_MAX, check_block, check_disk, check_size};
use super::{Catalogue, LifecyclePhase, ReplicaMember, ReplicaSet, Volume};
use crate::{
    CommandOutcome, CommandResult, DiskSpec, Incarnation, LabelReport, Rejected, ReplicaLabel,
    Stripe, VolumeName, VolumeSummary,
};
use holdfast_types::{BLOCK_BYTES, Epoch, NodeId, ReplicaId, StripeId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The progress of confirming a volume's replica set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnconfirmedVolume {
    /// The incarnation of the metadata group that decided the recorded set.
    pub incarnation: Incarnation,
    /// The last epoch that is known to have been granted.
    pub epoch: Epoch,
    /// The replicas that have reported their labels.
    pub reported: BTreeSet<ReplicaId>,
    /// No replica with a label has been found. The other replicas are unknown, so an operator must
    /// choose the one to recover from.
    pub is_open: bool,
}

impl Stripe {
    pub(super) fn mark_unconfirmed(&mut self, incarnation: Incarnation, epoch: Epoch) {
        let new = UnconfirmedVolume { incarnation, epoch, ..Default::default() };
        self.unconfirmed.get_or_insert(new).reported.clear();
    }
}

impl Catalogue {
    /// The confirmation state of a stripe, if it is unconfirmed.
    #[must_use]
    pub fn unconfirmed_stripe(&self, stripe: StripeId) -> Option<&UnconfirmedVolume> {
        self.stripe(stripe)?.get().unconfirmed.as_ref()
    }

    /// Returns this catalogue, which belonged to incarnation `before`, as the initial state of the
    /// group `incarnation`. All volumes become unconfirmed, and epochs continue above any that can
    /// have been granted.
    #[must_use]
    pub fn restored(&self, before: Incarnation, incarnation: Incarnation) -> Self {
        let mut catalogue = self.clone();
        catalogue.recover_schedules(incarnation);
        // Every node joins the new group with an empty log.
        catalogue.node_progress = super::Table::default();
        catalogue.unlisted_replicas = std::sync::Arc::default();
        // This records the known epochs, so it must precede raising them.
        catalogue.mark_all_unconfirmed(before);
        catalogue.raise_epochs(Epoch::new(incarnation.0));

        catalogue.cluster_mut().trust_store.skip_lost_versions(incarnation.0);
        catalogue
    }

    pub(crate) fn mark_all_unconfirmed(&mut self, incarnation: Incarnation) {
        for mut volume in self.select(|volume| volume.phase == LifecyclePhase::Active) {
            volume.stripes.iter_mut().for_each(|it| it.mark_unconfirmed(incarnation, volume.epoch));
            self.mark_unchecked(&mut volume);
            self.volumes.put(volume);
        }
    }

    /// Suspends the intents of a volume whose record may be older than its replicas.
    pub(super) fn mark_unchecked(&mut self, volume: &mut Volume) {
        self.mark_snapshots_unchecked(volume);
        self.mark_inflow_unchecked(volume);
        volume.hold_in_trash();
    }

    /// Checks that a volume is not unconfirmed.
    ///
    /// # Errors
    /// Too few of its replicas have reported their labels.
    pub fn require_confirmed(&self, volume: VolumeId) -> Result<(), Rejected> {
        let Some(volume) = self.volume(volume) else { return Ok(()) };
        if let Some(lost) = volume.id.stripes().find(|id| volume.stripe(*id).is_none()) {
            return Err(Rejected::Members(format!(
                "no replica of stripe {} has been found; start its nodes, and run `holdfast volume adopt` again",
                lost.place().index
            )));
        }
        volume.stripes().try_for_each(|stripe| match &stripe.unconfirmed {
            Some(it) => Err(Rejected::VolumeUnconfirmed {
                heard: reported(it, &stripe.set),
                of: stripe.set.members.len(),
            }),
            None => Ok(()),
        })
    }

    pub(super) fn report_replicas(
        &mut self,
        disk: &DiskSpec,
        replicas: &[LabelReport],
    ) -> CommandResult {
        check_disk(disk)?;
        self.known_node(disk.node)?;
        match self.part(disk.id).map(|it| it.drive) {
            Some(held) if held.node != disk.node => {
                let from = held.node;
                if !self.was_name_reassigned(from) {
                    return Err(Rejected::DiskElsewhere { drive: held.id, node: from });
                }
                self.move_disk(disk, from)?;
            }
            Some(_) => {}
            None => _ = self.put_disk(disk)?,
        }
        for report in replicas {
            if let Ok((mut volume, mut stripe)) = self.active_stripe(report.stripe) {
                self.learn(&mut volume, &mut stripe, disk, report);
                volume.put_stripe(stripe);
                volume.settle_recovered_minimum();
                self.volumes.put(volume);
            }
        }
        self.resolve_replica_locations();
        Ok(CommandOutcome::Disk(disk.clone()))
    }

    /// Whether a new node at the same address has taken this node's name. That is the same machine
    /// after it lost its metadata, and thus its id.
    #[must_use]
    pub fn was_name_reassigned(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|known| known.name == super::nodes::lost_name(node))
    }

    /// Takes the size in a label of any rank. A resize changes no rank, and a detached volume does not
    /// log it. Release 0.8 takes the size only together with a newer set.
    pub(super) fn learn_size(&self, volume: &mut Volume, size_bytes: u64) {
        if self.feature_level() >= crate::FeatureLevel::V9 {
            volume.size_bytes = volume.size_bytes.max(size_bytes);
        }
    }

    fn learn(
        &mut self,
        volume: &mut Volume,
        held: &mut Stripe,
        disk: &DiskSpec,
        report: &LabelReport,
    ) {
        let Some(unconfirmed) = &mut held.unconfirmed else { return };
        // The labels of different stripes cannot be ordered, so one stripe supplies the replica count.
        let is_lowest = held.id == volume.lowest_stripe().id;
        let known = (unconfirmed.incarnation, held.set.generation);
        let label = report.replica_label.as_ref();
        if let Some(label) = label.filter(|it| unconfirmed.is_open || it.rank() > known) {
            let before = std::mem::replace(&mut held.set, label.set.clone());
            self.mark_dropped(held.id, keep_former_members(&mut held.set, &before));
            held.history = label.history;
            volume.size_bytes = volume.size_bytes.max(label.size_bytes);
            held.min_replicas = label.min_replicas;
            if is_lowest {
                volume.settings.replicas = label.replicas;
            }
            (unconfirmed.incarnation, unconfirmed.is_open) = (label.incarnation, false);
        }
        self.learn_size(volume, label.map_or(0, |it| it.size_bytes));
        // The replica's log has reached this size, and volumes never shrink.
        volume.size_bytes = volume.size_bytes.max(report.blocks * BLOCK_BYTES as u64);
        // Ignore a replica of another history, unless it is the survivor of a volume recovery and
        // has yet to begin the new history. That history cannot have any writes without it.
        let is_survivor =
            || matches!(held.set.members.as_slice(), [only] if only.replica == report.replica);
        if report.history != held.history && !is_survivor() {
            return;
        }
        if unconfirmed.is_open {
            let is_new =
                held.set.all().all(|copy| copy.replica != report.replica && copy.node != disk.node);
            if is_new && held.set.members.len() < MEMBERS_MAX {
                let (replica, node) = (report.replica, disk.node);
                held.set.members.push(ReplicaMember { replica, node, disk: disk.id, ready: true });
                if is_lowest {
                    volume.settings.replicas = held.set.members.len() as u8;
                }
            }
            return;
        }
        // A replica that has no label and has been used since cannot confirm that this set is
        // current.
        if report.replica_label.is_some() || report.promised <= unconfirmed.epoch {
            unconfirmed.reported.insert(report.replica);
        }
        if 2 * reported(unconfirmed, &held.set) > held.set.members.len() {
            held.confirmed_rank = (self.feature_level() >= crate::FeatureLevel::V8)
                .then_some((unconfirmed.incarnation, held.set.generation));
            held.unconfirmed = None;
        }
    }

    /// Sets each replica's node to the current owner of its disk. Labels may name nodes whose ids
    /// have changed since.
    pub(super) fn resolve_replica_locations(&mut self) {
        let before = self.clone();
        let node_of =
            |copy: &ReplicaMember| before.part(copy.disk).map_or(copy.node, |it| it.drive.node);
        let is_outdated = |it: &Volume| it.copies().any(|copy| copy.node != node_of(copy));
        self.update_each(is_outdated, |volume| {
            let copies = volume.stripes.iter_mut().flat_map(|it| it.set.all_mut());
            copies.for_each(|copy| copy.node = node_of(copy));
        });
    }

    pub(super) fn adopt(
        &mut self,
        report: &LabelReport,
        member: ReplicaMember,
        floor: Epoch,
    ) -> CommandResult {
        let id = report.stripe.volume();
        if self.volume(id).is_some_and(|it| it.phase == LifecyclePhase::Deleting) {
            return Err(Rejected::Deleting(id));
        }
        if let Some(held) = self.stripe(report.stripe) {
            return Ok(CommandOutcome::Volume(held.summary()));
        }
        self.check_room_for_stripes(1)?;
        let mut volume = self.volume_from_report(report, member);
        volume.epoch = volume.epoch.max(floor);
        check_size(volume.size_bytes)?;
        check_block(volume.logical_block_bytes)?;
        let label = report.replica_label.as_ref();
        let unconfirmed = UnconfirmedVolume {
            incarnation: label.map_or(Incarnation::FIRST, |it| it.incarnation),
            epoch: report.promised,
            reported: BTreeSet::new(),
            is_open: label.is_none(),
        };
        let mut record = Volume::from(volume.clone());
        record.stripes[0].unconfirmed = Some(unconfirmed);
        if self.feature_level() >= crate::FeatureLevel::V6 && volume.id.is_first() {
            record.mark_recovered(Incarnation(floor.get()));
        }
        self.volumes.merge(record);
        if self.addressable(id).is_some() {
            self.update(id, Volume::settle_recovered_minimum)?;
        }
        self.resolve_replica_locations();
        Ok(CommandOutcome::Volume(volume))
    }

    fn volume_from_report(&self, report: &LabelReport, member: ReplicaMember) -> VolumeSummary {
        let only = ReplicaSet::first(vec![member]);
        let logged_bytes = (report.blocks * BLOCK_BYTES as u64).max(BLOCK_BYTES as u64);
        let label = report.replica_label.as_ref();
        VolumeSummary {
            id: report.stripe,
            name: self.free_name(label, report.stripe.volume()),
            size_bytes: label.map_or(0, |it| it.size_bytes).max(logged_bytes),
            logical_block_bytes: label.map_or(512, |it| it.logical_block_bytes),
            history: report.history,
            epoch: report.promised,
            attached: None,
            set: label.map_or(only, |it| it.set.clone()),
            replicas: label.map_or(1, |it| it.replicas),
            min_replicas: label.map_or(1, |it| it.min_replicas),
            phase: LifecyclePhase::Active,
        }
    }

    /// Returns the name for an adopted volume. If its old name is unknown or taken, the new one
    /// ends with part of its id.
    fn free_name(&self, label: Option<&ReplicaLabel>, volume: VolumeId) -> VolumeName {
        let old = label.map(|it| it.name.clone());
        if let Some(name) = old.as_ref().filter(|name| self.by_name(name).is_none()) {
            return name.clone();
        }
        name_with_id(old.as_ref().map_or("found", VolumeName::as_str), volume)
    }
}

/// The name of a recovered volume whose own name, `old`, is taken.
pub(super) fn name_with_id(old: &str, volume: VolumeId) -> VolumeName {
    let id = volume.to_string();
    let id = &id[..8];
    let old = old.replace('@', "-");
    // A name has at most 63 characters, all of them ASCII.
    let old = &old[..old.len().min(54)];
    let Ok(name) = format!("{old}-{id}").parse() else {
        unreachable!("a valid name with an id suffix is always valid")
    };
    name
}

fn reported(unconfirmed: &UnconfirmedVolume, set: &ReplicaSet) -> usize {
    set.members.iter().filter(|copy| unconfirmed.reported.contains(&copy.replica)).count()
}

/// Keeps former members as learners, because an operator may have to recover from one of them until
/// the volume is healthy. Returns those that do not fit into the set.
fn keep_former_members(set: &mut ReplicaSet, before: &ReplicaSet) -> Vec<ReplicaMember> {
    let mut dropped = Vec::new();
    for copy in before.all() {
        if set.all().any(|now| now.replica == copy.replica) {
            continue;
        }
        let is_crowded = set.all().any(|now| now.node == copy.node || now.disk == copy.disk);
        match is_crowded || set.all().count() >= COPIES_MAX {
            true => dropped.push(*copy),
            false => set.learners.push(*copy),
        }
    }
    dropped
}
