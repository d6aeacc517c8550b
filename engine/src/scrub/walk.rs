//! Compares the replicas of a volume at one LSN while the volume is being served.
//!
//! The walk first places a *hold* on each replica, which temporarily stops it from applying
//! records. It then chooses a committed LSN, and waits until every replica knows that this LSN is
//! committed. The contents at that LSN must then be identical on all replicas, and they stay
//! readable from each replica's store and log. The walk reads them from the disks and compares
//! them, a few thousand slots at a time. The result names each replica that could not be read to
//! the end.
//!
//! A snapshot never changes, so a walk over one needs neither holds nor an engine.

use super::compare::{Comparison, ReplicaDigests};
use holdfast_replica::SlotDigest;
use holdfast_types::{Lsn, SLOT_BLOCKS, SlotNo, SnapshotId};
use std::ops::Range;

/// The duration of a hold that is not renewed, so that replicas resume soon if the walk's driver
/// dies.
pub const HOLD_MS: u64 = 30_000;
/// The maximum number of slots in one response, which keeps it near a megabyte.
pub const DIGEST_SLOTS: u64 = 8192;
/// The timeout for a replica to reach the LSN of the comparison.
const SETTLE_MAX_MS: u64 = 15_000;
/// The interval at which a lagging replica's position is polled.
const POLL_MS: u64 = 50;
/// The number of corrupt slots after which a replica is excluded from the walk. A scrub's parts are
/// too small to exceed it.
const CORRUPT_MAX: u64 = DIGEST_SLOTS;

/// The slots of a snapshot that are newer than an LSN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSlots {
    /// The snapshot to read.
    pub id: SnapshotId,
    /// The LSN of the snapshot's parent, or zero to select all slots.
    pub above: Lsn,
}

/// A request from a walk to a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkRequest {
    /// Stops the replica from applying records for [`HOLD_MS`], and requests its log position.
    Hold,
    /// Requests the checksums of the head.
    Digest {
        /// The LSN as of which the slots are read.
        at: Lsn,
        /// The first slot.
        from: SlotNo,
        /// The number of slots.
        count: u64,
    },
    /// Requests the checksums of a snapshot.
    SnapshotDigest {
        /// The snapshot, and which of its slots to read.
        of: SnapshotSlots,
        /// The first slot.
        from: SlotNo,
        /// The number of slots.
        count: u64,
    },
}

/// A replica's size and log position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// The volume's size in blocks.
    pub blocks: u64,
    /// The replica's last LSN.
    pub last: Lsn,
    /// The highest LSN that the replica knows to be committed.
    pub commit: Lsn,
    /// The highest LSN of the data that a catch-up has fetched into the replica.
    pub fetched: Lsn,
}

/// A replica's response to a walk's request.
#[derive(Clone, Debug)]
pub enum WalkResponse {
    /// Answers [`WalkRequest::Hold`].
    Held(ReplicaPosition),
    /// Answers [`WalkRequest::Digest`] with the slots that hold data.
    Digest(Vec<SlotDigest>),
    /// Answers [`WalkRequest::Digest`]: this block does not match its checksum.
    Corrupt(u64),
    /// Answers [`WalkRequest::SnapshotDigest`]: the replica does not have the snapshot.
    NoSnapshot,
    /// The request failed with this error.
    Failed(String),
}

/// The next action that a walk requires of its driver.
#[derive(Debug)]
pub enum WalkStep {
    /// Ask these replicas, and give every answer to [`Walk::answered`].
    Ask(Vec<(usize, WalkRequest)>),
    /// Give the engine's commit LSN to [`Walk::committed`].
    AskEngine,
    /// Wait for this many milliseconds.
    Pause(u64),
    /// The walk has finished. Release the holds.
    Done(WalkResult),
}

/// The outcome of a walk.
#[derive(Debug, Default)]
pub struct WalkResult {
    /// The LSN at which the head was compared. It is `None` for a snapshot, or if no replica
    /// answered.
    pub at: Option<Lsn>,
    /// The number of slots that were compared.
    pub slots: u64,
    /// The blocks and differences that were found in the compared slots.
    pub found: Comparison,
    /// For each replica, the reason why it was not read to the end, if any.
    pub errors: Vec<Option<String>>,
    /// Whether a replica in `errors` is reachable but lags, and needs an engine to catch up.
    pub behind: bool,
    /// No replica has the snapshot any more.
    pub deleted: bool,
}

