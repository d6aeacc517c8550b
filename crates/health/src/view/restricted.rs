//! The health of restricted nodes, and the part of the status that they may see (ADR 0115).

use super::{ClusterView, stale_reason};
use crate::context::HealthContext;
use holdfast_api::types::{NodeStatus, SecurityStatus, Status, VolumeStatus};
use holdfast_cluster::restricted_processes::DOWN_AFTER_MS;
use holdfast_meta::{Catalogue, Node, Volume};
use std::sync::Arc;

impl ClusterView {
    /// The restricted nodes that have volumes, with the time since the leader has heard from them.
    fn restricted_in_use(&self) -> impl Iterator<Item = (&Node, u64)> {
        let is_current = stale_reason(&self.meta).is_none();
        self.presence.iter().filter_map(move |(id, presence)| {
            let node = self.catalogue.node(*id)?;
            let matters = is_current && node.is_restricted() && !self.catalogue.is_idle(node);
            matters.then_some((node, presence.silent_ms))
        })
    }

    /// The restricted nodes in use that are down, with their silence in milliseconds.
    pub(super) fn restricted_down(&self) -> impl Iterator<Item = (&Node, u64)> {
        self.restricted_in_use().filter(|(_, silent_ms)| *silent_ms >= DOWN_AFTER_MS)
    }

    /// The restricted nodes in use that are known to be either online or down.
    pub(super) fn restricted_with_verdict(&self) -> impl Iterator<Item = &Node> {
        let online = self.restricted_in_use().filter(move |(node, _)| self.node(node).online);
        online.chain(self.restricted_down()).map(|(node, _)| node)
    }

    /// Describes `node` and some of its volumes. The node fills in its version and its listeners.
    pub async fn for_restricted(
        context: &HealthContext,
        catalogue: &Arc<Catalogue>,
        node: &Node,
        volumes: &[&Volume],
    ) -> Status {
        let view = Self::describe(context, catalogue, volumes, Some(node.id)).await;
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
