//! Which nodes use a volume, and whether one of them is gone.

use super::{ApiEndpoint, CHANGE_TIMEOUT, Client, ClientError, Method};
use crate::types::{AttachVolume, Changed, NodeStatus, ReleaseVolume};
use std::time::Duration;
use tokio::task::JoinSet;

/// Nodes that are asked for a second opinion.
const WITNESSES_MAX: usize = 5;

impl Client {
    /// `POST /v1/volumes/{name}/share`.
    pub async fn share_volume(
        &self,
        name: &str,
        with: &AttachVolume,
    ) -> Result<Changed, ClientError> {
        let path = self.change(name, "/share").await?;
        self.send_request(Method::POST, &path, Some(with), CHANGE_TIMEOUT).await
    }

    /// `POST /v1/volumes/{name}/release`.
    pub async fn release_volume(&self, name: &str, node: &str) -> Result<Changed, ClientError> {
        let path = self.change(name, "/release").await?;
        let release = ReleaseVolume { node: node.to_owned() };
        self.send_request(Method::POST, &path, Some(&release), CHANGE_TIMEOUT).await
    }

    /// For how long neither the node that is asked nor others have heard of the node `name`: it is dead, or cut off.
    /// `None` if one of them hears it, if there is no such node, or if the one that is asked is cut off itself.
    pub async fn silence_of(&self, name: &str) -> Result<Option<Duration>, ClientError> {
        let of = |nodes: &[NodeStatus]| nodes.iter().find(|node| node.name == name)?.silent_ms;
        let status = self.status().await?;
        let mut least = of(&status.nodes).filter(|_| status.cluster.stale.is_none());
        if least.is_some() {
            let others = status.nodes.iter().filter(|it| it.online && it.name != status.name);
            let others = others.filter_map(|other| other.api.parse::<ApiEndpoint>().ok());
            let others = others.map(|target| Self::new(target).with_token(self.token.clone()));
            let ask = async |other: Self| other.nodes().await;
            let asked: JoinSet<_> = others.take(WITNESSES_MAX).map(ask).collect();
            // Some answer on their own machine only.
            for nodes in asked.join_all().await.into_iter().flatten() {
                least = least.min(of(&nodes));
            }
        }
        Ok(least.map(Duration::from_millis))
    }
}
