//! What some nodes have said about themselves, and what follows from it. It performs no I/O.

use super::BrokenPaths;
use crate::peer::{Fault, NodeReport, NodeState, QueryError, Vitals};
use holdfast_local::space::SpaceReport;
use holdfast_meta::Catalogue;
use holdfast_types::{DiskId, DriveId, NodeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// The answers to one round of queries.
#[derive(Debug, Default)]
pub struct NodeStates {
    /// A node that also has an error is known only by its urgent topics.
    pub known: BTreeMap<NodeId, NodeState>,
    /// Why each of the other nodes has not answered its request.
    pub errors: BTreeMap<NodeId, QueryError>,
}

/// Whether a node can start an engine, from the best answer to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    Fit,
    /// The node has not answered, and may only be busy.
    Unknown,
    /// It has a fault, or no paths to a quorum of the volume.
    Unfit,
}

impl NodeStates {
    pub fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.known.get(&node)?.report.as_ref()
    }

    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &NodeReport)> {
        self.known.iter().filter_map(|(node, it)| Some((*node, it.report.as_ref()?)))
    }

    pub fn vitals(&self, node: NodeId) -> Option<&Vitals> {
        self.known.get(&node)?.vitals.as_ref()
    }

    /// See `NodeState::unfit`.
    pub fn unfit(&self, node: NodeId) -> Option<&Fault> {
        self.known.get(&node)?.unfit()
    }

    pub fn spaces(&self) -> Vec<SpaceReport> {
        self.known.values().flat_map(|it| &it.spaces).cloned().collect()
    }

    /// The bytes that only snapshots hold on each drive.
    pub fn snapshot_bytes(&self) -> BTreeMap<DriveId, u64> {
        let mut drives = BTreeMap::new();
        for (part, bytes) in self.known.values().flat_map(|it| &it.snapshot_bytes) {
            *drives.entry(part.drive()).or_default() += bytes;
        }
        drives
    }

    pub fn hung_drives(&self) -> BTreeSet<DriveId> {
        self.known.values().flat_map(NodeState::hung_drives).collect()
    }

    /// The disks that can take a replica: they neither have failed nor hang, and their node is fit.
    pub fn usable_disks(&self) -> BTreeSet<DiskId> {
        let hung = self.hung_drives();
        let fit = self.reports().filter(|(node, _)| self.unfit(*node).is_none());
        let working = fit.flat_map(|(_, it)| &it.disks).filter(|it| it.failure.is_none());
        working.map(|it| it.disk).filter(|it| !hung.contains(&it.drive())).collect()
    }

    pub fn broken_paths(&self) -> BrokenPaths {
        let lasting = self.known.iter().flat_map(|(from, state)| {
            state.path_faults.iter().filter(|it| it.is_lasting).map(|it| (*from, it.to))
        });
        BrokenPaths(lasting.collect())
    }

    /// Whether `node` can start the engine of `volume`.
    pub fn fitness(&self, catalogue: &Catalogue, volume: VolumeId, node: NodeId) -> Fitness {
        if self.unfit(node).is_some()
            || self.broken_paths().cut_off(catalogue, (volume, node), |_| true)
        {
            Fitness::Unfit
        } else if self.vitals(node).is_some() {
            // The vitals pass through every shard.
            Fitness::Fit
        } else {
            Fitness::Unknown
        }
    }
}
