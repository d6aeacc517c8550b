//! The shard's interface for code on its own thread, and the thread's main function.

use super::{
    ATTACH_MAX, AttachError, AttachVolume, DETACH_DRAIN_MAX, DetachError, ReplicaList, ResizeError,
    SHUTDOWN_STALL_MAX, ShardParts, SpawnError,
    attached::VolumeRuntime,
    driver::ShardState,
    local,
    siblings::Siblings,
    thread::ShardCall,
    wake::{register_thread, wake_current_shard, yield_to_tasks},
};
use crate::{
    core::StopReason,
    lease::LeaseUpdate,
    shard::{NoopObserver, RequestQueue},
};
use holdfast_io::{BootClock, BufPool, net::Stream};
use holdfast_link::greeting::GreetingError;
use holdfast_types::{BlockNo, NodeId, StripeId};
use holdfast_wire::peer::HelloPurpose;
use std::{
    io,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    runtime,
    sync::{mpsc, oneshot, watch},
    task::{JoinSet, LocalSet, spawn_local},
    time::{MissedTickBehavior, interval, sleep, timeout},
};

/// How often a shutdown checks whether the logs still grow.
const WRITES_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between ticks, a fraction of the shortest timeout.
const TICK: Duration = Duration::from_millis(100);

/// A shard as seen from its own thread. It is cheap to clone and cannot leave that thread. Code
/// there runs in a `LocalSet`, so `tokio::task::spawn_local` is available.
#[derive(Clone)]
pub struct Shard {
    pub(super) inner: Rc<ShardState>,
}

impl Shard {
    /// The shard's position among those of its node, from zero.
    #[must_use]
    pub fn index(&self) -> usize {
        self.inner.siblings.index
    }

    /// Returns the shard's buffer pool.
    #[must_use]
    pub fn pool(&self) -> BufPool {
        self.inner.pool.clone()
    }

    /// Returns a volume's request queue, if its engine is serving on this shard.
    #[must_use]
    pub fn volume(&self, stripe: StripeId) -> Option<Rc<RequestQueue>> {
        let core = self.inner.core.borrow();
        let attached_volume = core
            .attached_volume_of(stripe)
            .filter(|attached_volume| core.is_serving(*attached_volume))?;
        core.request_queue(attached_volume).cloned()
    }

    /// Connects to another node of the cluster.
    ///
    /// # Errors
    ///
    /// Fails if the node is unreachable or refuses the connection.
    pub async fn connect(
        &self,
        node: NodeId,
        purpose: HelloPurpose,
    ) -> Result<Stream, GreetingError> {
        self.inner.connect(node, purpose).await
    }

    /// Returns a lower bound on how long a node has answered no lease renewal, or `None` if it is
    /// answering or unknown. Only the first shard knows this.
    #[must_use]
    pub fn silent_ms(&self, node: NodeId) -> Option<u64> {
        self.inner.silent_ms(node)
    }

