//! Reads the replicas of a volume at one LSN while it goes on being served.
//!
//! Each replica is told to apply nothing more for a while. Then an LSN is chosen that is committed, and waited
//! for until each replica knows so. What a replica holds at that LSN is now the same everywhere, and stays
//! readable: below in its store, above in its log. It is read from the devices a few thousand slots at a time
//! and compared. A replica that cannot be asked to the end is named in the result.
//!
//! A snapshot never changes, so a walk over one needs neither holds nor an engine.

use super::compare::{Comparison, ReplicaDigests};
use holdfast_replica::SlotDigest;
use holdfast_types::{Lsn, SLOT_BLOCKS, SlotNo, SnapshotId};
use std::ops::Range;

/// How long a hold lasts when it is not renewed: if whoever compares dies, replicas go on soon.
pub const HOLD_MS: u64 = 30_000;
/// Slots that one answer covers at most: keeps it near a megabyte.
pub const DIGEST_SLOTS: u64 = 8192;
/// Longest wait for a replica to have what is compared.
const SETTLE_MAX_MS: u64 = 15_000;
/// Between two looks at it.
const LOOK_AGAIN_MS: u64 = 50;
/// Unreadable slots of one replica after which it is not asked any more. A scrub never gets there.
const CORRUPT_MAX: u64 = DIGEST_SLOTS;

/// The slots of a snapshot that are newer than an LSN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSlots {
    /// The snapshot.
    pub id: SnapshotId,
    /// The LSN of its parent, or zero for all its slots.
    pub above: Lsn,
}

/// What a replica is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalkRequest {
    /// Apply nothing more for [`HOLD_MS`], and say where you stand.
    Hold,
    /// What do you hold?
    Digest {
        /// At this LSN.
        at: Lsn,
        /// From this slot on.
        from: SlotNo,
        /// Of so many slots.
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

/// Where a replica stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaPosition {
    /// Its size.
    pub blocks: u64,
    /// Its last record.
    pub last: Lsn,
    /// What it knows to be committed.
    pub commit: Lsn,
    /// The newest of what a catch-up has put into it.
    pub fetched: Lsn,
}

/// What a replica answers.
#[derive(Clone, Debug)]
pub enum WalkResponse {
    /// To [`WalkRequest::Hold`].
    Held(ReplicaPosition),
    /// To [`WalkRequest::Digest`]: the slots with something present.
    Digest(Vec<SlotDigest>),
    /// To [`WalkRequest::Digest`]: this block does not match its checksum.
    Corrupt(u64),
    /// To [`WalkRequest::SnapshotDigest`]: the replica does not have the snapshot.
    NoSnapshot,
    /// Why there is no answer.
    Failed(String),
}

/// What a walk wants next.
#[derive(Debug)]
pub enum WalkStep {
    /// Ask these replicas, and give every answer to [`Walk::answered`].
    Ask(Vec<(usize, WalkRequest)>),
    /// Give the engine's commit LSN to [`Walk::committed`].
    AskEngine,
    /// Wait so many milliseconds.
    Pause(u64),
    /// It is over: release the holds.
    Done(WalkResult),
}

/// What a walk has come to.
#[derive(Debug, Default)]
pub struct WalkResult {
    /// The LSN at which replicas were compared; none if no replica could be asked.
    pub at: Option<Lsn>,
    /// Slots that were compared.
    pub slots: u64,
    /// What was found in them.
    pub found: Comparison,
    /// For each replica why it was not read to the end.
    pub errors: Vec<Option<String>>,
    /// One of those answers, and lacks what only an engine can bring it.
    pub behind: bool,
    /// No replica has the snapshot any more.
    pub deleted: bool,
}

#[derive(Debug, Default)]
struct WalkReplica {
    error: Option<String>,
    position: Option<ReplicaPosition>,
    chunk: ReplicaDigests,
    /// Slots of the chunk that are still to be read, the next ones last.
    left: Vec<Range<u64>>,
    asked: Range<u64>,
    /// Slots to ask for at once. Bad blocks lie together, and each spoils a whole answer.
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
    /// A walk over these slots, as far as there are any, of so many replicas.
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

    /// What comes next, once the step before is carried out.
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
                        false => WalkStep::Pause(LOOK_AGAIN_MS),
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

    /// The engine's commit LSN, asked for after the holds began; none if no engine serves.
    pub fn committed(&mut self, commit: Option<Lsn>, now_ms: u64) {
        let held = || self.replicas.iter().filter_map(|replica| replica.position);
        // Detached: what any of them knows to be committed, the others have too.
        let at = commit.or_else(|| held().map(|held| held.commit).max()).unwrap_or(Lsn::ZERO);
        let blocks = held().map(|held| held.blocks).max().unwrap_or(0);
        self.left.end = self.left.end.min(blocks.div_ceil(SLOT_BLOCKS as u64));
        self.walked.at = Some(at);
        self.stage = WalkStage::Settling { at, since_ms: now_ms, paused: true };
    }

    /// What the replica of that number has answered. One that fails is compared no longer.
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

    /// The replicas that are compared no longer: their holds need not be renewed.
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
            let said =
                |one: &mut WalkReplica| one.error.is_none().then(|| std::mem::take(&mut one.chunk));
            let chunks: Vec<_> = self.replicas.iter_mut().map(said).collect();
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
    /// Why it cannot be read at that LSN yet.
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
