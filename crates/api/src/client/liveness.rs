//! Decides whether a node is gone by querying several other nodes.

use super::{ApiEndpoint, Client, ClientError};
use crate::types::NodeStatus;
use std::{fs, path::PathBuf, time::Duration};
use tokio::task::JoinSet;

/// The most nodes that are queried to confirm that a node is unreachable.
const WITNESSES_MAX: usize = 5;

impl Client {
    /// Names a file with the token that [`Self::unreachable_for`] sends to other nodes. The file is read
    /// at each use, so it may appear or change while the client exists.
    #[must_use]
    pub fn with_witness_token_file(self, file: Option<PathBuf>) -> Self {
        Self { witness_token_file: file, ..self }
    }

    /// Returns how long the node `name` has been unreachable from this client's node and from
    /// several others. Returns `None` if any of them reaches it, if there is no such node, or if
    /// this client's node has lost contact with the metadata group.
    pub async fn unreachable_for(&self, name: &str) -> Result<Option<Duration>, ClientError> {
        let of = |nodes: &[NodeStatus]| nodes.iter().find(|node| node.name == name)?.silent_ms;
        let status = self.status().await?;
        let mut least = of(&status.nodes).filter(|_| status.cluster.stale.is_none());
        if least.is_some() {
            let file = self.witness_token_file.as_ref();
            let token = file.and_then(|file| fs::read_to_string(file).ok()?.parse().ok());
            let token = token.or_else(|| self.token.clone());
            let others =
                status.nodes.iter().filter(|it| it.online && !it.compute && it.name != status.name);
            let others = others.filter_map(|other| other.api.parse::<ApiEndpoint>().ok());
            let others = others.map(|target| Self::new(target).with_token(token.clone()));
            let ask = async |other: Self| other.nodes().await;
            let asked: JoinSet<_> = others.take(WITNESSES_MAX).map(ask).collect();
            // Errors are ignored, because some nodes serve the API only on loopback.
            for nodes in asked.join_all().await.into_iter().flatten() {
                least = least.min(of(&nodes));
            }
        }
        Ok(least.map(Duration::from_millis))
    }
}
