//! Drives the shard's core: hands it what disks have completed, has it take its turns, and lets
//! streams send what gathered.
//!
//! A turn never waits and is never entered twice: connections, disks and timers
//! only put the driver on the schedule.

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

/// Everything on a shard. Fields are borrowed within a turn, or between turns,
/// never across an await.
pub(super) struct Inner {
    pub(super) name: String,
    pub(super) node: NodeId,
    pub(super) lease_ms: u64,
    poll_us: u64,
    pub(super) proposals: mpsc::Sender<SetProposal>,
    pub(super) pool: BufPool,
    pub(super) agenda: Rc<Agenda>,
    pub(super) clock: Box<dyn Clock>,
    /// Decides. Comes first when others are borrowed with it, and what it calls borrows only those.
    pub(super) core: RefCell<ShardCore>,
    pub(super) devices: RefCell<Devices>,
    pub(super) attached: RefCell<IdMap<SeatNo, Rc<Attached>>>,
    pub(super) peers: Peers,
    pub(super) inbound: Inbound,
    pub(super) outgoing: Rc<Outgoing>,
    /// Calls of the control plane that a shelf has yet to answer.
    pub(super) calls: RefCell<HashMap<Tag, oneshot::Sender<replica::Event>>>,
    /// A turn has ended.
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
        // The node's last process was gone before any of its disks could be locked.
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

    /// Keeps streams to members on other nodes.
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

    /// Has an engine follow what the catalogue was last seen to have.
    pub(super) fn follow_replicas(self: &Rc<Self>, attached: &Rc<Attached>) {
        let replicas = attached.replicas.borrow().clone();
        if let Some(replicas) = replicas {
            let joined = self.core.borrow_mut().set_replicas(attached.seat(), &replicas);
            self.keep_streams(attached, joined);
        }
    }

    /// Says to managers that something changed.
    pub(super) fn announce(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    pub(super) fn now(&self) -> Now {
        Now { instant: Instant::now(), boot_ms: self.clock.now_ms() }
    }

    /// An attached volume, or what is left of one that stopped by itself.
    pub(super) fn attached(&self, volume: VolumeId) -> Option<Rc<Attached>> {
        let seat = self.core.borrow().seat_of(volume)?;
        self.attached.borrow().get(&seat).cloned()
    }

    /// Takes turns as they are due, until the shard stops.
    pub(super) async fn drive(self: Rc<Self>) {
        let mut vigil = Vigil::new(Duration::from_micros(self.poll_us), Instant::now());
        loop {
            let sleeps = !self.agenda.is_awake();
            poll_fn(|cx| self.agenda.poll_awake(cx)).await;
            if sleeps {
                // Connections that are ready add to the batch.
                let_others_run().await;
            }
            self.turn();
            if self.stopping.get() {
                return;
            }
            // Clients get their answers.
            let_others_run().await;
            if self.devices.borrow().hold_reads() {
                look_at_sockets().await;
                self.agenda.wake();
            } else if self.waits_for_little() {
                self.stay_awake(&mut vigil).await;
            }
        }
    }

    /// Whether clients here may be waiting for reads, or for one other thing. With more writes under
    /// way, sleep gathers larger batches.
    fn waits_for_little(&self) -> bool {
        let core = self.core.borrow();
        let reads: usize = core.shelves().map(|(_, shelf)| shelf.reads_in_flight()).sum();
        !self.attached.borrow().is_empty()
            && self.devices.borrow().in_flight() <= reads + 1
            && core.shelves().all(|(_, shelf)| shelf.entries_under_way() <= 1)
    }

    /// Looks at disks and sockets until a turn is due, or it is time to sleep.
    async fn stay_awake(&self, vigil: &mut Vigil) {
        let mut looks = vigil.begins(Instant::now());
        while looks && !self.agenda.is_awake() {
            // Whom the shard waits for may need this very processor.
            std::thread::yield_now();
            let now = Instant::now();
            looks = vigil.goes_on(now);
            if self.take_completions(now) {
                return self.agenda.wake();
            }
            look_at_sockets().await;
        }
    }

    /// Hands the core what disks have completed; whether there was anything.
    fn take_completions(&self, now: Instant) -> bool {
        let (mut done, mut any) = (self.done.borrow_mut(), false);
        for (place, device) in self.devices.borrow_mut().iter_mut() {
            device.poll(now, &mut done);
            any |= !done.is_empty();
            self.core.borrow_mut().complete(place, &mut done);
        }
        any
    }

    /// Time has passed.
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

    /// One turn.
    fn turn(self: &Rc<Self>) {
        let now = self.now();
        // Once: what completes from here on wakes the driver again, after the
        // connections had their turn.
        self.take_completions(now.instant);
        let mut core = self.core.borrow_mut();
        let mut devices = self.devices.borrow_mut();
        let end = core.turn(now, &mut Hands { inner: self, devices: &mut devices });
        self.outgoing.flush();
        match end {
            TurnEnd::Quiet => {}
            TurnEnd::More => self.agenda.wake(),
            TurnEnd::BrokenOff => {
                tracing::error!(shard = %self.name, "a turn had no end; please report this");
                self.agenda.wake();
            }
        }
        self.turned.notify_waiters();
    }
}
