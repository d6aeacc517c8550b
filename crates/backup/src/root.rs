//! The root of a repository: the only mutable state, stored as a numbered sequence of JSON documents.

use crate::{BLOCK, Error, Result, damage::Damage, lines::Lines, log::BLOCKS_MAX, pack::ChunkRef};
use holdfast_types::{ClusterId, HistoryId, SnapshotId, VolumeId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

/// Everything that a repository holds. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Root {
    /// The only volume that may add backups and log objects.
    pub owner: Option<Owner>,
    /// The volume's latest settings. This crate does not interpret them.
    pub settings: serde_json::Value,
    /// The time of the state at which the last standby was promoted, and whether the previous
    /// owner's engine had stopped cleanly in that state.
    pub taken_over: Option<(u64, bool)>,
    /// For how long the log keeps each moment restorable.
    pub(crate) keep_ms: u64,
    /// The epoch of the owner's latest engine that has started or continued a run, or taken
    /// ownership of the repository.
    pub(crate) epoch: u64,
    /// No new run starts below this log object, so that numbers are not reused after a deletion.
    pub(crate) log_floor: u64,
    /// The collector has deleted the log objects below this number. Its next listing starts here,
    /// because a versioned bucket keeps a delete marker for each of them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) log_swept: u64,
    /// Counts the changes that may have left unneeded objects, since the last sweep.
    pub(crate) garbage: u64,
    /// The backups in the order of their states, oldest first. Deleted backups stay for the grace
    /// period.
    pub(crate) backups: Vec<Backup>,
    pub(crate) writers: Vec<Writer>,
    /// The runs of the log, oldest first. Only the last run can be open.
    pub(crate) runs: Vec<Run>,
    /// The data that is known to be unreadable.
    #[serde(default, skip_serializing_if = "Damage::is_empty")]
    pub(crate) damage: Damage,
    /// The last published tree, and the digest of a listing that had all of its packs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inventory: Option<(ChunkRef, u64)>,
    /// The total size of each group of log objects that a check has found complete.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) log_sizes: BTreeMap<u64, u64>,
    /// The epoch of an engine that serves clients while it waits for an earlier engine's log.
    /// Readers ignore the clean-stop markers of earlier epochs, because this engine may have
    /// accepted writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waiting: Option<u64>,
    /// The last promotion of a standby. Release 0.5 drops this field when it commits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Promotion>,
    /// The backups and bases that rank as older than all others: those that earlier owners had made
    /// when a lost promotion was reinstated, and those of abandoned states.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) superseded: BTreeSet<u64>,
    /// The LSNs of the states that promoted volumes had before they became standbys, and that the
    /// repository never received. Their snapshots can still be backed up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) abandoned: Vec<(HistoryId, RangeInclusive<u64>)>,
    /// What separates the states of two copies of the owner. Release 0.8 drops this field when it
    /// commits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) lines: Lines,
    /// Whether the reader has reinstated a promotion, which the next update must commit.
    #[serde(skip)]
    pub(crate) is_reinstated: bool,
}

/// A change of owner. Clusters remember the last promotion, because the target can lose the root
/// that records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// A number that increases with each promotion. It is at least the promotion's time in
    /// milliseconds, which orders two promotions even if the record of the first was lost. If
    /// this promotion is lost, the old owner's restorable times end at that time.
    pub generation: u64,
    /// The promoted standby.
    pub owner: Owner,
}

impl Promotion {
    /// The generation of a promotion, or 0 for the first owner.
    #[must_use]
    pub fn rank(promotion: Option<Self>) -> u64 {
        promotion.map_or(0, |it| it.generation)
    }
}

/// A volume of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The cluster that owns the repository.
    pub cluster: ClusterId,
    /// The volume's id in that cluster.
    pub volume: VolumeId,
}

/// A complete image of the volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Identifies the backup across attempts.
    pub id: u64,
    /// The name, which no other undeleted backup has.
    pub name: String,
    /// The backup's purpose, which determines its retention.
    pub purpose: Purpose,
    /// The volumes that have a backup of the same name and instant, if it belongs to a group.
    pub group: Vec<String>,
    /// The snapshot that the backup was made from.
    pub snapshot: SnapshotId,
    /// The history that `lsn` belongs to.
    pub history: HistoryId,
    /// The snapshot's position in the volume's log.
    pub lsn: u64,
    /// One bound on the time of the snapshot. A base is dated after its snapshot, because the log
    /// restores from it only from then on. Any other backup is dated before its snapshot, so it has
    /// every write that was acknowledged by then.
    pub taken_ms: u64,
    /// The time at which the upload ended.
    pub completed_ms: u64,
    /// The time at which the backup was deleted, which starts its grace period.
    pub deleted_ms: Option<u64>,
    /// The volume's size.
    pub size_bytes: u64,
    /// The backup's chunk tree and its totals.
    pub contents: Contents,
}

