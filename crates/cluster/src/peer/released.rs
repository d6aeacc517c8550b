//! Translates between a [`NodeState`] and the queries of releases before 0.9, in both directions.
//! It performs no I/O. No other module may derive a kind from the text of a reason.

use super::{
    BackupQuery, ClientWaits, DiagnosticsQuery as Ask, DiagnosticsResponse as Answer, DiskReport,
    EngineReport, Fault, FaultKind, NodeReport, NodeState, Obstacle, ObstacleKind, PeerQuery,
    PeerResponse, PortalAddresses, ReplicaReport, SpaceQuery, SpaceResponse, StateRequest, Topic,
    Vitals,
};
use holdfast_types::{DriveId, NodeId, StripeId};
use serde::{Deserialize, Serialize};

/// The positional form of a [`NodeReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedReport {
    pub(super) version: String,
    pub(super) disks: Vec<DiskReport>,
    pub(super) engines: Vec<EngineReport>,
    pub(super) replicas: Vec<ReplicaReport>,
    pub(super) waiting: Vec<(StripeId, String)>,
}

/// The positional form of those [`Vitals`] that release 0.6 had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedVitals {
    pub(super) reachable: Vec<NodeId>,
    pub(super) unreachable: Vec<(NodeId, String)>,
    pub(super) seeds: Vec<String>,
    pub(super) connection_limit: Option<(u64, String)>,
    pub(super) busy_disks: Vec<(DriveId, u64)>,
    pub(super) rebuild_marks: Vec<(StripeId, u64)>,
}

/// The newest released queries that together cover `request`.
pub(crate) fn queries(request: &StateRequest) -> Vec<PeerQuery> {
    let mut topics = request.topics.clone();
    // Only the vitals show a hung store.
    topics.extend(topics.contains(&Topic::Faults).then_some(Topic::Vitals));
    let query = |topic| {
        Some(match (topic, request.stripes.clone()) {
            (Topic::Report, None) => PeerQuery::Report,
            (Topic::Report, Some(stripes)) => PeerQuery::ReportOf { stripes },
            (Topic::Spaces, None) => PeerQuery::Space,
            (Topic::Spaces, Some(stripes)) => PeerQuery::SpaceOf { stripes },
            (Topic::SnapshotBytes, _) => PeerQuery::SnapshotSpace,
            (Topic::Layers, _) => PeerQuery::SharedSpace(SpaceQuery::Layers),
            (Topic::Exceptions, _) => PeerQuery::Diagnostics(Ask::Exceptions),
            (Topic::Vitals, _) => PeerQuery::Diagnostics(Ask::VitalsAndOrphans),
            (Topic::Faults, _) => PeerQuery::MetadataFault,
            (Topic::PathFaults, _) => PeerQuery::Diagnostics(Ask::PathFaults),
            (Topic::Waits, _) => PeerQuery::Diagnostics(Ask::LongWaits),
            (Topic::Portals, _) => PeerQuery::Portals,
            (Topic::Exposure, _) => PeerQuery::Exposure,
            (Topic::Transfers, _) => PeerQuery::Backup(BackupQuery::Transfers(None)),
            (Topic::Unknown, _) => return None,
        })
    };
    topics.into_iter().filter_map(query).collect()
}

/// The query that a release without `query` has instead. It may list further volumes.
pub(crate) fn predecessor(query: &PeerQuery) -> Option<PeerQuery> {
    Some(match query {
        PeerQuery::ReportOf { .. } => PeerQuery::Report,
        PeerQuery::SpaceOf { .. } => PeerQuery::Space,
        PeerQuery::Portals => PeerQuery::Portal,
        PeerQuery::Diagnostics(Ask::VitalsAndOrphans) => {
            PeerQuery::Diagnostics(Ask::VitalsAndFiles)
        }
        PeerQuery::Diagnostics(Ask::VitalsAndFiles) => PeerQuery::Diagnostics(Ask::Vitals),
        _ => return None,
    })
}

/// Adds an earlier release's answer to one of the [`queries`] to `state`.
pub(crate) fn absorb(state: &mut NodeState, response: PeerResponse) {
    match response {
        PeerResponse::Report(report) => state.report = Some((*report).into()),
        PeerResponse::Space(spaces) => state.spaces = spaces,
        PeerResponse::SnapshotSpace(bytes) => state.snapshot_bytes = bytes,
        PeerResponse::SharedSpace(SpaceResponse::Layers(layers)) => state.layers = layers,
        PeerResponse::MetadataFault(fault) => {
            state.faults.extend(fault.map(|text| Fault::new(FaultKind::Unknown, text)));
        }
        PeerResponse::Portal(iscsi) => {
            state.portals = Some(PortalAddresses { iscsi, nvme: String::new() });
        }
        PeerResponse::Portals { iscsi, nvme } => {
            state.portals = Some(PortalAddresses { iscsi, nvme });
        }
        PeerResponse::Exposure(warnings) => state.exposure = warnings,
        PeerResponse::Transfers(transfers) => state.transfers = transfers,
        PeerResponse::Diagnostics(answer) => match answer {
            Answer::Exceptions(found) => state.exceptions = Some(found),
            Answer::PathFaults(faults) => state.path_faults = faults,
            Answer::LongWaits(longest_ms, cut_off_users) => {
                state.waits = Some(ClientWaits { longest_ms, cut_off_users });
            }
            Answer::Vitals(vitals) => state.vitals = Some(vitals.into()),
            Answer::VitalsAndFiles(vitals, unusable_files) => {
                state.vitals = Some(Vitals { unusable_files, ..vitals.into() });
            }
            Answer::VitalsAndOrphans(vitals, unusable_files, orphans, overdue, disk_paces) => {
                state.faults.extend(Fault::of_waits(&overdue));
                let base = (*vitals).into();
                state.vitals =
                    Some(Vitals { unusable_files, orphans, overdue, disk_paces, ..base });
            }
            _ => {}
        },
        _ => {}
    }
}

