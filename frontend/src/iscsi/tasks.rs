//! The commands of a session that are under way, and the memory that they hold.

use super::{
    data_out::{DataOutFault, DataOutState},
    pdu::{PduHeader, at},
};
use crate::{
    clients::{MemoryBudget, MemorySource, PartialPayload},
    scsi::{CommandRequirements, Tag},
};

/// Commands that were taken and whose answers have not been sent: those that the window lets in, as many
/// whose answers the initiator has not read yet, and immediate ones.
const TASKS_MAX: usize = 2 * super::window::COMMANDS_MAX + 64;

const _: () = assert!(TASKS_MAX <= crate::scsi::TASKS_MAX);

/// Bytes of data that those may hold: what they are to write, and what they have read until the
/// initiator takes it. One may have all of it.
const HELD_BYTES_MAX: usize = 32 << 20;

/// A command under way.
#[derive(Debug)]
pub(super) struct IscsiTask {
    /// As it came.
    pub(super) header: PduHeader,
    /// What it needs.
    pub(super) begun: CommandRequirements,
    /// Where its memory is from, once it has it.
    pub(super) source: Option<MemorySource>,
    /// Data that is still to come.
    pub(super) data_out: Option<DataOutState>,
    /// Where that goes; away while some arrives.
    pub(super) filling: Option<PartialPayload>,
    /// Why its data is of no use.
    pub(super) fault: Option<DataOutFault>,
    /// Where it stands.
    pub(super) state: TaskState,
}

/// How far a command is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskState {
    /// It lacks memory or data.
    Waits,
    /// It was handed over to be carried out.
    Runs,
    /// Its answer is on its way.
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
    /// Tasks for which the initiator has data to send.
    owed: usize,
}

impl IscsiTasks {
    /// None yet; their memory comes from there.
    #[must_use]
    pub(super) fn new(memory_budget: MemoryBudget) -> Self {
        Self {
            entries: Vec::new(),
            free: Vec::new(),
            memory_budget,
            running: 0,
            held_bytes: 0,
            owed: 0,
        }
    }

    /// The session's part of the memory for all.
    pub(super) fn memory_budget(&self) -> &MemoryBudget {
        &self.memory_budget
    }

    /// Whether there is no room for a further one.
    #[must_use]
    pub(super) fn is_full(&self) -> bool {
        self.free.is_empty() && self.entries.len() == TASKS_MAX
    }

    /// Whether the device has any, or will have without another word of the initiator.
    #[must_use]
    pub(super) fn run(&self) -> bool {
        self.running > 0
    }

    /// Whether the initiator is to send data.
    #[must_use]
    pub(super) fn are_owed_data(&self) -> bool {
        self.owed > 0
    }

    /// A tag for the next one. It is taken by [`Self::insert`].
    ///
    /// # Panics
    /// If there is no room.
    #[must_use]
    pub(super) fn next_tag(&self) -> Tag {
        assert!(!self.is_full(), "no room for a task");
        Tag(self.free.last().copied().unwrap_or(self.entries.len() as u16))
    }

    /// A command was begun with [`Self::next_tag`].
    pub(super) fn insert(&mut self, header: PduHeader, begun: CommandRequirements) -> Tag {
        let tag = self.next_tag();
        let state = TaskState::Waits;
        let (source, intake, filling, fault) = (None, None, None, None);
        let task = IscsiTask { header, begun, source, data_out: intake, filling, fault, state };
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

    /// The one that the initiator calls so and that has no answer yet.
    #[must_use]
    pub(super) fn find(&self, task_tag: u32) -> Option<Tag> {
        let is_it =
            |task: &IscsiTask| task.header.task_tag() == task_tag && task.state != TaskState::Ended;
        let at = self.entries.iter().position(|task| task.as_ref().is_some_and(is_it))?;
        Some(Tag(at as u16))
    }

    /// The one that a unit with data is for.
    #[must_use]
    pub(super) fn receiver(&self, unit: &PduHeader) -> Option<Tag> {
        let asked = unit.u32(at::SECOND_TAG);
        let takes = |task: &IscsiTask| {
            task.header.task_tag() == unit.task_tag()
                && task.data_out.as_ref().is_some_and(|intake| intake.knows(asked))
        };
        // What was asked for has the task's tag in its name.
        let named = asked as u16;
        let entry = self.entries.get(usize::from(named)).and_then(Option::as_ref);
        if entry.is_some_and(takes) {
            return Some(Tag(named));
        }
        let at = self.entries.iter().position(|task| task.as_ref().is_some_and(takes))?;
        Some(Tag(at as u16))
    }

    /// Finds memory for the task; whether there is some. It is waited for if not, by one task at a time.
    /// `must`: it gets it in any case.
    pub(super) fn allocate_memory(&mut self, tag: Tag, must: bool) -> bool {
        let Some(task) = self.get(tag) else { return false };
        let bytes = task.begun.holds_bytes;
        let source = if must {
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

    /// The device gets it.
    pub(super) fn runs(&mut self, tag: Tag) {
        if let Some(task) = self.get(tag) {
            task.state = TaskState::Runs;
            self.running += 1;
        }
    }

    /// Data for it is to come, or not any more.
    pub(super) fn owe(&mut self, tag: Tag, intake: Option<DataOutState>) {
        let Some(task) = self.get(tag) else { return };
        let before = std::mem::replace(&mut task.data_out, intake).is_some();
        let now = task.data_out.is_some();
        self.owed = self.owed + usize::from(now) - usize::from(before);
    }

    /// Its answer is known: what it was to receive is of no use any more. Its header.
    ///
    /// # Panics
    /// If there is none, or it has ended before.
    pub(super) fn end(&mut self, tag: Tag) -> (PduHeader, Option<DataOutFault>) {
        self.owe(tag, None);
        let Some(task) = self.get(tag) else { unreachable!("task {} is not under way", tag.0) };
        assert!(task.state != TaskState::Ended, "a task ends once");
        let ran = std::mem::replace(&mut task.state, TaskState::Ended) == TaskState::Runs;
        task.filling = None;
        let ended = (task.header, task.fault);
        self.running -= usize::from(ran);
        ended
    }

    /// Its answer has been sent, or there is none.
    pub(super) fn forget(&mut self, tag: Tag) {
        let Some(task) = self.entries[usize::from(tag.0)].take() else {
            unreachable!("task {} is not under way", tag.0)
        };
        if let Some(source) = task.source {
            self.held_bytes -= task.begun.holds_bytes;
            self.memory_budget.release(task.begun.holds_bytes, source);
        }
        self.free.push(tag.0);
    }
}
