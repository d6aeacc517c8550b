//! Converts errors of the metadata group into API errors, with a remedy and names instead of ids.

use crate::{
    member::{Cluster, PROPOSE_MAX, name_of},
    peer::QueryError,
    security::volume_keys,
};
use holdfast_api::types::{
    ErrorBody,
    ErrorCode::{self, Conflict, Invalid, NotFound},
    Reason,
};
use holdfast_meta::{
    BackupRejection, BlockReason, Catalogue, Command, CommandOutcome, Drive, FeatureLevel,
    LevelBlocked, ProposeError, Rejected, SnapshotRejection, Volume, VolumeName,
};
use holdfast_types::{DiskId, NodeId, advice};
use std::{fmt::Display, str::FromStr};

/// Proposes a command on behalf of a request.
pub async fn propose(cluster: &Cluster, command: Command) -> Result<CommandOutcome, ErrorBody> {
    cluster.propose(command).await.map_err(|error| refused(cluster, error))
}

/// Converts a failed proposal into an API error.
pub fn refused(cluster: &Cluster, error: ProposeError) -> ErrorBody {
    match error {
        ProposeError::Rejected(rejected) => rejection(cluster, rejected),
        ProposeError::Level(blocked) => level_blocked(&blocked),
        ProposeError::Unavailable(cause) if cluster.is_store_hung() => ErrorBody::new(
            ErrorCode::Unavailable,
            format!("this node cannot write its metadata store: {cause}"),
            "nothing was changed; send the request to another node",
        ),
        ProposeError::Unavailable(cause) => ErrorBody::new(
            ErrorCode::Unavailable,
            format!("the metadata group cannot commit changes now: {cause}"),
            "nothing was changed, and attached volumes keep serving; bring a majority of the voters \
             back to work (holdfast node list)",
        ),
        ProposeError::Unknown => ErrorBody::new(
            ErrorCode::Timeout,
            "the metadata group did not answer in time; the change may have been made",
            "check whether the change took effect before you retry",
        ),
    }
}

fn rejection(cluster: &Cluster, rejected: Rejected) -> ErrorBody {
    let (code, reason, remedy) = match &rejected {
        Rejected::Attached(node) => {
            let message = format!("the volume is attached to node {}", name_of(cluster, *node));
            let remedy = "detach it first (holdfast volume detach)";
            return ErrorBody::new(Conflict, message, remedy).because(Reason::Attached);
        }
        Rejected::HoldsAttachment(volume) => {
            // Attaching a snapshot elsewhere would only add a reader.
            let catalogue = cluster.catalogue();
            let view = catalogue.find_volume(volume.as_str()).filter(|_| volume.is_snapshot_view());
            let remedy = match view {
                Some(it) => format!(
                    "run `{}` first",
                    advice::detach(volume, &it.shown_id(), &it.current_attachment())
                ),
                None => "attach it elsewhere, or detach it, first".to_owned(),
            };
            let message = format!("volume {volume} is attached to the node");
            return ErrorBody::new(Conflict, message, remedy).because(Reason::InUse);
        }
        Rejected::NotAttached(Some(node)) => {
            let message = format!("the volume is attached to node {}", name_of(cluster, *node));
            return ErrorBody::new(Conflict, message, "").because(Reason::AttachedElsewhere);
        }
        Rejected::NoVolume(_) => (NotFound, Reason::NoVolume, ""),
        Rejected::NoNode(_) => (NotFound, Reason::NoNode, ""),
        Rejected::NoDisk(_) => (NotFound, Reason::NoDisk, ""),
        Rejected::Geometry(_) | Rejected::Text(_) => (Invalid, Reason::Other, ""),
        Rejected::Members(_) => (Invalid, Reason::Other, "request a different number of replicas"),
        Rejected::EpochMoved { .. } => (Conflict, Reason::OtherEpoch, "try again"),
        Rejected::GenerationMoved { .. } => (Conflict, Reason::Other, "try again"),
        Rejected::NotAttached(None) => (Conflict, Reason::AttachedElsewhere, ""),
        Rejected::AttachmentMoved { .. } => (Conflict, Reason::OtherAttachment, ""),
        Rejected::NameTaken(_) => (Conflict, Reason::Exists, ""),
        Rejected::Shrinks { .. } => (Conflict, Reason::WouldShrink, ""),
        Rejected::Deleting(_) => (Conflict, Reason::Deleting, ""),
        Rejected::DeletionProtected(_) => {
            (Conflict, Reason::DeletionProtected, "unlock it first (holdfast volume unlock)")
        }
        Rejected::TooFewNodes { .. } | Rejected::NoPlacement(_) => (Conflict, Reason::NoPlace, ""),
        Rejected::HoldsReplicas(_) => (Conflict, Reason::InUse, ""),
        Rejected::Backup(rejection) => classify_backup_rejection(rejection),
        Rejected::Snapshot(rejection) => classify_snapshot_rejection(rejection),
        _ => (Conflict, Reason::Other, ""),
    };
    ErrorBody::new(code, with_names(cluster, &rejected.to_string()), remedy).because(reason)
}

