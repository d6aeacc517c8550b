//! A session's commands in flight, and the memory that they hold.

use super::{
    data_out::{DataOutFault, DataOutState},
    pdu::{PduHeader, at},
};
use crate::{
    clients::{MemoryBudget, MemorySource, PartialPayload},
    scsi::{CommandRequirements, Tag},
};

/// The limit on accepted commands whose responses have not been sent. It allows for a full window,
/// another window of unsent responses, and immediate commands.
const TASKS_MAX: usize = 2 * super::window::COMMANDS_MAX + 64;

const _: () = assert!(TASKS_MAX <= crate::scsi::TASKS_MAX);

/// The limit on the write data and unsent read data that a session's tasks hold. A single task may
/// use all of it.
const HELD_BYTES_MAX: usize = 32 << 20;

/// A command in flight.
#[derive(Debug)]
pub(super) struct IscsiTask {
    /// The header of the command PDU.
    pub(super) header: PduHeader,
    /// The memory and write data that the command needs.
    pub(super) begun: CommandRequirements,
    /// The source of the task's memory, once it is allocated.
    pub(super) source: Option<MemorySource>,
    /// The transfer of write data, while it is in progress.
    pub(super) data_out: Option<DataOutState>,
    /// The write buffers. The parser holds them while it receives a PDU for this task.
    pub(super) filling: Option<PartialPayload>,
    /// The reason why the data transfer failed.
    pub(super) fault: Option<DataOutFault>,
    pub(super) state: TaskState,
}

/// The progress of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskState {
    /// The command is waiting for memory or write data.
    Waits,
    /// The device server is executing the command.
    Runs,
    /// The response is queued for sending.
    Ended,
}

/// The table of a session's commands in flight, with their memory budget.
#[derive(Debug)]
pub(super) struct IscsiTasks {
    entries: Vec<Option<IscsiTask>>,
    free: Vec<u16>,
    memory_budget: MemoryBudget,
    running: usize,
    held_bytes: usize,
    /// The number of tasks that are waiting for data from the initiator.
    awaiting_data: usize,
}

impl IscsiTasks {
    #[must_use]
    pub(super) fn new(memory_budget: MemoryBudget) -> Self {
        Self {
            entries: Vec::new(),
            free: Vec::new(),
            memory_budget,
            running: 0,
            held_bytes: 0,
            awaiting_data: 0,
        }
    }

