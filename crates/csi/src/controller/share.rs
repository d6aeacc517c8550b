//! Publishes ReadWriteMany file systems. The volume is attached to the share's server, and a node
//! only gets access to that server.

use super::ControllerService;
use crate::{capability::FilesystemUsage, node::NFS_SERVER, status::found};
use holdfast_api::types::{Reason, VolumeStatus};
use holdfast_kubernetes::{ShareRecord, Shares};
use holdfast_share::Share;
use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

/// How long a server may take to release its volume before it is fenced. The attacher waits for 90
/// s.
const RELEASE_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn unavailable(error: holdfast_kubernetes::Error) -> Status {
    Status::unavailable(error.to_string())
}

impl ControllerService {
    /// Returns the shares, or why this driver cannot write to one file system from several nodes.
    pub(super) fn shares(&self) -> Result<&Shares, Status> {
        self.shares.as_ref().ok_or_else(|| {
            Status::invalid_argument(
                "a file system can be written by several nodes only on Kubernetes, with the chart's \
                 shares.enabled; use ReadWriteOnce, or volumeMode Block",
            )
        })
    }

    /// Returns the record of a volume whose share is in use.
    pub(super) async fn share_of(&self, volume_id: &str) -> Result<Option<ShareRecord>, Status> {
        let Some(shares) = &self.shares else { return Ok(None) };
        Ok(shares.get(volume_id).await.map_err(unavailable)?.filter(ShareRecord::is_in_use))
    }

    /// Returns the records of the shares that are in use, by volume id.
    pub(super) async fn shares_in_use(&self) -> Result<BTreeMap<String, ShareRecord>, Status> {
        let Some(shares) = &self.shares else { return Ok(BTreeMap::new()) };
        let mut all = shares.all().await.map_err(unavailable)?;
        all.retain(|_, record| record.is_in_use());
        Ok(all)
    }

    pub(super) async fn publish_share(
        &self,
        volume: &VolumeStatus,
        node: &str,
        files: &FilesystemUsage,
        make_options: &[String],
    ) -> Result<HashMap<String, String>, Status> {
        let shares = self.shares()?;
        if let Some(attached) = &volume.attached
            && self.share_of(&volume.id).await?.is_none()
        {
            return Err(Status::failed_precondition(format!(
                "volume {} cannot be shared while it is attached to node {}",
                volume.name,
                attached.user_names()
            )));
        }
        let share = Share {
            volume: volume.name.clone(),
            volume_id: volume.id.clone(),
            fs: files.fs,
            make_options: make_options.to_vec(),
            // Drop `ro`: the server writes its recovery records even if all clients only read.
            mount_options: files.options.iter().filter(|it| *it != "ro").cloned().collect(),
        };
        let add = |record: &mut ShareRecord| {
            (record.share, record.stopping) = (share, false);
            record.nodes.insert(node.to_owned());
        };
        let address = shares.change(&volume.id, add).await.map_err(unavailable)?;
        Ok([(NFS_SERVER.to_owned(), address.to_string())].into())
    }

    /// Revokes the access of a node, or of all if `node` is empty. After the last one, this waits
    /// until the volume is detached, so that it can be deleted or used in another mode.
    pub(super) async fn unpublish_share(&self, share: &Share, node: &str) -> Result<(), Status> {
        let (shares, mut is_last) = (self.shares()?, false);
        let remove = |record: &mut ShareRecord| {
            record.nodes.retain(|it| it != node && !node.is_empty());
            is_last = record.nodes.is_empty();
            record.stopping = is_last;
        };
        shares.change(&share.volume_id, remove).await.map_err(unavailable)?;
        if !is_last {
            return Ok(());
        }
        let until = Instant::now() + RELEASE_MAX;
        while self.client.volume(&share.volume).await.is_ok_and(|it| it.attached.is_some())
            && Instant::now() < until
        {
            sleep(POLL_INTERVAL).await;
        }
        let detached = self.only(Some(share.volume_id.clone())).detach_volume(&share.volume).await;
        found(detached, Reason::NoVolume)?;
        let stopped = shares.change(&share.volume_id, |record| record.stopping = false).await;
        stopped.map(drop).map_err(unavailable)
    }

    pub(super) async fn delete_share(&self, volume_id: &str) -> Result<(), Status> {
        let Some(shares) = &self.shares else { return Ok(()) };
        shares.delete(volume_id).await.map_err(unavailable)
    }
}
