//! The queries with which nodes ask each other about their state and their replicas. The first byte
//! of a request distinguishes them from the metadata group's messages.
//!
//! The encoding is positional, so a released type never changes: a new field needs a new request.
//! For the same reason, no type of the management API may appear here.

use super::{
    AuditRecord, DiagnosticsQuery, DiagnosticsResponse, IoCounters, QueryError, RecoveryReport,
    SnapshotQuery, SnapshotResponse, paths::ReturnPath,
};
use crate::storage::space::SpaceReport;
use bytes::{Buf, Bytes};
use holdfast_api::types::{ReplicaState, VolumeState};
use holdfast_engine::runtime::CatchUpStatus;
use holdfast_meta::{FeatureLevel, LabelReport};
use holdfast_replica::VolumeReport;
use holdfast_types::{
    BlockMask, DiskId, DriveId, Epoch, Generation, HistoryId, Lsn, NodeId, ReplicaId, SLOT_BLOCKS,
    SlotNo, StripeId, VolumeId, codec,
};
use holdfast_wire::snapshot::SnapshotRequest;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// The first byte of a message for the metadata group.
const META: u8 = 0;
/// The first byte of a [`PeerQuery`].
const QUERY: u8 = 1;
/// The first byte of a probe of the path, at feature level 8. Padding follows.
const ECHO: u8 = 2;
/// The first byte of a request that the receiver passes on to another node, at feature level 8.
const FORWARD: u8 = 3;
/// The first byte of a request that turns its connection into a tunnel, at feature level 8.
const TUNNEL: u8 = 4;
/// The size limit for decoding a query.
const QUERY_BYTES_MAX: usize = 64 << 10;
/// The size limit for decoding a response, which fits a report on a few thousand volumes.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A query to a node. A replica is identified by both volume and replica id, so that a different
/// replica of the volume cannot answer for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerQuery {
    /// Reports the state of the node's disks, engines and replicas.
    Report,
    /// Stops the replica from applying records for the next `elapsed_ms`. Repeating the query only
    /// moves the deadline.
    Hold { volume: StripeId, replica: ReplicaId, elapsed_ms: u64 },
    /// Ends a hold.
    Release { volume: StripeId, replica: ReplicaId },
    /// Reads the checksums of `count` slots starting at `from`, as of the LSN `at`.
    Digest { volume: StripeId, replica: ReplicaId, at: Lsn, from: SlotNo, count: u64 },
    /// Reports how clients use the volume.
    Usage { volume: VolumeId },
    /// Reports the progress of the volume's scrub, and schedules one if `begin` is set.
    Scrub { volume: StripeId, begin: bool },
    /// Lists the events at or after `since_ms` (Unix time).
    Events { since_ms: u64 },
    /// Reports the rebuild progress of the node's replica, if it is being rebuilt.
    RebuildProgress { volume: StripeId },
    /// Reports what could be recovered if this were the only replica left.
    SurvivingState { volume: StripeId, replica: ReplicaId },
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
    RemoveDisk { disk: DriveId },
    /// Like [`Self::Report`], but lists only the engines and replicas of these volumes.
    ReportOf { volumes: Vec<StripeId> },
    /// Like [`Self::Space`], but lists only the replicas of these volumes.
    SpaceOf { volumes: Vec<StripeId> },
    /// Queries the volume's engine or one of its replicas about snapshots.
    Snapshot { volume: StripeId, query: SnapshotQuery },
    /// Reports the bytes that only snapshots hold on each of the node's disks.
    SnapshotSpace,
    /// Queries the node about its transfers, or about a backup target.
    Backup(super::BackupQuery),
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
    SharedSpace(super::SpaceQuery),
    /// Reports the node's iSCSI and NVMe listen addresses.
    Portals,
    /// Reads from a view whose engine is on the node.
    ReadView { view: VolumeId, read: super::ViewRead },
    /// Makes the node apply the volume's latest reservations to its initiators.
    RefreshReservations { volume: VolumeId },
    /// Announces that `node` is shutting down, so that no engine waits for its replicas.
    Stopping { node: NodeId },
}

