//! The list of volumes that this node serves, for handshakes and reports on the control plane.

use holdfast_block::Geometry;
use holdfast_engine::runtime::REQUEST_BYTES_MAX;
use holdfast_frontend::Export;
use holdfast_meta::Volume;
use holdfast_types::{AttachmentNo, BLOCK_BYTES, VolumeId};
use std::collections::BTreeMap;
use tokio::sync::watch;

/// Each volume's export, and the attachment under which it is served.
type Served = BTreeMap<VolumeId, (Export, AttachmentNo)>;

/// The served volumes. Cloned handles share one list.
#[derive(Clone, Debug, Default)]
pub struct ExportList(watch::Sender<Served>);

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
    /// Marks a volume as served, with the size in `volume`.
    pub(crate) fn publish(&self, volume: &Volume, read_only: bool, attachment: AttachmentNo) {
        let export = export(volume, read_only);
        self.0.send_modify(|served| _ = served.insert(volume.id, (export, attachment)));
    }

    /// Marks a volume as not served, temporarily or permanently.
    pub(crate) fn withdraw(&self, volume: VolumeId) {
        self.0.send_modify(|served| _ = served.remove(&volume));
    }

    /// Returns a volume's export, if it is being served under `attachment`.
    pub(crate) fn get(&self, volume: VolumeId, attachment: AttachmentNo) -> Option<Export> {
        self.0.borrow().get(&volume).filter(|(_, by)| *by == attachment).map(|it| it.0.clone())
    }

    /// A volume's geometry, while it is served.
    pub fn geometry(&self, volume: VolumeId) -> Option<Geometry> {
        self.0.borrow().get(&volume).map(|(export, _)| export.geometry.clone())
    }

    /// Subscribes to changes of the list.
    pub(crate) fn changes(&self) -> watch::Receiver<Served> {
        self.0.subscribe()
    }
}
