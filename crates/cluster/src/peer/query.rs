//! The queries with which nodes ask each other about their state and their replicas.
//!
//! The encoding is positional, so a released type never changes, and no type of the management API
//! may appear here. A new fact about a node needs no new query: it is a field of [`NodeState`].

use super::{
    AuditRecord, BackupQuery, DiagnosticsQuery, DiagnosticsResponse, LocalEvent, NodeState,
    OrphanReplica, RebuildReport, ReplicaReport, Room, ScrubRecord, SlotChecksums, SnapshotQuery,
    SnapshotResponse, SpaceQuery, SpaceResponse, StateRequest, SurvivingState, TransferReport,
    UsageReport, ViewRead, released::ReleasedReport,
};
use holdfast_local::space::SpaceReport;
use holdfast_meta::FeatureLevel;
use holdfast_types::{DiskId, DriveId, Lsn, NodeId, ReplicaId, SlotNo, StripeId, VolumeId};
use holdfast_wire::snapshot::SnapshotRequest;
use serde::{Deserialize, Serialize};

/// A query to a node. A replica is identified by both stripe and replica id, so that a different
/// replica of the stripe cannot answer for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerQuery {
    /// Reports the state of the node's disks, engines and replicas.
    Report,
    /// Stops the replica from applying records for the next `elapsed_ms`. Repeating the query only
    /// moves the deadline.
    Hold { stripe: StripeId, replica: ReplicaId, elapsed_ms: u64 },
    /// Ends a hold.
    Release { stripe: StripeId, replica: ReplicaId },
    /// Reads the checksums of `count` slots starting at `from`, as of the LSN `at`.
    Digest { stripe: StripeId, replica: ReplicaId, at: Lsn, from: SlotNo, count: u64 },
    /// Reports how clients use the volume.
    Usage { volume: VolumeId },
    /// Reports the progress of the stripe's scrub, and schedules one if `begin` is set.
    Scrub { stripe: StripeId, begin: bool },
    /// Lists the events at or after `since_ms` (Unix time).
    Events { since_ms: u64 },
    /// Reports the rebuild progress of the node's replica, if it is being rebuilt.
    RebuildProgress { stripe: StripeId },
    /// Reports what could be recovered if this were the only replica left.
    SurvivingState { stripe: StripeId, replica: ReplicaId },
    /// Reports why the node is not participating in the metadata group, if it is not.
    MetadataFault,
    /// Reports the node's iSCSI listen address.
    Portal,
    /// Lists the volumes with orphan replicas, which the catalogue does not know.
    Orphans,
    /// Reports the space usage of the node's disks.
    Space,
    /// Makes the node apply all metadata committed so far.
    CatchUp,
    /// Lists where the node accepts unauthenticated connections.
    Exposure,
    /// Lists the audit events at or after `since_ms`.
    Audit { since_ms: u64 },
    /// Asks whether the node can unwrap this volume key.
    CanUnwrapKey { volume: VolumeId, wrapped: String },
    /// Reports the node's wall clock.
    Clock,
    /// Removes an unused disk of the node.
    RemoveDisk { drive: DriveId },
    /// Like [`Self::Report`], but lists only the engines and replicas of these stripes.
    ReportOf { stripes: Vec<StripeId> },
    /// Like [`Self::Space`], but lists only the replicas of these stripes.
    SpaceOf { stripes: Vec<StripeId> },
    /// Queries the stripe's engine or one of its replicas about snapshots.
    Snapshot { stripe: StripeId, query: SnapshotQuery },
    /// Reports the bytes that only snapshots hold on each of the node's disks.
    SnapshotSpace,
    /// Queries the node about its transfers, or about a backup target.
    Backup(BackupQuery),
    /// Measures the node's load or health.
    Diagnostics(DiagnosticsQuery),
    /// Adds a disk to the node. The fields are those of the API's request.
    AddDisk {
        path: String,
        capacity_bytes: Option<u64>,
        overwrite: Option<String>,
        take_over: bool,
    },
    /// Measures the space that snapshots and clones share.
    SharedSpace(SpaceQuery),
    /// Reports the node's iSCSI and NVMe listen addresses.
    Portals,
    /// Reads from a view whose engine is on the node.
    ReadView { view: VolumeId, read: ViewRead },
    /// Makes the node apply the volume's latest reservations to its initiators.
    RefreshReservations { volume: VolumeId },
    /// Announces that `node` is shutting down, so that no engine waits for its replicas.
    Stopping { node: NodeId },
    /// Reports the node's state. It replaces the queries that [`super::released`] translates.
    State(#[serde(with = "super::state::tagged")] StateRequest),
}

