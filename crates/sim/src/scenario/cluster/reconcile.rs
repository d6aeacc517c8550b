//! Carries out the decisions of [`holdfast_reconcile`] on a simulated node.

use super::{
    World,
    engine_host::{EngineHost, MemberStream, MemberStreamState},
    machine::Process,
    params::MS,
    shards::ShardLocal as _,
};
use crate::{invariants::Violation, model::EncryptionModel};
use holdfast_engine::{
    Encryption,
    cipher::Salt,
    core::{MemberId, StopReason},
    shard::{AttachedVolumeNo, MemberSpec},
};
use holdfast_meta::{Catalogue, Command, ReplicaMember, StripeRef};
use holdfast_reconcile::{
    AttachMode, DesiredAttachment, LocalDisk, ReplicaAction, attach_spec, replica_action,
    replica_list,
};
use holdfast_replica::{NewVolume, StoreError, Tag};
use holdfast_types::{BLOCK_BYTES, NodeId};
use std::{rc::Rc, time::Duration};

/// The delay before a stopped engine is restarted.
const REST_NS: u64 = 200 * MS;
/// The restart delay after a contradiction, which only an operator can resolve.
const REST_LONG_NS: u64 = 3000 * MS;
/// How long a stopping engine may take to finish its requests.
const DRAIN: Duration = Duration::from_secs(2);

impl World {
    /// How long an engine's node waits before it starts another one.
    pub(super) fn restart_delay_ns(&mut self, node: usize, reason: &StopReason) -> u64 {
        match reason {
            StopReason::Contradiction { .. } | StopReason::Diverged { .. } => REST_LONG_NS,
            _ => self.machines[node].rng.within(REST_NS / 4..REST_NS),
        }
    }

    pub(super) fn start_engine(
        &mut self,
        node: usize,
        process: &mut Process,
        stripe: StripeRef<'_>,
    ) -> Result<(), Violation> {
        if process.core.attached_volume_of(stripe.id).is_some() {
            return Ok(());
        }
        let secrets = self.volume_of(stripe.id).and_then(|at| self.volumes[at].secrets.as_mut());
        let (encryption, salt) =
            secrets.map_or((Encryption::Plain, Salt([0; 12])), EncryptionModel::for_engine);
        // The grant may arrive before the catalogue update that attaches the volume here. The
        // engine then starts in maintenance mode.
        let known = process.view.stripe(stripe.id);
        let me = self.machines[node].id;
        let wanted = known.and_then(|known| DesiredAttachment::of(known.volume, &process.view, me));
        let access = wanted.map(|wanted| wanted.access).filter(|access| access.needs_engine());
        let access = access.unwrap_or(AttachMode::Maintenance);
        let attach = attach_spec(stripe, &process.view, access, encryption);
        self.trace.note(&[61, node as u64, stripe.volume.epoch.get()], || {
            format!("{node}: engine {} of {} begins", stripe.volume.epoch, stripe.id)
        });
        let now = self.time_at(node);
        let disk = stripe.set.all().find(|member| member.node == me).map(|member| member.disk);
        let shard = process.core.choose(disk, &mut self.machines[node].rng);
        let attached = self.with_core(node, process, shard, |core, shard_io| {
            core.attach(attach, salt, now, shard_io)
        })?;
        let attached_volume = match attached {
            Ok(attached_volume) => attached_volume.of_shard(shard),
            Err(error) => {
                self.trace.note(&[68, node as u64, stripe.volume.epoch.get()], || {
                    format!("{node}: engine {} cannot begin: {error}", stripe.volume.epoch)
                });
                process.retry_at_ns.insert(stripe.id, self.now_ns() + REST_LONG_NS);
                return Ok(());
            }
        };
        let qos = self.params.qos[(stripe.volume.epoch.get() % 2) as usize];
        let config = holdfast_engine::core::QosConfig {
            qos,
            reports_to_peers: true,
            peers_report_drives: true,
        };
        process.core.set_qos(attached_volume, config);
        if self.params.overflows {
            let zones = holdfast_engine::shard::ReadZones { near: [me].into(), may_cross: true };
            process.core.set_read_zones(attached_volume, zones);
        }
        let host = EngineHost {
            stripe: stripe.id,
            epoch: stripe.volume.epoch,
            streams: process
                .core
                .remotes(attached_volume)
                .filter_map(|remote| self.stream_to(remote))
                .collect(),
            voters: stripe.set.members.iter().map(|member| member.replica).collect(),
            granted: stripe.volume.clone(),
            access,
            detaching: false,
            blocks_asked: stripe.volume.size_bytes / BLOCK_BYTES as u64,
        };
        self.watch_beginning(node, &host);
        process.hosts.insert(attached_volume, host);
        self.watch_members(node, process, attached_volume);
        self.dial_members(node, process);
        Ok(())
    }

