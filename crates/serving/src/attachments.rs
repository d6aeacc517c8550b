//! Serves the volumes that are attached to this node. Each volume has a task that acquires an
//! epoch, starts an engine and monitors it. If the engine stops while the catalogue still names
//! this node, the task restarts it with a new epoch.

mod epoch;
mod failure;
mod peers;
mod plan;
mod serving;
mod supervisor;

pub use supervisor::AttachmentSupervisor;

use crate::{ServingContext, exports, handover, relay, reservations, shard_exports};
use failure::AttachFailure;
use holdfast_block::BlockDevice;
use holdfast_cluster::{
    Cluster,
    runner::{Controller, Next, Schedule},
    security::volume_keys::CachedVolumeKey,
};
use holdfast_engine::{
    core::QosConfig,
    runtime::{AttachError, AttachVolume, DetachError, Shard, ShardGone},
    shard::ReadZones,
};
use holdfast_meta::{LifecyclePhase, Volume};
use holdfast_protect::{
    backups::{
        EngineTransfers,
        restore_gate::{GateLink, RestoreGate},
    },
    snapshots::{intents, local::LocalEngine},
};
use holdfast_reconcile::{AttachMode, DesiredAttachment, DesiredStripe};
use holdfast_types::{AttachmentNo, DiskId, Epoch, StripePlace, VolumeId};
use plan::RunningEngine;
use std::{pin::pin, rc::Rc, sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// The initial backoff after a failed attach, which doubles with each failure.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum backoff. It is short, so that a volume is served soon after the cause is fixed.
const RETRY_MAX: Duration = Duration::from_secs(2);

/// One volume's task.
struct AttachmentTask {
    cluster: Cluster,
    context: Arc<ServingContext>,
    volume: VolumeId,
    desired: watch::Receiver<Option<DesiredAttachment>>,
    touched: watch::Receiver<()>,
    key: CachedVolumeKey,
    /// An engine has stopped by itself, and the catalogue may not have its findings yet.
    has_findings: bool,
    /// The highest epoch with which a replica has refused an engine.
    promised: Epoch,
}

/// Each pass serves the volume with one engine, or as a relay, for as long as that is wanted.
impl Controller for AttachmentTask {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.desired.clone())
            .with_backoff(RETRY_FIRST, RETRY_MAX)
            .retrying_on_change()
    }

    async fn pass(&mut self) -> Next {
        let Some(wanted) = self.desired.borrow_and_update().clone() else {
            self.close().await;
            return Next::Stop;
        };
        let (volume, access, shard) = (self.volume, wanted.access, &self.cluster.shard);
        let switch = move |_| async move { shard_exports::switch_attachment(volume, access) };
        let Ok(exported) = shard.each_with_clients(volume, switch).await else { return Next::Stop };
        // The volume stays on its shard while it is exported there, because connections cannot move
        // between shards.
        if !exported.contains(&true) {
            shard.assign(volume.first_stripe(), self.local_disk(&wanted.stripes[0])).await;
        }
        if let AttachMode::Relay { attachment, .. } = access {
            self.relay(attachment).await;
            return Next::Obsolete;
        }
        match self.attach(&wanted).await {
            Ok(Some((serving, transfers))) => {
                self.serve(serving, transfers).await;
                Next::NOW
            }
            Ok(None) => Next::Obsolete,
            Err(failure) => {
                self.note_failure(&failure);
                Next::FailedUpTo(failure.backoff_max())
            }
        }
    }
}

impl AttachmentTask {
    /// Returns when the engine stops, or has to be replaced.
    async fn serve(&mut self, serving: RunningEngine, transfers: EngineTransfers) {
        self.context.failures.set_waiting(self.volume, None);
        let (cluster, touched) = (self.cluster.clone(), self.touched.clone());
        let (volume, epoch, access) = (self.volume, serving.volume.epoch, serving.access);
        let has_stopped = tokio::select! {
            () = reservations::follow(&cluster, volume, Some(epoch), touched.clone()) => false,
            () = intents::follow(&cluster, volume, epoch, access, touched.clone()) => false,
            () = transfers.run(touched.clone()) => false,
            () = epoch::revoked(&cluster, volume, epoch, touched.clone()) => false,
            has_stopped = serving::follow(self, serving) => has_stopped,
        };
        self.context.exports.withdraw(volume);
        if has_stopped {
            self.report_stop(epoch).await;
        }
    }

    fn note_failure(&self, failure: &AttachFailure) {
        let reason = failure.to_string();
        if self.context.failures.set_waiting(self.volume, Some(failure.obstacle())) {
            self.record_event(&format!("is not served yet: {reason}"));
            tracing::warn!(volume = %self.volume, reason, "volume is not served yet");
        }
    }

