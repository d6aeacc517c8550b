//! Restores a node or its disk from an image, when only one other node has the latest writes.

use super::failure::Checked;
use super::tenant::Tenant;
use super::world::World;
use crate::chaos::injector::blocking;
use serde_json::json;
use std::time::Duration;

/// How long the tenants work with one node down: long enough for the replica sets to shrink.
const DEGRADED: Duration = Duration::from_secs(8);

impl World<'_> {
    pub(super) async fn roll_back(&self, tenants: &mut [Tenant<'_>], whole_node: bool) -> Checked {
        let site = &self.sites[0];
        let first = self.random.index(site.nodes());
        let [restored, lagging, witness] = [0, 1, 2].map(|at| (first + at) % site.nodes());
        self.journal.fault(None, &format!("{} restarts for an image", site.path(restored)));
        let image = blocking(&site.injector, move |injector| {
            injector.kill(restored)?;
            let image = injector.cluster.image(restored, whole_node)?;
            injector.heal().map(|()| image)
        })
        .await?;
        self.wait_healthy().await?;
        let degraded = async {
            self.journal.fault(None, &format!("{} loses power", site.path(lagging)));
            blocking(&site.injector, move |injector| injector.kill(lagging)).await?;
            tokio::time::sleep(DEGRADED).await;
            let what = if whole_node { "the machine" } else { "the disk" };
            self.journal.fault(None, &format!("{what} of {} is restored", site.path(restored)));
            blocking(&site.injector, move |injector| {
                injector.kill(restored)?;
                image.restore()?;
                injector.start(lagging, None)
            })
            .await?;
            // This commit needs the lagging node, which then has the current metadata.
            site.must("set_duty", &[site.node_name(lagging)], json!({"duty": "full"})).await?;
            self.journal.fault(None, &format!("{} loses power", site.path(witness)));
            blocking(&site.injector, move |injector| {
                injector.kill(witness)?;
                injector.start(restored, None)
            })
            .await?;
            tokio::time::sleep(DEGRADED).await;
            Ok(blocking(&site.injector, |injector| injector.heal()).await?)
        };
        self.operate_during(tenants, 0, degraded).await?;
        self.journal.count("rollbacks");
        Ok(())
    }
}