/// Makes the response to a released query from the state of its topic.
pub(crate) type Reply = fn(NodeState) -> Option<PeerResponse>;

/// What `query` asks about and how it is answered, if it is a released query about the node's state.
pub fn translate(query: &PeerQuery) -> Option<(StateRequest, Reply)> {
    use PeerResponse::Diagnostics;
    let (topic, reply): (_, Reply) = match query {
        PeerQuery::Report | PeerQuery::ReportOf { .. } => {
            (Topic::Report, |it| Some(PeerResponse::Report(Box::new(it.report?.into()))))
        }
        PeerQuery::Space | PeerQuery::SpaceOf { .. } => {
            (Topic::Spaces, |it| Some(PeerResponse::Space(it.spaces)))
        }
        PeerQuery::SnapshotSpace => {
            (Topic::SnapshotBytes, |it| Some(PeerResponse::SnapshotSpace(it.snapshot_bytes)))
        }
        PeerQuery::SharedSpace(SpaceQuery::Layers) => {
            (Topic::Layers, |it| Some(PeerResponse::SharedSpace(SpaceResponse::Layers(it.layers))))
        }
        PeerQuery::MetadataFault => (Topic::Faults, |it| {
            Some(PeerResponse::MetadataFault(it.metadata_fault().map(Fault::to_string)))
        }),
        PeerQuery::Portal => (Topic::Portals, |it| Some(PeerResponse::Portal(it.portals?.iscsi))),
        PeerQuery::Portals => (Topic::Portals, |it| {
            it.portals.map(|PortalAddresses { iscsi, nvme }| PeerResponse::Portals { iscsi, nvme })
        }),
        PeerQuery::Exposure => (Topic::Exposure, |it| Some(PeerResponse::Exposure(it.exposure))),
        PeerQuery::Backup(BackupQuery::Transfers(None)) => {
            (Topic::Transfers, |it| Some(PeerResponse::Transfers(it.transfers)))
        }
        PeerQuery::Diagnostics(Ask::Exceptions) => {
            (Topic::Exceptions, |it| Some(Diagnostics(Answer::Exceptions(it.exceptions?))))
        }
        PeerQuery::Diagnostics(Ask::PathFaults) => {
            (Topic::PathFaults, |it| Some(Diagnostics(Answer::PathFaults(it.path_faults))))
        }
        PeerQuery::Diagnostics(Ask::LongWaits) => (Topic::Waits, |it| {
            it.waits.map(|it| Diagnostics(Answer::LongWaits(it.longest_ms, it.cut_off_users)))
        }),
        PeerQuery::Diagnostics(Ask::Vitals) => {
            (Topic::Vitals, |it| Some(Diagnostics(Answer::Vitals(it.vitals?.into()))))
        }
        PeerQuery::Diagnostics(Ask::VitalsAndFiles) => (Topic::Vitals, |it| {
            let vitals = it.vitals?;
            Some(Diagnostics(Answer::VitalsAndFiles(vitals.clone().into(), vitals.unusable_files)))
        }),
        PeerQuery::Diagnostics(Ask::VitalsAndOrphans) => (Topic::Vitals, |it| {
            let base = Box::new(it.vitals.clone()?.into());
            let Vitals { unusable_files: files, orphans, overdue, disk_paces, .. } = it.vitals?;
            Some(Diagnostics(Answer::VitalsAndOrphans(base, files, orphans, overdue, disk_paces)))
        }),
        _ => return None,
    };
    let stripes = match query {
        PeerQuery::ReportOf { stripes } | PeerQuery::SpaceOf { stripes } => Some(stripes.clone()),
        _ => None,
    };
    Some((StateRequest { topics: [topic].into(), stripes }, reply))
}

impl From<ReleasedReport> for NodeReport {
    fn from(report: ReleasedReport) -> Self {
        let ReleasedReport { version, disks, engines, replicas, waiting } = report;
        let typed = |(stripe, text): (_, String)| match text.starts_with("is waiting for its key") {
            true => (stripe, Obstacle::new(ObstacleKind::Key, text)),
            false => (stripe, Obstacle::new(ObstacleKind::Unknown, text)),
        };
        let waiting = waiting.into_iter().map(typed).collect();
        Self { version, disks, engines, replicas, waiting, stale_volumes: Vec::new() }
    }
}

impl From<NodeReport> for ReleasedReport {
    fn from(report: NodeReport) -> Self {
        let NodeReport { version, disks, engines, replicas, waiting, .. } = report;
        let waiting = waiting.into_iter().map(|(stripe, why)| (stripe, why.to_string())).collect();
        Self { version, disks, engines, replicas, waiting }
    }
}

impl From<ReleasedVitals> for Vitals {
    fn from(it: ReleasedVitals) -> Self {
        Self {
            reachable: it.reachable,
            unreachable: it.unreachable,
            seeds: it.seeds,
            connection_limit: it.connection_limit,
            busy_disks: it.busy_disks,
            rebuild_marks: it.rebuild_marks,
            ..Self::default()
        }
    }
}

impl From<Vitals> for ReleasedVitals {
    fn from(it: Vitals) -> Self {
        Self {
            reachable: it.reachable,
            unreachable: it.unreachable,
            seeds: it.seeds,
            connection_limit: it.connection_limit,
            busy_disks: it.busy_disks,
            rebuild_marks: it.rebuild_marks,
        }
    }
}
