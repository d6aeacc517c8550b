//! Describes the catalogue and the observed state to the [planner](crate::planner), and translates
//! its positions back to ids.

use super::{ObservedState, RepairPolicy, StripePlanner, space::clear_of};
use crate::{
    Catalogue, FillLimits, Fullness, LifecyclePhase, PartRef, PlacementRules, ReplicaMember,
    StripeRef, Tag, Tags, Volume, ZonePolicy,
    placement::{Wishes, admission},
    planner::{
        self, Balancing, Cluster, Mobility, NodeIndex, PartAt, Refusal, ReplicaState, Stage,
        StripeAt,
    },
};
use holdfast_types::{
    DiskId, NodeId, SnapshotId, StripeId,
    mutant::{self, Mutant},
};
use std::collections::{BTreeMap, BTreeSet};

/// The records behind the positions in a [`Cluster`].
#[derive(Default)]
pub(crate) struct Adapter<'a> {
    nodes: BTreeMap<NodeId, NodeIndex>,
    drives: Vec<Vec<PartRef<'a>>>,
    parts: BTreeMap<DiskId, PartAt>,
    volumes: Vec<Vec<StripeRef<'a>>>,
    stripes: BTreeMap<StripeId, StripeAt>,
    layers: BTreeMap<SnapshotId, usize>,
    groups: BTreeMap<Tag, usize>,
}

/// Numbers keys in the order of their first appearance.
fn number<K: Ord>(known: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = known.len();
    *known.entry(key).or_insert(next)
}

fn words(tags: &Tags) -> BTreeSet<String> {
    tags.iter().map(|tag| tag.as_str().to_owned()).collect()
}