impl PeerQuery {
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
                | DiagnosticsQuery::LongWaits
                | DiagnosticsQuery::CatalogueLags,
            ) => FeatureLevel::V8,
            Self::Snapshot { .. } | Self::SnapshotSpace => FeatureLevel::V4,
            Self::Diagnostics(
                DiagnosticsQuery::Vitals
                | DiagnosticsQuery::History { .. }
                | DiagnosticsQuery::MapCaches,
            ) => FeatureLevel::V6,
            Self::Backup(_) | Self::Diagnostics(_) => FeatureLevel::V5,
            Self::Stopping { .. } | Self::SharedSpace(super::SpaceQuery::MakeRoom(..)) => {
                FeatureLevel::V8
            }
            Self::AddDisk { .. } | Self::SharedSpace(_) | Self::Portals => FeatureLevel::V6,
        }
    }
}

/// The response to a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    /// To [`PeerQuery::Report`].
    Report(Box<NodeReport>),
    /// To [`PeerQuery::Hold`]: the replica's log positions.
    Held(ReplicaReport),
    /// To a query that returns nothing.
    Done,
    /// To [`PeerQuery::Digest`]: the slots that contain data, in address order.
    Digest(Vec<SlotChecksums>),
    /// To [`PeerQuery::Digest`]: this block does not match its checksum.
    Corrupt(u64),
    /// The query failed with this error.
    Failed(String),
    /// To [`PeerQuery::Usage`].
    Usage(UsageReport),
    /// To [`PeerQuery::Scrub`].
    Scrub(ScrubRecord),
    /// To [`PeerQuery::Events`].
    Events(Vec<LocalEvent>),
    /// To [`PeerQuery::RebuildProgress`].
    RebuildProgress(Option<RebuildReport>),
    /// To [`PeerQuery::SurvivingState`].
    SurvivingState(SurvivingState),
    /// To [`PeerQuery::MetadataFault`].
    MetadataFault(Option<String>),
    /// To [`PeerQuery::Portal`]: `HOST:PORT`, or empty if iSCSI is disabled.
    Portal(String),
    /// To [`PeerQuery::Space`].
    Space(Vec<SpaceReport>),
    /// To [`PeerQuery::Orphans`].
    Orphans(Vec<OrphanReplica>),
    /// To [`PeerQuery::Exposure`].
    Exposure(Vec<String>),
    /// To [`PeerQuery::Audit`].
    Audit(Vec<AuditRecord>),
    /// To [`PeerQuery::Clock`]: seconds since 1970.
    Clock(u64),
    /// To [`PeerQuery::Snapshot`].
    Snapshot(SnapshotResponse),
    /// To [`PeerQuery::SnapshotSpace`].
    SnapshotSpace(Vec<(DiskId, u64)>),
    /// To [`PeerQuery::Backup`].
    Transfers(Vec<super::TransferReport>),
    /// To [`PeerQuery::Diagnostics`].
    Diagnostics(DiagnosticsResponse),
    /// To [`PeerQuery::AddDisk`].
    DiskAdded(DriveId),
    /// To [`PeerQuery::SharedSpace`].
    SharedSpace(super::SpaceResponse),
    /// To [`PeerQuery::Portals`]. Each address is `HOST:PORT`, or empty.
    Portals { iscsi: String, nvme: String },
    /// To [`PeerQuery::ReadView`].
    Ranges(Vec<std::ops::Range<u64>>),
    /// To [`PeerQuery::ReadView`].
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
}

/// A replica of a volume that the catalogue does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OrphanReplica {
    pub(crate) disk: DiskId,
    pub(crate) label: LabelReport,
}

/// A slot's blocks and their checksums.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SlotChecksums {
    pub(crate) slot: SlotNo,
    /// Which blocks are present.
    pub(crate) mask: BlockMask,
    /// The checksums of the present blocks, in address order.
    pub(crate) crcs: Vec<u32>,
}

impl SlotChecksums {
    /// The checksum of a block, if it is present.
    pub(crate) fn crc(&self, block: usize) -> Option<u32> {
        let bits = u32::from(self.mask);
        if block >= SLOT_BLOCKS || bits & (1 << block) == 0 {
            return None;
        }
        let below = (bits & ((1 << block) - 1)).count_ones() as usize;
        self.crcs.get(below).copied()
    }
}

/// The state of a node's disks, engines and replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) version: String,
    pub(crate) disks: Vec<DiskReport>,
    pub(crate) engines: Vec<EngineReport>,
    pub(crate) replicas: Vec<ReplicaReport>,
    /// Volumes attached here that are not served, and why.
    pub(crate) waiting: Vec<(StripeId, String)>,
}