#[derive(Debug, Default)]
struct WalkReplica {
    error: Option<String>,
    position: Option<ReplicaPosition>,
    chunk: ReplicaDigests,
    /// A stack of the chunk's slot ranges that remain to be read.
    left: Vec<Range<u64>>,
    asked: Range<u64>,
    /// The number of slots per request. It drops after a corrupt block, because corrupt blocks tend
    /// to cluster and each one fails a whole request.
    stride: u64,
    corrupt: u64,
    lacks_snapshot: bool,
}

#[derive(Clone, Copy, Debug)]
enum WalkStage {
    New,
    Holding,
    Settling { at: Lsn, since_ms: u64, paused: bool },
    Reading(WalkSource),
}

#[derive(Clone, Copy, Debug)]
enum WalkSource {
    Head { at: Lsn },
    Snapshot(SnapshotSlots),
}

/// One pass that compares a range of slots across replicas at a fixed LSN.
#[derive(Debug)]
pub struct Walk {
    replicas: Vec<WalkReplica>,
    /// Slots that no chunk has covered yet.
    left: Range<u64>,
    stage: WalkStage,
    walked: WalkResult,
}

impl Walk {
    /// Creates a walk over `slots` on `replicas` replicas. The range is clipped to the volume's
    /// size.
    #[must_use]
    pub fn new(replicas: usize, slots: Range<u64>) -> Self {
        let replica = |_| WalkReplica { stride: DIGEST_SLOTS, ..WalkReplica::default() };
        Self {
            replicas: (0..replicas).map(replica).collect(),
            left: slots,
            stage: WalkStage::New,
            walked: WalkResult { found: Comparison::of(replicas), ..WalkResult::default() },
        }
    }

    /// A walk over these slots of a snapshot.
    #[must_use]
    pub fn of_snapshot(replicas: usize, snapshot: SnapshotSlots, slots: Range<u64>) -> Self {
        Self {
            stage: WalkStage::Reading(WalkSource::Snapshot(snapshot)),
            ..Self::new(replicas, slots)
        }
    }

    /// Returns whether the walk takes holds, which its driver must renew and release.
    #[must_use]
    pub fn holds(&self) -> bool {
        !matches!(self.stage, WalkStage::Reading(WalkSource::Snapshot(_)))
    }

    /// Returns the next step. The driver must have completed the previous one.
    pub fn step(&mut self, now_ms: u64) -> WalkStep {
        if self.replicas.iter().all(|replica| replica.error.is_some()) {
            return self.end();
        }
        match self.stage {
            WalkStage::New => {
                self.stage = WalkStage::Holding;
                WalkStep::Ask(self.ask(|_| Some(WalkRequest::Hold)))
            }
            WalkStage::Holding => WalkStep::AskEngine,
            WalkStage::Settling { at, since_ms, paused } => {
                let late = self.ask(|replica| replica.lacks(at).map(|_| WalkRequest::Hold));
                if !late.is_empty() && now_ms.saturating_sub(since_ms) <= SETTLE_MAX_MS {
                    self.stage = WalkStage::Settling { at, since_ms, paused: !paused };
                    return match paused {
                        true => WalkStep::Ask(late),
                        false => WalkStep::Pause(POLL_MS),
                    };
                }
                for (index, _) in late {
                    self.replicas[index].error = self.replicas[index].lacks(at);
                    self.walked.behind = true;
                }
                self.stage = WalkStage::Reading(WalkSource::Head { at });
                self.step(now_ms)
            }
            WalkStage::Reading(source) => self.read(source),
        }
    }

    /// Sets the engine's commit LSN, which must have been read after the holds began. Pass `None`
    /// if no engine is serving.
    pub fn committed(&mut self, commit: Option<Lsn>, now_ms: u64) {
        let held = || self.replicas.iter().filter_map(|replica| replica.position);
        // Without an engine, use the highest commit LSN of any replica. The others should hold
        // those records too.
        let at = commit.or_else(|| held().map(|held| held.commit).max()).unwrap_or(Lsn::ZERO);
        let blocks = held().map(|held| held.blocks).max().unwrap_or(0);
        self.left.end = self.left.end.min(blocks.div_ceil(SLOT_BLOCKS as u64));
        self.walked.at = Some(at);
        self.stage = WalkStage::Settling { at, since_ms: now_ms, paused: true };
    }

