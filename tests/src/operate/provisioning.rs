//! Reserves the space of two volumes and spreads them, which must not change their data.

use super::failure::{Checked, eventually, require};
use super::layout::MIB;
use super::tenant::Tenant;
use super::volume::Volume;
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
