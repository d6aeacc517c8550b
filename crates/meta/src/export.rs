//! The catalogue as a text file. [`recover`](crate::recover) restores a lost group from it, and
//! operators can read it without a running node.
//!
//! The file is JSON. Its nodes, disks and volumes are only informational. The authoritative content
//! is the `catalogue` field, a Raft snapshot in the group's own format. `docs/format/meta.md`
//! describes both.

use crate::raft::{ReplicatedState, snapshot};
use crate::{Catalogue, DiskSpec, Incarnation, Node, NodeSpec, PartRef, StripeRef, VolumeSummary};
use holdfast_types::{ClusterId, NodeId, VolumeId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::Arc;

/// Version of the file.
const VERSION: u64 = 1;
/// The field that identifies the file type and holds its version.
const MARK: &str = "holdfast_export";
/// The field with the CRC-32 of all others.
const CHECKSUM: &str = "checksum";

/// Why a file cannot be read as a catalogue export.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogueExportError {
    /// The file is of another type.
    #[error("the file is not a catalogue export")]
    Foreign,
    /// Written by a later release.
    #[error("its format version {0} is newer than {VERSION}; use the release that wrote it")]
    Newer(u64),
    /// The file is truncated or was modified.
    #[error("it is damaged or was changed: {0}")]
    Damaged(String),
}

/// A copy of the catalogue, with its provenance.
#[derive(Clone, Debug)]
pub struct CatalogueExport {
    /// The cluster that the catalogue belongs to.
    pub cluster: ClusterId,
    /// When the export was written, by the clock of its node (RFC 3339).
    pub written: String,
    /// The node that wrote the export.
    pub node: NodeId,
    /// The incarnation of that node's metadata group.
    pub incarnation: Incarnation,
    /// The catalogue includes at least the log entries up to this index.
    pub log_index: u64,
    pub(crate) state: ReplicatedState,
}

/// The fields that precede the informational sections.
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
    /// An undated export of a node's `state`, unless its catalogue has no cluster id yet.
    pub(crate) fn of(
        state: ReplicatedState,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Option<Self> {
        let (cluster, log_index) =
            (state.catalogue.cluster()?, state.last.map_or(0, |it| it.index));
        Some(Self { cluster, written: String::new(), node, incarnation, log_index, state })
    }

    /// The exported catalogue.
    #[must_use]
    pub fn catalogue(&self) -> &Catalogue {
        &self.state.catalogue
    }

    /// The volumes whose keys are in this export but deleted in `later`. That export must include
    /// everything that was committed when this one was written. It must also have the same
    /// incarnation, because a recovered group may merely have forgotten a volume.
    pub fn deleted_by(&self, later: &Self) -> impl Iterator<Item = VolumeId> {
        // Exclude index 0, at which a node that has just joined a recovered group still shows the
        // old group's catalogue.
        let same = (self.cluster, self.incarnation) == (later.cluster, later.incarnation)
            && (1..=later.log_index).contains(&self.log_index);
        let (then, now) = (self.catalogue(), later.catalogue());
        then.encrypted()
            .filter(move |id| same && then.volume(*id).is_some_and(|it| now.has_deleted(then, it)))
    }

    /// Marks an encrypted volume as deleted, and returns whether the export had its key.
    pub fn erase(&mut self, volume: VolumeId) -> bool {
        Arc::make_mut(&mut self.state.catalogue).erase(volume)
    }

    /// Serialises the export as JSON.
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
            disks: catalogue.parts().map(PartRef::spec).collect(),
            volumes: catalogue.stripes().map(StripeRef::summary).collect(),
            catalogue: hex::encode(snapshot::encode(&self.state)),
        };
        let encoded = serde_json::to_string_pretty(&written)
            .and_then(|text| Ok((text, serde_json::to_value(&written)?)));
        let (text, value) =
            encoded.unwrap_or_else(|error| unreachable!("plain data always encodes: {error}"));
        let Some(open) = text.strip_suffix("\n}") else {
            unreachable!("a pretty-printed object with fields ends in a newline and a brace")
        };
        format!("{open},\n  \"{CHECKSUM}\": \"{}\"\n}}\n", checksum(&value))
    }

    /// Parses and verifies an export.
    ///
    /// # Errors
    /// The text is not an export, comes from a later release, or is damaged.
    pub fn from_text(text: &str) -> Result<Self, CatalogueExportError> {
        let damaged =
            |error: &dyn std::fmt::Display| CatalogueExportError::Damaged(error.to_string());
        if !text.contains(MARK) {
            return Err(CatalogueExportError::Foreign);
        }
        let mut value: Value = serde_json::from_str(text).map_err(|error| damaged(&error))?;
        match value.get(MARK).and_then(Value::as_u64) {
            None => return Err(CatalogueExportError::Foreign),
            Some(newer) if newer > VERSION => return Err(CatalogueExportError::Newer(newer)),
            Some(_) => {}
        }
        let stored = value.as_object_mut().and_then(|fields| fields.remove(CHECKSUM));
        if stored.as_ref().and_then(Value::as_str) != Some(&checksum(&value)) {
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

/// The CRC-32 of the fields in compact form and sorted by name, so that formatting does not matter.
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
    fn an_export_round_trips_and_matches_the_golden_file() {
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
    fn modified_truncated_and_foreign_files_are_refused() {
        let good = export().to_text();
        let is_damaged = |text: &str| {
            matches!(CatalogueExport::from_text(text), Err(CatalogueExportError::Damaged(_)))
        };
        assert!(is_damaged(&good.replace("\"n1\"", "\"n2\"")));
        assert!(is_damaged(&good.replace("\"log_index\": 9", "\"log_index\": 8")));
        for len in [100, good.len() / 2, good.len() - 3] {
            assert!(is_damaged(&good[..len]), "{len} bytes");
        }
        let newer = good.replace("\"holdfast_export\": 1", "\"holdfast_export\": 2");
        assert_eq!(CatalogueExport::from_text(&newer).unwrap_err(), CatalogueExportError::Newer(2));
        for other in ["", "{}", "[1]", "holdfast data format 2"] {
            assert_eq!(
                CatalogueExport::from_text(other).unwrap_err(),
                CatalogueExportError::Foreign,
                "{other}"
            );
        }
    }
}
