//! Stages a volume: creates its device, and mounts its file system.

use super::{
    ATTACHMENT, NodeService, REPLAY_ATTACHMENT, blocking, device, not_at, path, published, share,
    staged_device, still_published,
};
use crate::{
    capability::VolumeUsageMode,
    ids::VolumeHandle,
    journal,
    parameters::{atomic_pages, is_luks, make_options},
    proto,
    status::{missing, of_api, of_device, require},
};
use holdfast_device::{
    DeviceSpec, Error, ListedDevice, Mount, attach, bound, detach, find, grow, mount, supervisor,
    unlock, withdraw,
};
use std::path::{Path, PathBuf};
use tonic::Status;

/// The key in the secret of an encrypted volume.
const PASSPHRASE: &str = "passphrase";
/// The passphrase must fit into the buffer of the pipe to cryptsetup.
const PASSPHRASE_BYTES_MAX: usize = 4096;

/// A validated `NodeStageVolume` request.
pub(super) struct StageRequest {
    dir: PathBuf,
    usage: VolumeUsageMode,
    attachment: u64,
    /// The attachment is writable only so that its first node can replay the journal.
    is_for_replay: bool,
    make_options: Vec<String>,
    atomic_pages: bool,
    /// The LUKS passphrase, if the volume is encrypted.
    passphrase: Option<String>,
}

impl StageRequest {
    /// Validates the request, and returns it with the volume's handle.
    pub(super) fn of(request: proto::NodeStageVolumeRequest) -> Result<(String, Self), Status> {
        require(&request.volume_id, "volume id")?;
        let dir = path(&request.staging_target_path, "staging path")?;
        let mut usage = VolumeUsageMode::of(request.volume_capability.as_ref())?;
        let is_for_replay = request.publish_context.contains_key(REPLAY_ATTACHMENT);
        if let Some(files) = usage.files.as_mut().filter(|_| is_for_replay) {
            files.options.push("ro".to_owned());
        }
        let key = if is_for_replay { REPLAY_ATTACHMENT } else { ATTACHMENT };
        let number = request.publish_context.get(key).and_then(|number| number.parse().ok());
        let attachment =
            number.ok_or_else(|| missing("attachment number in its publish context"))?;
        if usage.share().is_some() {
            return Err(missing("NFS server in its publish context"));
        }
        let make_options = make_options(&request.volume_context);
        let atomic_pages = atomic_pages(&request.volume_context, &usage)?;
        let passphrase = match request.secrets.get(PASSPHRASE) {
            _ if !is_luks(&request.volume_context)? => None,
            Some(text) if (1..=PASSPHRASE_BYTES_MAX).contains(&text.len()) => Some(text.clone()),
            _ => {
                return Err(Status::invalid_argument(format!(
                    "an encrypted volume needs a node-stage secret whose {PASSPHRASE} has 1 to {PASSPHRASE_BYTES_MAX} bytes"
                )));
            }
        };
        let asked =
            Self { dir, usage, attachment, is_for_replay, make_options, atomic_pages, passphrase };
        Ok((request.volume_id, asked))
    }
}

impl NodeService {
    pub(super) async fn stage(
        &self,
        volume: &VolumeHandle,
        asked: StageRequest,
    ) -> Result<(), Status> {
        if self.needs_supervisor && !supervisor::is_there() {
            return Err(Status::unavailable(
                "the device supervisor has not started on this machine yet",
            ));
        }
        let status = self.client.status().await.map_err(of_api)?;
        let found = status.volumes.iter().find(|it| it.name == volume.name && volume.is(&it.id));
        let found = found
            .ok_or_else(|| Status::not_found(format!("there is no volume {}", volume.name)))?;
        let attached = found
            .attached
            .as_ref()
            .filter(|at| at.users.get(&status.name) == Some(&asked.attachment));
        let Some(attached) = attached else {
            return Err(Status::failed_precondition(format!(
                "node {} does not hold volume {} under attachment {}",
                status.name, volume.name, asked.attachment
            )));
        };
        let order = DeviceSpec::of(self.client.target(), &status, found, asked.attachment);
        let order = order.map_err(of_device)?.with(self.devices);
        let replays = asked.is_for_replay && !journal::is_replayed(found);
        let read_only = attached.read_only || asked.is_for_replay && !replays;
        // Refuse to replace a failed or stale device while it is still published. A restarted
        // container would otherwise find an empty directory where its volume was.
        if let Some(old) = device(volume)
            .filter(|it| !it.works() || it.record.order.source.attachment != asked.attachment)
        {
            check_unused(&old, &asked.dir)?;
        }
        blocking(move || {
            // The future that probes for an empty volume is not `Send`, so it needs its own
            // runtime.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(bring_up(&order, asked, read_only)).map_err(of_device)
        })
        .await?;
        if replays {
            journal::record_replay(&self.client, found).await.map_err(|error| {
                // Return a retryable code. After a final error, the kubelet would assume that
                // nothing is mounted.
                Status::unavailable(format!("cannot record the journal replay: {error}"))
            })?;
        }
        Ok(())
    }

