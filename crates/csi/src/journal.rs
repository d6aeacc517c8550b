//! Replays the journal of a copy that is mounted read-only.
//!
//! A clone or a restore of a mounted file system has flushed changes that are only in its journal.
//! A read-only device cannot replay them, and the controller has neither the privileges nor the
//! LUKS passphrase. The first node therefore does it:
//!
//! 1. The controller attaches the copy writable, to that node alone.
//! 2. The node mounts it read-only, which replays the journal, and then labels the volume.
//! 3. Further nodes join the labelled attachment, and mount without the journal.
//!
//! The label names the attachment, so a node that fails before step 3 leaves the work to the next.

use holdfast_api::{
    client::{Client, ClientError},
    types::{ChangeLabels, Expect, VolumeStatus},
};

/// Whether a read-only mount of this volume needs the journal replay that this module describes. A
/// copy that is already attached read-only skips it, because that attachment cannot become
/// writable.
pub(crate) fn needs_replay(volume: &VolumeStatus) -> bool {
    let is_copy = volume.origin.is_some() || volume.backups.restored_from.is_some();
    is_copy && volume.attached.as_ref().is_none_or(|attached| !attached.read_only)
}

/// Whether a node has replayed the journal under the current attachment.
pub(crate) fn is_replayed(volume: &VolumeStatus) -> bool {
    let wanted = ChangeLabels::journal_replayed(&volume.id, volume.attachment).labels;
    volume.attached.is_some()
        && wanted.iter().all(|(key, value)| volume.labels.get(key) == value.as_ref())
}

/// Labels the journal as replayed, which lets other nodes attach. This fails if the attachment has
/// ended.
pub(crate) async fn record_replay(
    client: &Client,
    volume: &VolumeStatus,
) -> Result<(), ClientError> {
    let (if_id, if_attachment) = (Some(volume.id.clone()), Some(volume.attachment));
    let client = client.expecting(Expect { if_id, if_attachment, ..Expect::default() });
    let change = ChangeLabels::journal_replayed(&volume.id, volume.attachment);
    client.label_volume(&volume.name, &change).await
}
