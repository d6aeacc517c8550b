//! The catalogue as a text file: what [`recover`](crate::recover) begins with when the group is lost,
//! and what people can read without any of its nodes.
//!
//! JSON. Nodes, disks and volumes stand there for people; what counts is the snapshot in `catalogue`,
//! in the form in which the group itself stores it. `docs/format/meta.md` describes both.

use crate::raft::{ReplicatedState, snapshot};
use crate::{Catalogue, Disk, DiskSpec, Incarnation, Node, NodeSpec, Volume, VolumeSummary};
use holdfast_types::{ClusterId, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;

/// Version of the file.
const VERSION: u64 = 1;
/// The field that says so, and what the file is.
const MARK: &str = "holdfast_export";
/// The field with the CRC-32 of all others.
const CHECKSUM: &str = "checksum";

/// Why a file is no export that can be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// Something else.
    #[error("the file is not a catalogue export")]
    Foreign,
    /// Written by a later release.
    #[error("its format version {0} is newer than {VERSION}; use the release that wrote it")]
    Newer(u64),
    /// Cut short, or changed since it was written.
    #[error("it is damaged or was changed: {0}")]
    Damaged(String),
}

/// An export.
#[derive(Clone, Debug)]
pub struct CatalogueExport {
    /// The cluster.
    pub cluster: ClusterId,
    /// When it was written, by the clock of its node (RFC 3339).
    pub written: String,
    /// Who wrote it.
    pub node: NodeId,
    /// Of which group of that cluster.
    pub incarnation: Incarnation,
    /// The last log entry that is in it; its catalogue may have some more.
    pub log_index: u64,
    pub(crate) state: ReplicatedState,
}

/// What stands before the parts for people.
#[derive(Serialize, Deserialize)]
struct ExportHeader {
    holdfast_export: u64,
    cluster: ClusterId,
    written: String,
    node: NodeId,
    #[serde(rename = "lineage")]
    incarnation: Incarnation,
    log_index: u64,
}

#[derive(Serialize)]
struct ExportOutput {
    #[serde(flatten)]
    head: ExportHeader,
    nodes: Vec<NodeSpec>,
    disks: Vec<DiskSpec>,
    volumes: Vec<VolumeSummary>,
    catalogue: String,
}

#[derive(Deserialize)]
struct ExportInput {
    #[serde(flatten)]
    head: ExportHeader,
    catalogue: String,
}

impl CatalogueExport {
    /// The catalogue in it.
    #[must_use]
    pub fn catalogue(&self) -> &Catalogue {
        &self.state.catalogue
    }

    /// The volumes whose keys are in this export, and are deleted by a `later` one. That has to have all that was agreed on when
    /// this was written. A group that was recovered may only have forgotten a volume: it speaks for no other.
    pub fn deleted_by(&self, later: &Self) -> impl Iterator<Item = VolumeId> {
        // At index 0, a node that has just joined a recovered group still shows the old one's catalogue.
        let same = (self.cluster, self.incarnation) == (later.cluster, later.incarnation)
            && (1..=later.log_index).contains(&self.log_index);
        self.catalogue()
            .encrypted()
            .filter(move |id| same && later.catalogue().wrapped_key(*id).is_none())
    }

    /// Has it say that an encrypted volume is deleted. Whether it had the key.
    pub fn erase(&mut self, volume: VolumeId) -> bool {
        Arc::make_mut(&mut self.state.catalogue).erase(volume)
    }

    /// The file.
    #[must_use]
    pub fn to_text(&self) -> String {
        let catalogue = self.catalogue();
        let written = ExportOutput {
            head: ExportHeader {
                holdfast_export: VERSION,
                cluster: self.cluster,
                written: self.written.clone(),
                node: self.node,
                incarnation: self.incarnation,
                log_index: self.log_index,
            },
            nodes: catalogue.nodes().map(Node::spec).collect(),
            disks: catalogue.disks().map(Disk::spec).collect(),
            volumes: catalogue.volumes().map(Volume::summary).collect(),
            catalogue: hex::encode(snapshot::encode(&self.state)),
        };
        let (text, value) =
            match (serde_json::to_string_pretty(&written), serde_json::to_value(&written)) {
                (Ok(text), Ok(value)) => (text, value),
                (Err(error), _) | (_, Err(error)) => {
                    unreachable!("plain data always encodes: {error}")
                }
            };
        let Some(open) = text.strip_suffix("\n}") else { unreachable!("an object has fields") };
        format!("{open},\n  \"{CHECKSUM}\": \"{}\"\n}}\n", checksum(&value))
    }

