//! Replica labels, from which a lost or outdated catalogue can be recovered.
//!
//! A node stores a label with each replica, and rewrites it when the volume's record changes. The
//! disk store treats it as opaque bytes: a version byte, followed by the encoding of
//! [`holdfast_types::codec`].

use crate::{Catalogue, Incarnation, Lineage, ReplicaMember, ReplicaSet, StripeRef, VolumeName};
use holdfast_types::{ClusterId, Epoch, Generation, HistoryId, NodeId, ReplicaId, StripeId, codec};
use serde::{Deserialize, Serialize};

/// The version of a label without a lineage.
const VERSION: u8 = 1;
/// The version of a label that is followed by a [`Lineage`], which needs feature level 4.
const VERSION_WITH_LINEAGE: u8 = 2;
/// The version of a label whose lineage is followed by its trash version, from feature level 8.
const VERSION_WITH_TRASH: u8 = 3;
/// The memory limit for decoding a label, which exceeds its space on disk.
const BYTES_MAX: usize = 8 << 10;
/// Node names are only informational, and are truncated to this length.
const NODE_NAME_CHARS: usize = 24;
/// The node names in a label that also needs room for a lineage.
const NODE_NAMES_WITH_LINEAGE: usize = 8;

/// A replica label: the volume's catalogue entry, stored with each replica so that a lost or
/// outdated catalogue can be rebuilt from the disks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLabel {
    /// The cluster that the volume belongs to.
    pub cluster: ClusterId,
    /// The metadata group that decided on the set.
    pub incarnation: Incarnation,
    /// The volume's history.
    pub history: HistoryId,
    /// The volume's name when the label was written.
    pub name: VolumeName,
    /// Size in bytes.
    pub size_bytes: u64,
    /// The sector size, 512 or 4096.
    pub logical_block_bytes: u32,
    /// How many replicas are wanted.
    pub replicas: u8,
    /// The minimum number of voters.
    pub min_replicas: u8,
    /// The volume's voters and learners when the label was written.
    pub set: ReplicaSet,
    /// The names of the replicas' nodes, in the order of the set.
    pub nodes: Vec<String>,
    /// The lineage is stored with the label, but the released messages and commands cannot carry
    /// it.
    #[serde(skip)]
    pub lineage: Lineage,
}

impl ReplicaLabel {
    /// Returns the volume's current label, or `None` if the catalogue has no cluster id yet.
    #[must_use]
    pub fn of(
        catalogue: &Catalogue,
        stripe: StripeRef<'_>,
        incarnation: Incarnation,
    ) -> Option<Self> {
        let name = |node: NodeId| {
            let name = catalogue.node(node).map(|node| node.name.as_str()).unwrap_or_default();
            name.chars().take(NODE_NAME_CHARS).collect()
        };
        let lineage = stripe.lineage();
        let named =
            if lineage == Lineage::default() { usize::MAX } else { NODE_NAMES_WITH_LINEAGE };
        Some(Self {
            cluster: catalogue.cluster()?,
            incarnation,
            history: stripe.history,
            name: stripe.volume.name.clone(),
            size_bytes: stripe.volume.size_bytes,
            logical_block_bytes: stripe.volume.logical_block_bytes,
            replicas: stripe.volume.settings.replicas,
            min_replicas: stripe.min_replicas,
            set: stripe.set.clone(),
            nodes: stripe.set.all().take(named).map(|copy| name(copy.node)).collect(),
            lineage,
        })
    }

    /// Orders the labels of one volume. A higher rank is newer.
    #[must_use]
    pub fn rank(&self) -> (Incarnation, Generation) {
        (self.incarnation, self.set.generation)
    }

    /// Encodes the label for storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        codec::encode_into(self, &mut bytes);
        if self.lineage != Lineage::default() {
            bytes[0] = VERSION_WITH_LINEAGE;
            codec::encode_into(&self.lineage, &mut bytes);
        }
        if self.lineage.trash_version > 0 {
            bytes[0] = VERSION_WITH_TRASH;
            codec::encode_into(&self.lineage.trash_version, &mut bytes);
        }
        bytes
    }

    /// Decodes a label. Returns `None` if it is absent, invalid, or from a later release.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&VERSION, body) => codec::decode::<_, BYTES_MAX>(body).ok(),
            (&VERSION_WITH_LINEAGE, body) => {
                let (label, lineage) = codec::decode::<(Self, Lineage), BYTES_MAX>(body).ok()?;
                Some(Self { lineage, ..label })
            }
            (&VERSION_WITH_TRASH, body) => {
                let (label, lineage, trash_version) =
                    codec::decode::<(Self, Lineage, u32), BYTES_MAX>(body).ok()?;
                Some(Self { lineage: Lineage { trash_version, ..lineage }, ..label })
            }
            _ => None,
        }
    }
}

