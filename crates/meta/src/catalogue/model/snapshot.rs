//! Snapshots, their schedules, and the origins of clones.

use crate::{SnapshotName, VolumeName, record::fields};
use holdfast_types::{Epoch, Lsn, SnapshotId, VolumeId, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The first byte of a stored [`SnapshotLabel`].
const LABEL_VERSION: u8 = 1;
/// The memory that decoding a label may take.
const LABEL_DECODE_BYTES_MAX: usize = 8 << 10;
/// The seconds from Monday, 29 December 1969, to the Unix epoch.
const MONDAY_OFFSET_S: u64 = 3 * 86_400;

/// Everything that the catalogue records about a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The id, which is never reused.
    pub id: SnapshotId,
    /// The volume whose replicas hold the snapshot.
    pub volume: VolumeId,
    /// The name of that volume.
    pub volume_name: VolumeName,
    /// The name, labels and other metadata that were set at creation.
    pub label: SnapshotLabel,
    /// The volume's size, which is at least the size that its log had reached.
    pub size_bytes: u64,
    /// The progress of its creation or deletion.
    pub stage: SnapshotStage,
}

fields!(Snapshot {
    required: {
        1 => id,
        2 => volume,
        3 => volume_name,
        4 => label,
        5 => size_bytes,
        6 => stage,
    }
    optional: {}
});

impl Snapshot {
    /// `VOLUME@NAME`, unless the snapshot is hidden.
    #[must_use]
    pub fn full_name(&self) -> Option<VolumeName> {
        Some(self.volume_name.at(self.label.name.as_ref()?))
    }

    /// Whether users see the snapshot: it has a name and was not deleted.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.label.name.is_some() && self.stage != SnapshotStage::Deleting
    }

    /// The snapshot's position in the log, if it is ready.
    #[must_use]
    pub fn lsn(&self) -> Option<Lsn> {
        match self.stage {
            SnapshotStage::Ready(lsn) => Some(lsn),
            SnapshotStage::Creating(_) | SnapshotStage::Deleting => None,
        }
    }

    /// Whether the snapshot exists only for a running request, and is left over if that request
    /// crashes.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        match self.stage {
            SnapshotStage::Creating(_) => true,
            SnapshotStage::Ready(_) => self.label.name.is_none(),
            SnapshotStage::Deleting => false,
        }
    }
}

/// The stage of a snapshot's lifecycle. A snapshot never returns to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotStage {
    /// Only the engine of this epoch may log the snapshot.
    Creating(Epoch),
    /// The snapshot's record is committed at this LSN.
    Ready(Lsn),
    /// An engine has yet to log the deletion.
    Deleting,
}

/// The description of a snapshot. Replicas store it too, so that `cluster recover` can restore it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotLabel {
    /// The name. The hidden snapshot through which a live volume is cloned has none.
    pub name: Option<SnapshotName>,
    /// The creation time in milliseconds since the Unix epoch, by the proposer's clock.
    pub created_ms: u64,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// The id of the group. All snapshots of a group have the group's name.
    pub group: Option<SnapshotId>,
    /// The schedule whose retention deletes the snapshot.
    pub schedule: Option<SnapshotName>,
}

impl SnapshotLabel {
    /// The form that replicas store.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![LABEL_VERSION];
        codec::encode_into(self, &mut bytes);
        bytes
    }

    /// Decodes a stored label, unless a later release wrote it.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        codec::decode::<_, LABEL_DECODE_BYTES_MAX>(bytes.strip_prefix(&[LABEL_VERSION])?).ok()
    }
}

/// When a volume gets snapshots, and how many of them are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The time between snapshots.
    pub interval_s: u64,
    /// The number of snapshots to keep.
    pub keep: u32,
    /// The Unix time of the last snapshot or, before the first, of the schedule's creation.
    pub last_s: u64,
}

impl Schedule {
    /// The start of the interval that contains the Unix time `at_s`. Intervals are counted from a
    /// Monday at 00:00 UTC.
    #[must_use]
    pub fn interval_start_s(&self, at_s: u64) -> u64 {
        at_s.saturating_sub(at_s.saturating_add(MONDAY_OFFSET_S) % self.interval_s.max(1))
    }

    /// The Unix time at which the next snapshot is due.
    #[must_use]
    pub fn due_s(&self) -> u64 {
        let next = self.last_s.saturating_add(self.interval_s);
        self.interval_start_s(next)
    }
}

/// The snapshot that a clone was made from. It and its volume may have been deleted since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloneOrigin {
    /// The snapshot's id.
    pub snapshot: SnapshotId,
    /// The snapshot's name, unless it was hidden.
    pub name: Option<SnapshotName>,
    /// The snapshot's volume.
    pub volume: VolumeId,
    /// The name of that volume.
    pub volume_name: VolumeName,
    /// The size with which all first replicas of the clone are created.
    pub size_bytes: u64,
}

/// The fields of a volume that level 4 adds to its replica labels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// See [`Volume::origin`](crate::Volume::origin).
    pub origin: Option<CloneOrigin>,
    /// See [`Volume::key_owner`](crate::Volume::key_owner).
    pub key_owner: Option<VolumeId>,
    /// See [`VolumeRole::Retained`](crate::VolumeRole::Retained).
    pub retained: bool,
    /// See [`Volume::trash_version`](crate::Volume::trash_version). Labels store it, but the
    /// released commands cannot carry it.
    #[serde(skip)]
    pub trash_version: u32,
}
