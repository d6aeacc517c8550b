//! The history of client operations, and its linearizability check.
//!
//! A history holds the writes and reads of every block (or sector, if clients write sectors), with
//! unique logical start and end times. A write that was never answered, because the connection was
//! lost or the engine stopped, has no end time. It may take effect at any time after its start, or
//! never, but it cannot be undone once it has been read. Such a write is *decided* when a successor
//! of the engine that sequenced it starts serving: it has taken effect by then, or never will. If
//! it is absent after that time, it must stay absent.
//!
//! [`History::check`] decides whether each block's history is linearizable. That problem is hard in
//! general, but every write here stores a unique value. The write that each read saw is therefore
//! known, and the check costs no more than sorting (Gibbons and Korach, "Testing shared memories",
//! SIAM J. Comput. 26, 1997, theorem 4.9).
//!
//! Discards are the exception, because they all store zeroes. The `zeroes` module determines which
//! discard a read saw. If there are several candidates, the read is checked against each one
//! separately. The check may then miss a violation, but it never reports a false one.

mod zeroes;
mod zones;

#[cfg(test)]
mod tests;

use crate::invariants::Anomaly;
use crate::model::WriteId;
use holdfast_types::BlockNo;
use std::{collections::BTreeMap, fmt};
use zones::Cluster;

/// A logical timestamp.
pub type LogicalTime = u64;

/// A write or read of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockOp {
    /// The client that issued the operation.
    pub client: u64,
    /// When the request was issued.
    pub begun: LogicalTime,
    /// When the reply arrived, or `None` if it never did.
    pub ended: Option<LogicalTime>,
}

impl BlockOp {
    /// Returns the end time, which is infinite for an unanswered operation.
    fn end(&self) -> LogicalTime {
        self.ended.unwrap_or(LogicalTime::MAX)
    }
}

impl fmt::Display for BlockOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ended {
            Some(ended) => write!(f, "client {} at {}..{ended}", self.client, self.begun),
            None => write!(f, "client {} at {}.., never answered", self.client, self.begun),
        }
    }
}

/// A write of one block.
#[derive(Clone, Copy, Debug)]
struct Write {
    step: BlockOp,
    /// The write took effect before this time, or never will.
    decided: Option<LogicalTime>,
    /// A write that must come after this write, if this write takes effect.
    precedes: Option<WriteId>,
    /// The write stores zeroes, so its value is not unique.
    zeroes: bool,
    /// Data was declared lost after the write was issued, so a later reply guarantees nothing.
    given_up: bool,
}

impl Write {
    /// Returns the latest time at which the write can have taken effect.
    fn end(&self) -> LogicalTime {
        self.step.end().min(self.decided.unwrap_or(LogicalTime::MAX))
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.step)?;
        match self.decided {
            Some(decided) => write!(f, ", decided by {decided}"),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct BlockHistory {
    writes: BTreeMap<WriteId, Write>,
    reads: Vec<(WriteId, BlockOp)>,
}

/// A block or sector that is read and written atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    /// The block's number within the volume.
    pub block: BlockNo,
    /// The sector within the block, or `None` for the whole block.
    pub sector: Option<u8>,
}

impl From<BlockNo> for Location {
    fn from(block: BlockNo) -> Self {
        Self { block, sector: None }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.sector {
            Some(sector) => write!(f, "block {}, sector {sector}", self.block),
            None => write!(f, "block {}", self.block),
        }
    }
}

/// The history of every block, or of every sector.
#[derive(Clone, Debug, Default)]
pub struct History {
    locations: BTreeMap<Location, BlockHistory>,
    /// Reads that began earlier may have seen the content before a revert, and are ignored.
    since: LogicalTime,
}

/// A violation of linearizability.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotLinearizable {
    /// The location whose history is not linearizable.
    pub location: Location,
    /// A description of the conflicting operations.
    pub what: String,
}

impl History {
    /// Records the start of the write `id` to the location `at`.
    ///
    /// # Panics
    /// If the location already has a write with this id.
    pub fn write_begins(
        &mut self,
        at: impl Into<Location>,
        id: WriteId,
        client: u64,
        begun: LogicalTime,
    ) {
        self.begins(at.into(), id, BlockOp { client, begun, ended: None }, false);
    }

    /// Records the start of a discard or a write of zeroes. `id` names the operation, not its
    /// content.
    ///
    /// # Panics
    /// If the location already has a write with this id.
    pub fn zeroing_begins(
        &mut self,
        at: impl Into<Location>,
        id: WriteId,
        client: u64,
        begun: LogicalTime,
    ) {
        self.begins(at.into(), id, BlockOp { client, begun, ended: None }, true);
    }

    fn begins(&mut self, at: Location, id: WriteId, step: BlockOp, zeroes: bool) {
        let write = Write { step, decided: None, precedes: None, zeroes, given_up: false };
        let before = self.locations.entry(at).or_default().writes.insert(id, write);
        assert!(before.is_none(), "write {} of {at} twice", id.0);
    }

    /// Records a write's acknowledgement, unless data was declared lost since it began.
    pub fn write_ended(&mut self, at: impl Into<Location>, id: WriteId, ended: LogicalTime) {
        let write = self.locations.get_mut(&at.into()).and_then(|entry| entry.writes.get_mut(&id));
        if let Some(write) = write.filter(|write| !write.given_up) {
            write.step.ended = Some(ended);
        }
    }

