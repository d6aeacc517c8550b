//! The results of commands and task management functions, as the transport receives them.

use super::{ExpectedTransfer, Lun, Sense, Status, Tag};
use holdfast_block::{BlockError, Segments};

/// The difference between the initiator's expected transfer length and the command's (RFC 7143,
/// 11.4.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Residual {
    /// The command transferred exactly the expected length.
    #[default]
    None,
    /// The command transferred this many bytes fewer than expected.
    Underflow(u32),
    /// The command had this many bytes more than expected, which were not transferred.
    Overflow(u32),
}

impl Residual {
    /// Computes the residual of a command whose untruncated transfer is `full` bytes.
    pub(super) fn of(expected: ExpectedTransfer, full: u32) -> Self {
        let (ExpectedTransfer::Out(limit) | ExpectedTransfer::In(limit)) = expected else {
            return if full == 0 { Self::None } else { Self::Overflow(full) };
        };
        match full.cmp(&limit) {
            std::cmp::Ordering::Equal => Self::None,
            std::cmp::Ordering::Less => Self::Underflow(limit - full),
            std::cmp::Ordering::Greater => Self::Overflow(full - limit),
        }
    }
}

/// The response to a completed command.
#[derive(Debug)]
pub struct CommandResponse {
    /// The SCSI status of the command.
    pub status: Status,
    /// The sense data that accompanies [`Status::CheckCondition`].
    pub sense: Option<Sense>,
    /// The Data-In, truncated to the expected length.
    pub data: Segments,
    /// The difference from the expected transfer length.
    pub residual: Residual,
}

/// How a task ended.
#[derive(Debug)]
pub enum TaskOutcome {
    /// The transport sends this response.
    Answered(CommandResponse),
    /// The task was aborted, and no response is sent.
    Aborted,
}

/// The transport's number for a task management request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FunctionId(pub u32);

/// A task management function (SAM-5, 7.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    /// Aborts one task of this nexus.
    AbortTask(Tag),
    /// Aborts all tasks of this nexus.
    AbortTaskSet(Lun),
    /// Equivalent to `AbortTaskSet`, because each nexus has its own task set.
    ClearTaskSet(Lun),
    /// Resets the logical unit and aborts the tasks of every nexus.
    LunReset(Lun),
    /// Equivalent to `LunReset`, because the target has one logical unit.
    TargetReset,
}

/// The result of a task management function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionResponse {
    /// The function is complete, and no aborted task can take effect any more.
    Complete,
    /// The task has already ended or never existed.
    NoTask,
    /// No such logical unit.
    NoLun,
}

/// A completion that the transport reports to the initiator.
#[derive(Debug)]
pub enum NexusEvent {
    /// A task has ended and its tag is free. An aborted task may end before it has run, in which
    /// case its data is no longer needed.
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

/// Truncates `data` to at most `len` bytes.
pub(super) fn truncate_segments(data: &mut Segments, mut len: usize) {
    data.retain_mut(|piece| {
        let keep = piece.len().min(len);
        if keep < piece.len() && keep > 0 {
            *piece = piece.slice(0..keep);
        }
        len -= keep;
        keep > 0
    });
}

/// Maps a device error to sense data.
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
