//! Describes volumes. It adds up the stripes of each, which users see as one.

use super::ClusterView;
use holdfast_api::types::{
    Attachment, Health, Placement, ReplicaState, ReplicaStatus, VolumePhase, VolumeState,
    VolumeStatus, ZoneRule,
};
use holdfast_cluster::{
    peer::{EngineReport, IoCounters, ReplicaReport},
    uri,
    volume_settings::describe_qos,
};
use holdfast_meta::{LifecyclePhase, ReplicaMember, StripeRef, Volume, ZonePolicy};
use holdfast_protect::{backups::api::transfers, snapshots};
use holdfast_serving::{nvme_paths, portals};
use holdfast_types::{NodeId, ReplicaId};

impl ClusterView {
    /// The volumes that match, by name.
    pub fn volumes(&self, matches: fn(&Volume) -> bool) -> Vec<VolumeStatus> {
        let shown = self.catalogue.volumes().filter(|volume| matches(volume));
        let mut all: Vec<_> = shown.map(|volume| self.status(volume)).collect();
        all.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        all
    }

    pub(super) fn engine(&self, stripe: StripeRef<'_>) -> Option<&EngineReport> {
        self.report(stripe.volume.attached?.node)?.engine(stripe.id)
    }

    pub(super) fn replica(&self, node: NodeId, replica: ReplicaId) -> Option<&ReplicaReport> {
        self.report(node)?.replica(replica)
    }

    pub(crate) fn status(&self, volume: &Volume) -> VolumeStatus {
        let engines = || volume.stripes().filter_map(|it| self.engine(it));
        let count = |field: fn(IoCounters) -> u64| engines().map(|it| field(it.counters)).sum();
        let counters = IoCounters {
            reads: count(|it| it.reads),
            read_bytes: count(|it| it.read_bytes),
            writes: count(|it| it.writes),
            write_bytes: count(|it| it.write_bytes),
            discards: count(|it| it.discards),
            flushes: count(|it| it.flushes),
            errors: count(|it| it.errors),
        };
        let mut states = volume.stripes().map(|it| self.state(it));
        let replicas = volume.stripes().flat_map(|stripe| {
            let (all, voters) = (stripe.get().set.all().enumerate(), stripe.set.members.len());
            all.map(move |(at, copy)| self.copy(stripe, copy, at < voters))
        });
        let set_changes = volume.stripes().map(|it| it.set.generation.get().saturating_sub(1));
        let snapshots = self.catalogue.snapshots_of(volume.id).filter(|it| it.is_listed());
        let (phase, health) = match volume.phase {
            LifecyclePhase::Active => (VolumePhase::Active, self.conditions.health(volume.id)),
            LifecyclePhase::Deleting => (VolumePhase::Deleting, Health::default()),
        };
        VolumeStatus {
            health,
            conditions: self.conditions.of_volume(volume.id).cloned().collect(),
            name: volume.shown_name(),
            id: volume.shown_id(),
            size_bytes: volume.size_bytes,
            logical_block_bytes: volume.logical_block_bytes,
            stripes: volume.id.is_striped().then(|| volume.id.stripe_count()),
            wrapped_by: self.catalogue.wrapped_key(volume.id).map(holdfast_keys::wrapped_by),
            phase,
            state: states.find(|it| *it != VolumeState::Serving).unwrap_or(VolumeState::Serving),
            attached: self.attachment(volume),
            attachment: self.catalogue.attachment_no(volume.id).get(),
            epoch: volume.epoch.get(),
            generation: 1 + set_changes.sum::<u64>(),
            replicas_wanted: volume.settings.replicas,
            min_replicas: volume.min_replicas(),
            commit_lsn: engines().map(|it| it.commit.get()).sum(),
            applied_lsn: volume.stripes().map(|it| self.applied_lsn(it)).sum(),
            sessions: engines().map(|it| it.sessions).max().unwrap_or(0),
            in_flight: engines().map(|it| it.in_flight).sum(),
            counters: counters.into(),
            replicas: replicas.collect(),
            clients: Vec::new(),
            relays: self.catalogue.relays(volume.id).map(|node| self.name(node)).collect(),
            moves_to: self.catalogue.moves_to(volume.id).map(|node| self.name(node)),
            notes: Vec::new(),
            scrub: None,
            placement: self.placement(volume),
            backups: transfers::summary(&self.catalogue, volume),
            origin: volume.cloned_from().map(snapshots::api::status::origin),
            snapshots: snapshots.count() as u32,
            labels: volume.settings.labels.clone(),
            qos: describe_qos(&volume.settings),
            deletion_protection: volume.settings.deletion_protection,
            stay: volume.stay_in_trash(),
        }
    }

