//! An engine and its disk stores. Records reach each disk store in order, while reads and their
//! replies are delayed at random.

use crate::{
    counters::Counts,
    disk::{DiskOptions, SimDisk},
    invariants::{
        Violation, i5_nothing_acknowledged_is_lost::check_opens, i9_no_silent_corruption, liveness,
    },
    model::EncryptionModel,
    rng::SimRng,
    scenario::disk_store::{MIB, await_drained, await_volume, open, pump},
    scenario::engine::{HISTORY, VOLUME, config},
    trace::Trace,
};
use holdfast_block::{BlockError, Context, Op, Reply, Request, SessionId};
use holdfast_engine::{
    Encryption, VolumeKey,
    core::{
        Attach, EngineCommand, EngineConfig, EngineCore, EngineEvent, MemberId, MemberSet, OpTag,
    },
};
use holdfast_io::BufPool;
use holdfast_replica::{DiskStore, Event, FormatOptions, NewVolume, SlotDigest, Tag};
use holdfast_types::{BlockNo, Epoch, Generation, Lsn, NodeId, ReplicaId, SlotNo};
use holdfast_wire::{Credits, RecordOp};
use std::{collections::BTreeMap, time::Instant};

const BLOCKS: u64 = 1 << 23;
/// The limits on unapplied data and on the payload cache.
const LIMITS_BYTES: (u64, u64) = (2 * MIB, 128 << 10);
const REPLICAS: [u8; 6] = [1, 2, 3, 3, 3, 5];

/// The key that an engine starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Right,
    Wrong,
    None,
}

/// What a replica stores in place of a record.
pub(super) type Forger = Box<dyn Fn(MemberId, &RecordOp) -> RecordOp>;

enum DelayedMessage {
    Question(EngineCommand),
    Answer(EngineEvent),
}

pub(super) struct ForgeryWorld {
    pub(super) rng: SimRng,
    pub(super) counters: Counts,
    pub(super) pool: BufPool,
    pub(super) trace: Trace,
    pub(super) replicas: Vec<(SimDisk, DiskStore)>,
    pub(super) forger: Option<Forger>,
    /// The only copies that an engine may report as forged.
    pub(super) forged: Option<(BlockNo, MemberSet)>,
    /// The last record that an engine made.
    pub(super) last: RecordOp,
    secrets: EncryptionModel,
    engine: Option<EngineCore>,
    late: Vec<DelayedMessage>,
    replies: BTreeMap<u64, Result<Reply, BlockError>>,
    now: Instant,
}

impl ForgeryWorld {
    pub(super) fn new(seed: u64, trace: Trace) -> Result<Self, Violation> {
        let (mut rng, pool) = (SimRng::of(seed, "forgery"), BufPool::new(16 << 20));
        let mut replicas = Vec::new();
        for number in 0..REPLICAS[seed as usize % REPLICAS.len()] {
            let options = DiskOptions { device: false, capacity_bytes: 24 * MIB };
            let format = FormatOptions {
                segment_bytes: MIB as u32,
                segments: 8,
                capacity_bytes: Some(12 * MIB),
            };
            let mut disk = SimDisk::new(rng.bits(), options, trace.clone());
            DiskStore::format(&mut disk, &format).map_err(|error| check_opens(&error))?;
            let mut disk_store = open(&mut disk, &pool, LIMITS_BYTES)?;
            let (replica, history) = (ReplicaId::from_u128(number.into()), HISTORY);
            let new =
                NewVolume { stripe: VOLUME, replica, history, blocks: BLOCKS, encrypted: true };
            disk_store.create_volume(Tag(0), &new);
            await_volume(&mut disk_store, &mut disk)?;
            replicas.push((disk, disk_store));
        }
        Ok(Self {
            rng,
            counters: Counts::default(),
            pool,
            trace,
            replicas,
            forger: None,
            forged: None,
            last: RecordOp::EpochStart,
            secrets: EncryptionModel::new(VOLUME, SimRng::of(seed, "secrets")),
            engine: None,
            late: Vec::new(),
            replies: BTreeMap::new(),
            now: Instant::now(),
        })
    }

    pub(super) fn members(&self) -> MemberSet {
        (0..self.replicas.len() as u8).map(MemberId).collect()
    }

