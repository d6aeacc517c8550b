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
use holdfast_types::{BLOCK_BYTES, Epoch, Generation, Lsn, NodeId, VolumeId};
use holdfast_wire::{Ack, Credits, Promise, Record};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Instant,
};
use tokio::sync::oneshot;

const MEMBER: MemberId = MemberId(0);
const EPOCH: Epoch = Epoch::new(1);

type SnapshotResult = Result<SnapshotPoint, SnapshotError>;

pub(super) struct SimStripe {
    pub(super) id: VolumeId,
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
    /// Returns a stripe whose engine serves.
    pub(super) fn start(
        id: VolumeId,
        geometry: Geometry,
        pool: &BufPool,
        now: Instant,
    ) -> Rc<Self> {
        let config = config(NodeId::from_u128(3), geometry.size_bytes / BLOCK_BYTES as u64, pool);
        let engine = RefCell::new(EngineCore::new(EngineConfig { volume: id, ..config }));
        let (members, current) = ([MEMBER].into_iter().collect(), [MEMBER].into_iter().collect());
        let inbox = RefCell::new(vec![
            EngineEvent::Attach(Attach {
                epoch: EPOCH,
                generation: Generation::new(1),
                members,
                current,
                next: None,
                now,
                boot_ms: 0,
            }),
            EngineEvent::MemberUp { member: MEMBER },
            EngineEvent::Lease { member: MEMBER, until_ms: u64::MAX },
        ]);
        let (log, acks, sessions, generations, calls) = Default::default();
        let stripe =
            Rc::new(Self { id, geometry, engine, log, acks, inbox, sessions, generations, calls });
        while !stripe.inbox.borrow().is_empty() {
            stripe.turn();
            stripe.acknowledge();
        }
        let credits = Credits { slots: 1 << 40, wal_bytes: 1 << 40 };
        stripe.queue(EngineEvent::Credits { member: MEMBER, as_of: Lsn::ZERO, credits });
        stripe
    }

    pub(super) fn queue(&self, event: EngineEvent) {
        self.inbox.borrow_mut().push(event);
    }

    /// Makes the oldest append durable.
    pub(super) fn acknowledge(&self) {
        if let Some(ack) = self.acks.borrow_mut().pop_front() {
            self.queue(EngineEvent::Ack { member: MEMBER, ack });
        }
    }

    pub(super) async fn call(&self, action: SnapshotAction) -> SnapshotResult {
        let (done, answer) = oneshot::channel();
        let tag = self.calls.borrow().last_key_value().map_or(0, |(tag, _)| tag + 1);
        self.calls.borrow_mut().insert(tag, done);
        self.queue(EngineEvent::Snapshot {
            tag: Tag(tag),
            epoch: EPOCH,
            action: action.on(self.id.stripe()),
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
                        volume: self.id,
                        epoch: EPOCH,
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
                EngineCommand::Serving | EngineCommand::Commit { .. } => {}
                other => unreachable!("no request of this scenario causes {other:?}"),
            }
        }
    }

    fn promise(&self) -> Promise {
        assert!(self.log.borrow().is_empty(), "the engine fences a replica that has not failed");
        Promise {
            volume: self.id,
            epoch: EPOCH,
            last_epoch: Epoch::ZERO,
            last_lsn: Lsn::ZERO,
            epochs: Vec::new(),
            applied_lsn: Lsn::ZERO,
            fetched_lsn: Lsn::ZERO,
            blocks: self.geometry.size_bytes / BLOCK_BYTES as u64,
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