impl Backup {
    /// The name of the schedule that created the backup.
    #[must_use]
    pub fn schedule(&self) -> Option<&str> {
        if let Purpose::Scheduled { schedule, .. } = &self.purpose { Some(schedule) } else { None }
    }
}

/// Why a backup was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// A user requested the backup.
    Manual,
    /// A schedule created the backup.
    Scheduled {
        /// The schedule's name.
        schedule: String,
        /// The number of the schedule's backups to retain once this backup completes.
        keep: u32,
    },
    /// A base backup, on top of which continuous protection replays its log. Users do not see base
    /// backups.
    Base,
}

/// A tree and its totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The top node, unless the volume holds only zeroes.
    pub(crate) tree: Option<ChunkRef>,
    /// The number of data chunks in the tree.
    pub(crate) chunks: u64,
    /// The bytes of the packs that were written for this tree.
    pub uploaded_bytes: u64,
    /// Whether the tree may have deltas, which need version 2 of the format.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) has_deltas: bool,
}

impl Contents {
    /// The data in the tree, without holes and zeroes.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        self.chunks.saturating_mul(crate::SLOT)
    }
}

/// A backup that is being uploaded. The collector keeps its packs and both its trees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writer {
    /// The backup's id.
    pub(crate) backup: u64,
    /// Names the packs of the current attempt.
    pub(crate) attempt: u64,
    /// The epoch of the engine that the attempt reads from.
    pub(crate) epoch: u64,
    /// The earlier backup whose chunks are reused.
    pub(crate) parent: Option<ChunkRef>,
    /// The parent's snapshot, if only the changes since then are read. Otherwise all data is.
    pub(crate) since: Option<SnapshotId>,
    /// The last checkpoint: the backup's data below `next_slot`, and the starting state above.
    pub(crate) contents: Contents,
    pub(crate) next_slot: u64,
    pub(crate) updated_ms: u64,
}

/// A sequence of log objects that contains every committed change between its start and its head.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// A random id, which each of the run's log objects also stores.
    pub(crate) id: u64,
    pub(crate) history: HistoryId,
    /// The position before the run's first unexpired log object.
    pub(crate) start: Mark,
    /// A position that the run is known to have reached. For a closed run, this is its end.
    pub(crate) head: Mark,
    pub(crate) closed: bool,
    /// The sum of the steps that the engines' clocks have made before this run. Only the difference
    /// between two runs has a meaning.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) clock_offset_ms: i64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The position between two log objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The number of the log object that follows.
    pub(crate) next: u64,
    /// The last LSN before this position.
    pub(crate) lsn: u64,
    /// Every write that was acknowledged before this time precedes this position.
    pub(crate) time_ms: u64,
    /// Whether the engine stopped here, with nothing in flight.
    pub(crate) stopped: bool,
}

impl Run {
    /// Lowers the dates of the run's start and head to `limit_ms`, which only weakens their promises.
    pub(crate) fn limit_dates(&mut self, limit_ms: u64) {
        for mark in [&mut self.start, &mut self.head] {
            mark.time_ms = mark.time_ms.min(limit_ms);
        }
    }

    /// Whether the log can be replayed on top of `backup`.
    pub(crate) fn has_base(&self, backup: &Backup) -> bool {
        backup.purpose == Purpose::Base
            && backup.history == self.history
            && backup.lsn >= self.start.lsn
            && (backup.lsn <= self.head.lsn || !self.closed)
    }
}

impl Root {
    /// The backups that users see, oldest first.
    #[must_use]
    pub fn listed(&self) -> Vec<&Backup> {
        self.live().filter(|it| it.purpose != Purpose::Base).collect()
    }

    /// The backup that users know by this name.
    #[must_use]
    pub fn backup(&self, name: &str) -> Option<&Backup> {
        self.live().find(|it| it.purpose != Purpose::Base && it.name == name)
    }

    /// Whether a backup has had this name at `since_ms` or later. The root forgets a deleted backup
    /// after the grace period.
    #[must_use]
    pub fn has_had(&self, name: &str, since_ms: u64) -> bool {
        let mut named = self.backups.iter().filter(|it| it.name == name);
        named.any(|it| it.deleted_ms.is_none_or(|deleted_ms| deleted_ms >= since_ms))
    }

