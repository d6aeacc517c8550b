//! The task that drives the shard core: it collects disk completions, runs turns and flushes the
//! streams.
//!
//! A turn never blocks and is never re-entered. Connections, disks and timers only schedule the
//! driver.

use super::{
    SEND_QUEUE_BYTES_MAX, SetProposal, ShardParts,
    attached::Attached,
    devices::{Device, Devices},
    hands::Hands,
    inbound::Inbound,
    peers::Peers,
    remote::{self, Remote},
    vigil::Vigil,
    wake::{let_others_run, look_at_sockets},
};
use crate::{
    core::MemberId,
    shard::{Agenda, MemberSpec, Now, SeatNo, ShardConfig, ShardCore, TurnEnd},
};
use holdfast_io::{BufPool, Clock, Completion};
use holdfast_link::Outgoing;
use holdfast_replica::{self as replica, Tag};
use holdfast_types::{IdMap, NodeId, VolumeId};
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    rc::Rc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    task::spawn_local,
};

/// The shared state of a shard. Its `RefCell`s are never borrowed across an await.
pub(super) struct Inner {
    pub(super) name: String,
    pub(super) node: NodeId,
    pub(super) lease_ms: u64,
    poll_us: u64,
    pub(super) proposals: mpsc::Sender<SetProposal>,
    pub(super) pool: BufPool,
    pub(super) agenda: Rc<Agenda>,
    pub(super) clock: Box<dyn Clock>,
    /// The shard's logic. Borrow it before any other field. The code that it calls may borrow only
    /// the other fields.
    pub(super) core: RefCell<ShardCore>,
    pub(super) devices: RefCell<Devices>,
    pub(super) attached: RefCell<IdMap<SeatNo, Rc<Attached>>>,
    pub(super) peers: Peers,
    pub(super) inbound: Inbound,
    pub(super) outgoing: Rc<Outgoing>,
    /// Control plane calls that a disk store has not answered yet.
    pub(super) calls: RefCell<HashMap<Tag, oneshot::Sender<replica::Event>>>,
    /// Notified at the end of each turn.
    pub(super) turned: Notify,
    pub(super) stopping: Cell<bool>,
    changed: watch::Sender<u64>,
    done: RefCell<Vec<Completion>>,
}

impl Inner {
    pub(super) fn new(
        name: String,
        parts: ShardParts,
        changed: watch::Sender<u64>,
        clock: Box<dyn Clock>,
    ) -> Self {
        let ShardParts { pool, disks, node, lease_ms, shrink_after_ms, poll_us, proposals } = parts;
        // The node's previous process had exited before any of its disks could be locked.
        let started_ms = disks.iter().map(|parts| parts.locked_ms).fold(clock.now_ms(), u64::min);
        let config = ShardConfig { node, lease_ms, shrink_after_ms, pool: pool.clone() };
        let mut core = ShardCore::new(config, started_ms);
        let mut devices = Devices::default();
        for parts in disks {
            let locked_ms = parts.locked_ms;
            let (device, shelf) = Device::new(parts);
            devices.put(core.add_disk(shelf, locked_ms), device);
        }
        Self {
            name,
            node,
            lease_ms,
            poll_us,
            proposals,
            pool,
            agenda: core.agenda().clone(),
            clock,
            core: RefCell::new(core),
            devices: RefCell::new(devices),
            attached: RefCell::default(),
            peers: Peers::default(),
            inbound: Inbound::default(),
            outgoing: Outgoing::new(SEND_QUEUE_BYTES_MAX),
            calls: RefCell::default(),
            turned: Notify::new(),
            stopping: Cell::new(false),
            changed,
            done: RefCell::default(),
        }
    }

    /// Spawns a task for each remote member that keeps its stream connected.
    pub(super) fn keep_streams(
        self: &Rc<Self>,
        attached: &Rc<Attached>,
        members: Vec<(MemberId, MemberSpec)>,
    ) {
        for (member, spec) in members {
            let remote = Rc::new(Remote::new(member, spec.node, spec.replica));
            attached.add(remote.clone());
            spawn_local(remote::keep(self.clone(), attached.clone(), remote));
        }
    }

    /// Passes the latest replica list from the catalogue to a volume's engine.
    pub(super) fn follow_replicas(self: &Rc<Self>, attached: &Rc<Attached>) {
        let replicas = attached.replicas.borrow().clone();
        if let Some(replicas) = replicas {
            let joined = self.core.borrow_mut().set_replicas(attached.seat(), &replicas);
            self.keep_streams(attached, joined);
        }
    }