    fn attachment(&self, volume: &Volume) -> Option<Attachment> {
        let (attached, catalogue, me) = (volume.attached?, &self.catalogue, self.me.id);
        let (users, readers) = (catalogue.users(volume).into_iter(), volume.readers.iter());
        Some(Attachment {
            node: self.name(attached.node),
            home: self.name(catalogue.attached_node(volume).unwrap_or(attached.node)),
            uri: self.uri(volume, attached.node),
            nvme: nvme_paths::describe(&self.portals, me, catalogue, volume),
            iscsi: uri::of_target(&portals::target(&self.portals, me, catalogue, volume)),
            read_only: attached.read_only,
            shared: catalogue.is_shared(volume.id),
            users: users.map(|(node, by)| (self.name(node), by.get())).collect(),
            readers: readers.map(|&node| (self.name(node), self.uri(volume, node))).collect(),
        })
    }

    fn placement(&self, volume: &Volume) -> Placement {
        let rules = self.catalogue.placement_rules(volume.id);
        Placement {
            tags: rules.tags.iter().map(ToString::to_string).collect(),
            zones: match rules.zones {
                ZonePolicy::Soft => ZoneRule::Soft,
                ZonePolicy::Hard => ZoneRule::Hard,
            },
            local: self.catalogue.is_local(volume.id),
            spread_group: volume.settings.spread_group.as_ref().map(ToString::to_string),
            reserve: volume.settings.reserve,
            problem: volume.stripes().find_map(|it| Some(self.lasting_obstacle(it)?.to_string())),
        }
    }

    fn uri(&self, volume: &Volume, node: NodeId) -> Option<String> {
        let reported = self.states.known.get(&node).and_then(|it| it.nbd_plain);
        let tls = uri::TlsPolicy { nbd_plain: reported.unwrap_or(self.tls.nbd_plain), ..self.tls };
        tls.advertised_export(&self.catalogue.node(node)?.nbd, volume.name.as_str())
    }

    pub(super) fn state(&self, stripe: StripeRef<'_>) -> VolumeState {
        let Some(attached) = stripe.volume.attached else {
            let name = stripe.volume.name.to_string();
            return match stripe.volume.phase {
                LifecyclePhase::Active if stripe.volume.is_in_trash() => VolumeState::InTrash(name),
                LifecyclePhase::Active if stripe.volume.is_retained() => {
                    VolumeState::Retained(name)
                }
                LifecyclePhase::Active => VolumeState::Detached,
                LifecyclePhase::Deleting => VolumeState::Deleting,
            };
        };
        let Some(report) = self.report(attached.node) else { return VolumeState::Unreachable };
        let since = self.catalogue.attachment_generation(stripe.volume.id).map(|it| it.since);
        match (self.engine(stripe), report.obstacle(stripe.id)) {
            (Some(engine), None) if since.is_some_and(|it| engine.epoch <= it) => {
                let reason = "its node still runs the engine of an earlier attachment";
                VolumeState::Attaching(Some(reason.to_owned()))
            }
            (Some(engine), _) if engine.serving => VolumeState::Serving,
            (_, Some(obstacle)) => VolumeState::Attaching(Some(obstacle.to_string())),
            // An engine whose state is `serving` counts as attaching until clients can open the
            // volume.
            (Some(engine), None) if engine.state != VolumeState::Serving => engine.state.clone(),
            (_, None) => VolumeState::Attaching(None),
        }
    }

