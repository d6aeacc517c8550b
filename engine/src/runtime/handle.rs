//! The interface of a node's shards for other threads. Each call goes to the shard that owns its
//! disk or volume, or to all of them.

use super::{
    AttachError, AttachVolume, DetachError, DiskChangeError, DiskParts, ReplicaList, ResizeError,
    Shard, ShardGone, ShardParts, ShardStatus, ShardThread, SpawnError,
    routes::Routes,
    shard::{self, ShardInputs},
    siblings::{LEASE_UPDATES_MAX, Siblings},
};
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use holdfast_io::{BufPool, net::DetachedStream};
use holdfast_types::{
    BLOCK_BYTES, BlockNo, ClusterId, DiskId, NodeId, ReplicaId, StripeId, VolumeId,
};
use holdfast_wire::peer::{Hello, HelloPurpose};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// A handle to the shards of a node. Cheap to clone. Their threads end at
/// [`ShardHandle::shutdown`], or without draining when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct ShardHandle(pub(super) Arc<Shards>);

#[derive(Debug)]
pub(super) struct Shards {
    threads: Vec<ShardThread>,
    routes: Routes,
    changes: watch::Receiver<u64>,
}

impl ShardHandle {
    /// Starts a shard for each of `builds`, and waits until all shards have opened their disks. The
    /// build closures run in parallel on the new threads, and may block.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be started or a build fails. All threads have ended by then.
    ///
    /// # Panics
    ///
    /// If `builds` is empty.
    pub async fn spawn<E, F>(builds: Vec<F>) -> Result<Self, SpawnError<E>>
    where
        E: Send + 'static,
        F: FnOnce() -> Result<ShardParts, E> + Send + 'static,
    {
        assert!(!builds.is_empty(), "a node needs a shard");
        let (mut threads, mut followers, mut inputs) = (Vec::new(), Vec::new(), Vec::new());
        for index in 0..builds.len() {
            let (thread, calls, ended) = ShardThread::new();
            let (follower, leases) = mpsc::channel(LEASE_UPDATES_MAX);
            threads.push(thread);
            followers.extend((index > 0).then_some(follower));
            inputs.push((ShardInputs { calls, leases }, ended));
        }
        let (routes, (changed, changes)) = (Routes::new(builds.len()), watch::channel(0));
        let handle = Self(Arc::new(Shards { threads, routes: routes.clone(), changes }));
        let (shards, granter, followers) =
            (Arc::downgrade(&handle.0), Arc::default(), followers.into());
        let first = Siblings { index: 0, shards, routes, granter, followers, changed };
        let starts = builds.into_iter().zip(inputs).enumerate();
        let starts = starts.map(|(index, (build, (inputs, ended)))| {
            shard::start(build, Siblings { index, ..first.clone() }, inputs, ended)
        });
        let started: Result<(), _> = join_all(starts).await.into_iter().collect();
        if started.is_err() {
            // Stop the other shards. Ignore the error from the failed one, which has already
            // exited.
            let _ = handle.stop().await;
        }
        started.map(|()| handle)
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.threads.len()
    }

    /// Returns all shards, in order.
    #[must_use]
    pub fn all(&self) -> &[ShardThread] {
        &self.0.threads
    }

    /// Returns the first shard, which renews and grants the node's leases.
    #[must_use]
    pub fn first(&self) -> &ShardThread {
        &self.0.threads[0]
    }

    /// Returns the shard that owns a disk. An unknown disk maps to the first shard, which rejects
    /// the call.
    #[must_use]
    pub fn of_disk(&self, disk: DiskId) -> &ShardThread {
        &self.0.threads[self.0.routes.lock().disks.get(disk).unwrap_or(0)]
    }

    /// Returns the shard that has a volume's engine and clients. Defaults to the first shard until
    /// [`Self::assign`] has chosen a shard.
    #[must_use]
    pub fn of_volume(&self, volume: VolumeId) -> &ShardThread {
        self.of_stripe(volume.first_stripe())
    }

    /// The shard that a stripe is assigned to, or else the first one.
    #[must_use]
    pub fn of_stripe(&self, stripe: StripeId) -> &ShardThread {
        &self.0.threads[self.0.routes.lock().volumes.get(stripe).unwrap_or(0)]
    }

