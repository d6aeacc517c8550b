//! Serves the volumes that are attached to this node. Each volume has a task that acquires an
//! epoch, starts an engine and monitors it. If the engine stops while the catalogue still names
//! this node, the task restarts it with a new epoch.

mod epoch;
mod failure;
mod peers;
mod supervisor;

pub(crate) use supervisor::{AttachmentHandles, AttachmentSupervisor};

use crate::{
    cluster::{Cluster, name_of, work::Work},
    controllers::{
        backups::{Backups, EngineTransfers},
        handover, snapshots,
    },
    frontends::{
        attach_failures::AttachFailures,
        exports::{self, ExportList},
        relay, reservations,
        restore_gate::RestoreGate,
        shard_exports,
    },
    security::{Security, volume_keys::CachedVolumeKey},
};
use failure::AttachFailure;
use holdfast_block::BlockDevice;
use holdfast_engine::{
    core::QosConfig,
    runtime::{AttachError, DetachError, ReplicaList, Shard, ShardGone},
    shard::ReadZones,
};
use holdfast_meta::{Catalogue, LifecyclePhase, Volume};
use holdfast_reconcile::{AttachMode, DesiredAttachment, DesiredStripe, attach_spec};
use holdfast_types::{
    AttachmentNo, BLOCK_BYTES, Backoff, DiskId, Epoch, NodeId, StripeId, StripePlace, VolumeId,
};
use std::{collections::BTreeMap, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// The initial backoff after a failed attach, which doubles with each failure.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum backoff. It is short, so that a volume is served soon after the cause is fixed.
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The maximum backoff between handover attempts, each of which may stall client I/O.
const RETRY_HAND_OVER_MAX: Duration = Duration::from_secs(30);

/// One volume's task.
struct AttachmentTask {
    cluster: Cluster,
    security: Arc<Security>,
    backups: Backups,
    exports: ExportList,
    failures: AttachFailures,
    volume: VolumeId,
    desired: watch::Receiver<Option<DesiredAttachment>>,
    touched: watch::Receiver<()>,
    key: CachedVolumeKey,
    /// An engine has stopped by itself, and the catalogue may not have its findings yet.
    has_findings: bool,
    /// The highest epoch with which a replica has refused an engine.
    promised: Epoch,
}

/// The configuration of a running engine.
struct RunningEngine {
    /// The volume's record at the time of the attach, with any later resize applied.
    volume: Volume,
    access: AttachMode,
    /// The replica list that was last sent to the engine of each stripe.
    replicas: BTreeMap<StripeId, ReplicaList>,
    qos: (QosConfig, ReadZones),
}

impl AttachmentTask {
    async fn run(mut self) {
        let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
        loop {
            let Some(wanted) = self.desired.borrow_and_update().clone() else { break };
            let (volume, access) = (self.volume, wanted.access);
            let switch = move |_| async move { shard_exports::switch_attachment(volume, access) };
            match self.cluster.shard.each_with_clients(volume, switch).await {
                // The volume stays on its shard while it is exported there, because connections
                // cannot move between shards.
                Ok(exported) if exported.contains(&true) => {}
                Ok(_) => {
                    self.cluster
                        .shard
                        .assign(volume.first_stripe(), self.local_disk(&wanted.stripes[0]))
                        .await
                }
                Err(ShardGone) => return,
            }
            if let AttachMode::Relay { attachment, .. } = access {
                self.relay(attachment).await;
                continue;
            }
            match self.attach(&wanted).await {
                Ok(Some((serving, transfers))) => {
                    backoff.reset();
                    self.failures.set_waiting(self.volume, None);
                    let (cluster, epoch) = (self.cluster.clone(), serving.volume.epoch);
                    tokio::select! {
                        () = reservations::follow(&cluster, self.volume, Some(epoch), self.touched.clone()) => {}
                        () = snapshots::intents::follow(&cluster, self.volume, epoch, access, self.touched.clone()) => {}
                        () = transfers.run(self.touched.clone()) => {}
                        () = epoch::revoked(&cluster, self.volume, epoch, self.touched.clone()) => {}
                        () = self.watch(serving) => {}
                    }
                    self.exports.withdraw(self.volume);
                }
                // The desired state has changed, so the loop starts over.
                Ok(None) => {}
                Err(failure) => {
                    let reason = failure.to_string();
                    backoff.set_max(failure.backoff_max());
                    if self.failures.set_waiting(self.volume, Some(failure.obstacle())) {
                        self.record_event(&format!("is not served yet: {reason}"));
                        tracing::warn!(volume = %self.volume, reason, "volume is not served yet");
                    }
                    tokio::select! {
                        () = tokio::time::sleep(backoff.next_delay()) => {}
                        // The sender is gone when the node stops.
                        changed = self.desired.changed() => if changed.is_err() { return },
                    }
                }
            }
        }
        // The replicas of a deleted volume need no record, and their deletion waits for the engine.
        if self.cluster.volume(self.volume).is_some_and(|it| it.phase == LifecyclePhase::Active) {
            self.cluster.record_last_progress().await;
        }
        self.detach().await;
        self.failures.set_waiting(self.volume, None);
        let volume = self.volume;
        let close = move |_| async move {
            shard_exports::close(volume);
            reservations::forget_if_unused(volume);
        };
        // A shard that has stopped has already closed all client connections.
        let _ = self.cluster.shard.each_with_clients(volume, close).await;
        for stripe in volume.stripes() {
            self.cluster.shard.unassign(stripe).await;
        }
    }

    /// The disk of the volume's replica on this node, or of its successor during a move.
    fn local_disk(&self, wanted: &DesiredStripe) -> Option<DiskId> {
        let local = wanted.replicas.members.iter().filter(|it| it.node == self.cluster.me.id);
        local.min_by_key(|member| member.leaving).map(|member| member.disk)
    }

    /// Relays I/O until this node should stop relaying, or the attachment number changes.
    async fn relay(&mut self, relayed_attachment: AttachmentNo) {
        // A local engine may still run if there was no handover. Its clients stay connected
        // provided that it completes their requests first.
        if let Err(reason) = handover::pause(&self.cluster, self.volume).await {
            tracing::debug!(volume = %self.volume, %reason, "cannot pause the engine; stopping it anyway");
        }
        self.detach().await;
        self.failures.set_waiting(self.volume, None);
        for stripe in self.volume.stripes().skip(1) {
            self.cluster.shard.assign(stripe, None).await;
        }
        loop {
            let wanted = self.desired.borrow_and_update().clone();
            let Some(AttachMode::Relay { engine, read_only, attachment }) =
                wanted.map(|wanted| wanted.access)
            else {
                break;
            };
            if attachment != relayed_attachment {
                break;
            }
            let Some(volume) = self.cluster.volume(self.volume) else { break };
            let export = exports::export(&volume, read_only);
            if relay::relay_to(&self.cluster, volume.id, engine, export, relayed_attachment)
                .await
                .is_err()
            {
                return;
            }
            self.exports.publish(&volume, read_only, relayed_attachment);
            let cluster = self.cluster.clone();
            let changed = tokio::select! {
                () = reservations::follow(&cluster, self.volume, None, self.touched.clone()) => return,
                changed = self.desired.changed() => changed,
            };
            if changed.is_err() {
                // The node is shutting down, which closes all connections.
                return std::future::pending().await;
            }
        }
        self.exports.withdraw(self.volume);
        let _ = relay::switch_to_local_engine(&self.cluster, self.volume).await;
    }

    /// Tries to hand the engine over to `to`, and returns whether that succeeded.
    async fn hand_over(&mut self, epoch: Epoch, to: NodeId) -> bool {
        let name = name_of(&self.cluster, to);
        match handover::hand_over(&self.cluster, &self.exports, self.volume, epoch, to).await {
            Ok(departure) => {
                tracing::info!(volume = %self.volume, node = name, "engine is moving to another node");
                if departure == handover::Departure::HandedOver {
                    self.record_event(&format!(
                        "its engine is moving to {name}; clients stay connected"
                    ));
                }
                self.detach().await;
                // The local catalogue already has the change, so the new desired state arrives
                // soon.
                let _ = timeout(RETRY_MAX, self.desired.changed()).await;
                true
            }
            Err(reason) => {
                tracing::warn!(volume = %self.volume, node = name, %reason, "cannot move the engine to another node yet");
                false
            }
        }
    }

    fn record_event(&self, what: &str) {
        if let Some(volume) = self.cluster.volume(self.volume) {
            self.cluster.events.record(format!("volume {}: {what}", volume.name));
        }
    }

    /// Acquires an epoch and starts an engine. Returns `None` if the attempt has become obsolete.
    async fn attach(
        &mut self,
        wanted: &DesiredAttachment,
    ) -> Result<Option<(RunningEngine, EngineTransfers)>, AttachFailure> {
        // Clean up after any earlier engine.
        self.detach().await;
        self.check_logs().await?;
        handover::wait_for_release(&self.cluster, self.volume).await;
        let for_clients = wanted.access != AttachMode::Maintenance;
        let has_data = for_clients || self.wait_for_transfer().await;
        let encryption = self.key.for_engine(&self.security, self.volume, has_data).await?;
        let Some(epoch) = self.acquire_epoch().await? else { return Ok(None) };
        let cluster = self.cluster.clone();
        // Wait until the local catalogue includes the new epoch. Until then, it may lack restore
        // progress that the previous engine recorded.
        let is_granted =
            |it: &Arc<Catalogue>| it.volume(self.volume).is_none_or(|it| it.epoch >= epoch);
        let catalogue = cluster
            .meta
            .catalogue()
            .wait_for(is_granted)
            .await
            .map(|it| it.clone())
            .unwrap_or_default();
        let Some(held) = catalogue.volume(self.volume).filter(|it| it.epoch == epoch).cloned()
        else {
            return Ok(None);
        };

        let spec = |stripe| attach_spec(stripe, &catalogue, wanted.access, encryption.clone());
        let mut specs: Vec<_> = held.stripes().map(spec).collect();
        let read_only = specs[0].read_only;
        specs.iter_mut().for_each(|spec| spec.read_only &= held.inflow().is_none());
        for stripe in &wanted.stripes[1..] {
            cluster.shard.assign(stripe.id, self.local_disk(stripe)).await;
        }
        let attaching = cluster.shard.attach_stripes(specs);
        tokio::pin!(attaching);
        let attached = loop {
            tokio::select! {
                attached = &mut attaching => break attached,
                changed = self.desired.changed() => {
                    let same = self.desired.borrow().as_ref().is_some_and(|now| now.continues(wanted));
                    if changed.is_ok() && same {
                        continue;
                    }
                    // An engine that is still recovering has no requests in flight.
                    let _ = cluster.shard.stop_engine(self.volume).await;
                    let _ = (&mut attaching).await;
                    return Ok(None);
                }
            }
        };
        if let Err(AttachError::Stopped { reason, .. }) = &attached {
            self.note_stop(reason);
            if held.wrapped_key.is_none() && failure::is_about_encryption(reason) {
                return Err(AttachFailure::KeyLost);
            }
        }
        attached?;
        cluster.record_progress_soon();
        // After a recovery, the replicas may hold an unfinished restore that the catalogue does not
        // know. If so, record it and start over, so that no client reads incomplete data.
        if held.snapshots_unchecked && cluster.catalogue().marks_inflows() {
            let engine =
                snapshots::local::LocalEngine { cluster: &cluster, volume: held.id, epoch };
            // They may also hold a revert that has reached only some stripes.
            engine.take_steps(engine.unfinished_revert().await?).await?;
            if engine.reconcile_markers(&held, &engine.snapshots().await?).await? {
                return Ok(None);
            }
        }
        tracing::info!(volume = %held.id, name = %held.name, %epoch, "volume attached");
        if for_clients {
            cluster.events.record(format!("volume {}: is served here", held.name));
        }
        let (access, qos) = (wanted.access, (wanted.qos, wanted.read_zones.clone()));
        self.set_qos(qos.clone()).await?;
        let serving =
            RunningEngine { volume: held.clone(), access, replicas: BTreeMap::new(), qos };
        let transfers = self.backups.prepare(&held, has_data).await;
        if let Some(attachment) = wanted.access.attachment() {
            let (id, here, gate) = (self.volume, cluster.clone(), transfers.gate());
            reservations::sync_catalogue(&cluster, id, epoch).await;
            let shared = shard_exports::shared(&cluster.shard, id).await?;
            let open = cluster.shard.each_with_clients(id, move |shard| async move {
                if let Some(engine) = shard.device(id) {
                    reservations::refresh(&here, id);
                    let gated = |engine, stripe| -> Rc<dyn BlockDevice> {
                        match gate.clone() {
                            Some(link) => {
                                Rc::new(RestoreGate::new(id, engine, stripe, link, read_only))
                            }
                            None => engine,
                        }
                    };
                    let device = gated(engine, StripePlace { index: 0, count: 1 });
                    let stripes = match shard.stripe_devices(id) {
                        Some(all) => {
                            id.stripes().zip(all).map(|(id, it)| gated(it, id.place())).collect()
                        }
                        None => vec![device.clone()],
                    };
                    shard_exports::publish(id, (device, stripes), attachment, shared);
                }
            });
            open.await?;
        }
        self.publish_export(&serving);
        Ok(Some((serving, transfers)))
    }

    /// Returns whether the volume has a transfer, and if so waits for its members to be created. A
    /// transfer's engine is requested together with its replicas, and would have to back off if it
    /// started before them.
    async fn wait_for_transfer(&self) -> bool {
        let has_transfer = || self.cluster.volume(self.volume).is_some_and(|it| it.has_transfer());
        if has_transfer() {
            let is_ready = |it: &Volume| it.voters().all(|member| member.ready);
            let mut catalogues = self.cluster.meta.catalogue();
            let ready = catalogues.wait_for(|it| it.volume(self.volume).is_none_or(is_ready));
            let _ = timeout(RETRY_MAX, ready).await;
        }
        has_transfer()
    }

    async fn set_qos(&self, (config, zones): (QosConfig, ReadZones)) -> Result<(), ShardGone> {
        let set = move |shard: Shard, stripe| async move { shard.set_qos(stripe, config, zones) };
        self.cluster.shard.each_stripe(self.volume, set).await.map(drop)
    }

    fn publish_export(&self, serving: &RunningEngine) {
        if let AttachMode::Clients { read_only, attachment } = serving.access {
            self.exports.publish(&serving.volume, read_only, attachment);
        }
    }

    /// Returns when the engine stops, or when the desired state requires a different engine.
    async fn watch(&mut self, mut serving: RunningEngine) {
        let (shard, volume) = (self.cluster.shard.clone(), self.volume);
        let stopped = shard.engine_stopped(volume);
        tokio::pin!(stopped);
        let mut relays = BTreeSet::new();
        let (mut target, mut next) = (None, Instant::now());
        let mut backoff = Backoff::new(RETRY_MAX, RETRY_HAND_OVER_MAX);
        loop {
            self.cluster.work.add(Work::Attach, 1);
            let wanted = self.desired.borrow_and_update().clone();
            let wanted = wanted.filter(|it| it.keeps_engine(serving.access, &serving.volume));
            let Some(wanted) = wanted else { return };
            let size_bytes = wanted.size_bytes;
            for &DesiredStripe { id: stripe, ref replicas, .. } in &wanted.stripes {
                let is_new =
                    serving.replicas.insert(stripe, replicas.clone()).as_ref() != Some(replicas);
                if is_new && shard.set_replicas(stripe, replicas.clone()).await.is_err() {
                    return;
                }
            }
            let qos = (wanted.qos, wanted.read_zones.clone());
            let is_new = std::mem::replace(&mut serving.qos, qos.clone()) != qos;
            if is_new && self.set_qos(qos).await.is_err() {
                return;
            }
            if relays != wanted.relays {
                relays.clone_from(&wanted.relays);
                let (volume, nodes) = (self.volume, wanted.relays);
                let keep = move |_| async move { shard_exports::retain_relays(volume, &nodes) };
                if self.cluster.shard.each_with_clients(volume, keep).await.is_err() {
                    return;
                }
            }
            if target != wanted.moves_to {
                (target, next) = (wanted.moves_to, Instant::now());
                backoff.reset();
            }
            if let Some(to) = target
                && Instant::now() >= next
            {
                if self.hand_over(serving.volume.epoch, to).await {
                    return;
                }
                self.publish_export(&serving);
                next = Instant::now() + backoff.next_delay();
            }
            let cluster = self.cluster.clone();
            let grow = async {
                if size_bytes <= serving.volume.size_bytes {
                    std::future::pending().await
                }
                cluster.shard.resize(self.volume, size_bytes / BLOCK_BYTES as u64).await
            };
            tokio::select! {
                grown = grow => match grown {
                    Ok(()) => {
                        serving.volume.size_bytes = size_bytes;
                        self.publish_export(&serving);
                        tracing::info!(volume = %self.volume, size_bytes, "volume grown");
                    }
                    Err(error) => {
                        tracing::warn!(volume = %self.volume, %error, "cannot grow the volume yet");
                        tokio::time::sleep(RETRY_FIRST).await;
                    }
                },
                stopped = &mut stopped => {
                    if stopped.is_ok() {
                        let status = shard.status_of(volume.stripes().collect()).await.unwrap_or_default();
                        status.volumes.iter().flat_map(|it| &it.stopped).for_each(|it| self.note_stop(it));
                        self.record_event("its engine stopped and is restarting");
                        tracing::warn!(volume = %self.volume, "engine stopped; restarting it with a new epoch");
                    }
                    return;
                }
                () = tokio::time::sleep_until(next), if target.is_some() => {}
                changed = self.desired.changed() => if changed.is_err() {
                    // The node is shutting down, and the shard detaches all volumes itself.
                    return std::future::pending().await;
                },
            }
        }
    }

    async fn detach(&self) {
        match self.cluster.shard.detach(self.volume).await {
            Ok(()) => self.cluster.record_progress_soon(),
            Err(DetachError::NotAttached(_)) => {}
            Err(error) => {
                tracing::debug!(volume = %self.volume, %error, "cannot detach the volume")
            }
        }
    }
}