    pub(super) fn replica_state(
        &self,
        stripe: StripeRef<'_>,
        copy: &ReplicaMember,
    ) -> ReplicaState {
        use ReplicaState::{
            AtRisk, Creating, Deleting, Down, Idle, Joining, Lost, Streaming, Suspect, Unreachable,
        };
        // The voters of a detached volume stay idle while a maintenance engine comes and goes.
        let maintains = || {
            let node =
                stripe.volume.maintenance_node.filter(|_| stripe.set.learners.contains(copy))?;
            self.report(node)?.engine(stripe.id).filter(|it| it.state == VolumeState::Serving)
        };
        let engine = self.engine(stripe).filter(|engine| engine.serving).or_else(maintains);
        let member = engine.and_then(|it| it.members.iter().find(|it| it.replica == copy.replica));
        let seen = member.map(|member| member.state.clone());
        let Some(report) = self.report(copy.node) else {
            // The engine reports `joining` while it retries fencing an unresponsive node. Show that
            // as unreachable, so that it is not mistaken for a rebuild.
            return seen.filter(|state| *state != Joining).unwrap_or(Unreachable);
        };
        let disk_works = report.disks.iter().any(|it| it.disk == copy.disk && it.failure.is_none());
        match (seen, report.replica(copy.replica)) {
            (_, None) if copy.ready => Lost,
            (Some(Streaming), _) if !disk_works => AtRisk,
            (None, _) if !disk_works && report.is_on_surviving_part(copy.replica) => AtRisk,
            (Some(Down), _) if copy.ready => Down,
            _ if !disk_works => Lost,
            (Some(state), _) => state,
            (None, Some(held)) if held.suspect => Suspect,
            (None, Some(_)) if stripe.doubts.contains_key(&copy.replica) => Suspect,
            (None, Some(_)) if stripe.volume.phase == LifecyclePhase::Deleting => Deleting,
            (None, Some(_)) => Idle,
            (None, None) => Creating,
        }
    }

    fn copy(&self, stripe: StripeRef<'_>, copy: &ReplicaMember, voter: bool) -> ReplicaStatus {
        let held = self.replica(copy.node, copy.replica);
        let seen = self.engine(stripe).filter(|engine| engine.serving).and_then(|engine| {
            let member = engine.members.iter().find(|member| member.replica == copy.replica)?;
            Some((engine, member))
        });
        let moves_to = self.catalogue.replica_move(copy.replica).map(|it| it.to.drive());
        ReplicaStatus {
            id: copy.replica.to_string(),
            node: self.name(copy.node),
            disk: copy.disk.drive().to_string(),
            voter,
            ready: copy.ready,
            stripe: stripe.volume.id.is_striped().then(|| stripe.id.place().index),
            state: self.replica_state(stripe, copy),
            lag: seen
                .map(|(engine, member)| engine.last.get().saturating_sub(member.matched.get())),
            last_lsn: held.map(|held| held.last.get()),
            applied_lsn: held.map(|held| held.applied.get()),
            fill: None,
            used_bytes: self.spaces.get(&copy.disk.drive()).and_then(|space| {
                let at = space.replicas.binary_search_by_key(&copy.replica, |it| it.0).ok()?;
                Some(space.replicas[at].1)
            }),
            moves_to: moves_to.and_then(|it| Some(self.name(self.catalogue.drive(it)?.node))),
        }
    }

    /// The applied LSN of the replica beside the engine, or else the highest.
    fn applied_lsn(&self, stripe: StripeRef<'_>) -> u64 {
        let engine = stripe.volume.attached.map(|it| it.node);
        let held = stripe.set.all().filter_map(|it| {
            Some((Some(it.node) == engine, self.replica(it.node, it.replica)?.applied))
        });
        held.max().map_or(0, |(_, applied)| applied.get())
    }
}
