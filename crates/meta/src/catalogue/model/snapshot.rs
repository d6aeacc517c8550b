//! Snapshots, their schedules, and the origins of clones.

use crate::{
    SnapshotName, VolumeName,
    raft::snapshot::DecodeError,
    record::{self, Records, Stored, value, write_value},
};
use holdfast_types::{Epoch, Lsn, SnapshotId, StripeId, VolumeId, codec};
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
    /// The LSNs of a ready snapshot on the stripes after the first, by index.
    pub further_lsns: BTreeMap<u8, Lsn>,
}

impl Stored for Snapshot {
    fn write_records(&self, out: &mut Vec<u8>, tag: u16) {
        for id in self.id.stripes().skip_while(|id| *id != self.id).take(self.record_count()) {
            let stripe = self.volume.first_stripe().on(id.place());
            record::write(out, tag, |out| {
                write_value(out, 1, &id);
                write_value(out, 2, &stripe);
                write_value(out, 3, &self.volume_name);
                write_value(out, 4, &self.label);
                write_value(out, 5, &self.size_bytes);
                write_value(out, 6, &self.lsn_on(stripe).map_or(self.stage, SnapshotStage::Ready));
            });
        }
    }

    fn record_count(&self) -> usize {
        if self.is_fragment() { 1 } else { self.id.stripes().len() }
    }
}

impl Snapshot {
    /// Reads the record of one stripe.
    pub(crate) fn read(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut records = Records::parse(payload)?;
        let snapshot = Self {
            id: value(records.one(1)?)?,
            volume: value::<StripeId>(records.one(2)?)?.volume(),
            volume_name: value(records.one(3)?)?,
            label: value(records.one(4)?)?,
            size_bytes: value(records.one(5)?)?,
            stage: value(records.one(6)?)?,
            further_lsns: BTreeMap::new(),
        };
        records.finish("Snapshot").map(|()| snapshot)
    }

    /// Whether this describes only a further stripe. A snapshot check reports those before the first.
    pub(crate) fn is_fragment(&self) -> bool {
        self.id != self.id.whole()
    }

    /// The snapshot's position in the log of `stripe`, if it is ready.
    #[must_use]
    pub fn lsn_on(&self, stripe: StripeId) -> Option<Lsn> {
        let further = self.further_lsns.get(&stripe.place().index).copied().unwrap_or(Lsn::ZERO);
        self.lsn()
            .map(|own| if stripe.place().index == self.id.place().index { own } else { further })
    }

    /// The [position](holdfast_types::StripePlace::position) of a ready snapshot in its volume's backups.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.volume.stripes().map(|id| Some(id.place().position(self.lsn_on(id)?))).sum()
    }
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

    /// The snapshot's position in the log of the first stripe, if it is ready.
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
pub struct CloneOrigin<Id = VolumeId> {
    /// The snapshot's id.
    pub snapshot: SnapshotId,
    /// The snapshot's name, unless it was hidden.
    pub name: Option<SnapshotName>,
    /// The snapshot's volume, or one stripe of it.
    pub volume: Id,
    /// The name of that volume.
    pub volume_name: VolumeName,
    /// The size with which all first replicas of the clone are created.
    pub size_bytes: u64,
}

/// The fields of a volume that level 4 adds to its replica labels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// See [`Volume::origin`](crate::Volume::origin).
    pub origin: Option<CloneOrigin<StripeId>>,
    /// See [`Volume::key_owner`](crate::Volume::key_owner).
    pub key_owner: Option<VolumeId>,
    /// See [`VolumeRole::Retained`](crate::VolumeRole::Retained).
    pub retained: bool,
    /// See [`Volume::trash_version`](crate::Volume::trash_version). Labels store it, but the
    /// released commands cannot carry it.
    #[serde(skip)]
    pub trash_version: u32,
}
