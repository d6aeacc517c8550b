//! Deletes a volume into the trash, and requires all of its data after the undelete.

use super::failure::{Checked, eventually, require};
use super::layout::MIB;
use super::site::{Site, items, text};
use super::tenant::Tenant;
use super::volume::Volume;
use serde_json::json;
use std::time::Duration;

/// The term outlasts any step, and is shorter than any jump of a clock.
const KEEP_S: u64 = 2 * 3600;
/// The time in the trash, during which faults and repairs go on.
const STAY_MS: std::ops::Range<u64> = 0..4000;

impl Tenant<'_> {
    /// The volume returns under a new name, so that a delayed deletion cannot reach it again.
    pub(super) async fn delete_and_undelete(&mut self) -> Checked {
        let name = self.new_name(&format!("{}-trash", self.name));
        let site = &self.primary.site;
        let mut volume =
            Volume::create_striped(site, &name, MIB, site.replicas(), self.stripes(1)).await?;
        volume.write(&self.random).await?;
        volume.move_to_trash().await?;
        tokio::time::sleep(Duration::from_millis(self.random.within(STAY_MS))).await;

        volume.name = format!("{name}-back");
        let back = eventually(async || {
            match site.call("undelete_volume", &[&volume.id], json!({"name": volume.name})).await {
                Err(error) if error.is("no-volume") && volume.has_given_way() => Ok(None),
                answer => Ok(Some(answer?)),
            }
        });
        let Some(back) = back.await? else { return Ok(()) };
        require!(back["volume"]["id"] == volume.id, Truth, "{name} has returned as {back}");
        volume.check().await?;
        volume.move_to_trash().await?;
        site.remove("purge_deleted_volume", &[&volume.id]).await
    }
}

impl Volume {
    /// Whether a node has purged the volume for its space, as it may while a fault fills its disk.
    fn has_given_way(&self) -> bool {
        let is_purge =
            |line: &str| line.contains("from the trash early") && line.contains(&self.id);
        let cluster = &self.site.injector.cluster;
        let log = |node| {
            std::fs::read_to_string(cluster.log_path(node)).unwrap_or_default() + &cluster.log(node)
        };
        (0..cluster.len()).any(|node| log(node).lines().any(is_purge))
    }

    async fn move_to_trash(&self) -> Checked {
        self.detach().await?;
        let only = format!("if_id={}", self.id);
        self.site
            .must("trash_volume", &[&self.name, &only], json!({"keep_s": KEEP_S}))
            .await
            .map(drop)
    }
}

impl Site {
    /// Purges the volumes that a recovered catalogue holds in its trash.
    pub(super) async fn empty_trash(&self) -> Checked {
        for volume in items(&self.get("list_deleted_volumes", &[]).await?) {
            self.remove("purge_deleted_volume", &[text(&volume["id"])]).await?;
        }
        Ok(())
    }
}
