//! Starts a task for each volume that this node serves, and wakes it when its volume changes.

use super::{AttachmentTask, peers::LeasePeers};
use crate::ServingContext;
use holdfast_cluster::{
    changes::{ChangeTracker, Pass},
    runner::{self, Controller, Jobs, Next, Schedule},
    security::volume_keys::CachedVolumeKey,
    work::Work,
};
use holdfast_local::NodeError;
use holdfast_meta::Catalogue;
use holdfast_reconcile::DesiredAttachment;
use holdfast_types::{Epoch, NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Instant,
};
use tokio::sync::watch;

/// The attachment controller.
pub struct AttachmentSupervisor {
    context: Arc<ServingContext>,
    /// The peers that the shard was last given.
    peers: Option<Vec<(NodeId, String)>>,
    lease_peers: LeasePeers,
    volumes: BTreeMap<VolumeId, TaskInputs>,
    tasks: Jobs<VolumeId>,
    tracker: ChangeTracker,
    /// When the next full pass is due.
    resync: Instant,
}

#[derive(Default)]
struct TaskInputs {
    desired: watch::Sender<Option<DesiredAttachment>>,
    /// Signals that the volume's reservations, paths or snapshots may have changed.
    touched: watch::Sender<()>,
}

impl Controller for AttachmentSupervisor {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.context.cluster.meta.catalogue()).or_on_signal(self.tasks.ended())
    }

    async fn pass(&mut self) -> Next {
        let cluster = self.context.cluster.clone();
        let (catalogue, now) = (cluster.catalogue(), Instant::now());
        let pass = self.tracker.next(&catalogue, now);
        let mut has_new_peers = matches!(pass, Pass::Full);
        let mut volumes = match pass {
            Pass::Full => {
                let here = catalogue.volumes_on(cluster.me.id).map(|volume| volume.id);
                let known = self.volumes.keys().copied().chain(self.lease_peers.volumes());
                let all: BTreeSet<_> = here.chain(known).collect();
                self.resync = self.tracker.resynced(all.len(), now);
                cluster.work.add(Work::Resync, all.len());
                all
            }
            Pass::Changed(changed) => {
                cluster.work.add(Work::Attach, changed.len());
                changed
            }
        };
        // The volume of a task that has ended may have been attached again meanwhile. The next full pass
        // restarts a task that has panicked.
        volumes.extend(self.tasks.collect().into_iter().map(|(volume, ())| volume));
        for &volume in &volumes {
            let is_served = self.tasks.contains(&volume);
            has_new_peers |= self.lease_peers.follow(&catalogue, cluster.me.id, volume, is_served);
        }
        // Engines need the addresses of their replicas' nodes before they start.
        if has_new_peers && let Err(error) = self.update_peers(&catalogue).await {
            return error.into();
        }
        for volume in volumes {
            self.follow(&catalogue, volume);
        }
        Next::by(self.resync)
    }
}

impl AttachmentSupervisor {
    pub fn new(context: Arc<ServingContext>) -> Self {
        Self {
            context,
            peers: None,
            lease_peers: LeasePeers::default(),
            volumes: BTreeMap::new(),
            tasks: Jobs::default(),
            tracker: ChangeTracker::default(),
            resync: Instant::now(),
        }
    }

    async fn update_peers(&mut self, catalogue: &Catalogue) -> Result<(), NodeError> {
        let cluster = &self.context.cluster;
        let peers = self.lease_peers.list(catalogue, cluster.me.id, cluster.meta.is_compute());
        if self.peers.as_ref() != Some(&peers) {
            cluster.shard.set_peers(peers.clone()).await?;
            self.peers = Some(peers);
        }
        Ok(())
    }

    /// Passes the volume's desired state to its task, which ends once it has detached the volume.
    fn follow(&mut self, catalogue: &Catalogue, volume: VolumeId) {
        let me = self.context.cluster.me.id;
        let wanted =
            catalogue.volume(volume).and_then(|it| DesiredAttachment::of(it, catalogue, me));
        if let Some(task) = self.volumes.get(&volume).filter(|_| self.tasks.contains(&volume)) {
            task.desired
                .send_if_modified(|current| std::mem::replace(current, wanted.clone()) != wanted);
            task.touched.send_replace(());
        } else if wanted.is_some() {
            let inputs = TaskInputs { desired: watch::Sender::new(wanted), ..Default::default() };
            let task = AttachmentTask {
                cluster: self.context.cluster.clone(),
                context: self.context.clone(),
                volume,
                desired: inputs.desired.subscribe(),
                touched: inputs.touched.subscribe(),
                key: CachedVolumeKey::default(),
                has_findings: false,
                promised: Epoch::ZERO,
            };
            self.tasks.start(volume, async { _ = runner::run(task).await });
            self.volumes.insert(volume, inputs);
        } else {
            self.volumes.remove(&volume);
        }
    }
}