    /// Cuts the power of some replicas, and starts a new engine.
    pub(super) fn start_engine(&mut self, key: Key) -> Result<(), Violation> {
        for (disk, disk_store) in &mut self.replicas {
            if self.rng.percent(15) {
                *disk = disk.power_cut(self.rng.bits());
                *disk_store = open(disk, &self.pool, LIMITS_BYTES)?;
                self.counters.cuts += 1;
            }
        }
        let (right, salt) = self.secrets.for_engine();
        self.engine = Some(EngineCore::new(EngineConfig {
            logical_block_bytes: 512,
            encryption: match key {
                Key::Right => right,
                Key::Wrong => Encryption::Key(VolumeKey::new(&[7; 32])),
                Key::None => Encryption::Locked,
            },
            salt,
            ..config(NodeId::from_u128(3), BLOCKS, &self.pool)
        }));
        self.counters.epochs += 1;
        self.deliver_event(EngineEvent::Attach(Attach {
            epoch: Epoch::new(self.counters.epochs),
            generation: Generation::new(1),
            members: self.members().iter().collect(),
            current: self.members(),
            next: None,
            bounds: holdfast_types::ProgressBounds::NONE,
            now: self.now,
            boot_ms: 0,
        }))?;
        // All members connect at once, because a late one would need a catch-up.
        for member in self.members().iter() {
            self.engine
                .iter_mut()
                .for_each(|engine| engine.handle(EngineEvent::MemberUp { member }));
        }
        for member in self.members().iter() {
            self.deliver_event(EngineEvent::Lease { member, until_ms: u64::MAX })?;
            let credits = Credits { slots: 1 << 40, wal_bytes: 1 << 40 };
            self.deliver_event(EngineEvent::Credits { member, as_of: Lsn::ZERO, credits })?;
        }
        self.settle()
    }

    /// Submits a request, and returns its tag.
    pub(super) fn submit(&mut self, op: Op) -> Result<u64, Violation> {
        self.counters.operations += 1;
        let context = Context::new(self.now, None);
        let request = Request { tag: self.counters.operations, context, op };
        self.deliver_event(EngineEvent::Request { session: SessionId(1), request })?;
        Ok(self.counters.operations)
    }

    pub(super) fn reply(&mut self, tag: u64) -> Result<Result<Reply, BlockError>, Violation> {
        loop {
            if let Some(reply) = self.replies.remove(&tag) {
                return Ok(reply);
            }
            if !self.step()? {
                return Err(liveness::overdue("a request is not answered"));
            }
        }
    }

    pub(super) fn call(&mut self, op: Op) -> Result<Result<Reply, BlockError>, Violation> {
        let tag = self.submit(op)?;
        self.reply(tag)
    }

    pub(super) fn settle(&mut self) -> Result<(), Violation> {
        while self.step()? {}
        Ok(())
    }

    /// Delivers a random delayed message, and returns whether there was one.
    pub(super) fn step(&mut self) -> Result<bool, Violation> {
        if self.late.is_empty() {
            return Ok(false);
        }
        let nth = self.rng.within(0..self.late.len() as u64) as usize;
        let question = match self.late.swap_remove(nth) {
            DelayedMessage::Answer(event) => return self.deliver_event(event).map(|()| true),
            DelayedMessage::Question(question) => question,
        };
        let (EngineCommand::Read { member, tag, epoch, at, range }
        | EngineCommand::ReadAuthMetadata { member, tag, epoch, at, range }) = question
        else {
            unreachable!("only reads are delayed")
        };
        let is_poll = matches!(question, EngineCommand::ReadAuthMetadata { .. });
        self.counters.polls += u64::from(is_poll);
        let read = if is_poll { DiskStore::read_auth } else { DiskStore::read };
        let event =
            self.ask(member, |disk_store| read(disk_store, Tag(tag.0), VOLUME, epoch, at, range))?;
        self.late.push(DelayedMessage::Answer(event_of(member, event)?));
        Ok(true)
    }

    pub(super) fn deliver_event(&mut self, event: EngineEvent) -> Result<(), Violation> {
        let (mut events, mut commands) = (vec![event], Vec::new());
        while let Some(engine) = self.engine.as_mut().filter(|_| !events.is_empty()) {
            events.drain(..).for_each(|event| engine.handle(event));
            engine.flush();
            engine.take_commands(&mut commands);
            for command in commands.drain(..) {
                if let Some((member, event)) = self.carry_out(command)? {
                    events.push(event_of(member, event)?);
                }
            }
        }
        Ok(())
    }