    /// See [`super::ShardHandle::attach`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn attach(&self, attach: AttachVolume) -> Result<(), AttachError> {
        let id = attach.stripe;
        let attached = self.begin_attach(attach)?;
        let settled = async {
            while !self.is_serving(&attached) && !attached.is_stopped() {
                attached.changed.notified().await;
            }
        };
        let in_time = timeout(ATTACH_MAX, settled).await.is_ok();
        let error = match attached.stop_reason() {
            Some(reason) => AttachError::Stopped { stripe: id, reason },
            None if in_time => return Ok(()),
            None => AttachError::TimedOut(id),
        };
        self.retire(&attached);
        Err(error)
    }

    fn is_serving(&self, attached: &VolumeRuntime) -> bool {
        self.inner.core.borrow().is_serving(attached.attached_volume())
    }

    fn begin_attach(&self, attach: AttachVolume) -> Result<Rc<VolumeRuntime>, AttachError> {
        let inner = &self.inner;
        if let Some(old) = inner.attached(attach.stripe) {
            if !old.is_stopped() {
                return Err(AttachError::Attached(attach.stripe));
            }
            // Remove an earlier engine that stopped by itself.
            self.retire(&old);
        }
        let epoch = attach.epoch;
        let salt = crate::cipher::Salt::random().ok_or(AttachError::NoRandomness)?;
        let mut core = inner.core.borrow_mut();
        let attached_volume = core.attach(attach, salt, inner.now(), &mut NoopObserver)?;
        let remotes: Vec<_> = core.remotes(attached_volume).collect();
        let Some(request_queue) = core.request_queue(attached_volume) else {
            unreachable!("the volume was just attached")
        };
        let attached = Rc::new(VolumeRuntime::new(request_queue.clone(), epoch));
        inner.attached.borrow_mut().insert(attached_volume, attached.clone());
        inner.spawn_stream_tasks(&attached, remotes);
        Ok(attached)
    }

    /// See [`super::ShardHandle::set_replicas`].
    pub fn set_replicas(&self, stripe: StripeId, replicas: ReplicaList) {
        if let Some(attached) = self.inner.attached(stripe) {
            *attached.replicas.borrow_mut() = Some(replicas);
            self.inner.follow_replicas(&attached);
        }
    }

    /// See [`super::ShardHandle::detach`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn detach(&self, id: StripeId) -> Result<(), DetachError> {
        let attached = self.inner.attached(id).ok_or(DetachError::NotAttached(id))?;
        if !attached.is_stopped() {
            let deadline = Instant::now() + DETACH_DRAIN_MAX;
            self.inner.core.borrow_mut().detach(attached.attached_volume(), deadline);
        }
        attached.stopped().await;
        // Let the connections collect the last replies.
        yield_to_tasks().await;
        // A replica closes its stream after it has read the `Release`. The engine stays listed
        // until then, because its successor fences the replicas as soon as it is gone.
        if attached.stop_reason() == Some(StopReason::Detached) {
            attached.request_queue.close_sessions();
            attached.open_streams.closed().await;
        }
        self.retire(&attached);
        Ok(())
    }

    /// See [`super::ShardHandle::stop_engine`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn stop_engine(&self, id: StripeId) -> Result<(), DetachError> {
        let attached = self.inner.attached(id).ok_or(DetachError::NotAttached(id))?;
        {
            let mut core = self.inner.core.borrow_mut();
            // Close the sessions first, so that no client receives an error.
            core.close_sessions(attached.attached_volume());
            core.detach(attached.attached_volume(), Instant::now());
        }
        attached.stopped().await;
        self.retire(&attached);
        Ok(())
    }

    /// See [`super::ShardHandle::resize`].
    ///
    /// # Errors
    ///
    /// Fails in the same cases as that method.
    pub async fn resize(&self, id: StripeId, blocks: u64) -> Result<(), ResizeError> {
        let attached = self.inner.attached(id).ok_or(ResizeError::NotAttached(id))?;
        let held = || attached.request_queue.blocks();
        if self.is_serving(&attached) && blocks < held() {
            return Err(ResizeError::Shrinks { stripe: id, blocks: held() });
        }
        self.inner.core.borrow_mut().resize(attached.attached_volume(), blocks);
        loop {
            if let Some(reason) = attached.stop_reason() {
                return Err(ResizeError::Stopped { stripe: id, reason });
            }
            if self.is_serving(&attached) && held() >= blocks {
                return Ok(());
            }
            attached.changed.notified().await;
        }
    }

    /// See [`super::ShardHandle::repair`].
    #[must_use]
    pub fn repair(&self, stripe: StripeId, blocks: &[BlockNo]) -> bool {
        let Some(attached) = self.inner.attached(stripe) else { return false };
        let mut core = self.inner.core.borrow_mut();
        blocks.iter().for_each(|block| core.repair(attached.attached_volume(), *block));
        true
    }

    /// Tells this shard's engines that another node is shutting down. Returns whether their writes
    /// would pause if it left now.
    #[must_use]
    pub fn node_is_stopping(&self, node: NodeId) -> bool {
        self.inner.expect_stop(node);
        let core = self.inner.core.borrow();
        core.node_is_stopping(node);
        core.needs_stopping_node(node)
    }

    /// Tells this shard's engines that the path to another node loses large packets.
    pub fn path_fails(&self, node: NodeId) {
        self.inner.core.borrow().path_fails(node);
    }

    /// Removes an engine, including one that never served and whose streams are still connecting.
    fn retire(&self, attached: &VolumeRuntime) {
        // A concurrent call may have removed the volume, and its number may belong to another
        // engine by now.
        if !self.inner.attached(attached.id()).is_some_and(|it| std::ptr::eq(&*it, attached)) {
            return;
        }
        if !attached.is_stopped() {
            attached.stop(StopReason::Detached);
        }
        self.keep_findings(attached);
        self.inner.core.borrow_mut().retire(attached.attached_volume());
        self.inner.attached.borrow_mut().remove(&attached.attached_volume());
    }

    /// Detaches every volume.
    pub(super) async fn detach_all(&self) {
        let ids: Vec<_> = self.inner.core.borrow().volumes().map(|(id, _)| id).collect();
        let mut detaching = JoinSet::new();
        for id in ids {
            let shard = self.clone();
            detaching.spawn_local(async move {
                if let Err(error) = shard.detach(id).await {
                    tracing::debug!(volume = %id, %error, "the volume was detached concurrently");
                }
            });
        }
        while detaching.join_next().await.is_some() {}
    }

    /// Waits for the disks to apply the rest of their logs and write a checkpoint.
    pub(super) async fn drain(&self) {
        self.inner.core.borrow_mut().drain(None);
        let is_drained = tokio::select! {
            is_drained = self.drained(None) => is_drained,
            () = self.disks_hang() => false,
            () = self.writes_continue() => {
                tracing::info!(shard = self.index(), "stopping under writes; the next start replays the log");
                return;
            }
        };
        if !is_drained {
            tracing::warn!(
                shard = self.index(),
                "stopping before the log is fully applied; it will be replayed at the next start"
            );
        }
    }

    /// Resolves if other nodes' engines still write to this shard's replicas, whose logs then never
    /// drain. The first interval is left to the last records of the local engines.
    async fn writes_continue(&self) {
        let ends = || -> Vec<_> {
            self.status().disks.iter().flat_map(|it| &it.replicas).map(|it| it.last_lsn).collect()
        };
        sleep(WRITES_CHECK_INTERVAL).await;
        let before = ends();
        while ends() == before {
            sleep(WRITES_CHECK_INTERVAL).await;
        }
    }

    /// Resolves once the disks have had work but completed none for [`SHUTDOWN_STALL_MAX`]. It counts
    /// ticks, so that a pause of this thread is not held against them.
    async fn disks_hang(&self) {
        let (mut completed, mut stalled) = (0, Duration::ZERO);
        while stalled < SHUTDOWN_STALL_MAX {
            sleep(TICK).await;
            let devices = self.inner.devices.borrow();
            let is_stalled = devices.in_flight() > 0 && devices.completed() == completed;
            stalled = if is_stalled { stalled + TICK } else { Duration::ZERO };
            completed = devices.completed();
        }
    }

    /// Ends the thread after this turn.
    pub fn stop(&self) {
        self.inner.stopping.set(true);
        self.inner.run_queue.wake();
    }
}

