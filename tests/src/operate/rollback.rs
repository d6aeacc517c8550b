//! Restores a node or its disk from an image, when only one other node has the latest writes.

use super::failure::{Checked, eventually, require};
use super::site::{Site, items};
use super::tenant::Tenant;
use super::volume::serial;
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
            wait_current(site, lagging).await?;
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

/// Waits until `node` has applied every change of the metadata so far. A commit alone does not show
/// that, because five voters have a majority without the node.
async fn wait_current(site: &Site, node: usize) -> Checked {
    let (name, tag) = (site.node_name(node), json!(format!("mark{}", serial())));
    site.must("tag_node", &[name], json!({"add": [tag]})).await?;
    eventually(async || {
        let status = site.ask(node, "status").await?;
        let has_tag = items(&status["nodes"]).iter().any(|it| items(&it["tags"]).contains(&tag));
        require!(has_tag, Progress, "the metadata of {name} stays behind: {}", status["cluster"]);
        Ok(())
    })
    .await?;
    site.must("tag_node", &[name], json!({"remove": [tag]})).await.map(drop)
}
