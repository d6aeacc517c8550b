//! What goes back to the transport: ends of commands and of task management functions.

use super::{ExpectedTransfer, Lun, Sense, Status, Tag};
use holdfast_block::{BlockError, Segments};

/// The difference between what the initiator expected to move and what the command moves (RFC 7143, 11.4.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Residual {
    /// The command transferred exactly the expected length.
    #[default]
    None,
    /// So many bytes fewer.
    Underflow(u32),
    /// So many bytes more: they were not moved.
    Overflow(u32),
}

impl Residual {
    /// Of a command that would move `full` bytes.
    pub(super) fn of(expected: ExpectedTransfer, full: u32) -> Self {
        let (ExpectedTransfer::Out(room) | ExpectedTransfer::In(room)) = expected else {
            return if full == 0 { Self::None } else { Self::Overflow(full) };
        };
        match full.cmp(&room) {
            std::cmp::Ordering::Equal => Self::None,
            std::cmp::Ordering::Less => Self::Underflow(room - full),
            std::cmp::Ordering::Greater => Self::Overflow(full - room),
        }
    }
}

/// The end of a command, for the initiator.
#[derive(Debug)]
pub struct CommandResponse {
    /// The SCSI status of the command.
    pub status: Status,
    /// Goes with [`Status::CheckCondition`].
    pub sense: Option<Sense>,
    /// No more than the initiator expects.
    pub data: Segments,
    /// What it expected beyond that, or not enough.
    pub residual: Residual,
}

/// How a task ended.
#[derive(Debug)]
pub enum TaskOutcome {
    /// This is sent.
    Answered(CommandResponse),
    /// It was aborted; nothing is sent.
    Aborted,
}

/// The transport's number for a task management request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FunctionId(pub u32);

/// A task management function (SAM-5, 7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    /// One task of this nexus.
    AbortTask(Tag),
    /// All tasks of this nexus.
    AbortTaskSet(Lun),
    /// The same: each nexus has a task set of its own.
    ClearTaskSet(Lun),
    /// All tasks of the logical unit, of every nexus.
    LunReset(Lun),
    /// The same for every logical unit of the target, which is one.
    TargetReset,
}

/// What came of a task management function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionResponse {
    /// Done: nothing of what was aborted takes effect from now on.
    Complete,
    /// No such task: it has ended, or never was.
    NoTask,
    /// No such logical unit.
    NoLun,
}

/// Something that the transport passes on.
#[derive(Debug)]
pub enum NexusEvent {
    /// A task has ended; its tag is free. One that was aborted may end before it ran: its data is no
    /// longer wanted then.
    Ended {
        /// The task that ended.
        tag: Tag,
        /// The outcome of the task.
        ending: TaskOutcome,
    },
    /// A task management function has ended.
    Managed {
        /// The function that ended.
        id: FunctionId,
        /// The response to send to the initiator.
        response: FunctionResponse,
    },
}

/// Leaves `len` bytes at most.
pub(super) fn cut(data: &mut Segments, mut len: usize) {
    data.retain(|piece| {
        let keep = piece.len().min(len);
        if keep < piece.len() && keep > 0 {
            *piece = piece.slice(0..keep);
        }
        len -= keep;
        keep > 0
    });
}

/// What a failure of the device is called.
pub(super) fn explain(error: BlockError, writes: bool) -> Sense {
    match error {
        BlockError::Invalid => Sense::LBA_OUT_OF_RANGE,
        BlockError::ReadOnly => Sense::WRITE_PROTECTED,
        BlockError::NoSpace => Sense::SPACE_ALLOCATION,
        BlockError::Io if writes => Sense::WRITE_ERROR,
        BlockError::Io => Sense::READ_ERROR,
        BlockError::TimedOut | BlockError::Stopped => Sense::BECOMING_READY,
        BlockError::Unsupported => Sense::TARGET_FAILURE,
        BlockError::Miscompare { at } => Sense::miscompare(at),
        BlockError::Uncertain | BlockError::Superseded => Sense::CLEARED_BY_SERVER,
    }
}