    async fn close(&self) {
        // The replicas of a deleted volume need no record, and their deletion waits for the engine.
        if self.cluster.volume(self.volume).is_some_and(|it| it.phase == LifecyclePhase::Active) {
            self.cluster.record_last_progress().await;
        }
        self.detach().await;
        self.context.failures.set_waiting(self.volume, None);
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
        self.context.failures.set_waiting(self.volume, None);
        for stripe in self.volume.stripes().skip(1) {
            self.cluster.shard.assign(stripe, None).await;
        }
        loop {
            let access = self.desired.borrow_and_update().as_ref().map(|wanted| wanted.access);
            let Some(AttachMode::Relay { engine, read_only, attachment }) = access else { break };
            if attachment != relayed_attachment {
                break;
            }
            let Some(volume) = self.cluster.volume(self.volume) else { break };
            let geometry = exports::export(&volume, read_only).geometry;
            let relayed = relay::relay_to(&self.cluster, volume.id, engine, geometry, attachment);
            let Ok(()) = relayed.await else { return };
            self.context.exports.publish(&volume, read_only, attachment);
            let changed = tokio::select! {
                () = reservations::follow(&self.cluster, volume.id, None, self.touched.clone()) => return,
                changed = self.desired.changed() => changed,
            };
            if changed.is_err() {
                // The node is shutting down, which closes all connections.
                return std::future::pending().await;
            }
        }
        self.context.exports.withdraw(self.volume);
        let _ = relay::switch_to_local_engine(&self.cluster, self.volume).await;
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
        let encryption = self.key.for_engine(&self.context.security, self.volume, has_data).await?;
        let Some(epoch) = self.acquire_epoch().await? else { return Ok(None) };
        // An earlier catalogue may lack restore progress that the previous engine recorded.
        let catalogue = self.await_grant(epoch).await;
        let Some(held) = catalogue.volume(self.volume).filter(|it| it.epoch == epoch) else {
            return Ok(None);
        };
        let (specs, read_only) = plan::engines(&catalogue, held, wanted.access, encryption);
        let Some(started) = self.start_engines(wanted, specs).await else { return Ok(None) };
        if let Err(AttachError::Stopped { reason, .. }) = &started {
            self.note_stop(reason);
        }
        started.map_err(|error| AttachFailure::of_start(error, held))?;
        self.cluster.record_progress_soon();
        if plan::needs_check(&self.cluster.catalogue(), held) && self.check_recovered(held).await? {
            return Ok(None);
        }
        tracing::info!(volume = %held.id, name = %held.name, %epoch, "volume attached");
        if for_clients {
            self.cluster.events.record(format!("volume {}: is served here", held.name));
        }
        let qos = (wanted.qos, wanted.read_zones.clone());
        self.set_qos(qos.clone()).await?;
        let serving = RunningEngine::new(held.clone(), wanted.access, qos);
        let transfers = self.context.backups.prepare(held, has_data).await;
        if let Some(attachment) = wanted.access.attachment() {
            // An engine must not serve clients before this node knows all earlier reservations.
            self.await_grant(epoch).await;
            self.open_to_clients(attachment, transfers.gate(), read_only).await?;
        }
        self.publish_export(&serving);
        Ok(Some((serving, transfers)))
    }

    /// Starts the engine of each stripe. Returns `None` if they are no longer `wanted`.
    async fn start_engines(
        &mut self,
        wanted: &DesiredAttachment,
        specs: Vec<AttachVolume>,
    ) -> Option<Result<(), AttachError>> {
        let shard = &self.cluster.shard;
        for stripe in &wanted.stripes[1..] {
            shard.assign(stripe.id, self.local_disk(stripe)).await;
        }
        let mut attaching = pin!(shard.attach_stripes(specs));
        loop {
            let changed = tokio::select! {
                attached = &mut attaching => return Some(attached),
                changed = self.desired.changed() => changed,
            };
            let same = self.desired.borrow().as_ref().is_some_and(|now| now.continues(wanted));
            if changed.is_err() || !same {
                // An engine that is still recovering has no requests in flight.
                let _ = shard.stop_engine(self.volume).await;
                let _ = attaching.await;
                return None;
            }
        }
    }

    /// Returns whether the replicas hold an unfinished restore that the catalogue did not know. The
    /// attach must then start over, so that no client reads incomplete data.
    async fn check_recovered(&self, held: &Volume) -> Result<bool, AttachFailure> {
        let engine = LocalEngine { cluster: &self.cluster, volume: held.id, epoch: held.epoch };
        // They may also hold a revert that has reached only some stripes.
        engine.take_steps(engine.unfinished_revert().await?).await?;
        Ok(engine.reconcile_markers(held, &engine.snapshots().await?).await?)
    }

    async fn open_to_clients(
        &self,
        attachment: AttachmentNo,
        gate: Option<GateLink>,
        read_only: bool,
    ) -> Result<(), ShardGone> {
        let (id, cluster, here) = (self.volume, &self.cluster, self.cluster.clone());
        let shared = shard_exports::shared(&cluster.shard, id).await?;
        let open = cluster.shard.each_with_clients(id, move |shard| async move {
            let Some(engine) = shard.device(id) else { return };
            reservations::refresh(&here, id);
            let gated = |engine, stripe| -> Rc<dyn BlockDevice> {
                match gate.clone() {
                    Some(link) => Rc::new(RestoreGate::new(id, engine, stripe, link, read_only)),
                    None => engine,
                }
            };
            let device = gated(engine, StripePlace { index: 0, count: 1 });
            let stripes = match shard.stripe_devices(id) {
                Some(all) => id.stripes().zip(all).map(|(id, it)| gated(it, id.place())).collect(),
                None => vec![device.clone()],
            };
            shard_exports::publish(id, (device, stripes), attachment, shared);
        });
        open.await.map(drop)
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
            self.context.exports.publish(&serving.volume, read_only, attachment);
        }
    }

    async fn detach(&self) {
        let volume = self.volume;
        match self.cluster.shard.detach(volume).await {
            Ok(()) => self.cluster.record_progress_soon(),
            Err(DetachError::NotAttached(_)) => {}
            Err(error) => tracing::debug!(%volume, %error, "cannot detach the volume"),
        }
    }
}
