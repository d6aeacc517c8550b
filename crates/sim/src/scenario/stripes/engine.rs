//! The engine of one stripe, over a log that acknowledges records when the scenario lets it.

use crate::scenario::engine::config;
use holdfast_block::{
    BlockDevice, Completion, Geometry, Op, Request, Session, SessionGenerations, SessionId,
};
use holdfast_engine::core::{
    Attach, EngineCommand, EngineConfig, EngineCore, EngineEvent, MemberId, SnapshotAction,
    SnapshotError, SnapshotPoint,
};
use holdfast_io::BufPool;
use holdfast_replica::Tag;
use holdfast_types::{BLOCK_BYTES, Epoch, EpochSpan, Generation, Lsn, NodeId, StripeId};
use holdfast_wire::{Ack, Credits, Promise, Record, RecordOp};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::Range,
    rc::Rc,
    time::Instant,
};
use tokio::sync::oneshot;

const MEMBER: MemberId = MemberId(0);

type SnapshotResult = Result<SnapshotPoint, SnapshotError>;

pub(super) struct SimStripe {
    pub(super) id: StripeId,
    pub(super) epoch: Epoch,
    /// The number of records that a crash cannot take.
    durable: Cell<u64>,
    geometry: Geometry,
    pub(super) engine: RefCell<EngineCore>,
    pub(super) log: RefCell<Vec<Record>>,
    pub(super) acks: RefCell<VecDeque<Ack>>,
    inbox: RefCell<Vec<EngineEvent>>,
    sessions: RefCell<Vec<Rc<Session>>>,
    generations: RefCell<SessionGenerations>,
    calls: RefCell<BTreeMap<u64, oneshot::Sender<SnapshotResult>>>,
}

impl SimStripe {
    /// Starts an engine on `log`.
    pub(super) fn new(
        (id, epoch): (StripeId, Epoch),
        log: Vec<Record>,
        geometry: Geometry,
        pool: &BufPool,
        now: Instant,
    ) -> Rc<Self> {
        let config = config(NodeId::from_u128(3), geometry.size_bytes / BLOCK_BYTES as u64, pool);
        let engine = RefCell::new(EngineCore::new(EngineConfig { stripe: id, ..config }));
        let (members, current) = ([MEMBER].into_iter().collect(), [MEMBER].into_iter().collect());
        let inbox = RefCell::new(vec![
            EngineEvent::Attach(Attach {
                epoch,
                generation: Generation::new(1),
                members,
                current,
                next: None,
                bounds: holdfast_types::ProgressBounds::NONE,
                now,
                boot_ms: 0,
            }),
            EngineEvent::MemberUp { member: MEMBER },
            EngineEvent::Lease { member: MEMBER, until_ms: u64::MAX },
        ]);
        let (acks, sessions, generations, calls) = Default::default();
        let (durable, log) = (Cell::new(log.len() as u64), log.into());
        Rc::new(Self {
            id,
            epoch,
            durable,
            geometry,
            engine,
            log,
            acks,
            inbox,
            sessions,
            generations,
            calls,
        })
    }

    /// Runs the engine until it serves.
    pub(super) fn settle(&self) {
        while !self.inbox.borrow().is_empty() {
            self.turn();
            self.acknowledge();
        }
        let credits = Credits { slots: 1 << 40, wal_bytes: 1 << 40 };
        self.queue(EngineEvent::Credits {
            member: MEMBER,
            as_of: Lsn::new(self.durable.get()),
            credits,
        });
    }

    /// Returns the log after a crash, whose length `choose` picks.
    pub(super) fn crash(&self, choose: impl Fn(Range<u64>) -> u64) -> Vec<Record> {
        let mut log = self.log.take();
        log.truncate(choose(self.durable.get()..log.len() as u64 + 1) as usize);
        log
    }

    /// The size according to the log.
    pub(super) fn blocks(&self) -> u64 {
        let grown = |size, record: &Record| {
            if let RecordOp::Resize { blocks } = record.op { blocks } else { size }
        };
        self.log.borrow().iter().fold(super::UNITS * super::UNIT / super::BLOCK, grown)
    }

