//! The list of volumes that this node serves, for handshakes and reports on the control plane.

use holdfast_block::Geometry;
use holdfast_engine::runtime::REQUEST_BYTES_MAX;
use holdfast_frontend::Export;
use holdfast_meta::Volume;
use holdfast_types::{AttachmentNo, BLOCK_BYTES, VolumeId};
use parking_lot::RwLock;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// The served volumes. Cloned handles share one list.
#[derive(Clone, Debug)]
pub struct ExportList {
    /// Each volume's export, and the attachment under which it is served.
    served: Arc<RwLock<BTreeMap<VolumeId, (Export, AttachmentNo)>>>,
    /// Counts changes.
    changes: watch::Sender<u64>,
}

impl Default for ExportList {
    fn default() -> Self {
        Self { served: Arc::default(), changes: watch::Sender::new(0) }
    }
}

/// Builds the description that a volume's clients receive.
pub(crate) fn export(volume: &Volume, read_only: bool) -> Export {
    Export {
        name: volume.name.to_string(),
        description: format!("holdfast volume {}", volume.id),
        geometry: Geometry {
            size_bytes: volume.size_bytes,
            logical_block_bytes: volume.logical_block_bytes,
            preferred_block_bytes: BLOCK_BYTES as u32,
            max_request_bytes: REQUEST_BYTES_MAX,
            read_only,
        },
    }
}

impl ExportList {
    fn change(&self, change: impl FnOnce(&mut BTreeMap<VolumeId, (Export, AttachmentNo)>)) {
        change(&mut self.served.write());
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Marks a volume as served, with the size in `volume`.
    pub(crate) fn publish(&self, volume: &Volume, read_only: bool, attachment: AttachmentNo) {
        let export = export(volume, read_only);
        self.change(|served| {
            served.insert(volume.id, (export, attachment));
        });
    }

    /// Marks a volume as not served, temporarily or permanently.
    pub(crate) fn withdraw(&self, volume: VolumeId) {
        self.change(|served| {
            served.remove(&volume);
        });
    }

    fn find<T>(&self, volume: VolumeId, take: impl Fn(&(Export, AttachmentNo)) -> T) -> Option<T> {
        self.served.read().get(&volume).map(take)
    }

    /// Returns a volume's export, if it is being served under `attachment`.
    pub(crate) fn get(&self, volume: VolumeId, attachment: AttachmentNo) -> Option<Export> {
        self.find(volume, |(export, by)| (*by == attachment).then(|| export.clone())).flatten()
    }

    /// A volume's geometry, while it is served.
    pub fn geometry(&self, volume: VolumeId) -> Option<Geometry> {
        self.find(volume, |(export, _)| export.geometry.clone())
    }

    /// Subscribes to changes of the list.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}
