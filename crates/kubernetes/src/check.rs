//! Whether the next step of an upgrade or an uninstall may be taken.

use crate::Error;
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        CLASS_SCHEDULE_PREFIX, NodeRole, NodeStatus, Reason, SnapshotFilter, Status, VolumePhase,
        VolumeStatus,
    },
};

/// The maximum number of volumes or snapshots that an error message lists.
const NAMED_MAX: usize = 5;
/// The label of a snapshot that a backup has taken for itself.
const BACKUP_LABEL: &str = "holdfast.io/backup-target";

/// A condition that must hold before the next step of an upgrade or an uninstall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Check {
    /// all replicas on the contacted node are in sync.
    // The next node may then restart.
    Level,
    /// all other voters are working, and all replicas on other nodes are in sync.
    // The contacted node may then restart.
    Others,
    /// every volume has all its replicas or one on every node, and all metadata voters work.
    Healthy,
    /// the cluster has no volumes and no snapshots.
    Empty,
}

impl Check {
    /// Evaluates the condition on the status of the node behind `client`.
    ///
    /// # Errors
    /// The condition does not hold, or the node cannot report a current status.
    pub async fn ask(self, client: &Client) -> Result<(), Error> {
        match client.ready().await {
            // The node works, and only keeps an outdated standby from replacing it.
            Err(ClientError::Refused(it))
                if it.reason == Reason::OldRelease && self != Self::Others => {}
            ready => ready?,
        }
        // Snapshots come first, because the status shows their deleted volume only by its id.
        if self == Self::Empty
            && let Some(why) = remaining_snapshots(client).await?
        {
            return Err(Error::Other(why));
        }
        self.obstacle(&client.status().await?).map_or(Ok(()), |why| Err(Error::Other(why)))
    }

    fn obstacle(self, status: &Status) -> Option<String> {
        if status.cluster.stale.is_some() {
            return status.cluster.stale.clone();
        }
        let is_failed_voter = |node: &&NodeStatus| {
            node.role == NodeRole::Voter && (!node.online || node.metadata_fault.is_some())
        };
        let matters = |node: &&NodeStatus| {
            self == Self::Healthy || self == Self::Others && node.name != status.name
        };
        if let Some(voter) = status.nodes.iter().filter(matters).find(is_failed_voter) {
            return Some(format!(
                "voter {} is offline or has a metadata fault; see `holdfast node list`",
                voter.name
            ));
        }
        let storage = status.nodes.iter().filter(|it| !it.compute).count();
        let blocks = |volume: &&VolumeStatus| match self {
            Self::Level => {
                volume.replicas.iter().any(|copy| copy.node == status.name && !copy.holds_all())
            }
            Self::Others => {
                volume.replicas.iter().any(|copy| copy.node != status.name && !copy.holds_all())
            }
            Self::Healthy => volume.replicas_in_sync() < storage.min(volume.replicas_wanted.into()),
            Self::Empty => true,
        };
        let active = status.volumes.iter().filter(|volume| volume.phase == VolumePhase::Active);
        let names: Vec<&str> = active.filter(blocks).map(|volume| volume.name.as_str()).collect();
        let what = match self {
            Self::Level => "volumes whose replica on this node is not in sync yet",
            Self::Others => "volumes whose replica on another node is not in sync yet",
            Self::Healthy => "volumes that lack a replica",
            Self::Empty => "volumes that have to be deleted first",
        };
        let some = names[..names.len().min(NAMED_MAX)].join(", ");
        (!names.is_empty()).then(|| format!("{what} ({}): {some}", names.len()))
    }
}

/// Names some of the snapshots, which outlive their volumes, if there are any.
async fn remaining_snapshots(client: &Client) -> Result<Option<String>, Error> {
    let mut snapshots = match client.all_snapshots(SnapshotFilter::default()).await {
        // A node of an earlier release has no snapshots.
        Err(ClientError::Refused(body)) if body.reason == Reason::NoPath => return Ok(None),
        all => all?,
    };
    // The trash blocks no uninstall, and neither do the snapshots that would be purged with it.
    let trash = client.trash().await?;
    snapshots.retain(|it| {
        let is_automatic = it.labels.contains_key(BACKUP_LABEL)
            || it.schedule.as_ref().is_some_and(|it| it.starts_with(CLASS_SCHEDULE_PREFIX));
        !is_automatic || trash.iter().all(|deleted| deleted.id != it.volume_id)
    });
    let names: Vec<String> = snapshots.iter().take(NAMED_MAX).map(|it| it.full_name()).collect();
    let some = names.join(", ");
    Ok((!names.is_empty()).then(|| format!("snapshots have to be deleted first, such as {some}")))
}
