//! The recovery of a cluster from an old export of its catalogue, by the steps of the runbook.

use super::SITES;
use super::failure::{Checked, eventually, require};
use super::scenario::Event;
use super::site::{NONE, Site, items, text};
use super::tenant::Tenant;
use super::volume::Volume;
use super::world::World;
use crate::Error;
use crate::chaos::injector::blocking;
use crate::chaos::plan::Phase;
use crate::cluster::VOLUME;
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const EXPORT: &str = "export.json";
const VACATE_PAUSE: Duration = Duration::from_secs(2);

impl World<'_> {
    /// Exports the catalogue at a random time of the phase, if `event` will need that.
    pub(super) async fn export(&self, event: Event, phase: &Phase) -> Checked {
        let site = match event {
            Event::RecoverEast => 0,
            Event::RecoverWest => 1,
            _ => return Ok(()),
        };
        tokio::time::sleep(Duration::from_millis(self.random.within(0..phase.lasts_ms))).await;
        let export = eventually(async || {
            let export = self.sites[site].call("export_cluster", &[], NONE).await?;
            require!(
                export["stale"].is_null(),
                Progress,
                "the export is stale: {}",
                export["stale"]
            );
            Ok(export)
        })
        .await?;
        self.journal.record(
            None,
            &format!("holdfast cluster export {EXPORT} --data-dir {}/node1", SITES[site]),
        );
        Ok(std::fs::write(self.dir.join(EXPORT), text(&export["text"]))
            .map_err(Error::io("save an export"))?)
    }

    pub(super) async fn recover(&self, site: &Site, tenants: &mut [Tenant<'_>]) -> Checked {
        let mut stored = BTreeMap::new();
        for tenant in &mut *tenants {
            stored.insert(tenant.number, tenant.stored().await?);
        }
        let (node, export) = (self.random.index(site.nodes()), self.dir.join(EXPORT));
        self.journal.fault(
            None,
            &format!("{} loses power, and the metadata of all nodes", SITES[site.index]),
        );
        self.journal.record(
            None,
            &format!(
                "holdfast cluster recover --from {EXPORT} --majority-is-lost --data-dir {}",
                site.path(node)
            ),
        );
        blocking(&site.injector, move |injector| {
            let cluster = &injector.cluster;
            (0..cluster.len()).try_for_each(|node| injector.kill(node))?;
            for dir in (0..cluster.len())
                .flat_map(|node| ["meta", "catalogue"].map(|it| cluster.dir(node).join(it)))
            {
                std::fs::remove_dir_all(dir).map_err(Error::io("delete metadata"))?;
            }
            let mut args =
                ["cluster", "recover", "--majority-is-lost", "--from"].map(Into::into).to_vec();
            args.push(export.into_os_string());
            let output = cluster.offline(node, &args)?;
            if output.code != 0 {
                return Err(Error::Tool(format!("cluster recover: {}{}", output.out, output.err)));
            }
            injector.heal()
        })
        .await?;
        take_disks_over(site).await?;
        // Undo any cordon or drain that was active when the export was taken.
        for disk in items(&site.get("list_disks", &[]).await?) {
            site.must("set_duty", &[text(&disk["node"])], json!({"duty": "full"})).await?;
            site.must("cancel_disk_drain", &[text(&disk["id"])], NONE).await?;
        }
        let live: Vec<_> =
            tenants.iter().flat_map(Tenant::volumes).map(|it| it.id.as_str()).collect();
        let is_deleted = |it: &&Value| {
            it["name"] != VOLUME
                && !text(&it["name"]).contains('@')
                && !live.contains(&text(&it["id"]))
        };
        let listed = site.get("list_volumes", &[]).await?;
        try_join_all(items(&listed).iter().filter(is_deleted).map(async |volume| {
            site.delete_volume(text(&volume["name"])).await?;
            site.remove("delete_volume", &[text(&volume["id"])]).await
        }))
        .await?;
        site.empty_trash().await?;
        self.each(tenants, async |tenant| {
            tenant.recover(site.index, &stored[&tenant.number]).await
        })
        .await?;
        self.journal.count("recoveries from an export");
        Ok(())
    }
}

