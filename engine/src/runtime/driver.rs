//! The task that drives the shard core: it collects disk completions, runs turns and flushes the
//! streams.
//!
//! A turn never blocks and is never re-entered. Connections, disks and timers only schedule the
//! driver.

use super::{
    SEND_QUEUE_BYTES_MAX, SetProposal, ShardParts,
    alarm::Alarm,
    attached::VolumeRuntime,
    devices::{DiskBackend, DiskBackends},
    inbound::ServerSockets,
    peers::Peers,
    remote::{self, RemoteMember},
    runtime_io::RuntimeIo,
    siblings::Siblings,
    stripes::StripedVolume,
    wake::{poll_sockets, yield_to_tasks},
};
use crate::{
    core::{MemberId, SnapshotError, SnapshotPoint},
    shard::{AttachedVolumeNo, MemberSpec, RunQueue, ShardConfig, ShardCore, TurnEnd, TurnTime},
};
use holdfast_io::{BufPool, BusyPoll, Clock, Completion};
use holdfast_link::PendingLinks;
use holdfast_replica::{self as replica, SharedGranter, Tag};
use holdfast_types::{IdMap, NodeId, StripeId, VolumeId};
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    rc::Rc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    task::spawn_local,
};

type SnapshotResult = Result<SnapshotPoint, SnapshotError>;

/// The shared state of a shard. Its `RefCell`s are never borrowed across an await.
pub(super) struct ShardState {
    pub(super) siblings: Siblings,
    pub(super) node: NodeId,
    pub(super) lease_ms: u64,
    poll_us: u64,
    /// The total time spent busy polling.
    pub(super) polling_time: Cell<Duration>,
    pub(super) proposals: mpsc::Sender<SetProposal>,
    pub(super) pool: BufPool,
    pub(super) run_queue: Rc<RunQueue>,
    pub(super) clock: Box<dyn Clock>,
    /// The shard's logic. Borrow it before any other field. The code that it calls may borrow only
    /// the other fields.
    pub(super) core: RefCell<ShardCore>,
    pub(super) devices: RefCell<DiskBackends>,
    pub(super) attached: RefCell<IdMap<AttachedVolumeNo, Rc<VolumeRuntime>>>,
    /// The striped volumes whose engines serve on this node.
    pub(super) striped: RefCell<IdMap<VolumeId, Rc<StripedVolume>>>,
    /// See [`super::Shard::take_findings`].
    pub(super) findings: RefCell<super::EngineFindings>,
    pub(super) peers: Peers,
    pub(super) inbound: ServerSockets,
    pub(super) outgoing: Rc<PendingLinks>,
    /// Control plane calls that a disk store has not answered yet.
    pub(super) calls: RefCell<HashMap<Tag, oneshot::Sender<replica::Event>>>,
    /// Snapshot operations that an engine has not answered yet.
    pub(super) snapshot_calls: RefCell<HashMap<Tag, oneshot::Sender<SnapshotResult>>>,
    /// Notified at the end of each turn.
    pub(super) turned: Notify,
    pub(super) stopping: Cell<bool>,
    alarm: Alarm,
    done: RefCell<Vec<Completion>>,
}

impl ShardState {
    pub(super) fn new(parts: ShardParts, siblings: Siblings, clock: Box<dyn Clock>) -> Self {
        let ShardParts { pool, disks, node, lease_ms, shrink_after_ms, poll_us, proposals } = parts;
        // Count the previous process's leases from the earliest disk lock. That process had exited
        // before any of its disks could be locked.
        let started_ms = disks.iter().map(|parts| parts.locked_ms).fold(clock.now_ms(), u64::min);
        let granter =
            siblings.granter.get_or_init(|| SharedGranter::new(node, lease_ms, started_ms));
        let mut core = ShardCore::new(ShardConfig {
            node,
            lease_ms,
            shrink_after_ms,
            pool: pool.clone(),
            siblings: siblings.followers.len(),
            granter: granter.clone(),
        });
        let mut devices = DiskBackends::default();
        for parts in disks {
            let locked_ms = parts.locked_ms;
            let (device, disk_store) = DiskBackend::new(parts);
            siblings.routes.lock().disks.insert(device.id, siblings.index);
            devices.put(core.add_disk(disk_store, locked_ms), device);
        }
        Self {
            siblings,
            node,
            lease_ms,
            poll_us,
            polling_time: Cell::default(),
            proposals,
            pool,
            run_queue: core.run_queue().clone(),
            clock,
            core: RefCell::new(core),
            devices: RefCell::new(devices),
            attached: RefCell::default(),
            striped: RefCell::default(),
            findings: RefCell::default(),
            peers: Peers::default(),
            inbound: ServerSockets::default(),
            outgoing: PendingLinks::new(SEND_QUEUE_BYTES_MAX),
            calls: RefCell::default(),
            snapshot_calls: RefCell::default(),
            turned: Notify::new(),
            stopping: Cell::new(false),
            alarm: Alarm::default(),
            done: RefCell::default(),
        }
    }

    /// Spawns a task for each remote member that keeps its stream connected.
    pub(super) fn spawn_stream_tasks(
        self: &Rc<Self>,
        attached: &Rc<VolumeRuntime>,
        members: Vec<(MemberId, MemberSpec)>,
    ) {
        for (member, spec) in members {
            let remote = Rc::new(RemoteMember::new(member, spec.node, spec.replica));
            attached.add(remote.clone());
            spawn_local(remote::maintain_stream(self.clone(), attached.clone(), remote));
        }
    }

