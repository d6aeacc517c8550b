//! Sequences snapshot records (ADR 0052).
//!
//! A create is a barrier. Writes in progress finish, and the others are held back until the create
//! has its LSN. A snapshot therefore never contains part of a write, and never invalidates a space
//! reservation. A pause is the same barrier, kept until its create arrives. A delete waits for no
//! write, so it also works on a full disk. A revert holds back all requests until it is committed,
//! because a read-modify-write could otherwise write back data from before the revert.

use super::ops::InFlightKind;
use super::snapshot_action::{PAUSE_MS_MAX, SnapshotAction, SnapshotError, SnapshotPoint};
use super::{
    CommandBuffer, EngineCommand, Lifecycle, Log, Members, ReplicaSet, Requests, StateName, Time,
    VolumeSettings,
};
use holdfast_replica::Tag;
use holdfast_types::{Epoch, Lsn, SnapshotId};
use holdfast_wire::{
    RecordOp,
    snapshot::{SNAPSHOT_LABEL_BYTES_MAX, SnapshotOp},
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

/// The limit on unanswered calls and pauses, and on the undeleted snapshots that one engine has
/// created. It is four times a volume's limit on snapshots.
const TRACKED_MAX: usize = 4096;
/// The number of deleted or abandoned snapshot ids that an engine remembers. A delayed duplicate of
/// a create is refused unless this many deletions overtake it.
const ENDED_MAX: usize = 16_384;

/// What this engine has done with a snapshot id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Created(SnapshotPoint),
    /// The snapshot was deleted, or its pause ended without it.
    Ended,
}

/// What must happen to a call's record before the call is answered.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    /// The call stores no data. A delete must also work below the minimum, because the space that it
    /// frees may be what a full member needs to catch up.
    Commit,
    /// The record is acknowledged like a write.
    MinimumCopies,
}

impl Awaited {
    fn by(action: &SnapshotAction) -> Self {
        use SnapshotAction::{Create, Delete, Pause, Resume, Revert};
        match action {
            Create { .. } | Revert { .. } => Self::MinimumCopies,
            Delete { .. } | Pause { .. } | Resume { .. } => Self::Commit,
        }
    }

    fn reached(self, log: &Log) -> Lsn {
        match self {
            Self::Commit => log.commit(),
            Self::MinimumCopies => log.acknowledged(),
        }
    }
}

#[derive(Debug)]
struct Pause {
    id: SnapshotId,
    until: Instant,
    /// No write has been sequenced since the pause was confirmed to a caller.
    confirmed: bool,
}

#[derive(Clone, Copy, Debug)]
struct LoggedRevert {
    serial: u64,
    id: SnapshotId,
    point: SnapshotPoint,
}

/// The snapshot operations of one engine.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// Calls that have no LSN yet, in arrival order.
    waiting: Vec<(Tag, SnapshotAction)>,
    /// Calls that wait for the commit of their record.
    committing: Vec<(Tag, SnapshotPoint, Awaited)>,
    pauses: Vec<Pause>,
    outcomes: BTreeMap<SnapshotId, Outcome>,
    /// The ids whose outcome is `Ended`, oldest first.
    ended: VecDeque<SnapshotId>,
    last_revert: Option<LoggedRevert>,
}

impl Snapshots {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.committing.is_empty() && self.pauses.is_empty()
    }

    /// Fails every unanswered call, because the engine has stopped.
    pub(super) fn fail_all(&mut self, out: &mut CommandBuffer) {
        let waiting = self.waiting.drain(..).map(|(tag, _)| tag);
        for tag in waiting.chain(self.committing.drain(..).map(|(tag, ..)| tag)) {
            out.push(EngineCommand::SnapshotDone { tag, result: Err(SnapshotError::Stopped) });
        }
        self.pauses.clear();
    }

    fn end(&mut self, id: SnapshotId) {
        self.pauses.retain(|pause| pause.id != id);
        if self.outcomes.insert(id, Outcome::Ended) != Some(Outcome::Ended) {
            self.ended.push_back(id);
        }
        if self.ended.len() > ENDED_MAX
            && let Some(oldest) = self.ended.pop_front()
        {
            self.outcomes.remove(&oldest);
        }
    }

    fn pause_of(&mut self, id: SnapshotId) -> Option<&mut Pause> {
        self.pauses.iter_mut().find(|pause| pause.id == id)
    }

    /// Returns whether a revert is waiting for its LSN, or for a commit beyond `commit`.
    fn is_reverting(&self, commit: Lsn) -> bool {
        self.last_revert.is_some_and(|revert| revert.point.lsn > commit)
            || self.waiting.iter().any(|(_, it)| matches!(it, SnapshotAction::Revert { .. }))
    }
}