    fn carry_out(
        &mut self,
        command: EngineCommand,
    ) -> Result<Option<(MemberId, Event)>, Violation> {
        match command {
            EngineCommand::Fence { member, fence, .. } => {
                let event = self.ask(member, |disk_store| disk_store.fence(Tag(0), &fence))?;
                return Ok(Some((member, event)));
            }
            EngineCommand::Append { member, mut append } => {
                for record in &mut append.records {
                    // Do not check records while a forgery exists. An engine without the key
                    // rewrites it unchanged if all replicas have it.
                    if member == MemberId(0) && self.forged.is_none() {
                        self.secrets.sent(record)?;
                        self.last = record.op.clone();
                    }
                    if let Some(forger) = &self.forger {
                        record.op = forger(member, &record.op);
                    }
                }
                let event = self.ask(member, |disk_store| drop(disk_store.append(append)))?;
                return Ok(Some((member, event)));
            }
            EngineCommand::Commit { member, lsn } => {
                self.replicas[usize::from(member.0)].1.advance_commit(VOLUME, lsn)
            }
            EngineCommand::Read { .. } | EngineCommand::ReadAuthMetadata { .. } => {
                self.late.push(DelayedMessage::Question(command))
            }
            EngineCommand::Reply { tag, result, .. } => drop(self.replies.insert(tag, result)),
            EngineCommand::Repairing { .. } => self.counters.blocks_repaired += 1,
            EngineCommand::Forged { member, block } => {
                self.counters.forgeries_noticed += 1;
                let is_forged = self.forged.is_some_and(|(forged, on)| {
                    forged == block && member.is_none_or(|member| on.contains(member))
                });
                i9_no_silent_corruption::check_forgery_report(block, is_forged)?;
            }
            EngineCommand::Serving => {}
            other => return Err(liveness::overdue(&format!("the engine wants {other:?}"))),
        }
        Ok(None)
    }

    fn ask(
        &mut self,
        member: MemberId,
        call: impl FnOnce(&mut DiskStore),
    ) -> Result<Event, Violation> {
        let (disk, disk_store) = &mut self.replicas[usize::from(member.0)];
        call(disk_store);
        let last = disk_store.volume_report(VOLUME).map(|report| report.last_lsn);
        let is_early =
            |event: &Event| matches!(event, Event::Ack(ack) if Some(ack.durable_lsn) < last);
        let mut answer = None;
        pump(disk_store, disk, "an answer", |_, _, events| {
            answer = events.drain(..).find(|event| is_answer(event) && !is_early(event));
            answer.is_some()
        })?;
        answer.ok_or_else(|| liveness::overdue("a disk store does not answer"))
    }

    /// Makes a replica apply its log.
    pub(super) fn apply(&mut self, member: MemberId) -> Result<(), Violation> {
        let (disk, disk_store) = &mut self.replicas[usize::from(member.0)];
        disk_store.drain();
        await_drained(disk_store, disk)
    }

    /// What a scrub reads of a slot on each replica; `None` for a bad checksum.
    pub(super) fn digests(
        &mut self,
        slot: SlotNo,
    ) -> Result<Vec<Option<Vec<SlotDigest>>>, Violation> {
        let at = self.engine.as_ref().map_or(Lsn::ZERO, EngineCore::commit_lsn);
        let members = self.members();
        let digest = |member| match self
            .ask(member, |disk_store| disk_store.digest(Tag(0), VOLUME, at, slot, 1))?
        {
            Event::Digest { result, .. } => Ok(result.ok()),
            other => unreachable!("a digest is answered by {other:?}"),
        };
        members.iter().map(digest).collect()
    }
}

fn is_answer(event: &Event) -> bool {
    !matches!(event, Event::CreditsGrew)
}

fn event_of(member: MemberId, event: Event) -> Result<EngineEvent, Violation> {
    match event {
        Event::Ack(ack) => Ok(EngineEvent::Ack { member, ack }),
        Event::Promised { result, .. } => Ok(EngineEvent::Promised { member, result }),
        Event::Read { tag, result } => {
            Ok(EngineEvent::ReadDone { member, tag: OpTag(tag.0), result })
        }
        other => Err(liveness::overdue(&format!("replica {member} says {other:?}"))),
    }
}