    pub(super) fn memory_budget(&self) -> &MemoryBudget {
        &self.memory_budget
    }

    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty() && self.entries.len() == TASKS_MAX
    }

    /// Returns whether any task is running, and will thus end without input from the initiator.
    #[must_use]
    pub(super) fn run(&self) -> bool {
        self.running > 0
    }

    /// Returns whether any task is waiting for write data.
    #[must_use]
    pub(super) fn is_awaiting_data_out(&self) -> bool {
        self.awaiting_data > 0
    }

    /// Returns the tag that the next [`Self::insert`] will use.
    ///
    /// # Panics
    /// Panics if the table is full.
    #[must_use]
    pub(super) fn next_tag(&self) -> Tag {
        assert!(!self.is_full(), "the task table is full");
        Tag(self.free.last().copied().unwrap_or(self.entries.len() as u16))
    }

    /// Adds a command that was begun with the tag from [`Self::next_tag`].
    pub(super) fn insert(&mut self, header: PduHeader, begun: CommandRequirements) -> Tag {
        let tag = self.next_tag();
        let state = TaskState::Waits;
        let (source, transfer, filling, fault) = (None, None, None, None);
        let task = IscsiTask { header, begun, source, data_out: transfer, filling, fault, state };
        match self.free.pop() {
            Some(at) => self.entries[usize::from(at)] = Some(task),
            None => self.entries.push(Some(task)),
        }
        tag
    }

    /// The task with this tag, if there is one.
    pub(super) fn get(&mut self, tag: Tag) -> Option<&mut IscsiTask> {
        self.entries.get_mut(usize::from(tag.0))?.as_mut()
    }

    /// Finds the unanswered task with this initiator task tag.
    #[must_use]
    pub(super) fn find(&self, task_tag: u32) -> Option<Tag> {
        let is_it =
            |task: &IscsiTask| task.header.task_tag() == task_tag && task.state != TaskState::Ended;
        let at = self.entries.iter().position(|task| task.as_ref().is_some_and(is_it))?;
        Some(Tag(at as u16))
    }

    /// Finds the task that a Data-Out PDU belongs to.
    #[must_use]
    pub(super) fn receiver(&self, pdu: &PduHeader) -> Option<Tag> {
        let asked = pdu.u32(at::SECOND_TAG);
        let takes = |task: &IscsiTask| {
            task.header.task_tag() == pdu.task_tag()
                && task.data_out.as_ref().is_some_and(|transfer| transfer.knows(asked))
        };
        // For solicited data, the low 16 bits of the target transfer tag are the task's tag.
        let named = asked as u16;
        let entry = self.entries.get(usize::from(named)).and_then(Option::as_ref);
        if entry.is_some_and(takes) {
            return Some(Tag(named));
        }
        let at = self.entries.iter().position(|task| task.as_ref().is_some_and(takes))?;
        Some(Tag(at as u16))
    }

    /// Allocates the task's memory, and returns false if the task must wait. Only one task may wait
    /// at a time. With `overcommit`, the allocation overcommits instead of waiting.
    pub(super) fn allocate_memory(&mut self, tag: Tag, overcommit: bool) -> bool {
        let Some(task) = self.get(tag) else { return false };
        let bytes = task.begun.holds_bytes;
        let source = if overcommit {
            self.memory_budget.take_overcommitted(bytes)
        } else if self.held_bytes > 0 && self.held_bytes + bytes > HELD_BYTES_MAX {
            return false;
        } else {
            let Some(source) = self.memory_budget.take(bytes) else { return false };
            source
        };
        self.held_bytes += bytes;
        if let Some(task) = self.get(tag) {
            task.source = Some(source);
        }
        true
    }

    /// Marks the task as running.
    pub(super) fn runs(&mut self, tag: Tag) {
        if let Some(task) = self.get(tag) {
            task.state = TaskState::Runs;
            self.running += 1;
        }
    }

    /// Sets or clears the task's pending transfer of write data.
    pub(super) fn set_data_out(&mut self, tag: Tag, transfer: Option<DataOutState>) {
        let Some(task) = self.get(tag) else { return };
        let before = std::mem::replace(&mut task.data_out, transfer).is_some();
        let now = task.data_out.is_some();
        self.awaiting_data = self.awaiting_data + usize::from(now) - usize::from(before);
    }

    /// Marks the task as ended and drops its write buffers. Returns its header and transfer fault.
    ///
    /// # Panics
    /// Panics if the task does not exist or has already ended.
    pub(super) fn end(&mut self, tag: Tag) -> (PduHeader, Option<DataOutFault>) {
        self.set_data_out(tag, None);
        let Some(task) = self.get(tag) else { unreachable!("task {} is not in flight", tag.0) };
        assert!(task.state != TaskState::Ended, "a task ends once");
        let ran = std::mem::replace(&mut task.state, TaskState::Ended) == TaskState::Runs;
        task.filling = None;
        let ended = (task.header, task.fault);
        self.running -= usize::from(ran);
        ended
    }

    /// Frees a task and its memory once its response, if any, has been sent.
    pub(super) fn forget(&mut self, tag: Tag) {
        let Some(task) = self.entries[usize::from(tag.0)].take() else {
            unreachable!("task {} is not in flight", tag.0)
        };
        if let Some(source) = task.source {
            self.held_bytes -= task.begun.holds_bytes;
            self.memory_budget.release(task.begun.holds_bytes, source);
        }
        self.free.push(tag.0);
    }
}