/// Accepts snapshot calls, assigns LSNs to their records, and answers them.
pub(super) struct SnapshotSequencer<'a> {
    pub(super) volume: &'a VolumeSettings,
    pub(super) state: &'a Lifecycle,
    pub(super) time: &'a Time,
    pub(super) set: &'a ReplicaSet,
    pub(super) members: &'a Members,
    pub(super) log: &'a mut Log,
    pub(super) requests: &'a mut Requests,
    pub(super) snapshots: &'a mut Snapshots,
    pub(super) out: &'a mut CommandBuffer,
}

impl SnapshotSequencer<'_> {
    /// Queues a call for [`Self::advance`], or refuses it.
    pub(super) fn call(&mut self, tag: Tag, epoch: Epoch, action: SnapshotAction) {
        match self.admit(epoch, &action) {
            Ok(()) => self.snapshots.waiting.push((tag, action)),
            Err(error) => self.out.push(EngineCommand::SnapshotDone { tag, result: Err(error) }),
        }
        self.update_barrier();
    }

    fn admit(&mut self, epoch: Epoch, action: &SnapshotAction) -> Result<(), SnapshotError> {
        let snapshots = &mut *self.snapshots;
        if epoch != self.volume.epoch {
            return Err(SnapshotError::OtherEpoch(self.volume.epoch));
        }
        let Some(now) = self.time.now.filter(|_| self.state.name() != StateName::Draining) else {
            return Err(SnapshotError::Stopped);
        };
        let calls = snapshots.waiting.len() + snapshots.committing.len() + snapshots.pauses.len();
        if calls >= TRACKED_MAX {
            return Err(SnapshotError::Busy);
        }
        match *action {
            SnapshotAction::Create { ref label, .. } if label.len() > SNAPSHOT_LABEL_BYTES_MAX => {
                return Err(SnapshotError::LabelTooLong);
            }
            // The id was already created or has ended, and that outcome determines the reply.
            SnapshotAction::Create { id, .. }
            | SnapshotAction::Pause { id, .. }
            | SnapshotAction::Resume { id }
                if snapshots.outcomes.contains_key(&id) => {}
            SnapshotAction::Create { id, paused, .. } => {
                if paused && !snapshots.pause_of(id).is_some_and(|pause| pause.confirmed) {
                    return Err(SnapshotError::NotPaused);
                }
                if snapshots.outcomes.len() - snapshots.ended.len() >= TRACKED_MAX {
                    return Err(SnapshotError::Busy);
                }
            }
            SnapshotAction::Pause { id, for_ms } => {
                if snapshots.pause_of(id).is_none() {
                    let until = now + Duration::from_millis(for_ms.min(PAUSE_MS_MAX));
                    snapshots.pauses.push(Pause { id, until, confirmed: false });
                }
            }
            SnapshotAction::Delete { id } | SnapshotAction::Resume { id } => snapshots.end(id),
            SnapshotAction::Revert { serial, .. } => {
                let is_old = snapshots.last_revert.is_some_and(|last| serial <= last.serial);
                let is_waiting = snapshots.waiting.iter().any(|(_, other)| other == action);
                let in_use = self.requests.has_client_requests()
                    || !snapshots.pauses.is_empty()
                    || snapshots.is_reverting(self.log.commit());
                if in_use && !is_old && !is_waiting {
                    return Err(SnapshotError::InUse);
                }
            }
        }
        Ok(())
    }

    /// Ends expired pauses, logs the records that are ready, and answers the committed ones.
    /// Returns whether the barrier has changed, so that held requests may continue.
    #[must_use]
    pub(super) fn advance(&mut self) -> bool {
        if self.snapshots.is_idle() {
            return false;
        }
        let now = self.time.now;
        while let Some(pause) = self.snapshots.pauses.iter().find(|it| Some(it.until) <= now) {
            self.snapshots.end(pause.id);
        }
        let is_quiet = !self.requests.ops.iter().any(|(_, op)| match &op.kind {
            InFlightKind::Write(write) => write.is_under_way(),
            InFlightKind::Read(_) | InFlightKind::Status { .. } | InFlightKind::Flush(_) => false,
        });
        // Creates and pauses do not overtake a revert, so nothing changes a paused volume.
        let copies = self.members.streaming().and(self.set.quorums().current()).len();
        let mut may_snapshot = is_quiet && self.state.serves() && copies >= self.set.minimum();
        for (tag, action) in std::mem::take(&mut self.snapshots.waiting) {
            match self.attempt(&action, may_snapshot) {
                Some(Ok(point)) => {
                    self.snapshots.committing.push((tag, point, Awaited::by(&action)))
                }
                Some(result) => self.out.push(EngineCommand::SnapshotDone { tag, result }),
                None => {
                    may_snapshot &= !matches!(action, SnapshotAction::Revert { .. });
                    self.snapshots.waiting.push((tag, action));
                }
            }
        }
        let log = &*self.log;
        let is_done = |(_, point, awaited): &mut (Tag, SnapshotPoint, Awaited)| {
            point.lsn <= awaited.reached(log)
        };
        for (tag, point, _) in self.snapshots.committing.extract_if(.., is_done) {
            self.out.push(EngineCommand::SnapshotDone { tag, result: Ok(point) });
        }
        let before = self.requests.barrier;
        self.update_barrier();
        self.requests.barrier != before
    }

    /// Returns the point whose commit answers the call, or `None` if the call must wait.
    fn attempt(
        &mut self,
        action: &SnapshotAction,
        may_snapshot: bool,
    ) -> Option<Result<SnapshotPoint, SnapshotError>> {
        let (SnapshotAction::Create { id, .. }
        | SnapshotAction::Delete { id }
        | SnapshotAction::Revert { id, .. }
        | SnapshotAction::Pause { id, .. }
        | SnapshotAction::Resume { id }) = *action;
        let point = match (action, self.snapshots.outcomes.get(&id), self.snapshots.last_revert) {
            (SnapshotAction::Resume { .. }, ..) => self.point(self.log.commit()),
            (SnapshotAction::Delete { .. }, ..) => self.append(SnapshotOp::Delete { id })?,
            (SnapshotAction::Revert { serial, .. }, _, Some(last)) if *serial <= last.serial => {
                let is_same = (*serial, id) == (last.serial, last.id);
                return Some(is_same.then_some(last.point).ok_or(SnapshotError::Superseded));
            }
            (_, Some(Outcome::Ended), _) => return Some(Err(SnapshotError::Ended)),
            (SnapshotAction::Revert { serial, .. }, ..) => {
                if !may_snapshot || !self.requests.ops.is_empty() {
                    return None;
                }
                let point = self.append(SnapshotOp::Revert { id })?;
                self.snapshots.last_revert = Some(LoggedRevert { serial: *serial, id, point });
                point
            }
            (_, Some(Outcome::Created(point)), _) => *point,
            (_, None, _) if !may_snapshot => return None,
            (SnapshotAction::Create { label, .. }, None, _) => {
                let point = self.append(SnapshotOp::Create { id, label: label[..].into() })?;
                self.snapshots.outcomes.insert(id, Outcome::Created(point));
                self.snapshots.pauses.retain(|pause| pause.id != id);
                point
            }
            (SnapshotAction::Pause { .. }, None, _) => {
                self.snapshots.pause_of(id)?.confirmed = true;
                // The commit tap must have a stripe's last writes before any stripe logs the snapshot.
                self.point(if self.volume.id.place().count > 1 {
                    self.log.last()
                } else {
                    self.log.commit()
                })
            }
        };
        Some(Ok(point))
    }

    /// Appends a record, if the log has capacity and a quorum is streaming.
    fn append(&mut self, op: SnapshotOp) -> Option<SnapshotPoint> {
        let can = self.state.serves()
            && self.log.has_capacity_for(0)
            && self.set.quorums().commits(self.members.streaming());
        let lsn = can.then(|| self.log.append(self.volume.epoch, RecordOp::Snapshot(op)))?;
        Some(self.point(lsn))
    }

    fn point(&self, lsn: Lsn) -> SnapshotPoint {
        SnapshotPoint { history: self.volume.history, lsn, blocks: self.log.size().as_logged() }
    }

    fn update_barrier(&mut self) {
        let snapshots = &*self.snapshots;
        let creates = |(_, it): &(_, SnapshotAction)| matches!(it, SnapshotAction::Create { .. });
        // A waiting revert needs the repairs in flight to finish. Creates and pauses wait for the
        // revert, so they must not hold back writes in the meantime.
        let reverts = |(_, it): &(_, SnapshotAction)| matches!(it, SnapshotAction::Revert { .. });
        let needs_barrier = !snapshots.pauses.is_empty() || snapshots.waiting.iter().any(creates);
        // The only revert that can be queued during a confirmed pause is a duplicate, which must
        // not end the pause.
        let is_paused = snapshots.pauses.iter().any(|pause| pause.confirmed);
        self.requests.barrier = Barrier {
            holds_writes: is_paused || needs_barrier && !snapshots.waiting.iter().any(reverts),
            holds_requests: snapshots.is_reverting(self.log.commit()),
        };
    }
}

/// What snapshot operations hold back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Barrier {
    /// Only the writes that are already in progress are sequenced.
    pub(super) holds_writes: bool,
    /// No new request or repair starts. Those that have started run to completion.
    pub(super) holds_requests: bool,
}
