//! The zone test. A write and the reads that saw it form a cluster. A cluster's zone is the
//! interval between the earliest end and the latest start of its operations.

use super::{BlockOp, LogicalTime, Write};
use crate::invariants::Anomaly;
use crate::model::WriteId;

/// A write and the reads that saw it.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    id: WriteId,
    write: Write,
    reads: u64,
    /// The operation that ends first, with its end time.
    first_end: (LogicalTime, BlockOp),
    last_begin: BlockOp,
}

impl Cluster {
    pub(super) fn new(id: WriteId, write: Write) -> Self {
        let (first_end, last_begin) = ((write.end(), write.step), write.step);
        Self { id, write, reads: 0, first_end, last_begin }
    }

    /// # Errors
    /// If the read was over before the write began.
    pub(super) fn add_read(&mut self, read: BlockOp) -> Result<(), Anomaly> {
        if read.end() < self.write.step.begun {
            return Err(Anomaly(format!(
                "{read} read write {} of {}, before it began",
                self.id.0, self.write
            )));
        }
        self.reads += 1;
        if read.end() < self.first_end.0 {
            self.first_end = (read.end(), read);
        }
        if read.begun > self.last_begin.begun {
            self.last_begin = read;
        }
        Ok(())
    }

    /// Returns whether the write certainly took effect, because it was acknowledged or read.
    pub(super) fn took_effect(&self) -> bool {
        self.write.step.ended.is_some() || self.reads > 0
    }

    /// Returns whether the write stores zeroes.
    pub(super) fn is_zeroes(&self) -> bool {
        self.write.zeroes
    }

    /// Returns the write that this one must precede, if any.
    pub(super) fn precedes(&self) -> Option<WriteId> {
        self.write.precedes
    }

    /// Returns the write's start time, and the latest time at which it can have taken effect.
    pub(super) fn span(&self) -> (LogicalTime, LogicalTime) {
        (self.write.step.begun, self.write.end())
    }

    /// Returns the time by which the write had certainly taken effect.
    pub(super) fn first_end(&self) -> LogicalTime {
        self.first_end.0
    }

    /// Returns whether the block must have held this value throughout `step`.
    pub(super) fn holds(&self, step: BlockOp) -> bool {
        self.first_end.0 < step.begun && step.end() < self.last_begin.begun
    }

    /// # Errors
    /// This write was read after `next` had taken effect.
    pub(super) fn check_before(&self, next: &Self) -> Result<(), Anomaly> {
        match next.first_end.0 < self.last_begin.begun {
            true => Err(Anomaly(format!(
                "{} was read after the write that decided it, {}",
                self.describe(),
                next.describe()
            ))),
            false => Ok(()),
        }
    }

    /// Returns whether one operation ends before another begins. The block must have held this
    /// value in between.
    fn is_forward(&self) -> bool {
        self.first_end.0 < self.last_begin.begun
    }

    fn low(&self) -> LogicalTime {
        self.first_end.0.min(self.last_begin.begun)
    }

    fn high(&self) -> LogicalTime {
        self.first_end.0.max(self.last_begin.begun)
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "write {} ({}; earliest end: {}, latest start: {})",
            self.id.0, self.write, self.first_end.1, self.last_begin
        )
    }
}

/// Checks that no two forward zones overlap, and that no backward zone lies within a forward zone.
/// Either would require the block to hold two values at once.
///
/// # Errors
/// The zones of two clusters conflict.
pub(super) fn check(clusters: Vec<Cluster>) -> Result<(), Anomaly> {
    let (mut forward, mut backward): (Vec<_>, Vec<_>) =
        clusters.into_iter().partition(Cluster::is_forward);
    forward.sort_by_key(Cluster::low);
    backward.sort_by_key(Cluster::low);
    for pair in forward.windows(2) {
        if pair[1].low() < pair[0].high() {
            return Err(Anomaly(format!(
                "{} and {} overlap",
                pair[0].describe(),
                pair[1].describe()
            )));
        }
    }
    // Forward zones do not overlap, so only the last that begins before a backward
    // zone can hold all of it.
    let mut before = forward.iter().peekable();
    let mut holder: Option<&Cluster> = None;
    for zone in &backward {
        while let Some(next) = before.next_if(|next| next.low() < zone.low()) {
            holder = Some(next);
        }
        if let Some(holder) = holder
            && zone.high() < holder.high()
        {
            return Err(Anomaly(format!("{} lies within {}", zone.describe(), holder.describe())));
        }
    }
    Ok(())
}
