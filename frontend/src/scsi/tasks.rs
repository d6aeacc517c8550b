//! The task set of one nexus (SAM-5, 8), which enforces the ordering of task attributes.

use super::{
    Attribute, ExpectedTransfer, TASKS_MAX, Tag, cdb::Cdb, multi_step::MultiStepCommand,
    needs::RequiredAccess, sense::Sense, shared_unit::PendingFunction,
};
use holdfast_block::Payload;
use std::{sync::Arc, time::Instant};

/// The reason why a command is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandRefusal {
    Sense(Sense),
    /// Another initiator's reservation forbids the command.
    Conflict,
    /// A conflict with the local copy of the reservations, which the registry must confirm.
    UnconfirmedConflict(RequiredAccess),
    /// The initiator should retry later.
    Busy,
}

impl From<Sense> for CommandRefusal {
    fn from(sense: Sense) -> Self {
        Self::Sense(sense)
    }
}

/// The progress of a task.
#[derive(Debug)]
pub(super) enum TaskStage {
    /// The transport is receiving the task's data.
    Begun,
    /// The task is blocked by earlier tasks.
    Waits(Option<Payload>, Instant),
    Runs,
}

/// The abort state of a task whose request is still in flight.
#[derive(Debug)]
pub(super) struct Aborted {
    /// The task management functions that wait for the task to end.
    pub(super) by: Vec<Arc<PendingFunction>>,
    /// Only other nexuses aborted the task, so its initiator gets TASK ABORTED status.
    pub(super) by_other: bool,
}

/// A task in flight.
pub(super) struct Task {
    pub(super) cdb: Result<Cdb, CommandRefusal>,
    /// The command addresses LUN 0, the only logical unit.
    pub(super) is_unit: bool,
    pub(super) expected: ExpectedTransfer,
    /// The untruncated transfer length in bytes, for computing the residual.
    pub(super) full: u32,
    pub(super) attribute: Attribute,
    /// The task's position in arrival order.
    pub(super) order: u64,
    pub(super) stage: TaskStage,
    /// A request to the device or the reservation registry is in flight.
    pub(super) asked: bool,
    pub(super) aborted: Option<Box<Aborted>>,
    /// The state of a multi-step command.
    pub(super) work: Option<Box<MultiStepCommand>>,
}

/// The tasks, by tag.
#[derive(Default)]
pub(super) struct Tasks {
    tasks: Vec<Option<Task>>,
    orders: u64,
    /// The number of tasks whose attribute is not `Simple`.
    special: usize,
    /// The number of tasks that are blocked by earlier ones.
    waiting: usize,
}

impl Tasks {
    /// # Panics
    /// If the tag is in use, or beyond the bound.
    pub(super) fn insert(&mut self, tag: Tag, mut task: Task) {
        let at = usize::from(tag.0);
        assert!(at < TASKS_MAX, "the tag is out of range");
        if self.tasks.len() <= at {
            self.tasks.resize_with(at + 1, || None);
        }
        assert!(self.tasks[at].is_none(), "the tag is already in use");
        task.order = self.orders;
        self.orders += 1;
        self.special += usize::from(task.attribute != Attribute::Simple);
        self.tasks[at] = Some(task);
    }

    pub(super) fn get(&mut self, tag: Tag) -> Option<&mut Task> {
        self.tasks.get_mut(usize::from(tag.0))?.as_mut()
    }

    pub(super) fn remove(&mut self, tag: Tag) -> Option<Task> {
        let task = self.tasks.get_mut(usize::from(tag.0))?.take()?;
        self.special -= usize::from(task.attribute != Attribute::Simple);
        self.waiting -= usize::from(matches!(task.stage, TaskStage::Waits(..)));
        Some(task)
    }

    pub(super) fn tags(&self) -> impl Iterator<Item = Tag> {
        let used = self.tasks.iter().enumerate().filter(|(_, task)| task.is_some());
        used.map(|(at, _)| Tag(at as u16))
    }

    /// Returns whether the task may run now. If not, it takes `data` and waits.
    pub(super) fn admit(&mut self, tag: Tag, data: &mut Option<Payload>, now: Instant) -> bool {
        if self.special > 0 && !self.is_next(tag) {
            if let Some(task) = self.get(tag) {
                task.stage = TaskStage::Waits(data.take(), now);
                self.waiting += 1;
            }
            return false;
        }
        if let Some(task) = self.get(tag) {
            task.stage = TaskStage::Runs;
        }
        true
    }

    /// The next waiting task that may run now, with its data.
    pub(super) fn resume(&mut self) -> Option<(Tag, Option<Payload>, Instant)> {
        if self.waiting == 0 {
            return None;
        }
        let waits = |tag: &Tag| {
            let task = self.tasks[usize::from(tag.0)].as_ref();
            task.is_some_and(|task| matches!(task.stage, TaskStage::Waits(..)))
        };
        let tag = self.tags().filter(waits).find(|tag| self.is_next(*tag))?;
        self.waiting -= 1;
        match std::mem::replace(&mut self.get(tag)?.stage, TaskStage::Runs) {
            TaskStage::Waits(data, now) => Some((tag, data, now)),
            TaskStage::Begun | TaskStage::Runs => None,
        }
    }

    /// Returns whether no earlier task blocks this one.
    fn is_next(&self, tag: Tag) -> bool {
        let Some(Some(task)) = self.tasks.get(usize::from(tag.0)) else { return false };
        let mut before = self.tasks.iter().flatten().filter(|other| other.order < task.order);
        match task.attribute {
            Attribute::HeadOfQueue => true,
            Attribute::Ordered => before.next().is_none(),
            _ => !before.any(|other| other.attribute == Attribute::Ordered),
        }
    }
}