    /// Decides the unanswered writes that `gone` selects, and returns their number. Their engine
    /// can no longer commit, so they have taken effect before `by` or never will.
    pub fn decide(&mut self, by: LogicalTime, gone: impl Fn(WriteId) -> bool) -> u64 {
        self.decide_writes(by, None, gone)
    }

    /// Decides the unanswered writes that `gone` selects, and returns their number. The sender of
    /// these writes was already gone when the later write `precedes` was issued. `by` is the
    /// completion time of that write. They have therefore taken effect before that write, or never
    /// will.
    pub fn decide_before(
        &mut self,
        by: LogicalTime,
        precedes: WriteId,
        gone: impl Fn(WriteId) -> bool,
    ) -> u64 {
        self.decide_writes(by, Some(precedes), gone)
    }

    fn decide_writes(
        &mut self,
        by: LogicalTime,
        precedes: Option<WriteId>,
        gone: impl Fn(WriteId) -> bool,
    ) -> u64 {
        let mut decided = 0;
        for (id, write) in self.locations.values_mut().flat_map(|block| &mut block.writes) {
            if write.step.ended.is_none() && write.decided.is_none() && gone(*id) {
                write.decided = Some(by);
                write.precedes = precedes;
                decided += 1;
            }
        }
        decided
    }

    /// Records that data was declared lost. Each finished write, even an acknowledged one, has
    /// taken effect before `by` or never will. Earlier reads are forgotten.
    pub fn give_up(&mut self, by: LogicalTime) {
        for entry in self.locations.values_mut() {
            entry.reads.clear();
            for write in entry.writes.values_mut() {
                if write.end() < by {
                    (write.step.ended, write.decided, write.precedes) = (None, Some(by), None);
                }
                write.given_up = true;
            }
        }
    }

    /// Replaces the content, as a revert or a clone does. The new content is recorded as synthetic
    /// writes, so the caller must reserve the logical times `at` to `at + 2`. `zeroing` is an
    /// unused write id for the locations that become zero. It forgets the reads so far, so check
    /// them first.
    pub fn replace(
        &mut self,
        at: LogicalTime,
        zeroing: WriteId,
        content: impl Iterator<Item = (Location, WriteId)>,
    ) {
        self.give_up(at);
        self.since = at + 2;
        let step = BlockOp { client: u64::MAX, begun: at + 1, ended: Some(at + 2) };
        for (location, id) in content {
            let zeroes = id == WriteId::ZEROES;
            if !zeroes || self.locations.contains_key(&location) {
                let write = Write { step, decided: None, precedes: None, zeroes, given_up: true };
                let writes = &mut self.locations.entry(location).or_default().writes;
                writes.insert(if zeroes { zeroing } else { id }, write);
            }
        }
    }

    /// Records that a read of `at` returned the data of write `id`.
    pub fn read(&mut self, at: impl Into<Location>, id: WriteId, step: BlockOp) {
        if step.begun >= self.since {
            self.locations.entry(at.into()).or_default().reads.push((id, step));
        }
    }

    /// Returns the number of operations at all locations.
    #[must_use]
    pub fn len(&self) -> usize {
        self.locations.values().map(|block| block.writes.len() + block.reads.len()).sum()
    }

    /// Returns whether the history has no operations.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether every block's history is linearizable.
    ///
    /// # Errors
    /// Two operations on one block cannot be ordered.
    pub fn check(&self) -> Result<(), NotLinearizable> {
        for (location, history) in &self.locations {
            history
                .check()
                .map_err(|Anomaly(what)| NotLinearizable { location: *location, what })?;
        }
        Ok(())
    }
}

impl BlockHistory {
    fn check(&self) -> Result<(), Anomaly> {
        // An implicit write of zeroes precedes all operations.
        let step = BlockOp { client: 0, begun: 0, ended: Some(0) };
        let blank = Write { step, decided: None, precedes: None, zeroes: true, given_up: false };
        let mut clusters: BTreeMap<WriteId, Cluster> = BTreeMap::new();
        clusters.insert(WriteId::ZEROES, Cluster::new(WriteId::ZEROES, blank));
        for (id, write) in &self.writes {
            clusters.insert(*id, Cluster::new(*id, *write));
        }
        for (id, read) in self.reads.iter().filter(|(id, _)| *id != WriteId::ZEROES) {
            let Some(cluster) = clusters.get_mut(id).filter(|cluster| !cluster.is_zeroes()) else {
                return Err(Anomaly(format!("{read} read write {}, which no client sent", id.0)));
            };
            cluster.add_read(*read)?;
        }
        let blank = |(id, _): &&(WriteId, BlockOp)| *id == WriteId::ZEROES;
        let reads: Vec<BlockOp> = self.reads.iter().filter(blank).map(|(_, read)| *read).collect();
        zeroes::assign(&mut clusters, &reads)?;
        // A write that was neither acknowledged nor read may never have taken effect.
        clusters.retain(|_, cluster| cluster.took_effect());
        for cluster in clusters.values() {
            if let Some(next) = cluster.precedes().and_then(|id| clusters.get(&id)) {
                cluster.check_before(next)?;
            }
        }
        zones::check(clusters.into_values().collect())
    }
}