    /// Notifies the control plane that the shard's state has changed.
    pub(super) fn announce(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    pub(super) fn now(&self) -> Now {
        Now { instant: Instant::now(), boot_ms: self.clock.now_ms() }
    }

    /// Returns an attached volume, including one whose engine has stopped by itself.
    pub(super) fn attached(&self, volume: VolumeId) -> Option<Rc<Attached>> {
        let seat = self.core.borrow().seat_of(volume)?;
        self.attached.borrow().get(&seat).cloned()
    }

    /// Runs turns as they become due, until the shard stops.
    pub(super) async fn drive(self: Rc<Self>) {
        let mut vigil = Vigil::new(Duration::from_micros(self.poll_us), Instant::now());
        loop {
            let sleeps = !self.agenda.is_awake();
            poll_fn(|cx| self.agenda.poll_awake(cx)).await;
            if sleeps {
                // Let connections that are ready add their requests to this batch.
                let_others_run().await;
            }
            self.turn();
            if self.stopping.get() {
                return;
            }
            // Let the connection tasks send their replies.
            let_others_run().await;
            if self.devices.borrow().hold_reads() {
                look_at_sockets().await;
                self.agenda.wake();
            } else if self.waits_for_little() {
                self.stay_awake(&mut vigil).await;
            }
        }
    }

    /// Returns whether busy polling may help: at most one operation other than reads is in flight.
    /// With more writes in flight, sleeping produces larger batches.
    fn waits_for_little(&self) -> bool {
        let core = self.core.borrow();
        let reads: usize = core.shelves().map(|(_, shelf)| shelf.reads_in_flight()).sum();
        !self.attached.borrow().is_empty()
            && self.devices.borrow().in_flight() <= reads + 1
            && core.shelves().all(|(_, shelf)| shelf.entries_under_way() <= 1)
    }

    /// Busy-polls disks and sockets until a turn is due or the polling period ends.
    async fn stay_awake(&self, vigil: &mut Vigil) {
        let mut looks = vigil.begins(Instant::now());
        while looks && !self.agenda.is_awake() {
            // The thread that the shard is waiting for may need this CPU.
            std::thread::yield_now();
            let now = Instant::now();
            looks = vigil.goes_on(now);
            if self.take_completions(now) {
                return self.agenda.wake();
            }
            look_at_sockets().await;
        }
    }

    /// Passes disk completions to the core. Returns whether there were any.
    fn take_completions(&self, now: Instant) -> bool {
        let (mut done, mut any) = (self.done.borrow_mut(), false);
        for (place, device) in self.devices.borrow_mut().iter_mut() {
            device.poll(now, &mut done);
            any |= !done.is_empty();
            self.core.borrow_mut().complete(place, &mut done);
        }
        any
    }

    /// Runs the periodic work of the core, the disks and the connections.
    pub(super) fn tick(self: &Rc<Self>) {
        let now_ms = self.clock.now_ms();
        let mut core = self.core.borrow_mut();
        let mut devices = self.devices.borrow_mut();
        let all = core.tick(now_ms, &mut Hands { inner: self, devices: &mut devices });
        for (place, device) in devices.iter_mut() {
            device.tell_if_full(core.shelf(place).and_then(replica::Shelf::lacks_space));
        }
        self.inbound.check(now_ms);
        let attached = self.attached.borrow();
        let looked_at = attached.values().filter(|attached| all || !attached.desk.rests());
        looked_at.for_each(|attached| attached.check(now_ms));
    }

    /// Runs one turn and sends its output.
    fn turn(self: &Rc<Self>) {
        let now = self.now();
        // Poll only once. Later completions wake the driver again, after the connections have run.
        self.take_completions(now.instant);
        let mut core = self.core.borrow_mut();
        let mut devices = self.devices.borrow_mut();
        let end = core.turn(now, &mut Hands { inner: self, devices: &mut devices });
        self.outgoing.flush();
        match end {
            TurnEnd::Quiet => {}
            TurnEnd::More => self.agenda.wake(),
            TurnEnd::BrokenOff => {
                tracing::error!(
                    shard = %self.name,
                    "shard loop exceeded its iteration limit (possible livelock); this is a bug"
                );
                self.agenda.wake();
            }
        }
        self.turned.notify_waiters();
    }
}
