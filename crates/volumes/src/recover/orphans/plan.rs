//! Decides which orphan a request means, and from which replicas it is adopted. This module performs
//! no I/O.

use holdfast_api::types::{ErrorBody, ErrorCode};
use holdfast_cluster::{Cluster, api::errors, peer::OrphanReplica};
use holdfast_meta::{Catalogue, Command, Incarnation, LifecyclePhase, Rejected, ReplicaMember};
use holdfast_types::{Epoch, NodeId, VolumeId};
use std::{cmp::Reverse, collections::BTreeMap};

/// The orphaned replicas of each volume, with their nodes. The best of each stripe comes first.
pub(super) type OrphansByVolume = BTreeMap<VolumeId, Vec<(NodeId, OrphanReplica)>>;

#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum Refusal {
    /// The catalogue has never lost an entry.
    #[error("there is nothing to adopt: no disk has such a volume: {0}")]
    NothingLost(String),
    #[error("no disk has such a volume: {0}")]
    NotFound(String),
    #[error("several volumes were named {0}: specify one by its id")]
    Ambiguous(String),
    #[error("volume {0} was deleted meanwhile")]
    Deleted(String),
    #[error(transparent)]
    Rejected(Rejected),
}

impl Refusal {
    pub(super) fn into_error(self, cluster: &Cluster) -> ErrorBody {
        let code = match self {
            Self::Rejected(rejected) => return errors::refused(cluster, rejected.into()),
            Self::NothingLost(_) | Self::Ambiguous(_) => ErrorCode::Conflict,
            Self::NotFound(_) | Self::Deleted(_) => ErrorCode::NotFound,
        };
        ErrorBody::new(code, self.to_string(), "see `holdfast volume adopt`")
    }
}

/// The volume with the id or the unique name `which`, and the commands that adopt its stripes.
pub(super) fn adoption(
    catalogue: &Catalogue,
    orphans: OrphansByVolume,
    which: &str,
    (last_gap, now_ms): (Incarnation, u64),
) -> Result<(VolumeId, Vec<Command>), Refusal> {
    // The floor exceeds the epochs that the replicas have seen, and dates the volume's settings.
    let has_gap = last_gap != Incarnation::FIRST;
    let floor = Epoch::new(if has_gap { last_gap.0 } else { now_ms.saturating_mul(1000) });
    let is_requested = |(id, orphans): &(VolumeId, Vec<(NodeId, OrphanReplica)>)| {
        let mut labels = orphans.iter().filter_map(|(_, it)| it.label.replica_label.as_ref());
        id.to_string() == which || labels.any(|it| it.name.as_str() == which)
    };
    let mut found = orphans.into_iter().filter(is_requested);
    let (id, orphans) = match (found.next(), found.next()) {
        (Some(only), None) => only,
        (Some(_), Some(_)) => return Err(Refusal::Ambiguous(which.to_owned())),
        (None, _) if has_gap => return Err(Refusal::NotFound(which.to_owned())),
        (None, _) => return Err(Refusal::NothingLost(which.to_owned())),
    };
    // The catalogue refuses this too, but release 0.7 would adopt a stripe that is already gone.
    if catalogue.volume(id).is_some_and(|it| it.phase == LifecyclePhase::Deleting) {
        return Err(Refusal::Rejected(Rejected::Deleting(id)));
    }
    let adopt = |stripe| {
        let own = orphans.iter().find(|(_, orphan)| orphan.label.stripe == stripe);
        let (node, OrphanReplica { disk, label }) = own.unwrap_or(&orphans[0]);
        let member =
            ReplicaMember { replica: label.replica, node: *node, disk: *disk, ready: true };
        let (report, member) = match own {
            Some(_) => (label.clone(), member),
            None => label.placeholder(stripe, member),
        };
        Command::Adopt { report: Box::new(report), member, floor }
    };
    // The first stripe goes first, because only its record lets an operator see and delete the others.
    Ok((id, id.stripes().map(adopt).collect()))
}

pub(super) fn ranked(mut found: OrphansByVolume) -> OrphansByVolume {
    for orphans in found.values_mut() {
        // Within each stripe, the replica with the most recent label comes first.
        orphans.sort_by_key(|(node, OrphanReplica { label: report, .. })| {
            let rank = report.replica_label.as_ref().map(|it| it.rank());
            (report.stripe, Reverse((rank, report.promised)), *node)
        });
    }
    found
}