    /// The earliest time at which the present owner is known to have had the repository.
    #[must_use]
    pub fn owned_since_ms(&self) -> Option<u64> {
        let first_ms = self.backups.iter().map(|it| it.completed_ms).min();
        first_ms.max(self.taken_over.map(|(time_ms, _)| time_ms))
    }

    /// The epoch of the owner's last engine that has written the log or taken the repository over.
    #[must_use]
    pub fn owner_epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether the log has a run of `history`.
    #[must_use]
    pub fn has_log_of(&self, history: HistoryId) -> bool {
        self.runs.iter().any(|run| run.history == history)
    }

    /// The epoch of the engine that has last worked on an unfinished backup.
    #[must_use]
    pub fn writer_epoch(&self, backup: u64) -> Option<u64> {
        self.writers.iter().find(|it| it.backup == backup).map(|it| it.epoch)
    }

    /// Whether there is nothing to restore.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live().next().is_none()
    }

    /// Checks that `volume` may write to the repository, which any volume may if there is no owner.
    ///
    /// # Errors
    /// Another volume owns the repository.
    pub fn check_owner(&self, volume: Owner) -> Result<()> {
        match self.owner.or(self.promotion.map(|it| it.owner)) {
            Some(owner) if owner != volume => Err(Error::NotOwner(owner.cluster.to_string())),
            _ => Ok(()),
        }
    }

    /// The number of the first log object that a run can need.
    pub(crate) fn log_start(&self) -> u64 {
        self.runs.iter().map(|run| run.start.next).min().unwrap_or(self.log_floor)
    }

    pub(crate) fn has_deltas(&self) -> bool {
        self.backups.iter().any(|it| it.contents.has_deltas)
            || self.writers.iter().any(|it| it.contents.has_deltas)
    }

    /// Whether the root's numbers are within the bounds that readers' arithmetic assumes.
    pub(crate) fn is_valid(&self) -> bool {
        let marks = self.runs.iter().flat_map(|run| [run.head.next, run.head.lsn]);
        let lsns = self.backups.iter().map(|backup| backup.lsn);
        marks.chain(lsns).chain([self.log_floor, self.garbage]).all(|it| it < u64::MAX / 2)
            && self.damage.is_valid()
            && self.runs.iter().all(|run| run.start.next <= run.head.next)
            && self.backups.iter().all(|backup| backup.size_bytes <= BLOCKS_MAX * BLOCK)
    }

    /// Sets the log's retention. A value that may be outdated can extend the retention, but never
    /// shortens it.
    pub(crate) fn set_keep_ms(&mut self, keep_ms: u64, is_outdated: bool) {
        self.keep_ms = if is_outdated { keep_ms.max(self.keep_ms) } else { keep_ms };
    }

    pub(crate) fn claim(&mut self, volume: Owner) -> Result<()> {
        self.check_owner(volume).map(|()| self.owner = Some(volume))
    }

    /// Returns `false` if `backup` is known to come from a superseded owner or an abandoned state.
    #[must_use]
    pub fn is_current(&self, backup: &Backup) -> bool {
        !self.superseded.contains(&backup.id)
    }

    /// The undeleted backups and bases, oldest state first.
    pub fn live(&self) -> impl DoubleEndedIterator<Item = &Backup> {
        self.backups.iter().filter(|backup| backup.deleted_ms.is_none())
    }

    /// The newest intact base of `run` at or below `lsn`.
    pub(crate) fn base_of(&self, run: &Run, lsn: u64) -> Option<&Backup> {
        self.intact().filter(|it| run.has_base(it) && it.lsn <= lsn).max_by_key(|it| it.lsn)
    }

    /// Closes the stored run that has the id of `run`, at the head of `run`. Keeps the stored head
    /// if a collector has advanced it further since `run` was read.
    pub(crate) fn close_run(&mut self, run: &Run) {
        for stored in self.runs.iter_mut().filter(|it| it.id == run.id && !it.closed) {
            stored.closed = true;
            if stored.head.next <= run.head.next {
                stored.head = run.head;
            }
        }
    }

    /// Closes the writers that match, whose uploaded packs then become garbage.
    pub(crate) fn close_writers(&mut self, matches: impl Fn(&Writer) -> bool) {
        self.garbage += self.writers.extract_if(.., |writer| matches(writer)).count() as u64;
    }
}
