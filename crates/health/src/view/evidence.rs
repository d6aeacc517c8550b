//! Converts a cluster view to the evidence that the diagnostic rules evaluate.

use super::{ClusterView, has_health, stale_reason};
use crate::{
    context::HealthContext,
    diagnostics::diagnosis::{
        BackupEvidence, DiskEvidence, Evidence, NodeEvidence, ReplicaEvidence, StripeEvidence,
    },
};
use holdfast_api::types::{DiskFullness, DiskStatus, SHARE_STATE_LABEL, Transfer, VolumeState};
use holdfast_cluster::{Cluster, peer::Subject, volume_settings::describe_qos};
use holdfast_local::{clock::now_ms, disks::ephemeral::is_wiped};
use holdfast_meta::{LifecyclePhase, Node, StripeRef, Volume};
use holdfast_protect::backups::api::transfers;
use holdfast_types::{DriveId, NodeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

impl ClusterView {
    /// The reports must cover `examined`. Backups and tasks are those of `only`, or of all volumes.
    pub(super) fn to_evidence(
        &self,
        context: &HealthContext,
        examined: &[&Volume],
        only: Option<&[&Volume]>,
        mut transfers: BTreeMap<VolumeId, Vec<Transfer>>,
    ) -> Evidence {
        let active = examined.iter().filter(|it| it.phase == LifecyclePhase::Active);
        let mut volumes: Vec<_> =
            active.flat_map(|it| it.stripes()).map(|it| self.stripe_evidence(it)).collect();
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        let all = self.catalogue.volumes_with_backups().map(|it| it.id);
        let with_backups: BTreeSet<_> = match only {
            Some(volumes) => volumes.iter().map(|it| it.id).collect(),
            None => all.chain(transfers.keys().copied()).collect(),
        };
        let backups = with_backups.into_iter().filter_map(|id| {
            let volume = self.catalogue.volume(id).filter(|it| has_health(it))?;
            Some(BackupEvidence {
                id,
                name: volume.shown_name(),
                backups: transfers::summary(&self.catalogue, volume),
                copies_snapshot: volume.inflow().is_some_and(|it| it.snapshot().is_some()),
                transfers: transfers.remove(&id).unwrap_or_default(),
            })
        });
        let history = context.diagnostics.history.borrow().clone();
        let others = self.catalogue.all_nodes().filter(|node| node.id != self.me.id);
        let unasked = others.filter(|node| node.is_restricted() || self.catalogue.is_idle(node));
        let silent = self.restricted_down().map(|(node, ms)| {
            let down = Some("this restricted node does not report to the leader".to_owned());
            (node.id, NodeEvidence { down, silent_ms: Some(ms), ..self.node_evidence(node) })
        });
        let nodes = [&self.me].into_iter().chain(self.catalogue.active_nodes());
        let announced = context.cluster.announced_faults().into_iter();
        let idle_nodes = announced.filter_map(|(id, path_faults)| {
            let node = self.catalogue.node(id).filter(|node| self.catalogue.is_idle(node))?;
            Some((id, NodeEvidence { path_faults, ..self.node_evidence(node) }))
        });
        Evidence {
            now_ms: now_ms(),
            catalogue: self.catalogue.clone(),
            me: self.me.id,
            stale: stale_reason(&self.meta).or_else(|| self.minority()),
            start_obstacle: context.cluster.start_obstacle(),
            is_store_hung: self.is_store_hung(&context.cluster),
            has_store_failed: self.meta.failed.is_some() && self.has_other_voters(),
            nodes: nodes.map(|node| (node.id, self.node_evidence(node))).chain(silent).collect(),
            idle_nodes: idle_nodes.collect(),
            disks: self.disks().into_iter().filter_map(|disk| self.disk_evidence(disk)).collect(),
            omitted_nodes: self.catalogue.removed_nodes() + unasked.count(),
            is_catalogue_outdated: self.catalogue.last_gap(self.meta.incarnation)
                > self.meta.incarnation,
            volumes,
            backups: backups.collect(),
            task_names: self.task_names(history.tasks.keys().map(|(subject, _)| subject), only),
            history,
            duplicate_nodes: self.duplicate_nodes(),
            changes: self.changes(only),
            only_ephemeral: self.only_ephemeral(only),
            late_topics: self.late_topics.clone(),
            ..Evidence::default()
        }
    }

    /// The names of those volumes and targets among `subjects` that still exist and concern `only`.
    pub(crate) fn task_names<'a>(
        &self,
        subjects: impl Iterator<Item = &'a Subject>,
        only: Option<&[&Volume]>,
    ) -> BTreeMap<Subject, String> {
        let concerns =
            |test: &dyn Fn(&Volume) -> bool| only.is_none_or(|all| all.iter().any(|it| test(it)));
        let name = |subject: &Subject| match subject {
            Subject::Volume(id) if concerns(&|it| it.id == *id) => {
                self.catalogue.volume(*id).map(Volume::shown_name)
            }
            Subject::Target(name) => {
                let (target, _) =
                    self.catalogue.backup_targets().find(|(it, _)| it.as_str() == name)?;
                concerns(&|it| it.backups.targets.contains_key(target)).then(|| name.clone())
            }
            _ => None,
        };
        subjects.filter_map(|subject| Some((subject.clone(), name(subject)?))).collect()
    }

    /// A leader that has lost its quorum keeps sending heartbeats, so its followers must count for
    /// themselves.
    fn minority(&self) -> Option<String> {
        let voters = &self.meta.voters;
        let silent = voters.iter().filter(|it| self.states.errors.contains_key(it));
        (self.meta.leader != Some(self.me.id) && 2 * silent.count() > voters.len())
            .then(|| "a majority of the metadata group does not respond to this node".to_owned())
    }

    /// The restricted nodes that run twice, each with its name and the refused address.
    fn duplicate_nodes(&self) -> BTreeMap<NodeId, (String, String)> {
        let vitals = self.states.known.values().flat_map(|it| &it.vitals);
        let named = |(id, from): &(NodeId, String)| {
            Some((*id, (self.catalogue.node(*id)?.name.clone(), from.clone())))
        };
        vitals.flat_map(|it| &it.duplicate_nodes).filter_map(named).collect()
    }

    fn has_other_voters(&self) -> bool {
        self.meta.voters.iter().any(|voter| *voter != self.me.id)
    }

    /// A store also waits while it is full or has failed, which has its own reports.
    fn is_store_hung(&self, cluster: &Cluster) -> bool {
        self.meta.failed.is_none() && self.has_other_voters() && cluster.is_store_hung()
    }

    fn node_evidence(&self, node: &Node) -> NodeEvidence {
        let state = self.states.known.get(&node.id);
        NodeEvidence {
            name: node.name.clone(),
            address: node.peer.clone(),
            zone: node.zone.clone(),
            is_voter: self.meta.voters.contains(&node.id),
            is_tie_breaker: self.catalogue.node(node.id).is_some_and(|it| it.is_tie_breaker),
            path_faults: state.map(|it| it.path_faults.clone()).unwrap_or_default(),
            down: self.states.errors.get(&node.id).map(ToString::to_string),
            silent_ms: self.silent_ms.get(&node.id).copied(),
            metadata_fault: self.metadata_fault(node.id),
            vitals: self.states.vitals(node.id).cloned(),
            ..NodeEvidence::default()
        }
    }

    fn disk_evidence(&self, disk: DiskStatus) -> Option<(DriveId, DiskEvidence)> {
        let id = disk.id.parse().ok()?;
        // Check the live usage too, because the catalogue's fullness lags by some seconds.
        let fullness = match (disk.fullness, disk.used_percent.zip(disk.limits)) {
            (DiskFullness::Room, Some((used, limits))) if used >= limits.nearly_full.min(99) => {
                DiskFullness::NearlyFull
            }
            (known, _) => known,
        };
        let evidence = DiskEvidence {
            node: self.catalogue.drive(id).map_or(self.me.id, |drive| drive.node),
            replicas: self.catalogue.drive_replicas(id),
            path: disk.path,
            failure: disk.failure,
            is_unopened: disk.backend.is_none(),
            is_wiped: disk.backend.is_none() && is_wiped(&self.catalogue, id),
            used_percent: disk.used_percent,
            available_bytes: disk.available_bytes,
            fullness,
            snapshot_warning: disk.space_warning,
            trash_bytes: disk.trash_bytes,
        };
        Some((id, evidence))
    }

    fn stripe_evidence(&self, stripe: StripeRef<'_>) -> StripeEvidence {
        let replicas = stripe.set.all().enumerate().map(|(at, replica)| ReplicaEvidence {
            node: replica.node,
            drive: replica.disk.drive(),
            is_part_full: self.full_parts.contains(&replica.disk),
            voter: at < stripe.set.members.len(),
            state: self.replica_state(stripe, replica),
            last: self.replica(replica.node, replica.replica).map(|held| held.last),
            doubt: stripe.doubts.get(&replica.replica).copied(),
        });
        let report = stripe.volume.attached.and_then(|it| self.report(it.node));
        let missed = report.into_iter().flat_map(|it| it.missed_users(stripe.volume));
        StripeEvidence {
            id: stripe.id,
            name: stripe.volume.shown_name(),
            shown_id: stripe.volume.shown_id(),
            attachment: stripe.volume.current_attachment(),
            engine: stripe.volume.attached.map(|attached| attached.node),
            relays: stripe.volume.relays.iter().copied().collect(),
            missed_users: missed.map(|node| (node, self.name(node))).collect(),
            is_shown: !stripe.volume.is_internal() && !stripe.volume.is_in_trash(),
            is_writable: stripe.volume.attached.is_some_and(|attached| !attached.read_only),
            is_reserved: stripe.volume.has_reserved_space(),
            awaits_revert: stripe.volume.revert.is_some(),
            missing_stripes: stripe.volume.missing_stripes().map(|it| it.place().index).collect(),
            not_serving: self.why_not_serving(stripe),
            obstacle: report.and_then(|it| it.obstacle(stripe.id)).map(|it| it.kind),
            share_error: self.share_error(stripe.volume),
            replicas_wanted: stripe.wanted_replicas().into(),
            min_replicas: self.catalogue.minimum_in_force(stripe).into(),
            replicas: replicas.collect(),
            placement_problem: self.obstacle(stripe),
            waiting_maintenance: self.waiting_maintenance(stripe),
            qos: describe_qos(&stripe.volume.settings),
            keys: Vec::new(),
        }
    }

    /// Why an attached volume cannot serve I/O. This also checks the node's list of waiting
    /// volumes, because an engine stays in the state `serving` while it waits for leases or a
    /// quorum.
    fn why_not_serving(&self, stripe: StripeRef<'_>) -> Option<String> {
        let node = stripe.volume.attached?.node;
        let state = self.state(stripe);
        if state != VolumeState::Serving {
            return Some(state.to_string());
        }
        Some(format!("it {}", self.report(node)?.obstacle(stripe.id)?))
    }

    fn waiting_maintenance(&self, stripe: StripeRef<'_>) -> Option<(NodeId, String)> {
        let node = stripe.volume.maintenance_node.filter(|_| stripe.volume.attached.is_none())?;
        let Some(report) = self.report(node) else {
            return Some((node, VolumeState::Unreachable.to_string()));
        };
        let reason = report.obstacle(stripe.id).map(ToString::to_string);
        let state = match report.engine(stripe.id).map(|it| &it.state) {
            Some(VolumeState::Serving) => return None,
            Some(state) if reason.is_none() => state.clone(),
            _ => VolumeState::Attaching(reason),
        };
        Some((node, state.to_string()))
    }

    /// Reads the NFS share's error from its label. The label includes the volume id, so that a
    /// restored volume ignores the label that it inherited from its source.
    fn share_error(&self, volume: &Volume) -> Option<String> {
        let label = volume.settings.labels.get(SHARE_STATE_LABEL)?;
        let (attachment, error) =
            label.strip_prefix(&format!("{}/", volume.id))?.split_once('/')?;
        if !error.is_empty() {
            return Some(error.to_owned());
        }
        let holder = self.catalogue.attached_node(volume)?;
        let is_current = attachment == self.catalogue.attachment_no(volume.id).get().to_string();
        let is_gone = volume.stripes().filter_map(|it| self.engine(it)).all(|it| it.sessions == 0)
            || self.states.errors.contains_key(&holder);
        (is_current && is_gone)
            .then(|| format!("its server on {} is not connected", self.name(holder)))
    }
}