/// Runs `removal`, and meanwhile detaches the volumes on lost nodes, which would block it.
pub(super) async fn while_detaching_stranded(
    site: &Site,
    removal: impl Future<Output = Checked>,
) -> Checked {
    let detach =
        async {
            loop {
                let all = site.get("list_volumes", &[]).await?;
                let stranded =
                    items(&all).iter().filter(|it| it["attached"].to_string().contains("lost-"));
                join_all(stranded.map(async |it| {
                    site.attempt("detach_volume", &[text(&it["name"])], NONE).await
                }))
                .await;
                tokio::time::sleep(VACATE_PAUSE).await;
            }
        };
    tokio::select! {
        removed = removal => removed,
        failed = detach => failed,
    }
}

/// Makes each node take over its own disk, and removes the old node entries. A node without
/// metadata gets a new identity, while the export assigns its disk to the old one.
async fn take_disks_over(site: &Site) -> Checked {
    let cluster = &site.injector.cluster;
    for node in 0..site.nodes() {
        let path = cluster.disk(node).unwrap_or_else(|| cluster.dir(node).join("disk"));
        eventually(async || {
            site.turn.set(node);
            Ok(site.call("add_disk", &[], json!({"path": path, "take_over": true})).await?)
        })
        .await?;
    }
    let nodes = site.get("list_nodes", &[]).await?;
    for lost in items(&nodes).iter().filter(|it| text(&it["name"]).starts_with("lost-")) {
        if site.index == 1 {
            site.attempt("forget_node", &[text(&lost["id"])], NONE).await;
        }
        while_detaching_stranded(
            site,
            site.remove("remove_node", &[text(&lost["id"]), "force=true"]),
        )
        .await?;
    }
    if site.index == 0 {
        site.must("attach_volume", &[VOLUME], json!({"node": site.node_name(0)})).await?;
    }
    Ok(blocking(&site.injector, |injector| injector.cluster.wait_formed()).await?)
}

impl Tenant<'_> {
    fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.has_volume()
            .then_some(&self.primary)
            .into_iter()
            .chain(&self.secondary)
            .chain(&self.copy)
    }

    /// Brings the tenant's volumes back. The model of their contents stays as it is.
    async fn recover(&mut self, index: usize, stored: &Value) -> Checked {
        let site = self.sites[index].clone();
        for volume in self.volumes().filter(|it| it.site.index == index) {
            let is_standby =
                self.standby.is_some() && volume.name == self.name && volume.id != self.primary.id;
            eventually(async || {
                if site
                    .call("show_volume", &[&volume.name], NONE)
                    .await
                    .is_err_and(|it| it.is("no-volume"))
                {
                    site.call("adopt_volume", &[&volume.id], NONE).await?;
                }
                // The cluster accepts this request only if it cannot tell whether the restore or
                // standby had ended.
                site.attempt("resolve_volume", &[&volume.name], json!({"ended": !is_standby}))
                    .await;
                let status = site.call("show_volume", &[&volume.name], NONE).await?;
                require!(
                    status["backups"]["standby"] == is_standby,
                    Progress,
                    "a recovered volume keeps the wrong role: {status}"
                );
                Ok(())
            })
            .await?;
            volume.detach().await?;
        }
        if stored.is_null() || self.is_damaged {
            // A promotion without the target leaves no record in it, so the manual tells the user
            // to fork.
            self.may_fork |= self.has_left_stored_volume && self.primary.site.index == index;
            return Ok(());
        }
        eventually(async || {
            let now = self.stored().await?;
            require!(
                now["id"] == stored["id"],
                Progress,
                "the volume no longer continues its backups in {}: {now}",
                stored["id"]
            );
            Ok(())
        })
        .await
    }
}
