//! The part of the status that a restricted node may see (ADR 0115).

use super::ClusterView;
use crate::context::NodeContext;
use holdfast_api::types::{NodeStatus, SecurityStatus, Status, VolumeStatus};
use holdfast_meta::{Catalogue, Node, Volume};
use std::sync::Arc;

impl ClusterView {
    /// Describes `node` and some of its volumes. The node fills in its version and its listeners.
    pub(in crate::api) async fn for_restricted(
        context: &NodeContext,
        catalogue: &Arc<Catalogue>,
        node: &Node,
        volumes: &[&Volume],
    ) -> Status {
        let view = Self::describe(context, catalogue, volumes, Vec::new()).await;
        let generation = catalogue.trust_store().generation();
        Status {
            version: String::new(),
            node: node.id.to_string(),
            name: node.name.clone(),
            listeners: Vec::new(),
            cluster: view.cluster(),
            feature_level: None,
            security: SecurityStatus { secure: true, generation, ..SecurityStatus::default() },
            nodes: vec![NodeStatus { online: true, ..view.node(node) }],
            disks: Vec::new(),
            volumes: volumes.iter().map(|it| redacted(view.status(it), &node.name)).collect(),
            internal_volumes: Vec::new(),
            conditions: None,
        }
    }
}

/// Removes what can name other volumes, and the paths and attachments of other nodes.
fn redacted(mut volume: VolumeStatus, node: &str) -> VolumeStatus {
    if let Some(attached) = &mut volume.attached {
        attached.users.retain(|user, _| user == node);
        attached.readers.clear();
        (attached.uri, attached.iscsi, attached.nvme) = (None, None, None);
    }
    VolumeStatus { conditions: Vec::new(), origin: None, backups: Default::default(), ..volume }
}
