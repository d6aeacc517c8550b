//! The nexus of one initiator, which validates, runs and completes its commands.

mod start;

use super::{
    Attribute, Command, CommandResponse, Function, FunctionId, FunctionResponse, Initiator, Lun,
    NexusEvent, Residual, Sense, Status, Tag, TaskOutcome, Unit,
    cdb::{self, Cdb},
    mapped::MappedCache,
    multi_step::copied,
    needs::{CommandNeeds, RejectedCommand, demand},
    nexus_state::{Decision, NexusState},
    reserve::{self, DecisionError},
    response::{explain, truncate_segments},
    scan::StatusLookahead,
    shared_unit::PendingFunction,
    tasks::{Aborted, CommandRefusal, Task, TaskStage, Tasks},
};
use holdfast_block::{
    BlockDevice, BlockError, Completion, Context as RequestContext, Geometry, Op, Payload, Reply,
    Request, Segments, Session,
};
use holdfast_io::BufPool;
use holdfast_types::reservations::ReservationChange;
use std::{
    collections::VecDeque,
    rc::Rc,
    sync::{Arc, Weak},
    task::{Context, Poll},
    time::Instant,
};

/// The maximum transfer length that is advertised to initiators. Larger commands would be no
/// faster, and would take memory from others.
pub const TRANSFER_BYTES_MAX: u32 = 8 << 20;
/// CAPACITY DATA HAS CHANGED.
const CAPACITY_CHANGED: Sense = Sense::attention(0x2a09);

/// What a command needs before it can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandRequirements {
    /// The data to receive from the initiator. The transport must discard any excess.
    pub wants: Option<DataOutRange>,
    /// The memory that the command holds until its response is sent, including the received data.
    pub holds_bytes: usize,
    /// The command may modify the volume, so the transport must call
    /// [`Writer::before_write`](holdfast_block::Writer::before_write) before running it.
    pub writes: bool,
}

/// The data that a command needs from the initiator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataOutRange {
    /// The volume offset of the first byte, which determines the buffer layout.
    offset: u64,
    /// The non-zero number of bytes to take from the start of the initiator's data.
    pub len: u32,
}

impl DataOutRange {
    /// Allocates the buffers that receive the data.
    #[must_use]
    pub fn alloc(&self, pool: &BufPool) -> Payload {
        Payload::alloc(pool, self.offset, self.len as usize)
    }
}

/// The session of an initiator with a logical unit (an I_T_L nexus). Dropping it is a nexus loss.
pub struct Nexus {
    unit: Rc<Unit>,
    state: Rc<NexusState>,
    device: Rc<dyn BlockDevice>,
    session: Rc<Session>,
    tasks: Tasks,
    /// Completions that the transport has not collected yet.
    events: VecDeque<NexusEvent>,
    /// The task management functions in progress.
    managing: Vec<(FunctionId, Weak<PendingFunction>)>,
    /// The volume's size at the previous command, for detecting capacity changes.
    size_bytes: u64,
    /// See [`Nexus::restrict_to_reads`].
    only_reads: bool,
    scan: StatusLookahead,
    mapped: MappedCache,
}

impl Nexus {
    pub(super) fn new(unit: Rc<Unit>, state: Rc<NexusState>, device: Rc<dyn BlockDevice>) -> Self {
        let session = state.session.borrow().clone();
        Self {
            size_bytes: device.geometry().size_bytes,
            only_reads: false,
            tasks: Tasks::default(),
            events: VecDeque::new(),
            managing: Vec::new(),
            scan: StatusLookahead::default(),
            mapped: MappedCache::default(),
            session,
            unit,
            state,
            device,
        }
    }

    /// Write-protects a writable device for this initiator. It may not change persistent reservations either, because
    /// they could lock the writer out.
    pub fn restrict_to_reads(&mut self) {
        self.only_reads = true;
    }

    /// The device's geometry as this initiator sees it.
    fn geometry(&self) -> Geometry {
        let geometry = self.device.geometry();
        Geometry { read_only: geometry.read_only || self.only_reads, ..geometry }
    }

    /// Returns the device session. If the volume closes it, or it is fenced before another
    /// connection's write, the transport must end the initiator's session.
    #[must_use]
    pub fn session(&self) -> &Rc<Session> {
        &self.session
    }

    /// Returns the initiator that owns this nexus.
    #[must_use]
    pub fn initiator(&self) -> &Initiator {
        &self.state.initiator
    }