    fn stream_to(&self, (member, spec): (MemberId, MemberSpec)) -> Option<MemberStream> {
        let node = self.node_of(spec.node)?;
        Some(MemberStream { member, replica: spec.replica, node, link: MemberStreamState::Not(0) })
    }

    /// Tells an engine which replicas were added or dropped.
    fn follow_replicas(
        &mut self,
        node: usize,
        process: &mut Process,
        attached_volume: AttachedVolumeNo,
        stripe: StripeRef<'_>,
    ) {
        let joined =
            process.core.set_replicas(attached_volume, &replica_list(stripe, &process.view));
        let streams: Vec<MemberStream> =
            joined.into_iter().filter_map(|new| self.stream_to(new)).collect();
        let Some(host) = process.hosts.get_mut(&attached_volume) else { return };
        host.streams.extend(&streams);
        self.watch_members(node, process, attached_volume);
    }

    /// Brings a node to the state in its view of the catalogue.
    pub(super) fn reconcile(&mut self, node: usize, process: &mut Process) {
        let view = Rc::clone(&process.view);
        let me = self.machines[node].id;
        self.follow_routes(node, process);
        self.delete_retired(node, process, me);
        for stripe in view.stripes() {
            // Skip an unconfirmed volume, because its catalogue record may be outdated.
            if self.sync_labels(node, process, stripe) {
                continue;
            }
            for member in stripe.set.all().filter(|member| member.node == me) {
                self.reconcile_replica(node, process, stripe, member);
            }
            let wanted = DesiredAttachment::of(stripe.volume, &view, me);
            let here = wanted.as_ref().is_some_and(|wanted| wanted.access.needs_engine());
            let Some(attached_volume) = process.core.attached_volume_of(stripe.id) else {
                if here {
                    self.take_epoch(node, process, stripe, me);
                }
                continue;
            };
            self.follow_replicas(node, process, attached_volume, stripe);
            let Some(host) = process.hosts.get_mut(&attached_volume) else { continue };
            let blocks = stripe.volume.size_bytes / BLOCK_BYTES as u64;
            let keeps =
                wanted.is_some_and(|wanted| wanted.keeps_engine(host.access, &host.granted));
            // Do not detach an engine because of a catalogue view that predates its epoch.
            if !keeps && host.epoch <= stripe.volume.epoch {
                if !std::mem::replace(&mut host.detaching, true) {
                    process.core.detach(attached_volume, self.time_at(node).instant + DRAIN);
                }
            } else if blocks > host.blocks_asked {
                host.blocks_asked = blocks;
                process.core.resize(attached_volume, blocks);
            }
        }
    }

    fn take_epoch(
        &mut self,
        node: usize,
        process: &mut Process,
        stripe: StripeRef<'_>,
        me: NodeId,
    ) {
        let rest = process.retry_at_ns.get(&stripe.id).copied().unwrap_or(0);
        let asked = process.pending.values().any(|pending| pending.grants() == Some(stripe.id));
        let created = stripe.set.members.iter().all(|member| member.ready);
        if asked || !created || self.now_ns() < rest {
            return;
        }
        let command = Command::GrantEpoch {
            volume: stripe.id.volume(),
            node: me,
            expected: stripe.volume.epoch,
        };
        // A stale view gets the request rejected, so allow time for an update before retrying.
        process.retry_at_ns.insert(stripe.id, self.now_ns() + REST_NS);
        self.ask(node, process, command, None);
    }