impl PeerQuery {
    /// Whether the query asks only for urgent topics, and so travels in small packets.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Self::State(request) => request.topics.iter().all(|it| it.is_urgent()),
            Self::Diagnostics(DiagnosticsQuery::PathFaults | DiagnosticsQuery::LongWaits) => true,
            _ => false,
        }
    }

    /// The lowest feature level that the receiver must support.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn minimum_level(&self) -> FeatureLevel {
        match self {
            Self::Report | Self::Hold { .. } | Self::Release { .. } | Self::Digest { .. } => {
                FeatureLevel::V1
            }
            Self::Usage { .. }
            | Self::Scrub { .. }
            | Self::Events { .. }
            | Self::RebuildProgress { .. }
            | Self::SurvivingState { .. }
            | Self::MetadataFault
            | Self::Portal
            | Self::Orphans
            | Self::Space
            | Self::CatchUp
            | Self::Exposure
            | Self::Audit { .. }
            | Self::CanUnwrapKey { .. } => FeatureLevel::V2,
            Self::Clock
            | Self::RemoveDisk { .. }
            | Self::ReportOf { .. }
            | Self::SpaceOf { .. } => FeatureLevel::V3,
            Self::Snapshot {
                query: SnapshotQuery::Request { request: SnapshotRequest::ChangedBlocks { .. }, .. },
                ..
            }
            | Self::ReadView { .. }
            | Self::RefreshReservations { .. }
            | Self::Diagnostics(DiagnosticsQuery::VitalsAndFiles) => FeatureLevel::V7,
            Self::Diagnostics(
                DiagnosticsQuery::VitalsAndOrphans
                | DiagnosticsQuery::PathFaults
                | DiagnosticsQuery::AnnouncePathFaults { .. }
                | DiagnosticsQuery::LongWaits
                | DiagnosticsQuery::CurrentSet(_)
                | DiagnosticsQuery::TestPaths(_)
                | DiagnosticsQuery::ShortOfMemory
                | DiagnosticsQuery::CatalogueLags,
            ) => FeatureLevel::V8,
            Self::State(_)
            | Self::Diagnostics(DiagnosticsQuery::Drives)
            | Self::SharedSpace(SpaceQuery::MakeRoom(_, Room::Restore(_), _)) => FeatureLevel::V9,
            Self::Snapshot { .. } | Self::SnapshotSpace => FeatureLevel::V4,
            Self::Diagnostics(
                DiagnosticsQuery::Vitals
                | DiagnosticsQuery::History { .. }
                | DiagnosticsQuery::MapCaches,
            ) => FeatureLevel::V6,
            Self::Backup(_) | Self::Diagnostics(_) => FeatureLevel::V5,
            Self::Stopping { .. }
            | Self::SharedSpace(SpaceQuery::MakeRoom(..) | SpaceQuery::Reserved(_)) => {
                FeatureLevel::V8
            }
            Self::AddDisk { .. } | Self::SharedSpace(_) | Self::Portals => FeatureLevel::V6,
        }
    }
}

/// The response to the [`PeerQuery`] of the same name, unless a variant names another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerResponse {
    Report(Box<ReleasedReport>),
    /// To [`PeerQuery::Hold`]: the replica's log positions.
    Held(ReplicaReport),
    /// To a query that returns nothing.
    Done,
    /// The slots that contain data, in address order.
    Digest(Vec<SlotChecksums>),
    /// To [`PeerQuery::Digest`]: this block does not match its checksum.
    Corrupt(u64),
    /// The query failed with this error.
    Failed(String),
    Usage(UsageReport),
    Scrub(ScrubRecord),
    Events(Vec<LocalEvent>),
    RebuildProgress(Option<RebuildReport>),
    SurvivingState(SurvivingState),
    MetadataFault(Option<String>),
    /// `HOST:PORT`, or empty if iSCSI is disabled.
    Portal(String),
    Space(Vec<SpaceReport>),
    Orphans(Vec<OrphanReplica>),
    Exposure(Vec<String>),
    Audit(Vec<AuditRecord>),
    /// Seconds since 1970.
    Clock(u64),
    Snapshot(SnapshotResponse),
    SnapshotSpace(Vec<(DiskId, u64)>),
    /// To [`PeerQuery::Backup`].
    Transfers(Vec<TransferReport>),
    Diagnostics(DiagnosticsResponse),
    /// To [`PeerQuery::AddDisk`].
    DiskAdded(DriveId),
    SharedSpace(SpaceResponse),
    /// Each address is `HOST:PORT`, or empty.
    Portals {
        iscsi: String,
        nvme: String,
    },
    /// To [`PeerQuery::ReadView`].
    Ranges(Vec<std::ops::Range<u64>>),
    /// To [`PeerQuery::ReadView`].
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
    /// To [`PeerQuery::Stopping`]: a voter that must take the place of the node still trails.
    StillNeeded,
    State(#[serde(with = "super::state::with_lists")] Box<NodeState>),
}