    /// Runs `task` on all shards concurrently, and returns their results in the order of shards.
    pub async fn each<F, Fut, T>(&self, task: F) -> Result<Vec<T>, ShardGone>
    where
        F: FnOnce(Shard) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let calls: Vec<_> = self.0.threads.iter().map(|shard| shard.run(task.clone())).collect();
        join_all(calls).await.into_iter().collect()
    }

    /// Like [`Self::each`], for a function that lists a part of its shard. Concatenates the lists.
    pub async fn gather<T: Send + 'static>(
        &self,
        list: impl FnOnce(&Shard) -> Vec<T> + Clone + Send + 'static,
    ) -> Result<Vec<T>, ShardGone> {
        let lists = self.each(|shard| async move { list(&shard) }).await?;
        Ok(lists.into_iter().flatten().collect())
    }

    /// Chooses the shard for a volume's engine and clients. `disk` holds its local replica, if it
    /// has one. The volume must have no clients, and only one task may assign and attach it.
    pub async fn assign(&self, stripe: StripeId, disk: Option<DiskId>) {
        let chosen = {
            let mut routes = self.0.routes.lock();
            let chosen = routes.choose(stripe, disk);
            if routes.volumes.get(stripe).is_none_or(|shard| shard == chosen) {
                return routes.volumes.insert(stripe, chosen);
            }
            chosen
        };
        self.unassign(stripe).await;
        self.0.routes.lock().volumes.insert(stripe, chosen);
    }

    /// Ends a volume's assignment. It detaches the volume first, because leases rely on a node
    /// having at most one engine of a volume.
    pub async fn unassign(&self, stripe: StripeId) {
        // Either error means that there is no engine.
        let _ = self.detach(stripe.volume()).await;
        self.0.routes.lock().volumes.remove(stripe);
    }

    /// Attaches a volume: fences its replicas, recovers their log, and returns
    /// when it is being served, or with the reason why it cannot be.
    pub async fn attach(&self, attach: AttachVolume) -> Result<(), AttachError> {
        // Fail at once if the only voter is on a local disk that no shard has opened. With several
        // shards, the engine would otherwise wait for a stream to the disk's shard.
        let mut voters = attach.replicas.members.iter().filter(|member| member.voter);
        let only = voters.next().filter(|_| voters.next().is_none());
        let unopened = only.copied().filter(|it| self.0.routes.lock().disks.get(it.disk).is_none());
        self.of_stripe(attach.stripe)
            .run(move |shard| async move {
                match unopened.filter(|voter| voter.node == shard.inner.node) {
                    Some(voter) => Err(AttachError::NoDisk(voter.disk)),
                    None => shard.attach(attach).await,
                }
            })
            .await?
    }

    /// Detaches a volume: finishes its requests in flight, releases its leases and closes its
    /// sessions. It returns when every responsive replica has received the release. It also removes
    /// an engine that has stopped by itself.
    pub async fn detach(&self, volume: VolumeId) -> Result<(), DetachError> {
        let ended =
            self.each_stripe(volume, |shard, id| async move { shard.detach(id).await }).await?;
        self.disconnect_stripes(volume).await?;
        ended.into_iter().collect()
    }

    /// Stops a volume's engine immediately and closes its sessions without replies, as if it had
    /// been fenced. Use it for a volume that is to be served elsewhere or by a new engine.
    pub async fn stop_engine(&self, volume: VolumeId) -> Result<(), DetachError> {
        let ended = self
            .each_stripe(volume, |shard, id| async move { shard.stop_engine(id).await })
            .await?;
        self.disconnect_stripes(volume).await?;
        ended.into_iter().collect()
    }

    /// Grows an attached volume, and returns once the new size is committed. NBD clients see the
    /// size when they reconnect.
    pub async fn resize(&self, volume: VolumeId, blocks: u64) -> Result<(), ResizeError> {
        let grown = self
            .each_stripe(volume, move |shard, id| async move { shard.resize(id, blocks).await });
        grown.await?.into_iter().collect::<Result<(), _>>()?;
        let announce = move |shard: Shard| async move {
            shard.striped(volume).iter().for_each(|it| it.device.grow(blocks * BLOCK_BYTES as u64))
        };
        Ok(self.each_with_clients(volume, announce).await.map(drop)?)
    }

    /// Passes the catalogue's replica list to the volume's engine, if there is one on this shard.
    /// The call is idempotent, and an older list is ignored.
    pub async fn set_replicas(
        &self,
        stripe: StripeId,
        replicas: ReplicaList,
    ) -> Result<(), ShardGone> {
        self.of_stripe(stripe)
            .run(move |shard| async move { shard.set_replicas(stripe, replicas) })
            .await
    }

    /// Queues corrupt blocks of an attached volume for repair from good replicas. Returns whether
    /// the volume has an engine on this shard.
    pub async fn repair(&self, stripe: StripeId, blocks: Vec<BlockNo>) -> Result<bool, ShardGone> {
        self.of_stripe(stripe).run(move |shard| async move { shard.repair(stripe, &blocks) }).await
    }

    /// Sets the node's cluster. The shard opens no connection to another node before this call.
    pub async fn set_cluster(&self, cluster: ClusterId) -> Result<(), ShardGone> {
        self.each(move |shard| async move { shard.inner.set_cluster(cluster) }).await.map(drop)
    }

    /// Replaces the list of peer nodes and their addresses (`host:port`). The first shard keeps a
    /// lease connection to each. An entry for this node is ignored.
    pub async fn set_peers(&self, peers: Vec<(NodeId, String)>) -> Result<(), ShardGone> {
        // The first shard comes last, so that the others know a node before its first grant.
        for thread in self.0.threads.iter().rev() {
            let peers = peers.clone();
            thread.run(move |shard| async move { shard.inner.set_peers(peers) }).await?;
        }
        Ok(())
    }

    /// Hands over a connection that another node opened, after its first frame was read. The caller
    /// must have verified that the greeting is for this cluster and node
    /// ([`holdfast_link::greeting::check`]) and must not have answered it, since the shard does.
    /// The shard does not serve [`holdfast_wire::peer::HelloPurpose::Meta`] or `Volume`
    /// connections.
    pub async fn accept(&self, connection: DetachedStream, hello: Hello) -> Result<(), ShardGone> {
        let thread = match hello.purpose {
            HelloPurpose::Stream { stripe, replica }
            | HelloPurpose::CatchUp { stripe, replica } => self.of_replica(stripe, replica).await,
            _ => self.first(),
        };
        thread.spawn(move |shard| async move { shard.inner.accept(connection, hello).await }).await
    }

    /// Finds the shard that holds a replica, or else returns the first shard, which refuses the
    /// connection. A greeting names no disk, so this asks all shards and returns as soon as one
    /// reports the replica.
    async fn of_replica(&self, stripe: StripeId, replica: ReplicaId) -> &ShardThread {
        if self.count() == 1 {
            return self.first();
        }
        let holds = move |shard: Shard| async move {
            let core = shard.inner.core.borrow();
            core.holds(stripe, replica).then(|| shard.index())
        };
        let mut answers = FuturesUnordered::new();
        self.0.threads.iter().for_each(|thread| answers.push(thread.run(holds)));
        while let Some(answer) = answers.next().await {
            if let Ok(Some(index)) = answer {
                return &self.0.threads[index];
            }
        }
        self.first()
    }

    /// Adds a disk to the shard with the fewest disks. `build` runs there with the shard's buffer
    /// pool and opens the disk. It blocks that shard for as long as the disk's recovery takes.
    pub async fn add_disk<E, F>(&self, build: F) -> Result<DiskId, DiskChangeError<E>>
    where
        E: Send + 'static,
        F: FnOnce(&BufPool) -> Result<DiskParts, E> + Send + 'static,
    {
        let thread = &self.0.threads[self.0.routes.lock().disks.emptiest()];
        thread.run(move |shard| async move { shard.add_disk(build) }).await?
    }

    /// Removes a disk that holds no replicas or has failed.
    pub async fn remove_disk(&self, disk: DiskId) -> Result<(), DiskChangeError<!>> {
        self.of_disk(disk).run(move |shard| async move { shard.remove_disk(disk).await }).await?
    }

    /// Returns a counter of state changes that the control plane may need to act on, such as a
    /// volume starting or stopping, or a peer becoming reachable or unreachable.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.clone()
    }

    /// Returns the combined status of all shards.
    pub async fn status(&self) -> Result<ShardStatus, ShardGone> {
        Ok(self.each(|shard| async move { shard.status() }).await?.into_iter().collect())
    }

    /// Returns the status with only the engines, replicas and catch-ups of `stripes`, at a cost
    /// that does not depend on the other volumes. It lists no inbound streams and no space per
    /// replica.
    pub async fn status_of(&self, stripes: Vec<StripeId>) -> Result<ShardStatus, ShardGone> {
        Ok(self.each(|shard| async move { shard.status_of(&stripes) }).await?.into_iter().collect())
    }

    /// Detaches every volume, lets the disks apply and checkpoint, and ends the threads. Returns
    /// once every thread has exited, including any that exited earlier.
    pub async fn shutdown(&self) -> Result<(), ShardGone> {
        // Each step ends on all shards before the next begins, because an engine may need another
        // shard's replica and the first shard's leases.
        let detached = self.each(|shard| async move { shard.detach_all().await }).await;
        let drained = self.each(|shard| async move { shard.drain().await }).await;
        // A thread cannot release a disk while the kernel still uses its buffers.
        let stopped = tokio::time::timeout(super::SHUTDOWN_STALL_MAX, self.stop()).await;
        let stopped = stopped.unwrap_or_else(|_| {
            tracing::warn!("a disk has not completed its requests; stopping without closing it");
            Ok(())
        });
        detached.and(drained).and(stopped)
    }

    /// Ends the threads without draining, and waits until they have released their disks.
    pub async fn stop(&self) -> Result<(), ShardGone> {
        let mut stopped = Ok(());
        for thread in &self.0.threads {
            stopped = stopped.and(thread.spawn(|shard| async move { shard.stop() }).await);
        }
        join_all(self.0.threads.iter().map(ShardThread::ended)).await;
        stopped
    }
}