    fn reconcile_replica(
        &mut self,
        node: usize,
        process: &mut Process,
        stripe: StripeRef<'_>,
        member: &ReplicaMember,
    ) {
        let (id, replica) = (stripe.id, member.replica);
        let mut stores = process.core.disk_stores().map(|(_, store)| store);
        let store = stores.find(|store| store.disk_id() == member.disk);
        let held = store.and_then(|store| store.volume_report(id));
        let disk = store.map_or(LocalDisk::Absent, |store| LocalDisk::Open {
            failed: store.failure().is_some(),
            held: held.as_ref(),
        });
        drop(stores);
        if process.creating.values().any(|creating| *creating == (id, replica)) {
            return;
        }
        if disk.report(replica).is_some_and(|held| !held.floored) {
            return self.read_epoch(node, process, stripe);
        }
        let mut action = replica_action(&process.view, stripe, member, disk);
        if action.as_ref().is_some_and(ReplicaAction::needs_read_barrier) {
            action = self.read_barrier(node).and_then(|latest| {
                let stripe = latest.stripe(id)?;
                replica_action(latest, stripe, stripe.set.all().find(|it| *it == member)?, disk)
            });
        }
        let now_ms = self.time_at(node).boot_ms;
        // The shard refuses these calls while the disk has failed. A later turn decides again.
        match action {
            None => {}
            Some(ReplicaAction::Create(new)) => {
                // The simulated catalogue holds no keys, so take the flag from the run's
                // parameters.
                let new = NewVolume { encrypted: self.params.encrypted.is_some(), ..new };
                if let Ok(tag) =
                    process.core.call(member.disk, |core| core.create_replica(member.disk, &new))
                {
                    process.creating.insert(tag, (id, replica));
                }
            }
            Some(ReplicaAction::CreateClone { new, origin, read_only }) => {
                let new = NewVolume { encrypted: self.params.encrypted.is_some(), ..new };
                if let Ok(tag) = process.core.call(member.disk, |core| {
                    core.create_clone(member.disk, &new, origin, read_only, [].into())
                }) {
                    process.creating.insert(tag, (id, replica));
                }
            }
            Some(ReplicaAction::Delete) => {
                drop(process.core.of_disk(member.disk).delete_replica(member.disk, id, now_ms))
            }
            Some(ReplicaAction::Discard) => {
                drop(process.core.of_disk(member.disk).abandon_replica(member.disk, id, replica))
            }
            // Skip these proposals without a repair controller, since nothing would replace the
            // replica.
            Some(ReplicaAction::Propose(
                Command::DropReplica { .. } | Command::MaintenanceAttach { .. },
            )) if self.params.replace_after_ms.is_none() => {}
            Some(ReplicaAction::Propose(command)) => self.propose_once(node, process, command),
            Some(ReplicaAction::Seal(command)) => self.change_own_set(node, process, id, command),
            Some(ReplicaAction::BeginHistory { epoch, history }) => {
                let begun = process.core.of_disk(member.disk).begin_history(
                    member.disk,
                    (id, replica),
                    epoch,
                    history,
                    now_ms,
                );
                if let (Ok(_), Some(held)) = (begun, &held) {
                    self.lose_beyond(held);
                }
            }
        }
    }

    /// The latest catalogue, or `None` while the metadata group does not answer this node.
    fn read_barrier(&self, node: usize) -> Option<&Catalogue> {
        let answers = self.reaches_metadata(node) && !self.metadata.is_away();
        answers.then(|| &**self.metadata.catalogue())
    }

    /// Handles the durable creation of a replica.
    pub(super) fn created(
        &mut self,
        node: usize,
        process: &mut Process,
        tag: Tag,
        result: &Result<(), StoreError>,
    ) {
        let Some((stripe, replica)) = process.creating.remove(&tag) else { return };
        if result.is_ok() {
            self.ask(node, process, Command::ReplicaReady { stripe, replica }, None);
        }
    }
}