    /// Returns whether no device request is in flight. None is submitted until another command
    /// runs.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.state.asked.get() == 0
    }

    /// Opens a session on `device` and uses it for all further commands.
    ///
    /// # Panics
    /// Panics if the nexus is not idle.
    pub fn switch_device(&mut self, device: Rc<dyn BlockDevice>) {
        assert!(self.is_idle(), "the device still has requests");
        self.session = device.open();
        *self.state.session.borrow_mut() = self.session.clone();
        self.device = device;
        self.mapped = MappedCache::default();
    }

    /// Validates a new command, creates its task, and returns what it needs in order to run.
    ///
    /// # Panics
    /// If the tag is in use, or not below [`TASKS_MAX`](super::TASKS_MAX).
    pub fn begin(&mut self, tag: Tag, command: &Command<'_>) -> CommandRequirements {
        self.apply_remote_aborts();
        let (checked, full) = match self.check(command) {
            Ok(demand) => (Ok(demand), demand.full),
            Err((refusal, full)) => (Err(refusal), full),
        };
        self.tasks.insert(
            tag,
            Task {
                cdb: checked.map(|demand| demand.cdb),
                is_unit: command.lun.is_zero(),
                expected: command.expected,
                full,
                attribute: command.attribute,
                order: 0,
                stage: TaskStage::Begun,
                asked: false,
                aborted: None,
                work: None,
            },
        );
        let Ok(CommandNeeds { cdb, wants, offset, holds, .. }) = checked else {
            return CommandRequirements { wants: None, holds_bytes: 0, writes: false };
        };
        let wants = (wants > 0).then_some(DataOutRange { offset, len: wants });
        CommandRequirements { wants, holds_bytes: holds, writes: cdb.writes() }
    }

    /// Validates a command. A refusal includes the transfer length, for the residual.
    fn check(&mut self, command: &Command<'_>) -> Result<CommandNeeds, (CommandRefusal, u32)> {
        let refuse = |sense: Sense| (CommandRefusal::Sense(sense), 0);
        if command.attribute == Attribute::Aca {
            return Err(refuse(Sense::INVALID_MESSAGE));
        }
        let decoded = cdb::decode(command.cdb);
        let is_always_allowed = matches!(
            decoded,
            Ok(Cdb::Inquiry { .. } | Cdb::ReportLuns { .. } | Cdb::RequestSense { .. })
        );
        let geometry = self.geometry();
        if !is_always_allowed {
            if !command.lun.is_zero() {
                return Err(refuse(Sense::WRONG_LUN));
            }
            if std::mem::replace(&mut self.size_bytes, geometry.size_bytes) != geometry.size_bytes {
                self.state.inbox.raise_attention(CAPACITY_CHANGED);
            }
            if let Some(attention) = self.state.inbox.attention() {
                return Err(refuse(attention));
            }
        }
        let cdb = decoded.map_err(refuse)?;
        if self.unit.shared.is_reserved_against(&self.state.inbox)
            && !is_always_allowed
            && !matches!(cdb, Cdb::Release | Cdb::PreventRemoval(false))
        {
            return Err((CommandRefusal::Conflict, 0));
        }
        // RESERVE and RELEASE conflict with persistent registrations (SPC-2, 5.5.1).
        if matches!(cdb, Cdb::Reserve | Cdb::Release) && self.unit.has_registrants() {
            return Err((CommandRefusal::Conflict, 0));
        }
        if !self.state.may(cdb.right()) {
            return Err((CommandRefusal::UnconfirmedConflict(cdb.right()), 0));
        }
        if cdb.needs_medium() && self.unit.shared.is_ejected() {
            return Err(refuse(Sense::NO_MEDIUM));
        }
        let reserves = matches!(cdb, Cdb::ReserveOut { .. });
        if (cdb.writes() && geometry.read_only) || (reserves && self.only_reads) {
            return Err(refuse(Sense::WRITE_PROTECTED));
        }
        if cdb.writes() && self.unit.shared.is_protected() {
            return Err(refuse(Sense::SOFTWARE_WRITE_PROTECTED));
        }
        demand(&self.unit.identity, cdb, command.expected, &geometry)
            .map_err(|RejectedCommand { sense, full }| (CommandRefusal::Sense(sense), full))
    }

    /// Runs a command whose data has arrived. It does nothing if the task was aborted meanwhile.
    ///
    /// # Panics
    /// If a command runs without the data that it wanted.
    pub fn run(&mut self, tag: Tag, mut data: Option<Payload>, now: Instant) {
        self.apply_remote_aborts();
        if self.tasks.get(tag).is_some() && self.tasks.admit(tag, &mut data, now) {
            self.start(tag, data, now);
            self.resume();
        }
    }

    /// Starts the tasks that are no longer blocked by task ordering.
    fn resume(&mut self) {
        while let Some((tag, data, now)) = self.tasks.resume() {
            self.start(tag, data, now);
        }
    }

    /// Asks the registry to apply `change`, or only to refresh the reservations if it is `None`.
    fn decide(&mut self, tag: Tag, change: Option<ReservationChange>) {
        let Some(task) = self.tasks.get(tag) else { return };
        let Some(registry) = self.unit.registry() else {
            return self.refuse(tag, CommandRefusal::Busy);
        };
        task.asked = true;
        let (order, state, changes) = (task.order, self.state.clone(), u32::from(change.is_some()));
        state.changes.set(state.changes.get() + changes);
        let done = Box::new(move |result| {
            state.changes.set(state.changes.get() - changes);
            state.decided(Decision { tag, order, result });
        });
        registry.decide(self.state.claimant.clone(), change, done);
    }

    fn decided(&mut self, Decision { tag, order, result }: Decision) {
        let Some(task) = self.tasks.get(tag).filter(|task| task.order == order) else { return };
        task.asked = false;
        if task.aborted.is_some() {
            return self.end_aborted(tag);
        }
        let refusal = match (task.cdb, result) {
            (Err(CommandRefusal::UnconfirmedConflict(right)), _) if self.state.may(right) => {
                CommandRefusal::Busy
            }
            (Err(CommandRefusal::UnconfirmedConflict(_)), _) => CommandRefusal::Conflict,
            (Ok(Cdb::ReserveIn { action, alloc }), Ok(())) => {
                let data = reserve::report(action, &self.unit.reservations());
                return self.report(tag, &data, alloc);
            }
            (_, Ok(())) => return self.good(tag, Segments::new()),
            (_, Err(DecisionError::Unavailable)) => CommandRefusal::Busy,
            (_, Err(DecisionError::Refused(refused))) => {
                reserve::explain(refused).map_or(CommandRefusal::Conflict, CommandRefusal::Sense)
            }
        };
        self.refuse(tag, refusal);
    }

    fn ask(&mut self, tag: Tag, op: Op, now: Instant) {
        if let Some(task) = self.tasks.get(tag) {
            task.asked = true;
        }
        self.state.asked.set(self.state.asked.get() + 1);
        let context = RequestContext::new(now, None);
        self.device.submit(&self.session, Request { tag: u64::from(tag.0), context, op });
    }

    /// Starts a task management function. Its completion is reported as an event.
    pub fn manage(&mut self, id: FunctionId, function: Function) {
        self.apply_remote_aborts();
        let (lun, only) = match function {
            Function::AbortTask(tag) => (Lun::ZERO, Some(tag)),
            Function::AbortTaskSet(lun) | Function::ClearTaskSet(lun) | Function::LunReset(lun) => {
                (lun, None)
            }
            Function::TargetReset => (Lun::ZERO, None),
        };
        let refused = match only {
            _ if !lun.is_zero() => Some(FunctionResponse::NoLun),
            Some(tag) if self.tasks.get(tag).is_none() => Some(FunctionResponse::NoTask),
            _ => None,
        };
        if let Some(response) = refused {
            return self.events.push_back(NexusEvent::Managed { id, response });
        }
        let clearing = Arc::new(PendingFunction(self.state.inbox.clone()));
        self.managing.push((id, Arc::downgrade(&clearing)));
        match only {
            Some(tag) => self.abort(tag, &clearing, false),
            None => self.abort_all(&clearing, false),
        }
        if matches!(function, Function::LunReset(_) | Function::TargetReset) {
            self.unit.shared.reset(&self.state.inbox, &clearing);
        }
    }

    /// Aborts tasks as requested by the task management functions of other nexuses.
    fn apply_remote_aborts(&mut self) {
        let aborts = std::mem::take(&mut *self.state.inbox.aborts.lock());
        for clearing in aborts {
            self.abort_all(&clearing, true);
        }
    }

    fn abort_all(&mut self, clearing: &Arc<PendingFunction>, by_other: bool) {
        let tags: Vec<Tag> = self.tasks.tags().collect();
        tags.into_iter().for_each(|tag| self.abort(tag, clearing, by_other));
    }

    /// Aborts a task. A request in flight cannot be cancelled, so the task ends when that
    /// completes.
    fn abort(&mut self, tag: Tag, clearing: &Arc<PendingFunction>, by_other: bool) {
        let Some(task) = self.tasks.get(tag) else { return };
        let aborted = task.aborted.get_or_insert(Box::new(Aborted { by: Vec::new(), by_other }));
        aborted.by.push(clearing.clone());
        aborted.by_other &= by_other;
        if !task.asked {
            self.end_aborted(tag);
        }
    }

    fn end_aborted(&mut self, tag: Tag) {
        let Some(task) = self.tasks.remove(tag) else { return };
        let ending = match task.aborted {
            Some(aborted) if aborted.by_other => TaskOutcome::Answered(CommandResponse {
                status: Status::TaskAborted,
                sense: None,
                data: Segments::new(),
                residual: Residual::None,
            }),
            _ => TaskOutcome::Aborted,
        };
        self.events.push_back(NexusEvent::Ended { tag, ending });
    }

    /// Ready when there may be an event, or the session is closed.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.state.inbox.register_waker(cx);
        let is_over = |(_, clearing): &(_, Weak<PendingFunction>)| clearing.strong_count() == 0;
        let waits = self.events.is_empty()
            && self.state.inbox.aborts.lock().is_empty()
            && self.state.decisions.borrow().is_empty()
            && !self.managing.iter().any(is_over);
        if waits { self.session.poll_ready(cx) } else { Poll::Ready(()) }
    }

    /// Returns the next completed command or task management function.
    pub fn next_event(&mut self) -> Option<NexusEvent> {
        self.apply_remote_aborts();
        loop {
            if let Some(event) = self.events.pop_front() {
                return Some(event);
            }
            let over = self.managing.iter().position(|(_, clearing)| clearing.strong_count() == 0);
            if let Some(at) = over {
                let (id, _) = self.managing.remove(at);
                return Some(NexusEvent::Managed { id, response: FunctionResponse::Complete });
            }
            let decision = self.state.decisions.borrow_mut().pop();
            match decision {
                Some(decision) => self.decided(decision),
                None => {
                    let completion = self.session.try_next()?;
                    self.completed(completion);
                }
            }
            self.resume();
        }
    }

    fn completed(&mut self, Completion { tag, result }: Completion) {
        self.state.asked.set(self.state.asked.get() - 1);
        let Some((tag, task)) =
            u16::try_from(tag).ok().and_then(|tag| Some((Tag(tag), self.tasks.get(Tag(tag))?)))
        else {
            unreachable!("the device completed the unknown tag {tag}")
        };
        task.asked = false;
        if task.aborted.is_some() {
            return self.end_aborted(tag);
        }
        if let Some(work) = &mut task.work {
            let step = work.advance(result);
            return self.step(tag, step, Instant::now());
        }
        match result {
            Ok(Reply::Data(data)) => self.good(tag, data),
            Ok(_) => self.good(tag, Segments::new()),
            Err(error) => self.broken(tag, error),
        }
    }

    /// Completes a task with parameter data, truncated to the allocation length.
    fn report(&mut self, tag: Tag, data: &[u8], alloc: u32) {
        let len = data.len().min(alloc as usize);
        let mut segments = Segments::new();
        if len > 0 {
            segments.push(copied(&self.unit.pool, &data[..len]));
        }
        if let Some(task) = self.tasks.get(tag) {
            task.full = task.full.max(len as u32);
        }
        self.good(tag, segments);
    }

    /// Completes a task with GOOD status.
    fn good(&mut self, tag: Tag, mut data: Segments) {
        let Some(task) = self.tasks.remove(tag) else { return };
        truncate_segments(&mut data, task.expected.in_bytes() as usize);
        let residual = Residual::of(task.expected, task.full);
        self.answer(tag, CommandResponse { status: Status::Good, sense: None, data, residual });
    }

    /// Fails a task after a device error.
    fn broken(&mut self, tag: Tag, error: BlockError) {
        let writes = self.tasks.get(tag).is_some_and(|task| task.cdb.is_ok_and(|cdb| cdb.writes()));
        self.refuse(tag, explain(error, writes).into());
    }

    /// Completes a task with an error status.
    fn refuse(&mut self, tag: Tag, refusal: CommandRefusal) {
        let Some(task) = self.tasks.remove(tag) else { return };
        let (status, sense) = match refusal {
            CommandRefusal::Sense(sense) => (Status::CheckCondition, Some(sense)),
            CommandRefusal::Conflict | CommandRefusal::UnconfirmedConflict(_) => {
                (Status::ReservationConflict, None)
            }
            CommandRefusal::Busy => (Status::Busy, None),
        };
        // No data was transferred to the initiator.
        let full = if task.expected.in_bytes() > 0 { 0 } else { task.full };
        let residual = Residual::of(task.expected, full);
        self.answer(tag, CommandResponse { status, sense, data: Segments::new(), residual });
    }

    fn answer(&mut self, tag: Tag, answer: CommandResponse) {
        self.events.push_back(NexusEvent::Ended { tag, ending: TaskOutcome::Answered(answer) });
    }
}

impl Drop for Nexus {
    fn drop(&mut self) {
        self.session.close();

        self.unit.leave(&self.state);
    }
}
