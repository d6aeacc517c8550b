//! Reserves space, spreads volumes and limits overcommitment, none of which may change data.

use super::failure::{Checked, eventually, require};
use super::layout::MIB;
use super::site::{NONE, Site, items, number};
use super::tenant::Tenant;
use super::volume::Volume;
use super::world::World;
use serde_json::json;

impl Tenant<'_> {
    pub(super) async fn reserve_and_spread(&mut self) -> Checked {
        let group = self.new_name(&format!("{}-group", self.name));
        let (site, mut members) = (&self.primary.site, Vec::new());
        for name in [format!("{group}-a"), format!("{group}-b")] {
            let volume =
                Volume::create_striped(site, &name, MIB, site.replicas(), self.stripes(1)).await?;
            volume.write(&self.random).await?;
            // A fault may fill a disk, which then refuses the reservation.
            let set = json!({"spread_group": group, "reserve": true});
            eventually(async || volume.must("set_placement", set.clone()).await).await?;
            members.push(volume);
        }
        for volume in members {
            volume.write(&self.random).await?;
            let shown = eventually(async || {
                let placement = volume.show().await?["placement"].take();
                let is_set = placement["spread_group"] == group && placement["reserve"] == true;
                require!(is_set, Progress, "a member of {group} has the placement {placement}");
                Ok(())
            });
            shown.await?;
            volume.check().await?;
            volume.delete().await?;
        }
        Ok(())
    }
}

impl World<'_> {
    /// The limit applies to a whole cluster, so this runs while the tenants rest.
    pub(super) async fn limit_overcommitment(&self) -> Checked {
        let (site, mib) = (&self.sites[0], MIB as u64);
        let disks = site.get("list_disks", &[]).await?;
        let capacities = || items(&disks).iter().map(|it| number(&it["capacity_bytes"]));
        let volumes = site.get("list_volumes", &[]).await?;
        let provisioned: u64 = items(&volumes).iter().map(|it| number(&it["size_bytes"])).sum();
        // Every disk keeps room for the restores and moves that are in progress.
        let percent = 200 + 100 * provisioned / capacities().min().unwrap_or(0).max(mib);
        set_limit(site, Some(percent)).await?;
        let volume = Volume::create_striped(site, "limited", MIB, site.replicas(), Some(1)).await?;
        volume.write(&self.random).await?;

        let beyond = (capacities().max().unwrap_or(0) * percent / 100 + 1).next_multiple_of(mib);
        let create = json!({"name": "beyond", "size_bytes": beyond, "replicas": 1, "stripes": 1});
        let requests = [
            ("create_volume", Vec::new(), create),
            ("resize_volume", vec!["limited"], json!({"size_bytes": beyond})),
        ];
        for (id, args, body) in requests {
            eventually(async || {
                let answer = site.call(id, &args, body.clone()).await;
                require!(answer.is_err(), Truth, "{id} {body} exceeds the limit of {percent} %");
                match answer {
                    Err(error) if !error.message().contains("overcommitment") => Err(error.into()),
                    _ => Ok(()),
                }
            })
            .await?;
            self.journal.count("refusals by the limit on overcommitment");
        }
        set_limit(site, None).await?;
        volume.check().await?;
        volume.delete().await
    }
}

/// Sets or removes the limit on overcommitment, and waits until the defaults and the disks show it.
async fn set_limit(site: &Site, percent: Option<u64>) -> Checked {
    site.must("set_defaults", &[], json!({"overcommit_percent": percent.unwrap_or(0)})).await?;
    eventually(async || {
        let shown = site.call("show_defaults", &[], NONE).await?["overcommit_percent"].as_u64();
        require!(shown == percent, Progress, "the limit is {shown:?} instead of {percent:?}");
        let disks = site.call("list_disks", &[], NONE).await?;
        for disk in items(&disks) {
            let most = percent.map(|it| number(&disk["capacity_bytes"]) * it / 100);
            let left = disk["provisionable_bytes"].as_u64();
            let obeys = left.is_some() == most.is_some() && left <= most;
            require!(obeys, Progress, "a disk does not show the limit of {percent:?}: {disk}");
        }
        Ok(())
    })
    .await
}