    /// Records the response of replica `index`. A replica that fails is excluded from the rest of
    /// the walk.
    pub fn answered(&mut self, index: usize, answer: WalkResponse) {
        let replica = &mut self.replicas[index];
        match (answer, matches!(self.stage, WalkStage::Reading(_))) {
            (WalkResponse::Held(standing), false) => replica.position = Some(standing),
            (WalkResponse::Digest(sums), true) => {
                replica.chunk.sums.extend(sums.into_iter().map(|sum| (sum.slot, sum)));
                replica.stride = DIGEST_SLOTS.min(2 * replica.stride);
            }
            (WalkResponse::Corrupt(block), true) => replica.read_around(block),
            (WalkResponse::NoSnapshot, true) => {
                replica.error = Some("it lacks one of the volume's snapshots".to_owned());
                replica.lacks_snapshot = true;
                self.walked.behind = true;
            }
            (WalkResponse::Failed(why), _) => replica.error = Some(why),
            _ => replica.error = Some("its node sent an unexpected reply".to_owned()),
        }
    }

    /// Returns the excluded replicas, whose holds need not be renewed.
    pub fn given_up(&self) -> impl Iterator<Item = usize> {
        (0..self.replicas.len()).filter(|index| self.replicas[*index].error.is_some())
    }

    fn ask(
        &mut self,
        what: impl Fn(&mut WalkReplica) -> Option<WalkRequest>,
    ) -> Vec<(usize, WalkRequest)> {
        let compared = self.replicas.iter_mut().enumerate().filter(|(_, one)| one.error.is_none());
        compared.filter_map(|(index, replica)| Some((index, what(replica)?))).collect()
    }

    fn read(&mut self, source: WalkSource) -> WalkStep {
        loop {
            let questions = self.ask(|replica| replica.next_digest(source));
            if !questions.is_empty() {
                return WalkStep::Ask(questions);
            }
            let take_chunk =
                |one: &mut WalkReplica| one.error.is_none().then(|| std::mem::take(&mut one.chunk));
            let chunks: Vec<_> = self.replicas.iter_mut().map(take_chunk).collect();
            self.walked.found.add(&chunks);
            if self.left.is_empty() {
                return self.end();
            }
            let chunk = self.left.start..self.left.end.min(self.left.start + DIGEST_SLOTS);
            self.left.start = chunk.end;
            self.walked.slots += chunk.end - chunk.start;
            for replica in &mut self.replicas {
                replica.left = vec![chunk.clone()];
            }
        }
    }

    fn end(&mut self) -> WalkStep {
        self.walked.deleted = self.replicas.iter().all(|replica| replica.lacks_snapshot);
        let errors = self.replicas.drain(..).map(|replica| replica.error).collect();
        WalkStep::Done(WalkResult { errors, ..std::mem::take(&mut self.walked) })
    }
}

impl WalkReplica {
    /// Returns the reason why the replica cannot be read at LSN `at` yet, if there is one.
    fn lacks(&self, at: Lsn) -> Option<String> {
        let ReplicaPosition { last, commit, fetched, .. } = self.position.unwrap_or_default();
        if fetched > last {
            return Some("it is still catching up".to_owned());
        }
        (commit < at).then(|| {
            format!("it is lagging: its last LSN is {last} and its commit LSN is {commit}")
        })
    }

    fn next_digest(&mut self, source: WalkSource) -> Option<WalkRequest> {
        self.left.retain(|slots| !slots.is_empty());
        let slots = self.left.last_mut()?;
        let count = self.stride.min(slots.end - slots.start);
        self.asked = slots.start..slots.start + count;
        slots.start += count;
        let from = SlotNo::new(self.asked.start);
        Some(match source {
            WalkSource::Head { at } => WalkRequest::Digest { at, from, count },
            WalkSource::Snapshot(of) => WalkRequest::SnapshotDigest { of, from, count },
        })
    }

    fn read_around(&mut self, block: u64) {
        let slot = block / SLOT_BLOCKS as u64;
        if !self.asked.contains(&slot) || self.corrupt >= CORRUPT_MAX {
            self.error = Some("too many of its blocks cannot be read".to_owned());
            return;
        }
        self.corrupt += 1;
        self.chunk.corrupt.insert(block);
        self.left.extend([slot + 1..self.asked.end, self.asked.start..slot]);
        self.stride = 1;
    }
}
