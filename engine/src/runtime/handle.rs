//! The shard's interface for other threads.

use super::{
    AttachError, AttachVolume, DetachError, DiskChangeError, DiskParts, ReplicaError, ReplicaList,
    ResizeError, Shard, ShardGone, ShardStatus,
};
use holdfast_io::{BufPool, net::DetachedStream};
use holdfast_replica::{NewVolume, ReadError, SlotDigest};
use holdfast_types::{
    BlockNo, ClusterId, DiskId, Epoch, HistoryId, Lsn, NodeId, ReplicaId, SlotNo, VolumeId,
};
use holdfast_wire::peer::Hello;
use std::{future::Future, sync::Arc};
use tokio::sync::{mpsc, oneshot, watch};

/// The maximum number of queued calls from other threads. Further callers wait.
pub(super) const CALLS_MAX: usize = 256;

/// A closure to run on the shard's thread.
pub(super) type ShardCall = Box<dyn FnOnce(Shard) + Send>;

/// A handle to a shard's thread. Cheap to clone. The thread ends at
/// [`ShardHandle::shutdown`], or without draining when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct ShardHandle {
    calls: mpsc::Sender<ShardCall>,
    /// Closed when the thread has released its disks.
    end: watch::Receiver<()>,
    changes: watch::Receiver<u64>,
}

impl ShardHandle {
    pub(super) fn new(
        calls: mpsc::Sender<ShardCall>,
        end: watch::Receiver<()>,
        changes: watch::Receiver<u64>,
    ) -> Self {
        Self { calls, end, changes }
    }

    /// Spawns a task on the shard. Returns once the task is queued.
    pub async fn spawn<F, Fut>(&self, task: F) -> Result<(), ShardGone>
    where
        F: FnOnce(Shard) -> Fut + Send + 'static,
        Fut: Future<Output = ()> + 'static,
    {
        let call: ShardCall = Box::new(move |shard| {
            tokio::task::spawn_local(task(shard));
        });
        self.calls.send(call).await.map_err(|_| ShardGone)
    }