    /// Passes the latest replica list from the catalogue to a volume's engine.
    pub(super) fn follow_replicas(self: &Rc<Self>, attached: &Rc<VolumeRuntime>) {
        let replicas = attached.replicas.borrow().clone();
        if let Some(replicas) = replicas {
            let joined = self.core.borrow_mut().set_replicas(attached.attached_volume(), &replicas);
            self.spawn_stream_tasks(attached, joined);
        }
    }

    /// Notifies the control plane that the shard's state has changed.
    pub(super) fn announce(&self) {
        self.siblings.changed.send_modify(|count| *count += 1);
    }

    pub(super) fn now(&self) -> TurnTime {
        TurnTime { instant: Instant::now(), boot_ms: self.clock.now_ms() }
    }

    /// Returns an attached volume, including one whose engine has stopped by itself.
    pub(super) fn attached(&self, stripe: StripeId) -> Option<Rc<VolumeRuntime>> {
        let attached_volume = self.core.borrow().attached_volume_of(stripe)?;
        self.attached.borrow().get(&attached_volume).cloned()
    }

    /// Runs turns as they become due, until the shard stops.
    pub(super) async fn drive(self: Rc<Self>) {
        let inner = self.clone();
        spawn_local(async move { inner.alarm.run(&inner.run_queue).await });
        let mut busy_poll = BusyPoll::new(Duration::from_micros(self.poll_us), Instant::now());
        let mut disks_want_turn = false;
        loop {
            let sleeps = !self.run_queue.is_awake();
            poll_fn(|cx| self.run_queue.poll_awake(cx)).await;
            if sleeps {
                // Let connections that are ready add their requests to this batch.
                yield_to_tasks().await;
            }
            let end = self.turn();
            if self.stopping.get() {
                return;
            }
            // Let the connection tasks send their replies.
            yield_to_tasks().await;
            let wanted_before =
                std::mem::replace(&mut disks_want_turn, self.devices.borrow().want_turn());
            let has_more = end != TurnEnd::Quiet;
            if has_more || disks_want_turn {
                // A lone operation continues at once, but only for one turn. The runtime itself polls the
                // sockets only after dozens of turns, unless the shard sleeps.
                if has_more || wanted_before || self.devices.borrow().in_flight() != 1 {
                    poll_sockets().await;
                }
                self.run_queue.wake();
            } else if self.may_benefit_from_polling() {
                self.poll_until_due(&mut busy_poll).await;
            }
        }
    }

    /// Returns whether busy polling may help: at most one operation other than reads is in flight.
    /// With more writes in flight, sleeping produces larger batches. A shard without engines does
    /// not poll if a log needs flushes: it mostly waits for that log, and a flush outlasts the
    /// polling period (ADR 0036).
    fn may_benefit_from_polling(&self) -> bool {
        let core = self.core.borrow();
        let reads: usize =
            core.disk_stores().map(|(_, disk_store)| disk_store.reads_in_flight()).sum();
        (!self.attached.borrow().is_empty()
            || core.disk_stores().all(|(_, disk_store)| !disk_store.log_needs_flushes()))
            && self.devices.borrow().in_flight() <= reads + 1
            && core.disk_stores().all(|(_, disk_store)| disk_store.entries_under_way() <= 1)
    }

    /// Busy-polls disks and sockets until a turn is due or the polling period ends.
    async fn poll_until_due(&self, busy_poll: &mut BusyPoll) {
        let mut polled = Instant::now();
        let mut keep_polling = busy_poll.should_start(polled);
        while keep_polling && !self.run_queue.is_awake() {
            // The thread that the shard is waiting for may need this CPU.
            std::thread::yield_now();
            let now = Instant::now();
            keep_polling = busy_poll.should_continue(now);
            // Do not count the last, longer iteration as polling time. It may include a time slice
            // that another thread has used.
            if keep_polling {
                self.polling_time.set(self.polling_time.get() + (now - polled));
            }
            polled = now;
            if self.take_completions(now) {
                return self.run_queue.wake();
            }
            poll_sockets().await;
        }
    }

    /// Passes disk completions to the core. Returns whether a turn is due.
    fn take_completions(&self, now: Instant) -> bool {
        let (mut done, mut any) = (self.done.borrow_mut(), false);
        for (disk_index, device) in self.devices.borrow_mut().iter_mut() {
            device.poll(now, &mut done);
            any |= !done.is_empty() || device.disk.wants_poll();
            self.core.borrow_mut().complete(disk_index, &mut done);
        }
        any
    }

    /// Runs the periodic work of the core, the disks and the connections.
    pub(super) fn tick(self: &Rc<Self>) {
        let now_ms = self.clock.now_ms();
        let mut core = self.core.borrow_mut();
        let mut devices = self.devices.borrow_mut();
        core.tick(now_ms, &mut RuntimeIo { inner: self, devices: &mut devices });
        for (disk_index, device) in devices.iter_mut() {
            device
                .log_if_full(core.disk_store(disk_index).and_then(replica::DiskStore::lacks_space));
        }
        self.outgoing.close_stalled(now_ms);
    }

    /// Runs one turn and sends its output.
    fn turn(self: &Rc<Self>) -> TurnEnd {
        let now = self.now();
        // Poll only once. Later completions wake the driver again, after the connections have run.
        self.take_completions(now.instant);
        let mut core = self.core.borrow_mut();
        let mut devices = self.devices.borrow_mut();
        let end = core.turn(now, &mut RuntimeIo { inner: self, devices: &mut devices });
        self.outgoing.flush();
        self.alarm.set(core.next_deadline(now));
        if end == TurnEnd::IterationLimit {
            tracing::error!(
                shard = self.siblings.index,
                "shard loop exceeded its iteration limit (possible livelock); this is a bug"
            );
        }
        self.turned.notify_waiters();
        end
    }
}

#[cfg(test)]
mod tests;