impl NodeReport {
    /// The engine of a volume, if there is one.
    pub(crate) fn engine(&self, volume: StripeId) -> Option<&EngineReport> {
        let at = self.engines.binary_search_by_key(&volume, |engine| engine.volume).ok()?;
        self.engines.get(at)
    }

    /// A replica, if the node holds it.
    pub(crate) fn replica(&self, replica: ReplicaId) -> Option<&ReplicaReport> {
        self.replicas.get(self.replicas.binary_search_by_key(&replica, |held| held.replica).ok()?)
    }

    /// Prepares a received report for [`Self::engine`] and [`Self::replica`].
    pub(crate) fn sorted(mut self) -> Self {
        self.engines.sort_by_key(|engine| engine.volume);
        self.replicas.sort_by_key(|held| held.replica);
        self
    }
}

/// The state of a disk on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskReport {
    pub(crate) disk: DiskId,
    pub(crate) path: String,
    pub(crate) capacity_bytes: u64,
    pub(crate) backend: String,
    pub(crate) free_bytes: u64,
    pub(crate) wal_free_bytes: u64,
    pub(crate) failure: Option<String>,
    pub(crate) recovery: RecoveryReport,
}

/// The state of an engine on the reporting node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EngineReport {
    pub(crate) volume: StripeId,
    pub(crate) state: VolumeState,
    /// Whether clients can open the volume, which they cannot with a maintenance engine.
    pub(crate) serving: bool,
    pub(crate) epoch: Epoch,
    pub(crate) generation: Generation,
    pub(crate) commit: Lsn,
    pub(crate) last: Lsn,
    pub(crate) size_bytes: u64,
    pub(crate) read_only: bool,
    pub(crate) sessions: u64,
    pub(crate) in_flight: u64,
    pub(crate) counters: IoCounters,
    pub(crate) members: Vec<MemberReport>,
}

/// How a volume is used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsageReport {
    /// One entry for each client host.
    pub(crate) clients: Vec<ClientReport>,
    /// Warnings about the volume's contents, such as a sector size mismatch.
    pub(crate) notes: Vec<String>,
}

/// A machine's connections to a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientReport {
    /// The host's IP address, or a description if it is the local machine.
    pub(crate) machine: String,
    pub(crate) connected_s: u64,
    pub(crate) connections: u64,
}

/// A replica as its engine sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) replica: ReplicaId,
    pub(crate) node: NodeId,
    pub(crate) state: ReplicaState,
    pub(crate) matched: Lsn,
}

/// The state of a replica on the reporting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) volume: StripeId,
    pub(crate) replica: ReplicaId,
    pub(crate) disk: DiskId,
    pub(crate) blocks: u64,
    pub(crate) last: Lsn,
    pub(crate) commit: Lsn,
    pub(crate) applied: Lsn,
    pub(crate) fetched: Lsn,
    pub(crate) suspect: bool,
}

/// The progress of a replica that is being rebuilt on the reporting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RebuildReport {
    /// The work that is done, in bytes. Releases before 0.6 count slots.
    pub(crate) work_done: u64,
    /// The estimate of all work in the same unit, or zero while only records are needed.
    pub(crate) work_total: u64,
    /// The amount of data copied so far.
    pub(crate) bytes: u64,
    /// The time since the rebuild started.
    pub(crate) elapsed_ms: u64,
}

impl From<&CatchUpStatus> for RebuildReport {
    fn from(CatchUpStatus { progress, for_ms, .. }: &CatchUpStatus) -> Self {
        let (bytes, work_total) = (progress.bytes, progress.expected_bytes);
        Self { work_done: bytes, work_total, bytes, elapsed_ms: *for_ms }
    }
}

/// The state of one replica, which determines what could be recovered from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SurvivingState {
    pub(crate) history: HistoryId,
    /// The last record of the replica's log.
    pub(crate) last: LogEnd,
    /// The last record that a recovery from this replica would keep. A damaged log is truncated to
    /// the records that are known to be committed.
    pub(crate) recoverable: LogEnd,
    /// The highest LSN that the replica knows to be committed.
    pub(crate) commit: Lsn,
    /// Whether the log may have lost acknowledged records.
    pub(crate) damaged: bool,
    /// Whether an unfinished rebuild or a reset may have left blocks newer than `recoverable`.
    pub(crate) mixed: bool,
}

