//! The background work for the metrics page, which keeps scrapes from querying other nodes.

use super::{ApiService, view::ClusterView};
use crate::{cluster::QUORUM_SILENT_MS_MAX, metrics::Survey};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How often a node checks whether it has to report for the cluster.
const ROLE_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest pause between two surveys.
const PAUSE_MIN: Duration = Duration::from_secs(2);
/// The pause after a survey, for each volume in it. Surveys therefore examine 50 volumes a second
/// on average, however many there are.
const PAUSE_PER_VOLUME: Duration = Duration::from_millis(20);
/// How often engines are sampled for idleness, so that the result does not depend on scrapes.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

impl ApiService {
    /// Runs until it is dropped.
    pub(crate) async fn maintain_metrics(&self) {
        tokio::join!(self.survey_cluster(), self.sample_engines());
    }

    async fn survey_cluster(&self) {
        let mut due = Instant::now();
        loop {
            if !self.reports_for_cluster().await {
                self.metrics.publish(None);
            } else if Instant::now() >= due {
                let view = ClusterView::collect(&self.member).await;
                let volumes = view.volumes(|it| !it.is_internal());
                let count = volumes.len().try_into().unwrap_or(u32::MAX);
                due = Instant::now() + PAUSE_PER_VOLUME.saturating_mul(count).max(PAUSE_MIN);
                self.metrics.publish(Some(Survey::new(view.nodes(), volumes)));
            }
            sleep(ROLE_INTERVAL).await;
        }
    }

    /// The leader reports. So does every node that has lost contact with the leader, because the
    /// health of volumes matters most when a majority is down.
    async fn reports_for_cluster(&self) -> bool {
        let meta = self.member.meta.status();
        match meta.leader {
            _ if meta.cluster.is_none() => false,
            Some(leader) if leader == self.member.me.id => true,
            Some(leader) => {
                self.member.silent_ms(leader).await.is_some_and(|ms| ms > QUORUM_SILENT_MS_MAX)
            }
            None => true,
        }
    }

    async fn sample_engines(&self) {
        loop {
            sleep(IDLE_INTERVAL).await;
            if let Ok(shard) = self.member.shard.status().await {
                self.metrics.track_idle(&shard, &self.member.catalogue());
            }
        }
    }
}