/// A replica's report of its identity, state and label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelReport {
    /// The replica's stripe.
    pub stripe: StripeId,
    /// The replica that reports its label.
    pub replica: ReplicaId,
    /// The history that its log belongs to.
    pub history: HistoryId,
    /// The highest epoch that it has promised.
    pub promised: Epoch,
    /// The volume's size according to the replica's log, in blocks of 4096 bytes.
    pub blocks: u64,
    /// The replica's stored label. A replica that an earlier release wrote has none.
    pub replica_label: Option<ReplicaLabel>,
}

impl LabelReport {
    /// What to adopt for another `stripe` of this replica's volume, of which no replica was found. The
    /// stripe gets one missing replica on the disk of `beside`, so the volume is reported as unavailable
    /// and can be deleted. It stays unconfirmed, and the label of any real replica replaces its set.
    #[must_use]
    pub fn placeholder(&self, stripe: StripeId, beside: ReplicaMember) -> (Self, ReplicaMember) {
        let (replica, history) = (ReplicaId::random(), self.history.on(stripe.place()));
        let member = ReplicaMember { replica, ..beside };
        let replica_label = self.replica_label.clone().map(|label| ReplicaLabel {
            incarnation: Incarnation::FIRST,
            history,
            set: ReplicaSet { generation: Generation::ZERO, ..ReplicaSet::first(vec![member]) },
            nodes: Vec::new(),
            ..label
        });
        (Self { stripe, replica, history, replica_label, ..*self }, member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::DiskId;

    /// The space for a label in the fullest volume page
    /// (`holdfast_replica::REPLICA_LABEL_BYTES_MAX`).
    const ROOM: usize = 1382;

    fn largest() -> ReplicaLabel {
        let copy = |n: u128| ReplicaMember {
            replica: ReplicaId::from_u128(u128::MAX - n),
            node: NodeId::from_u128(u128::MAX - n),
            disk: DiskId::from_u128(u128::MAX - n),
            ready: true,
        };
        let generation = Generation::new(u64::MAX);
        let set = ReplicaSet {
            generation,
            members: (0..7).map(copy).collect(),
            learners: (7..14).map(copy).collect(),
        };
        ReplicaLabel {
            cluster: ClusterId::from_u128(u128::MAX),
            incarnation: Incarnation(u64::MAX),
            history: HistoryId::from_u128(u128::MAX),
            name: "n".repeat(63).parse().unwrap(),
            size_bytes: u64::MAX,
            logical_block_bytes: 4096,
            replicas: 7,
            min_replicas: 7,
            nodes: set.all().map(|_| "m".repeat(NODE_NAME_CHARS)).collect(),
            set,
            lineage: Lineage::default(),
        }
    }

    #[test]
    fn the_largest_label_with_a_lineage_fits_on_disk_and_round_trips() {
        let mut label = largest();
        let snapshot = "s".repeat(63).parse().unwrap();
        let (volume_name, stripe) = (label.name.clone(), StripeId::from_u128(u128::MAX));
        label.name = volume_name.at(&snapshot);
        label.nodes.truncate(NODE_NAMES_WITH_LINEAGE);
        let origin = crate::CloneOrigin {
            snapshot: holdfast_types::SnapshotId::from_u128(u128::MAX),
            name: Some(snapshot),
            volume: stripe,
            volume_name,
            size_bytes: u64::MAX,
        };
        label.lineage = Lineage {
            origin: Some(origin),
            key_owner: Some(stripe.volume()),
            retained: true,
            trash_version: 0,
        };
        assert_eq!(ReplicaLabel::from_bytes(&label.to_bytes()).as_ref(), Some(&label));
        label.lineage.trash_version = u32::MAX;
        let bytes = label.to_bytes();
        assert!(bytes.len() <= ROOM, "{} bytes", bytes.len());
        assert_eq!(ReplicaLabel::from_bytes(&bytes), Some(label));
    }

    #[test]
    fn the_largest_label_fits_on_disk_and_round_trips() {
        let replica_label = largest();
        let bytes = replica_label.to_bytes();
        assert!(bytes.len() <= ROOM, "{} bytes", bytes.len());
        assert_eq!(ReplicaLabel::from_bytes(&bytes), Some(replica_label));
        for other in [&[][..], &[2, 1, 1], &bytes[..200]] {
            assert_eq!(ReplicaLabel::from_bytes(other), None);
        }
    }
}