/// Replaces the ids of volumes, by which the catalogue knows them, with the names that commands take.
fn with_names(cluster: &Cluster, message: &str) -> String {
    let ids =
        message.split([' ', ',', ';', ':']).filter_map(|word| cluster.volume(word.parse().ok()?));
    ids.fold(message.to_owned(), |text, it| {
        text.replace(&format!("volume {}", it.id), &format!("volume {}", it.described_name()))
    })
}

fn classify_snapshot_rejection(rejection: &SnapshotRejection) -> (ErrorCode, Reason, &'static str) {
    use SnapshotRejection as Why;
    match rejection {
        Why::NoSnapshot(_) => (NotFound, Reason::NoSnapshot, "see `holdfast snapshot list`"),
        Why::NameTaken(_) => (Conflict, Reason::Exists, "choose another name"),
        Why::Limit(_) => (Conflict, Reason::LimitReached, "delete some, or keep fewer"),
        Why::Busy(_) | Why::SourceMoved(_) => (Conflict, Reason::InProgress, "try again"),
        Why::Exported(_) => {
            (Conflict, Reason::Attached, "detach it first (holdfast snapshot detach)")
        }
        Why::ReadOnly(_) | Why::Retained(_) => {
            (Conflict, Reason::Other, "clone the snapshot instead (holdfast volume clone)")
        }
        Why::InTrash(..) => (
            Conflict,
            Reason::Deleting,
            "undelete it first (holdfast volume undelete ID [--as NAME])",
        ),
        Why::CopyInTrash(..) => {
            (Conflict, Reason::InUse, "undelete the clone, or purge it (holdfast volume purge)")
        }
        Why::TooSmall(_) => (Invalid, Reason::SmallerThanSource, ""),
    }
}

/// Waits until the local catalogue is current. Clean-up commands treat a 404 as success, so a stale
/// catalogue must not cause one.
pub async fn catch_up(cluster: &Cluster) -> Result<(), ErrorBody> {
    cluster.meta.read_barrier(PROPOSE_MAX).await.map_err(|error| refused(cluster, error))
}

/// Fails unless the cluster can use `level`. Multi-step operations call this first, so that they do
/// not fail halfway.
pub async fn require_level(cluster: &Cluster, level: FeatureLevel) -> Result<(), ErrorBody> {
    cluster.meta.require_level(level, PROPOSE_MAX).await.map_err(|error| refused(cluster, error))
}

/// Refuses to attach a volume to a node that lacks its key.
pub async fn check_key(cluster: &Cluster, node: NodeId, volume: &Volume) -> Result<(), ErrorBody> {
    let Err(error) = volume_keys::can_serve(cluster, node, volume.id).await else { return Ok(()) };
    let remedy = match error.cause {
        QueryError::Failed(_) => "",
        _ => "the node may be down or cut off; see `holdfast status`",
    };
    Err(ErrorBody::new(Conflict, error.to_string(), remedy))
}