    /// Reads a file.
    ///
    /// # Errors
    /// It is something else, of a later release, or not as it was written.
    pub fn from_text(text: &str) -> Result<Self, ExportError> {
        let damaged = |error: &dyn std::fmt::Display| ExportError::Damaged(error.to_string());
        if !text.contains(MARK) {
            return Err(ExportError::Foreign);
        }
        let mut value: Value = serde_json::from_str(text).map_err(|error| damaged(&error))?;
        match value.get(MARK).and_then(Value::as_u64) {
            None => return Err(ExportError::Foreign),
            Some(newer) if newer > VERSION => return Err(ExportError::Newer(newer)),
            Some(_) => {}
        }
        let said = value.as_object_mut().and_then(|fields| fields.remove(CHECKSUM));
        if said.as_ref().and_then(Value::as_str) != Some(&checksum(&value)) {
            return Err(damaged(&"its checksum does not match"));
        }
        let ExportInput { head, catalogue } =
            serde_json::from_value(value).map_err(|error| damaged(&error))?;
        let bytes = hex::decode(&catalogue)
            .map_err(|_| damaged(&"its catalogue is not valid hexadecimal"))?;
        let state = snapshot::decode(&bytes).map_err(|error| damaged(&error))?;
        let ExportHeader { cluster, written, node, incarnation, log_index, .. } = head;
        Ok(Self { cluster, written, node, incarnation, log_index, state })
    }
}

/// That of the fields in the order of their names, without any space: layout does not count.
fn checksum(fields: &Value) -> String {
    format!("{:08x}", crc32fast::hash(fields.to_string().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;

    fn export() -> CatalogueExport {
        let (cluster, node) = (ClusterId::from_u128(7), NodeId::from_u128(1));
        let text = |text: &str| text.to_owned();
        let mut catalogue = Catalogue::default();
        catalogue.apply(&Command::InitCluster { cluster }).unwrap();
        let named = NodeSpec {
            id: node,
            name: text("n1"),
            zone: text(""),
            peer: text("h:1"),
            api: text(""),
            nbd: text(""),
        };
        catalogue.apply(&Command::PutNode(named)).unwrap();
        let state =
            ReplicatedState { catalogue: Arc::new(catalogue), ..ReplicatedState::default() };
        let written = text("2026-12-22T21:50:43Z");
        CatalogueExport {
            cluster,
            written,
            node,
            incarnation: Incarnation::FIRST,
            log_index: 9,
            state,
        }
    }

    #[test]
    fn an_export_is_read_again_and_its_form_is_pinned() {
        let text = export().to_text();
        let golden = include_str!("../golden/export-v1.json");
        assert_eq!(text, golden, "if this is meant, raise the version:\n{text}");
        let back = CatalogueExport::from_text(&text).unwrap();
        assert_eq!(back.catalogue(), export().catalogue());
        assert_eq!((back.cluster, back.log_index), (ClusterId::from_u128(7), 9));
        assert_eq!(back.to_text(), text);
        let laid_out_otherwise = text.replace('\n', "\r\n").replace("  ", "\t");
        assert!(CatalogueExport::from_text(&laid_out_otherwise).is_ok());
    }

    #[test]
    fn only_a_later_export_of_the_same_group_says_that_a_key_is_deleted() {
        let golden: String =
            include_str!("../golden/catalogue-v10.hex").split_whitespace().collect();
        let mut old = CatalogueExport {
            state: snapshot::decode(&hex::decode(&golden).unwrap()).unwrap(),
            ..export()
        };
        let volume = old.catalogue().encrypted().next().unwrap();
        assert_eq!(old.deleted_by(&export()).collect::<Vec<_>>(), [volume]);
        let others = [
            old.clone(),
            CatalogueExport { log_index: 8, ..export() },
            CatalogueExport { incarnation: Incarnation(5), ..export() },
            CatalogueExport { cluster: ClusterId::from_u128(8), ..export() },
        ];
        for other in others {
            assert_eq!(old.deleted_by(&other).count(), 0);
        }
        assert_eq!(
            CatalogueExport { log_index: 0, ..old.clone() }.deleted_by(&export()).count(),
            0
        );

        let plain = old.catalogue().volumes().find(|it| it.id != volume).unwrap().id;
        assert_eq!([plain, volume, volume].map(|id| old.erase(id)), [false, true, false]);
        let back = CatalogueExport::from_text(&old.to_text()).unwrap();
        assert_eq!(back.catalogue().wrapped_key(volume), None);
        assert_eq!(back.catalogue().volume(volume).unwrap().phase, crate::LifecyclePhase::Deleting);
    }

    #[test]
    fn what_was_changed_cut_or_is_something_else_is_refused() {
        let good = export().to_text();
        let is_damaged =
            |text: &str| matches!(CatalogueExport::from_text(text), Err(ExportError::Damaged(_)));
        assert!(is_damaged(&good.replace("\"n1\"", "\"n2\"")));
        assert!(is_damaged(&good.replace("\"log_index\": 9", "\"log_index\": 8")));
        for len in [100, good.len() / 2, good.len() - 3] {
            assert!(is_damaged(&good[..len]), "{len} bytes");
        }
        let newer = good.replace("\"holdfast_export\": 1", "\"holdfast_export\": 2");
        assert_eq!(CatalogueExport::from_text(&newer).unwrap_err(), ExportError::Newer(2));
        for other in ["", "{}", "[1]", "holdfast data format 2"] {
            assert_eq!(
                CatalogueExport::from_text(other).unwrap_err(),
                ExportError::Foreign,
                "{other}"
            );
        }
    }
}