impl SurvivingState {
    /// Whether the replica is intact, and knows that the records up to `lsn` are committed.
    pub(crate) fn holds(&self, history: HistoryId, lsn: Lsn) -> bool {
        self.history == history && self.commit >= lsn && !self.damaged && !self.mixed
    }

    pub(crate) fn of(held: &VolumeReport) -> Self {
        let end = |lsn: Lsn| {
            let span = held.epochs.iter().rev().find(|span| span.first <= lsn);
            LogEnd { epoch: span.map_or(Epoch::ZERO, |span| span.epoch), lsn }
        };
        let recoverable = if held.suspect { held.commit_lsn } else { held.last_lsn };
        Self {
            history: held.history,
            last: end(held.last_lsn),
            recoverable: end(recoverable),
            commit: held.commit_lsn,
            damaged: held.suspect,
            mixed: held.fetched_lsn > recoverable || held.map_lost,
        }
    }
}

/// A log position. Its order, by epoch and then by LSN, decides which log is more up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    pub(crate) epoch: Epoch,
    pub(crate) lsn: Lsn,
}

/// An entry in a node's event log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LocalEvent {
    /// The event's sequence number on its node.
    pub(crate) number: u64,
    /// Milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// One sentence that begins with the event's subject, such as a volume.
    pub(crate) what: String,
}

/// The result of a volume's last scrub, and the progress of the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScrubRecord {
    /// The Unix time at which the last scrub ended, or else at which this node first saw the
    /// volume.
    pub(crate) at_s: u64,
    /// The number of blocks compared, or 0 before the first scrub.
    pub(crate) blocks: u64,
    /// The number of corrupt block copies that were repaired.
    pub(crate) repaired: u64,
    /// The number of other differences between replicas, including blocks that could not be
    /// repaired.
    pub(crate) different: u64,
    /// The progress of a scrub that is running or queued.
    pub(crate) percent: Option<u8>,
}

/// A decoded request.
pub(super) enum PeerRequest {
    Meta(Bytes),
    Query(PeerQuery),
    Echo { padding_bytes: usize },
    Forward { to: NodeId, needs: FeatureLevel, request: Bytes },
    Tunnel { to: NodeId },
    Malformed(String),
}

pub(super) fn wrap_meta(request: Vec<u8>) -> impl Buf + Send {
    [META].as_slice().chain(Bytes::from(request))
}

pub(super) fn encode_query(question: &PeerQuery) -> impl Buf + Send + use<> {
    [QUERY].as_slice().chain(Bytes::from(codec::encode(question)))
}

pub(super) fn decode_request(request: Bytes) -> PeerRequest {
    match request.first() {
        Some(&META) => PeerRequest::Meta(request.slice(1..)),
        Some(&QUERY) => match codec::decode::<_, QUERY_BYTES_MAX>(&request[1..]) {
            Ok(question) => PeerRequest::Query(question),
            Err(error) => PeerRequest::Malformed(error.to_string()),
        },
        Some(&ECHO) if request.len() <= QUERY_BYTES_MAX => {
            PeerRequest::Echo { padding_bytes: request.len() - 1 }
        }
        Some(&TUNNEL) => match codec::decode::<NodeId, QUERY_BYTES_MAX>(&request[1..]) {
            Ok(to) => PeerRequest::Tunnel { to },
            Err(error) => PeerRequest::Malformed(error.to_string()),
        },
        Some(&FORWARD) => decode_forward(&request[1..]),
        first => PeerRequest::Malformed(format!("unexpected request that begins with {first:?}")),
    }
}

pub(super) fn encode_echo(padding_bytes: usize) -> Bytes {
    Bytes::from(vec![ECHO; 1 + padding_bytes])
}

pub(super) fn encode_echo_answer(path: ReturnPath, padding_bytes: usize) -> Vec<u8> {
    codec::encode(&(path, ByteBuf::from(vec![0_u8; padding_bytes])))
}

pub(super) fn decode_echo_answer(bytes: &[u8]) -> Option<ReturnPath> {
    codec::decode::<(ReturnPath, ByteBuf), QUERY_BYTES_MAX>(bytes).ok().map(|(path, _)| path)
}