    pub(super) fn queue(&self, event: EngineEvent) {
        self.inbox.borrow_mut().push(event);
    }

    /// Makes the oldest append durable.
    pub(super) fn acknowledge(&self) {
        if let Some(ack) = self.acks.borrow_mut().pop_front() {
            self.durable.set(ack.durable_lsn.get());
            self.queue(EngineEvent::Ack { member: MEMBER, ack });
        }
    }

    pub(super) async fn call(&self, action: SnapshotAction) -> SnapshotResult {
        let (done, answer) = oneshot::channel();
        let tag = self.calls.borrow().last_key_value().map_or(0, |(tag, _)| tag + 1);
        self.calls.borrow_mut().insert(tag, done);
        self.queue(EngineEvent::Snapshot {
            tag: Tag(tag),
            epoch: self.epoch,
            action: action.on(self.id.place()),
        });
        answer.await.unwrap_or(Err(SnapshotError::Stopped))
    }

    /// Runs the engine on what has arrived, as one turn of its shard does.
    pub(super) fn turn(&self) {
        let (mut engine, sessions, mut commands) =
            (self.engine.borrow_mut(), self.sessions.borrow(), Vec::new());
        for closed in sessions.iter().filter(|it| it.is_closed()) {
            engine.handle(EngineEvent::SessionClosed { session: closed.id() });
        }
        for event in self.inbox.take() {
            if !matches!(&event, EngineEvent::Request { session, .. } if sessions[session.0 as usize].is_closed())
            {
                engine.handle(event);
            }
        }
        engine.flush();
        engine.take_commands(&mut commands);
        for command in commands {
            match command {
                EngineCommand::Fence { .. } => {
                    self.queue(EngineEvent::Promised { member: MEMBER, result: Ok(self.promise()) })
                }
                EngineCommand::Append { append, .. } => {
                    let ack = |last: &Record| Ack {
                        stripe: self.id,
                        epoch: self.epoch,
                        session: append.session,
                        durable_lsn: last.lsn,
                    };
                    self.acks.borrow_mut().extend(append.records.last().map(ack));
                    self.log.borrow_mut().extend(append.records);
                }
                EngineCommand::Reply { session, tag, result } => {
                    sessions[session.0 as usize].complete(Completion { tag, result })
                }
                EngineCommand::SnapshotDone { tag, result } => {
                    _ = self.calls.borrow_mut().remove(&tag.0).map(|done| done.send(result));
                }
                EngineCommand::Serving
                | EngineCommand::Resized { .. }
                | EngineCommand::Commit { .. } => {}
                other => unreachable!("no request of this scenario causes {other:?}"),
            }
        }
    }

    fn promise(&self) -> Promise {
        let log = self.log.borrow();
        let (last_epoch, last_lsn) = log.last().map(|it| (it.epoch, it.lsn)).unwrap_or_default();
        assert!(last_epoch < self.epoch, "the engine fences a replica that has not failed");
        let epochs = log
            .chunk_by(|a, b| a.epoch == b.epoch)
            .map(|it| EpochSpan { epoch: it[0].epoch, first: it[0].lsn })
            .collect();
        Promise {
            stripe: self.id,
            epoch: self.epoch,
            last_epoch,
            last_lsn,
            epochs,
            applied_lsn: last_lsn,
            fetched_lsn: last_lsn,
            blocks: self.blocks(),
            lease_owed_ms: 0,
            suspect: false,
        }
    }
}

impl BlockDevice for SimStripe {
    fn geometry(&self) -> Geometry {
        self.geometry.clone()
    }

    fn open(&self) -> Rc<Session> {
        let session = Rc::new(Session::new(SessionId(self.sessions.borrow().len() as u64)));
        self.sessions.borrow_mut().push(session.clone());
        session
    }

    fn submit(&self, session: &Rc<Session>, request: Request) {
        if let Op::Identify(identity) = request.op
            && let Err(error) = self.generations.borrow_mut().admit(identity, session)
        {
            return session.complete(Completion { tag: request.tag, result: Err(error) });
        }
        self.queue(EngineEvent::Request { session: session.id(), request });
    }
}