    /// Grows the device and its file system to the size of the volume.
    pub(super) async fn expand(
        &self,
        volume: VolumeHandle,
        at: PathBuf,
        least: i64,
    ) -> Result<u64, Status> {
        if share::is_mounted(&volume, &at) {
            return self.await_share_growth(&volume, least).await;
        }
        let staged = staged_device(&volume)?;
        let found = self.client.volume(&volume.name).await.map_err(of_api)?;
        let size_bytes = found.size_bytes;
        if size_bytes.cast_signed() < least {
            return Err(Status::unavailable(format!(
                "volume {} has not been expanded yet: its size is {size_bytes} bytes",
                volume.name
            )));
        }
        blocking(move || {
            if !staged.mounted.contains(&at) && !bound(staged.top()).contains(&at) {
                return Err(not_at(&volume, &at));
            }
            if !staged.works() {
                return Err(Status::failed_precondition(format!(
                    "the device of volume {} has failed",
                    volume.name
                )));
            }
            let order = DeviceSpec { size_bytes, ..staged.record.order };
            let grown = attach(&order).map_err(of_device)?;
            // This uses the staging mount, because the others may be read-only.
            if let Some(dir) = grown.mounted.last() {
                grow(&grown, dir).map_err(|error| {
                    let volume = &volume.name;
                    tracing::warn!(volume, %error, "cannot expand the file system");
                    // The kubelet refuses to start the pod after any other gRPC status code. After
                    // `FailedPrecondition`, it reports the error on the claim, and retries at the
                    // next mount.
                    Status::failed_precondition(format!(
                        "the file system of volume {volume} stays usable at its previous size, \
                         because it cannot be expanded: {error}"
                    ))
                })?;
            }
            Ok(size_bytes)
        })
        .await
    }
}

/// Attaches, unlocks and mounts the device, and skips each step that is already done.
async fn bring_up(order: &DeviceSpec, asked: StageRequest, read_only: bool) -> Result<(), Error> {
    let StageRequest { dir, usage, make_options, atomic_pages, passphrase, .. } = asked;
    let volume = &order.source.volume;
    let had_device =
        find(volume).is_some_and(|it| it.record.order.source.attachment == order.source.attachment);
    let mut device = attach(order)?;
    if let Some(passphrase) = passphrase {
        device = unlock(device, passphrase.as_bytes(), read_only).await?;
    }
    if let Some(files) = usage.files {
        let options = (!files.options.is_empty()).then(|| files.options.join(","));
        let wanted = Mount { dir, fs: files.fs, make_options, atomic_pages, options, read_only };
        let mounted = mount(&device, &wanted).await;
        // The kubelet does not unstage a volume whose staging was refused.
        if matches!(mounted, Err(Error::TearsPages { .. }))
            && !had_device
            && let Err(error) = withdraw(volume)
        {
            tracing::warn!(volume, %error, "cannot remove the device of a refused mount");
        }
        mounted?;
    }
    Ok(())
}

fn check_unused(device: &ListedDevice, dir: &Path) -> Result<(), Status> {
    let Some(other) = published(device, dir).pop() else { return Ok(()) };
    Err(still_published(&device.record.order.source.volume, &other))
}

/// Removes a volume's device, and fails if the volume is still published.
pub(super) fn unstage(volume: &VolumeHandle, dir: &Path) -> Result<(), Status> {
    if share::is_mounted(volume, dir) {
        return share::unstage(volume, dir);
    }
    // The device of a share's server is not staged, and a repeated call must leave it alone.
    let Some(device) = device(volume).filter(|it| !holdfast_share::owns(it)) else { return Ok(()) };
    check_unused(&device, dir)?;
    detach(&volume.name, false).map(drop).map_err(of_device)
}