pub(super) fn encode_forward(to: NodeId, needs: FeatureLevel, mut request: impl Buf) -> Bytes {
    let (request, mut bytes) = (request.copy_to_bytes(request.remaining()), vec![FORWARD]);
    codec::encode_into(&(to, needs.get(), serde_bytes::Bytes::new(&request)), &mut bytes);
    bytes.into()
}

pub(super) fn encode_tunnel(to: NodeId) -> Bytes {
    let mut bytes = vec![TUNNEL];
    codec::encode_into(&to, &mut bytes);
    bytes.into()
}

fn decode_forward(bytes: &[u8]) -> PeerRequest {
    match codec::decode::<(NodeId, u16, ByteBuf), RESPONSE_BYTES_MAX>(bytes) {
        Ok((_, _, request)) if matches!(request.first(), Some(&(FORWARD | TUNNEL))) => {
            PeerRequest::Malformed("a request may be forwarded only once".to_owned())
        }
        Ok((to, needs, request)) => PeerRequest::Forward {
            to,
            needs: FeatureLevel::new(needs),
            request: request.into_vec().into(),
        },
        Err(error) => PeerRequest::Malformed(error.to_string()),
    }
}

pub(super) fn encode_forwarded(answer: Result<Vec<u8>, QueryError>) -> Vec<u8> {
    codec::encode(&answer.map(ByteBuf::from).map_err(|error| error.to_string()))
}

pub(super) fn decode_forwarded(bytes: &[u8]) -> Result<Vec<u8>, QueryError> {
    match codec::decode::<Result<ByteBuf, String>, RESPONSE_BYTES_MAX>(bytes) {
        Ok(answer) => answer.map(ByteBuf::into_vec).map_err(QueryError::Connection),
        Err(error) => Err(QueryError::Malformed(error.to_string())),
    }
}

pub(super) fn encode_response(answer: &PeerResponse) -> Vec<u8> {
    codec::encode(answer)
}

pub(super) fn decode_response(bytes: &[u8]) -> Result<PeerResponse, QueryError> {
    match codec::decode::<_, RESPONSE_BYTES_MAX>(bytes) {
        Ok(PeerResponse::Failed(reason)) => Err(QueryError::Failed(reason)),
        Ok(answer) => Ok(answer),
        Err(error) => Err(QueryError::Malformed(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(mut body: impl Buf) -> PeerRequest {
        decode_request(body.copy_to_bytes(body.remaining()))
    }

    #[test]
    fn requests_of_both_kinds_are_told_apart() {
        let meta = received(wrap_meta(vec![1, 2, 3]));
        assert!(matches!(meta, PeerRequest::Meta(bytes) if bytes[..] == [1, 2, 3]));
        let ask = received(encode_query(&PeerQuery::Report));
        assert!(matches!(ask, PeerRequest::Query(PeerQuery::Report)));
        for bad in [vec![], vec![9], vec![QUERY], vec![QUERY, 77], vec![QUERY, 0, 0]] {
            assert!(matches!(received(&bad[..]), PeerRequest::Malformed(_)), "{bad:?}");
        }
        let answer = PeerResponse::Corrupt(7);
        assert_eq!(decode_response(&encode_response(&answer)), Ok(answer));
        let failed = encode_response(&PeerResponse::Failed("no".to_owned()));
        assert_eq!(decode_response(&failed), Err(QueryError::Failed("no".to_owned())));
        assert!(decode_response(&[200]).is_err());
    }

    #[test]
    fn a_request_is_forwarded_only_once() {
        let forward =
            |request: Bytes| encode_forward(NodeId::from_u128(2), FeatureLevel::V8, request);
        let once = forward(encode_echo(3));
        assert!(matches!(received(once.clone()), PeerRequest::Forward { .. }));
        assert!(matches!(received(forward(once)), PeerRequest::Malformed(_)));
    }

    #[test]
    fn a_block_that_is_not_present_has_no_checksum() {
        let sum = SlotChecksums {
            slot: SlotNo::new(3),
            mask: 0b1000_0000_0000_0101,
            crcs: vec![10, 12, 25],
        };
        let all: Vec<_> = (0..17).map(|block| sum.crc(block)).collect();
        assert_eq!((all[0], all[1], all[2], all[15]), (Some(10), None, Some(12), Some(25)));
        assert_eq!(all.iter().flatten().count(), 3);
    }
}