fn level_blocked(blocked: &LevelBlocked) -> ErrorBody {
    let any = |reason| blocked.blockers.iter().any(|blocker| blocker.reason == reason);
    let remedy = if blocked.blockers.iter().any(|it| matches!(it.reason, BlockReason::Older(_))) {
        "upgrade every node to this release first"
    } else if any(BlockReason::Unreachable) {
        "start the nodes that are down; if one is permanently lost, remove it or run \
         `holdfast cluster raise-level --without NODE`"
    } else {
        "run `holdfast cluster raise-level`, which rules out a downgrade"
    };
    ErrorBody::new(Conflict, blocked.to_string(), remedy).because(Reason::OldRelease)
}

/// Looks up a volume by name in the local catalogue.
pub fn volume(cluster: &Cluster, name: &str) -> Result<Volume, ErrorBody> {
    volume_in(&cluster.catalogue(), name)
}

pub fn volume_in(catalogue: &Catalogue, name: &str) -> Result<Volume, ErrorBody> {
    if VolumeName::parse_with_snapshot(name).is_none() {
        parse::<VolumeName>(name)?;
    }
    catalogue.find_volume(name).cloned().ok_or_else(|| no_volume(name))
}

/// Parses a name from a request.
pub fn parse<T: FromStr<Err: Display>>(name: &str) -> Result<T, ErrorBody> {
    name.parse().map_err(|error| ErrorBody::new(Invalid, format!("{error}"), ""))
}

/// The error for an unknown volume or attached snapshot.
pub fn no_volume(name: &str) -> ErrorBody {
    let (what, remedy) = match name.contains('@') {
        true => ("attached snapshot", "see `holdfast snapshot list`"),
        false => ("volume", "see `holdfast volume list`"),
    };
    ErrorBody::new(NotFound, format!("there is no {what} {name}"), remedy).because(Reason::NoVolume)
}

/// Resolves a node's name or id. `None` means this node.
pub fn node(cluster: &Cluster, text: Option<&str>) -> Result<NodeId, ErrorBody> {
    let Some(text) = text else { return Ok(cluster.me.id) };
    let catalogue = cluster.catalogue();
    let by_id = || text.parse().ok().and_then(|id| catalogue.node(id));
    catalogue.node_by_name(text).or_else(by_id).map(|it| it.id).ok_or_else(|| no_node(text))
}

/// Looks up a disk by id in the local catalogue.
pub fn disk(cluster: &Cluster, text: &str) -> Result<Drive, ErrorBody> {
    let catalogue = cluster.catalogue();
    let drive = text.parse().ok().and_then(|id| catalogue.drive(DiskId::drive(id)));
    drive.cloned().ok_or_else(|| no_disk(text))
}

pub fn no_disk(text: &str) -> ErrorBody {
    let message = format!("there is no disk {text}");
    ErrorBody::new(NotFound, message, "see `holdfast disk list`").because(Reason::NoDisk)
}

pub fn no_node(text: &str) -> ErrorBody {
    let message = format!("there is no node {text}");
    ErrorBody::new(NotFound, message, "see `holdfast node list`").because(Reason::NoNode)
}

fn classify_backup_rejection(rejection: &BackupRejection) -> (ErrorCode, Reason, &'static str) {
    use BackupRejection as Why;
    match rejection {
        Why::NoTarget(_) => (NotFound, Reason::NoTarget, "see `holdfast backup target list`"),
        Why::TargetExists(_) | Why::NameTaken(_) => {
            (Conflict, Reason::Exists, "choose another name")
        }
        Why::TargetInUse(..) => {
            (Conflict, Reason::InUse, "end that first, or purge the volume if it is in the trash")
        }
        Why::ReadOnly(_) => (Conflict, Reason::Other, "add it again without --read-only"),
        Why::Uploading(_) => (
            Conflict,
            Reason::InProgress,
            "wait for it, or cancel it with `holdfast backup delete`",
        ),
        Why::Restoring(_) | Why::Copying(_) => {
            (Conflict, Reason::InProgress, "wait until its data has arrived")
        }
        Why::Standby(_) => (Conflict, Reason::Other, "promote it first (holdfast standby promote)"),
        Why::NoStandby(_) => (Conflict, Reason::Other, "see `holdfast standby list`"),
        Why::Limit(_) => (Conflict, Reason::LimitReached, ""),
    }
}