    /// Runs `task` on the shard and returns what it returns.
    pub async fn run<F, Fut, T>(&self, task: F) -> Result<T, ShardGone>
    where
        F: FnOnce(Shard) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let (reply, mut answer) = oneshot::channel();
        self.spawn(move |shard| {
            let task = task(shard);
            async move {
                // The caller may have stopped waiting.
                let _ = reply.send(task.await);
            }
        })
        .await?;
        // A call sent while the thread drops its queue can stay there, and keep `reply` alive, for
        // as long as a handle exists: tokio reserves a queue slot and fills it in two steps.
        tokio::select! {
            biased;
            answer = &mut answer => return answer.map_err(|_| ShardGone),
            () = self.ended() => {}
        }
        answer.try_recv().map_err(|_| ShardGone)
    }

    /// Resolves when the thread has released its disks.
    async fn ended(&self) {
        // Nothing is ever sent. The channel closes when the thread ends.
        let _ = self.end.clone().changed().await;
    }

    /// Creates an empty replica on a disk. Durable on return.
    pub async fn create_replica(&self, disk: DiskId, new: NewVolume) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.create_replica(disk, new).await }).await?
    }

    /// Deletes a replica that no local engine is using. Durable on return.
    pub async fn delete_replica(&self, disk: DiskId, volume: VolumeId) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.delete_replica(disk, volume).await }).await?
    }

    /// Gives a suspect replica an upper bound on the epochs of the promises that it may have lost
    /// ([`holdfast_replica::DiskStore::set_floor`]). `epoch` must be freshly read from the metadata
    /// group. Durable on return.
    pub async fn set_floor(
        &self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.set_floor(disk, volume, replica, epoch).await })
            .await?
    }

    /// Declares that the volume's local replica cannot have promised an epoch above `epoch`, so
    /// that it no longer blocks lease grants. [`Self::set_floor`] includes this. Call it directly
    /// for a replica whose disk is not open.
    pub async fn floor_leases(&self, volume: VolumeId, epoch: Epoch) -> Result<(), ShardGone> {
        self.run(move |shard| async move { shard.floor_leases(volume, epoch) }).await
    }

    /// Suspends all lease grants until the promises are known of these volumes, whose local
    /// replicas are on no open disk. Call it before `set_cluster`.
    pub async fn suspend_leases(&self, volumes: Vec<VolumeId>) -> Result<(), ShardGone> {
        self.run(move |shard| async move { shard.suspend_leases(&volumes) }).await
    }

    /// Declares that the metadata group has deleted a volume, so that it no longer blocks lease
    /// grants.
    pub async fn forget_leases(&self, volume: VolumeId) -> Result<(), ShardGone> {
        self.run(move |shard| async move { shard.forget_leases(volume) }).await
    }

    /// Like [`Self::delete_replica`], but also deletes a suspect replica with a damaged log. Use it
    /// only for a volume that has been deleted from the catalogue.
    pub async fn discard_replica(
        &self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.discard_replica(disk, volume, replica).await })
            .await?
    }

    /// Resets a suspect replica that is in no quorum, so that it can be rebuilt.
    /// [`holdfast_replica::DiskStore::reset`] gives the preconditions. Durable on return.
    pub async fn reset_replica(
        &self,
        disk: DiskId,
        volume: VolumeId,
        replica: ReplicaId,
        epoch: Epoch,
    ) -> Result<(), ReplicaError> {
        self.run(
            move |shard| async move { shard.reset_replica(disk, volume, replica, epoch).await },
        )
        .await?
    }

    /// Continues a volume from this replica under a new history, as the metadata group decided at
    /// `epoch` ([`holdfast_replica::DiskStore::begin_history`]). A damaged log is abandoned first.
    /// Durable on return.
    pub async fn begin_history(
        &self,
        disk: DiskId,
        copy: (VolumeId, ReplicaId),
        epoch: Epoch,
        history: HistoryId,
    ) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.begin_history(disk, copy, epoch, history).await })
            .await?
    }

    /// Stores a label with a replica. It reaches the disk within seconds
    /// ([`holdfast_replica::DiskStore::set_replica_label`]).
    pub async fn set_replica_label(
        &self,
        disk: DiskId,
        copy: (VolumeId, ReplicaId),
        replica_label: Arc<[u8]>,
    ) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.set_replica_label(disk, copy, replica_label) })
            .await?
    }

    /// Attaches a volume: fences its replicas, recovers their log, and returns
    /// when it is being served, or with the reason why it cannot be.
    pub async fn attach(&self, attach: AttachVolume) -> Result<(), AttachError> {
        self.run(move |shard| async move { shard.attach(attach).await }).await?
    }

    /// Detaches a volume: finishes its requests in flight, releases its leases and closes its
    /// sessions. It also removes an engine that has stopped by itself.
    pub async fn detach(&self, volume: VolumeId) -> Result<(), DetachError> {
        self.run(move |shard| async move { shard.detach(volume).await }).await?
    }

    /// Stops a volume's engine immediately and closes its sessions without replies, as if it had
    /// been fenced. Use it for a volume that is to be served elsewhere or by a new engine.
    pub async fn stop_engine(&self, volume: VolumeId) -> Result<(), DetachError> {
        self.run(move |shard| async move { shard.stop_engine(volume).await }).await?
    }

    /// Grows an attached volume, and returns once the new size is committed. NBD clients see the
    /// size when they reconnect.
    pub async fn resize(&self, volume: VolumeId, blocks: u64) -> Result<(), ResizeError> {
        self.run(move |shard| async move { shard.resize(volume, blocks).await }).await?
    }

    /// Passes the catalogue's replica list to the volume's engine, if there is one on this shard.
    /// The call is idempotent, and an older list is ignored.
    pub async fn set_replicas(
        &self,
        volume: VolumeId,
        replicas: ReplicaList,
    ) -> Result<(), ShardGone> {
        self.run(move |shard| async move { shard.set_replicas(volume, replicas) }).await
    }

    /// Queues corrupt blocks of an attached volume for repair from good replicas. Returns whether
    /// the volume has an engine on this shard.
    pub async fn repair(&self, volume: VolumeId, blocks: Vec<BlockNo>) -> Result<bool, ShardGone> {
        self.run(move |shard| async move { shard.repair(volume, &blocks) }).await
    }

    /// Sets the node's cluster. The shard opens no connection to another node before this call.
    pub async fn set_cluster(&self, cluster: ClusterId) -> Result<(), ShardGone> {
        self.run(move |shard| async move { shard.set_cluster(cluster) }).await
    }

    /// Replaces the list of peer nodes and their addresses (`host:port`). The shard keeps a lease
    /// connection to each. An entry for this node is ignored.
    pub async fn set_peers(&self, peers: Vec<(NodeId, String)>) -> Result<(), ShardGone> {
        self.run(move |shard| async move { shard.set_peers(peers) }).await
    }

    /// Hands over a connection that another node opened, after its first frame was read. The caller
    /// must have verified that the greeting is for this cluster and node
    /// ([`holdfast_link::greeting::check`]) and must not have answered it, since the shard does.
    /// The shard does not serve [`holdfast_wire::peer::HelloPurpose::Meta`] or `Volume` connections.
    pub async fn accept(&self, connection: DetachedStream, hello: Hello) -> Result<(), ShardGone> {
        self.spawn(move |shard| async move { shard.accept(connection, hello).await }).await
    }

    /// Adds a disk. `build` runs on the shard with its buffer pool and opens the disk. It blocks
    /// the shard for as long as the disk's recovery takes.
    pub async fn add_disk<E, F>(&self, build: F) -> Result<DiskId, DiskChangeError<E>>
    where
        E: Send + 'static,
        F: FnOnce(&BufPool) -> Result<DiskParts, E> + Send + 'static,
    {
        self.run(move |shard| async move { shard.add_disk(build) }).await?
    }

    /// Removes a disk that holds no replicas or has failed.
    pub async fn remove_disk(
        &self,
        disk: DiskId,
    ) -> Result<(), DiskChangeError<std::convert::Infallible>> {
        self.run(move |shard| async move { shard.remove_disk(disk).await }).await?
    }

    /// Stops a replica from applying records beyond those it knows to be committed, for `for_ms`,
    /// and returns that LSN ([`holdfast_replica::DiskStore::hold`]). This lets replicas be compared.
    /// Another call changes the expiry time.
    pub async fn hold(
        &self,
        disk: DiskId,
        volume: VolumeId,
        for_ms: u64,
    ) -> Result<Lsn, ReplicaError> {
        self.run(move |shard| async move { shard.hold(disk, volume, for_ms) }).await?
    }

    /// Ends a hold.
    pub async fn release(&self, disk: DiskId, volume: VolumeId) -> Result<(), ReplicaError> {
        self.run(move |shard| async move { shard.release(disk, volume) }).await?
    }

    /// Returns digests of a replica's contents at an LSN, read back from its disk
    /// ([`holdfast_replica::DiskStore::digest`]).
    pub async fn digest(
        &self,
        disk: DiskId,
        volume: VolumeId,
        at: Lsn,
        from: SlotNo,
        count: u64,
    ) -> Result<Result<Vec<SlotDigest>, ReadError>, ReplicaError> {
        self.run(move |shard| async move { shard.digest(disk, volume, at, from, count).await })
            .await?
    }

    /// Returns a counter of state changes that the control plane may need to act on, such as a
    /// volume starting or stopping, or a peer becoming reachable or unreachable.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// The shard's state.
    pub async fn status(&self) -> Result<ShardStatus, ShardGone> {
        self.run(|shard| async move { shard.status() }).await
    }

    /// The shard's state with only the engines, replicas and catch-ups of `volumes`, at a cost that
    /// does not depend on the other volumes. It lists no inbound streams and no space per replica.
    pub async fn status_of(&self, volumes: Vec<VolumeId>) -> Result<ShardStatus, ShardGone> {
        self.run(|shard| async move { shard.status_of(&volumes) }).await
    }

    /// Detaches every volume, lets the disks apply and checkpoint, and ends the
    /// thread. Returns when it has ended, also if that was by itself.
    pub async fn shutdown(&self) -> Result<(), ShardGone> {
        let drained = self.run(|shard| async move { shard.drain().await }).await;
        let stopped = self.spawn(|shard| async move { shard.stop() }).await;
        self.ended().await;
        drained.and(stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn a_call_that_stays_in_the_queue_of_a_shard_that_has_ended_is_not_waited_for() {
        let (calls, _queue) = mpsc::channel(1);
        let (thread, end) = watch::channel(());
        let shard = ShardHandle::new(calls, end, watch::channel(0).1);
        drop(thread);
        let answer = tokio::time::timeout(Duration::from_secs(5), shard.status()).await;
        assert!(matches!(answer, Ok(Err(ShardGone))));
    }
}
