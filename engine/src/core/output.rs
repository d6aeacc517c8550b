//! The engine's buffer of emitted commands, and its pool of record lists for appends.

use super::{EngineCommand, MEMBERS_MAX};
use holdfast_wire::Record;

/// The maximum number of pooled lists. A turn needs one per member for each MiB that it sends.
const SPARE_MAX: usize = 8 * MEMBERS_MAX as usize;

#[derive(Default)]
pub(super) struct CommandBuffer {
    commands: Vec<EngineCommand>,
    /// Emptied lists of records, to be filled again.
    spare: Vec<Vec<Record>>,
}

impl CommandBuffer {
    pub(super) fn push(&mut self, command: EngineCommand) {
        self.commands.push(command);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn take(&mut self, into: &mut Vec<EngineCommand>) {
        into.append(&mut self.commands);
    }

    /// An empty list for an append.
    pub(super) fn list(&mut self) -> Vec<Record> {
        self.spare.pop().unwrap_or_default()
    }

    pub(super) fn recycle(&mut self, mut records: Vec<Record>) {
        records.clear();
        if self.spare.len() < SPARE_MAX {
            self.spare.push(records);
        }
    }
}