/// The queues from which a shard's thread receives.
pub(super) struct ShardInputs {
    pub(super) calls: mpsc::Receiver<ShardCall>,
    pub(super) leases: mpsc::Receiver<Arc<LeaseUpdate>>,
}

/// Starts a shard's thread, and waits until `build` has opened the disks on it. The thread drops
/// `ended` once it has released all of its resources.
pub(super) async fn start<E: Send + 'static>(
    build: impl FnOnce() -> Result<ShardParts, E> + Send + 'static,
    siblings: Siblings,
    inputs: ShardInputs,
    ended: watch::Sender<()>,
) -> Result<(), SpawnError<E>> {
    let (built, answer) = oneshot::channel();
    let thread = std::thread::Builder::new().name(format!("shard-{}", siblings.index));
    let main = move || {
        let _ended = ended;
        // Send errors are ignored, because the caller may have stopped waiting.
        match build() {
            Ok(parts) => {
                let started =
                    |how: io::Result<()>| drop(built.send(how.map_err(SpawnError::Thread)));
                run(parts, siblings, inputs, Box::new(started));
            }
            Err(error) => drop(built.send(Err(SpawnError::Build(error)))),
        }
    };
    thread.spawn(main).map_err(SpawnError::Thread)?;
    let exited = |_| SpawnError::Thread(io::Error::other("the thread exited during startup"));
    answer.await.map_err(exited)?
}

/// Runs the shard's executor. It is not generic, because the executor loop would then be compiled
/// into the calling crate, which test builds do not optimise.
fn run(
    parts: ShardParts,
    siblings: Siblings,
    inputs: ShardInputs,
    started: Box<dyn FnOnce(io::Result<()>) + '_>,
) {
    let mut runtime = runtime::Builder::new_current_thread();
    let runtime = match runtime.enable_all().on_thread_unpark(wake_current_shard).build() {
        Ok(runtime) => runtime,
        Err(error) => return started(Err(error)),
    };
    let tasks = LocalSet::new();
    tasks.block_on(&runtime, async move {
        let inner = Rc::new(ShardState::new(parts, siblings, Box::new(BootClock::default())));
        register_thread(inner.run_queue.clone());
        let shard = Shard { inner };
        match shard.listen_to_disks() {
            Ok(()) => {
                started(Ok(()));
                shard.run_until_stopped(inputs).await;
            }
            Err(error) => started(Err(error)),
        }
    });
}

impl Shard {
    fn listen_to_disks(&self) -> io::Result<()> {
        let mut devices = self.inner.devices.borrow_mut();
        devices.iter_mut().try_for_each(|(_, device)| local::listen(device, &self.inner.run_queue))
    }

    async fn run_until_stopped(&self, ShardInputs { mut calls, leases }: ShardInputs) {
        spawn_local(self.inner.clone().follow_leases(leases));
        let shard = self.clone();
        spawn_local(async move {
            while let Some(call) = calls.recv().await {
                call(shard.clone());
            }
            // The last handle was dropped.
            shard.stop();
        });
        let inner = self.inner.clone();
        spawn_local(async move {
            let mut ticks = interval(TICK);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                inner.tick();
            }
        });
        // Spawn the driver as a task. Tokio can run a woken task without a system call, but polls
        // the `block_on` future only after it has polled the kernel.
        let driver = spawn_local(self.inner.clone().drive());
        if let Err(error) = driver.await
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
    }
}
