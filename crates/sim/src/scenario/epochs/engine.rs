//! The engine of one epoch: delivers its events, and checks and executes its commands.

use super::{VOLUME, World};
use crate::{
    invariants::{Violation, i1_one_writer, i2_log_matching, i3_commit_is_forever},
    metadata::put_node,
    model::{RecordId, WriteId},
    scenario::engine::config,
};
use holdfast_block::{Context, Op, Payload, Request, SessionId};
use holdfast_engine::core::{
    Attach, CatchUp, EngineCommand, EngineCore, EngineEvent, MemberId, MemberSet, StateName,
};
use holdfast_meta::{Command as MetaCommand, CommandOutcome, Rejected};
use holdfast_types::{BLOCK_BYTES, BlockNo, Epoch, Generation, Lsn, NodeId, ReplicaId};
use holdfast_wire::{
    FromReplica, Refusal, StreamTag, ToReplica,
    catchup::{CatchUp as WireCatchUp, CatchUpSource},
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// The engine proposes to remove a member that has not streamed for this long.
const SHRINK_AFTER_MS: u64 = 400;
/// The step by which time advances.
const TICK_MS: std::ops::Range<u64> = 20..500;
/// The maximum length of a write.
const WRITE_BLOCKS: u64 = 3;
/// The maximum number of unanswered writes per engine.
const WRITES_MAX: usize = 8;

/// The connection to a member, with the messages in transit in each direction.
#[derive(Default)]
pub(super) struct MemberStream {
    pub(super) conn: Option<u64>,
    pub(super) to: VecDeque<ToReplica>,
    /// `None`: the member has closed the connection.
    pub(super) from: VecDeque<Option<FromReplica>>,
}

impl MemberStream {
    pub(super) fn has_messages(&self) -> bool {
        !self.to.is_empty() || !self.from.is_empty()
    }
}

pub(super) struct EpochEngine {
    pub(super) core: EngineCore,
    pub(super) epoch: Epoch,
    pub(super) node: NodeId,
    pub(super) members: Vec<MemberStream>,
    voters: MemberSet,
    watched: Lsn,
    writes: BTreeMap<u64, WriteId>,
    pub(super) proposed: Option<(Generation, MemberSet)>,
    pub(super) over: bool,
}

impl EpochEngine {
    pub(super) fn is_over(&self) -> bool {
        self.over
    }

    pub(super) fn serves(&self) -> bool {
        self.core.state() == StateName::Serving
    }
}

fn member_of(at: usize) -> MemberId {
    MemberId(at as u8)
}

impl World {
    /// Starts the engine of the next epoch, without notifying the previous one.
    pub(super) fn start_next_epoch(&mut self) -> Result<(), Violation> {
        let number = self.engines.len();
        let node = Self::node_of_engine(number);
        self.accepted(&put_node(node, format!("engine{number}"), String::new()));
        let attached = self.ask(&MetaCommand::attach(VOLUME.volume(), node));
        let expected = match attached {
            Ok(CommandOutcome::Volume(volume)) => volume.epoch,
            answer => unreachable!("a volume is attached to any node: {answer:?}"),
        };
        let granted =
            self.ask(&MetaCommand::GrantEpoch { volume: VOLUME.volume(), node, expected });
        let Ok(CommandOutcome::Volume(volume)) = granted else {
            unreachable!("epoch grants do not race")
        };
        let before = self.granted.insert(volume.epoch, number);
        i1_one_writer::check_granted(VOLUME, volume.epoch, before, number)?;
        self.counters.epochs += 1;
        self.trace.note(&[21, volume.epoch.get()], || format!("engine {} begins", volume.epoch));
        let voters: Vec<ReplicaId> = volume.set.members.iter().map(|m| m.replica).collect();
        let voters = self.members_of(&voters);
        let mut config = config(node, super::BLOCKS, &self.pool);
        (config.shrink_after_ms, config.target.min_replicas) = (SHRINK_AFTER_MS, self.minimum);
        let bounds = self
            .metadata
            .catalogue()
            .bounds(holdfast_meta::Volume::from(volume.clone()).lowest_stripe());
        let bounds = bounds.with_ids(|replica| self.members_of(&[replica]).iter().next());
        let mut core = EngineCore::new(config);
        core.handle(EngineEvent::Attach(Attach {
            epoch: volume.epoch,
            generation: volume.set.generation,
            members: (0..self.replicas.len()).map(member_of).collect(),
            current: voters,
            next: None,
            bounds,
            now: self.now(),
            boot_ms: self.now_ms,
        }));
        self.engines.push(EpochEngine {
            core,
            epoch: volume.epoch,
            node,
            members: (0..self.replicas.len()).map(|_| MemberStream::default()).collect(),
            voters,
            watched: Lsn::ZERO,
            writes: BTreeMap::new(),
            proposed: None,
            over: false,
        });
        for member in 0..self.replicas.len() {
            if self.rng.percent(70) {
                self.connect(number, member)?;
            }
        }
        Ok(())
    }

    fn now(&self) -> std::time::Instant {
        self.base + Duration::from_millis(self.now_ms)
    }

    fn members_of(&self, replicas: &[ReplicaId]) -> MemberSet {
        let is_named = |at: &usize| replicas.contains(&self.replicas[*at].id);
        (0..self.replicas.len()).filter(is_named).map(member_of).collect()
    }

    /// Delivers an event to an engine, and executes the resulting commands.
    pub(super) fn deliver_event(
        &mut self,
        number: usize,
        event: EngineEvent,
    ) -> Result<(), Violation> {
        if self.engines[number].over {
            return Ok(());
        }
        let (now, boot_ms) = (self.now(), self.now_ms);
        let core = &mut self.engines[number].core;
        core.handle(EngineEvent::Tick { now, boot_ms });
        core.handle(event);
        core.flush();
        let mut commands = Vec::new();
        core.take_commands(&mut commands);
        for command in &commands {
            if let EngineCommand::Append { append, .. } = command {
                let sent = self.reference_log.sent(append);
                i2_log_matching::check_sent(VOLUME, sent)?;
            }
        }
        self.check_commit(number)?;
        for command in commands {
            self.carry_out(number, command)?;
        }
        Ok(())
    }

    fn check_commit(&mut self, number: usize) -> Result<(), Violation> {
        let engine = &mut self.engines[number];
        let (commit, epoch) = (engine.core.commit_lsn(), engine.epoch);
        let begun = self.reference_log.first_of(epoch).is_some_and(|first| first <= commit);
        if commit <= engine.watched || !begun {
            return Ok(());
        }
        engine.watched = commit;
        let end = RecordId { lsn: commit, epoch };
        i1_one_writer::check_commit(VOLUME, &self.reference_log, self.commit_epoch, end)?;
        i3_commit_is_forever::check_commit(VOLUME, &self.reference_log, end)?;
        self.commit_epoch = self.commit_epoch.max(epoch);
        if commit > self.reference_log.committed().lsn {
            self.reference_log.commit(end);
        }
        Ok(())
    }

    fn carry_out(&mut self, number: usize, command: EngineCommand) -> Result<(), Violation> {
        let (member, message) = match command {
            EngineCommand::Fence { member, fence, session } => {
                (member, ToReplica::Fence(fence, session))
            }
            EngineCommand::Truncate { member, truncate } => {
                self.counters.truncations += 1;
                (member, ToReplica::Truncate(truncate))
            }
            EngineCommand::Append { member, append } => (member, ToReplica::Append(append)),
            EngineCommand::Commit { member, lsn } => (member, ToReplica::Commit(lsn)),
            EngineCommand::Reserve { member, tag, range } => {
                (member, ToReplica::Reserve { tag: StreamTag(tag.0), range })
            }
            EngineCommand::Unreserve { member, tag, range } => {
                (member, ToReplica::Unreserve { tag: StreamTag(tag.0), range })
            }
            EngineCommand::CatchUp { member, catch_up } => {
                self.counters.catch_ups += 1;
                (member, ToReplica::CatchUp(self.sources_of(catch_up)))
            }
            EngineCommand::Release { member, epoch } => (member, ToReplica::Release(epoch)),
            EngineCommand::Load { member, load } => (member, ToReplica::Load(load)),
            EngineCommand::ProposeSet { generation, members } => {
                self.engines[number].proposed = Some((generation, members));
                return Ok(());
            }
            EngineCommand::Reply { tag, result, .. } => {
                let id = self.engines[number].writes.remove(&tag);
                if let (Some(id), true) = (id, result.is_ok()) {
                    self.counters.writes_acked += 1;
                    self.check_reply(id, self.engines[number].core.epoch())?;
                }
                return Ok(());
            }
            EngineCommand::Serving => {
                self.counters.served += 1;
                return Ok(());
            }
            EngineCommand::Stopped { reason } => {
                let epoch = self.engines[number].epoch;
                self.trace.note(&[22, epoch.get()], || format!("engine {epoch} stops: {reason}"));
                self.engines[number].over = true;
                let is_current = number + 1 == self.engines.len();
                return i3_commit_is_forever::check_stop(VOLUME, is_current, &reason);
            }
            EngineCommand::Resized { .. }
            | EngineCommand::SnapshotDone { .. }
            | EngineCommand::Dropped { .. }
            | EngineCommand::Repairing { .. } => {
                return Ok(());
            }
            EngineCommand::Read { .. }
            | EngineCommand::Status { .. }
            | EngineCommand::ReadAuthMetadata { .. }
            | EngineCommand::Forged { .. } => unreachable!("this scenario has no reads"),
        };
        let stream = &mut self.engines[number].members[usize::from(member.0)];
        if stream.conn.is_some() {
            stream.to.push_back(message);
        }
        Ok(())
    }

    fn sources_of(&self, catch_up: CatchUp) -> WireCatchUp {
        let source = |id: &MemberId| {
            let replica = &self.replicas[usize::from(id.0)];
            CatchUpSource { node: replica.node, replica: replica.id }
        };
        WireCatchUp {
            session: catch_up.session,
            epoch: catch_up.epoch,
            settle: catch_up.settle,
            sources: catch_up.sources.iter().map(source).collect(),
        }
    }

    /// Submits a client write.
    pub(super) fn write(&mut self, number: usize) -> Result<(), Violation> {
        let engine = &self.engines[number];
        if !engine.serves() || engine.writes.len() >= WRITES_MAX {
            return Ok(());
        }
        self.writes += 1;
        let id = WriteId(self.writes);
        let count = self.rng.within(1..WRITE_BLOCKS + 1);
        let start = self.rng.within(0..super::BLOCKS - count);
        let (offset, len) = (start * BLOCK_BYTES as u64, count as usize * BLOCK_BYTES);
        let mut data = Payload::alloc(&self.pool, offset, len);
        let blocks = data.parts_mut().flat_map(|part| part.chunks_mut(BLOCK_BYTES));
        for (into, block) in blocks.zip(start..) {
            id.fill(BlockNo::new(block), into);
        }
        let context = Context::new(self.now(), None);
        let request = Request { tag: id.0, context, op: Op::Write { offset, data } };
        self.engines[number].writes.insert(id.0, id);
        self.deliver_event(number, EngineEvent::Request { session: SessionId(1), request })
    }

    /// Advances time for all running engines. As in the driver, an idle engine gets no tick.
    pub(super) fn time_passes(&mut self) -> Result<(), Violation> {
        self.now_ms += self.rng.within(TICK_MS);
        for replica in &mut self.replicas {
            replica.disk_store.tick(self.now_ms);
            replica.server.tick(self.now_ms);
            replica.server.review(&mut replica.disk_store, self.now_ms);
        }
        self.run_until_idle()?;
        for number in 0..self.engines.len() {
            let (now, boot_ms) = (self.now(), self.now_ms);
            if !self.engines[number].core.is_idle() {
                self.deliver_event(number, EngineEvent::Tick { now, boot_ms })?;
            }
        }
        Ok(())
    }

    /// Applies an engine's proposed replica set change in the metadata group.
    pub(super) fn answer_proposal(&mut self, number: usize) -> Result<(), Violation> {
        let engine = &mut self.engines[number];
        let Some((generation, members)) = engine.proposed.take() else { return Ok(()) };
        let (epoch, voters) = (engine.epoch, engine.voters);
        let wanted = members.iter().map(|id| self.replicas[usize::from(id.0)].id).collect();
        let command = MetaCommand::ChangeSet { stripe: VOLUME, epoch, generation, members: wanted };
        let event = match self.ask(&command) {
            Ok(CommandOutcome::Volume(volume)) => {
                let grown = volume.set.learners.is_empty();
                self.counters.set_grown += u64::from(grown);
                self.counters.set_shrunk += u64::from(!grown);
                self.engines[number].voters = members;
                EngineEvent::SetDecided {
                    generation: volume.set.generation,
                    members,
                    accepted: true,
                }
            }
            Err(Rejected::EpochMoved { held, .. }) => {
                let refusal = Refusal::Fenced { promised: held };
                EngineEvent::MemberLost { member: member_of(0), refusal }
            }
            Err(Rejected::GenerationMoved { held, .. }) => {
                EngineEvent::SetDecided { generation: held, members: voters, accepted: false }
            }
            _ => EngineEvent::SetDecided { generation, members: voters, accepted: false },
        };
        self.deliver_event(number, event)
    }
}