impl<'a> Adapter<'a> {
    /// Describes the nodes and drives, in a time that does not depend on the number of volumes.
    pub(crate) fn new(
        catalogue: &'a Catalogue,
        observed: &ObservedState,
        default_limits: FillLimits,
        closure: &dyn Fn(PartRef<'_>) -> Option<Refusal>,
    ) -> (Self, Cluster) {
        let (mut this, mut zones) = (Self::default(), BTreeMap::new());
        let mut cluster = Cluster {
            moves_within_nodes: observed.disk_moves,
            overcommit_percent: catalogue.overcommit_percent(),
            ..Cluster::default()
        };
        for node in catalogue.nodes() {
            let admission = admission(node);
            this.nodes.insert(node.id, cluster.nodes.len());
            let zone = number(&mut zones, node.zone.as_str());
            cluster.nodes.push(planner::Node { zone, admission, ..planner::Node::default() });
        }
        for (from, to) in &observed.broken_paths {
            if let Some((&from, &to)) = this.nodes.get(from).zip(this.nodes.get(to)) {
                cluster.nodes[from].unreached.insert(to);
            }
        }
        // The order breaks ties, which should not depend on random disk ids.
        let mut drives = BTreeMap::<_, Vec<PartRef<'_>>>::new();
        for disk in catalogue.parts() {
            if let Some(&node) = this.nodes.get(&disk.drive.node) {
                let key = (node, disk.drive.path.as_str(), disk.id.drive());
                drives.entry(key).or_default().push(disk);
            }
        }
        let is_always_full = mutant::active(Mutant::MovesForNothing);
        for (drive, ((node, _, id), disks)) in drives.into_iter().enumerate() {
            let limits = disks[0].drive.fill_limits.unwrap_or(default_limits);
            let (mut parts, mut provisioned_bytes) = (Vec::new(), 0);
            for (part, disk) in disks.iter().enumerate() {
                let totals = catalogue.disk_totals(disk.id);
                this.parts.insert(disk.id, PartAt { drive, part });
                provisioned_bytes += totals.size_bytes.cast_signed();
                parts.push(planner::Part {
                    closure: closure(*disk),
                    is_full: disk.fullness == Fullness::Full || is_always_full,
                    space: observed.spaces.get(&disk.id).copied(),
                    replicas: totals.volumes as i64,
                    layers: BTreeMap::new(),
                });
            }
            if cluster.overcommit_percent.is_some() {
                provisioned_bytes = catalogue.provisioned_bytes(id).into();
            }
            // A measurement counts reserved space as used.
            let is_measured = parts.iter().any(|it| it.space.is_some());
            cluster.drives.push(planner::Drive {
                reserved_bytes: if is_measured { 0 } else { catalogue.reserved_bytes(id).into() },
                node,
                tags: words(&catalogue.disk_tags(disks[0].id)),
                capacity_bytes: disks[0].drive.capacity_bytes,
                provisioned_bytes,
                unattributed_bytes: observed.unattributed_on_drive(id),
                fill_percent: clear_of(limits.nearly_full),
                full_percent: if is_always_full { 0 } else { clear_of(limits.full) },
                is_stalled: observed.is_stalled(id),
                parts,
                ..planner::Drive::default()
            });
            this.drives.push(disks);
        }
        for ((disk, layer), users) in observed.sharing.user_counts(catalogue) {
            if let Some(PartAt { drive, part }) = this.part(disk) {
                let layer = number(&mut this.layers, layer);
                cluster.drives[drive].parts[part].layers.insert(layer, users as i64);
            }
        }
        (this, cluster)
    }

    /// The settings that a new volume and an existing one have in common.
    pub(crate) fn settings(
        &mut self,
        replicas: u8,
        stripe_bytes: u64,
        rules: &PlacementRules,
        Wishes { near, group, reserve }: Wishes<'_>,
    ) -> planner::Volume {
        planner::Volume {
            replicas: replicas.into(),
            stripe_bytes,
            tags: words(&rules.tags),
            has_hard_zones: rules.zones == ZonePolicy::Hard,
            local: near.and_then(|node| self.nodes.get(&node).copied()),
            // Such a volume survives the loss of a node that it shares with its group.
            is_local_exempt: replicas > 1,
            group: group.map(|it| number(&mut self.groups, it.clone())),
            reserved_bytes: if reserve { stripe_bytes } else { 0 },
            ..planner::Volume::default()
        }
    }

    fn settings_of(&mut self, catalogue: &Catalogue, volume: &Volume) -> planner::Volume {
        let wishes = Wishes {
            near: catalogue.local_replica_node(volume),
            group: volume.active_group(),
            reserve: volume.has_reserved_space(),
        };
        let is_uncounted = catalogue.overcommit_percent().is_some() && !volume.is_provisioned();
        let bytes = if is_uncounted { 0 } else { volume.replica_bytes() };
        let settings =
            self.settings(volume.settings.replicas, bytes, &volume.settings.rules, wishes);
        planner::Volume { is_in_use: volume.attached.is_some(), ..settings }
    }

    /// Describes where a volume's replicas stay, without planning for it.
    pub(crate) fn add_fixed(
        &mut self,
        cluster: &mut Cluster,
        catalogue: &Catalogue,
        volume: &'a Volume,
    ) {
        let mut whole = self.settings_of(catalogue, volume);
        for (index, stripe) in volume.stripes.iter().enumerate() {
            self.stripes
                .insert(stripe.id, StripeAt { volume: cluster.volumes.len(), stripe: index });
            let staying = stripe.set.all().filter(|it| !catalogue.is_leaving(it));
            let parts = staying.filter_map(|it| self.part(it.disk));
            let replicas =
                parts.map(|part| planner::Replica { part, state: ReplicaState::Staying }).collect();
            whole.stripes.push(planner::Stripe { replicas, ..planner::Stripe::default() });
        }
        self.volumes.push(volume.stripes().collect());
        cluster.volumes.push(whole);
    }

    /// Like [`Self::add_fixed`], with the data of each stripe.
    pub(crate) fn add_measured(
        &mut self,
        cluster: &mut Cluster,
        catalogue: &Catalogue,
        observed: &ObservedState,
        volume: &'a Volume,
    ) {
        self.add_fixed(cluster, catalogue, volume);
        let stripes = cluster.volumes.last_mut().into_iter().flat_map(|it| &mut it.stripes);
        for (stripe, record) in stripes.zip(volume.stripes()) {
            (stripe.own_bytes, stripe.layers) = self.footprint(observed, record);
        }
    }

    fn footprint(
        &mut self,
        observed: &ObservedState,
        stripe: StripeRef<'_>,
    ) -> (u64, Vec<(planner::LayerIndex, u64)>) {
        let footprint = observed.footprint(stripe);
        let layers = footprint.layers.iter().map(|it| (number(&mut self.layers, it.0), it.1));
        (footprint.own_bytes, layers.collect())
    }

    /// Describes the remaining members of the spread groups that have been named so far.
    pub(crate) fn add_groups(&mut self, cluster: &mut Cluster, catalogue: &'a Catalogue) {
        for volume in self.groups.clone().into_keys().flat_map(|it| catalogue.spread_group(it)) {
            if !self.stripes.contains_key(&volume.lowest_stripe().id) {
                self.add_fixed(cluster, catalogue, volume);
            }
        }
    }

    /// Describes the volume that a stripe belongs to, unless that has been done, and lets the
    /// stripe move if it `may_move` and is healthy.
    pub(super) fn add(&mut self, cluster: &mut Cluster, case: &StripePlanner<'a>, may_move: bool) {
        let StripePlanner { catalogue, observed, rules, stripe } = *case;
        let volume = stripe.volume;
        if !self.stripes.contains_key(&stripe.id) {
            let asked = catalogue.rebalance();
            let balancing = match asked.all || asked.volumes.contains(&volume.id) {
                true => Balancing::Requested,
                false if rules.balance => Balancing::Automatic,
                false => Balancing::Off,
            };
            let is_transient = volume.is_in_trash() || volume.name.is_snapshot_view();
            let mut whole = planner::Volume {
                engine: catalogue.engine_node(volume).and_then(|it| self.nodes.get(&it).copied()),
                balancing,
                is_clone: volume.origin.is_some(),
                stage: if is_transient { Stage::Transient } else { Stage::Live },
                ..self.settings_of(catalogue, volume)
            };
            let records: Vec<_> = volume.stripes().collect();
            for (stripe, record) in records.iter().copied().enumerate() {
                self.stripes.insert(record.id, StripeAt { volume: self.volumes.len(), stripe });
                whole.stripes.push(self.describe(&StripePlanner { stripe: record, ..*case }));
            }
            self.volumes.push(records);
            cluster.volumes.push(whole);
        }
        if may_move
            && case.is_complete()
            && let Some(at) = self.stripe(stripe.id)
        {
            let lags = observed.served.get(&stripe.id).is_some_and(|in_sync| {
                stripe.set.members.iter().any(|copy| !in_sync.contains(&copy.replica))
            });
            cluster.volumes[at.volume].stripes[at.stripe].mobility =
                if lags { Mobility::OffFullParts } else { Mobility::Free };
        }
    }

    fn describe(&mut self, case: &StripePlanner<'_>) -> planner::Stripe {
        let StripePlanner { observed, stripe, .. } = *case;
        let (own_bytes, layers) = self.footprint(observed, stripe);
        let replica = |copy: &ReplicaMember| {
            let is_learner = stripe.set.learners.contains(copy);
            let state = if is_learner && observed.lost.contains(&copy.replica) {
                // It is dropped before its node gets another, which earlier releases also support.
                ReplicaState::Obstructing
            } else if case.needs_replacement(copy) && case.is_start_blocked() {
                // The learner that lets an engine start must be on a further node.
                ReplicaState::Obstructing
            } else if case.needs_replacement(copy) {
                ReplicaState::Leaving
            } else if is_learner && !observed.is_missing(copy) {
                let held_bytes = observed.held_bytes.get(&copy.replica).copied().unwrap_or(0);
                ReplicaState::Building { held_bytes }
            } else {
                ReplicaState::Staying
            };
            Some(planner::Replica { part: self.part(copy.disk)?, state })
        };
        let marks = stripe.set.all().filter_map(|copy| stripe.replica_moves.get(&copy.replica));
        planner::Stripe {
            replicas: stripe.set.all().filter_map(replica).collect(),
            targets: marks.filter_map(|to| self.part(*to)).collect(),
            own_bytes,
            layers,
            mobility: Mobility::Fixed,
        }
    }

    /// Describes the rebuilds, moves and deletions in progress, after all volumes have been added.
    pub(super) fn add_activity(
        &self,
        cluster: &mut Cluster,
        catalogue: &Catalogue,
        observed: &ObservedState,
        rules: RepairPolicy,
        stripes: &[StripeRef<'_>],
    ) {
        // Unreachable disks hold nothing up, because they may never return.
        let reachable =
            |disk: DiskId| self.part(disk).filter(|_| observed.disks.contains_key(&disk));
        let mut busy = Vec::new();
        for stripe in stripes {
            // Repairs and drains wait for busy nodes, so an unavailable volume must not keep one busy.
            let can_copy = StripePlanner { catalogue, observed, rules, stripe: *stripe }.can_copy();
            // A stalled learner must not keep other replicas from leaving its full disk.
            for copy in stripe.set.learners.iter().filter(|copy| !observed.is_missing(copy)) {
                busy.push(copy.disk);
                if let Some(&node) = self.nodes.get(&copy.node) {
                    cluster.nodes[node].rebuilds += usize::from(can_copy);
                }
            }
            if stripe.volume.phase == LifecyclePhase::Deleting {
                busy.extend(stripe.set.members.iter().map(|copy| copy.disk));
            }
        }
        for (replica, wanted) in catalogue.replica_moves() {
            let copies =
                catalogue.stripe(wanted.stripe).into_iter().flat_map(|it| it.get().set.all());
            busy.extend(copies.filter(|it| it.replica == replica).map(|it| it.disk));
            busy.push(wanted.to);
        }
        for dropped in catalogue.dropped() {
            busy.push(dropped.copy.disk);
            if let Some(at) = self.stripe(dropped.stripe) {
                let stripe = &mut cluster.volumes[at.volume].stripes[at.stripe];
                let old = |part| planner::Replica { part, state: ReplicaState::Obstructing };
                stripe.replicas.extend(reachable(dropped.copy.disk).map(old));
                stripe.mobility = Mobility::Fixed;
            }
        }
        for part in busy.into_iter().filter_map(reachable) {
            cluster.drives[part.drive].is_busy = true;
        }
    }

    pub(crate) fn part(&self, disk: DiskId) -> Option<PartAt> {
        self.parts.get(&disk).copied()
    }

    pub(crate) fn stripe(&self, id: StripeId) -> Option<StripeAt> {
        self.stripes.get(&id).copied()
    }

    pub(crate) fn disk(&self, at: PartAt) -> PartRef<'a> {
        self.drives[at.drive][at.part]
    }

    pub(crate) fn record(&self, at: StripeAt) -> StripeRef<'a> {
        self.volumes[at.volume][at.stripe]
    }
}
