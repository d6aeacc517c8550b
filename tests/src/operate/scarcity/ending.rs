//! Gets back everything that the model holds, sometimes after a majority was restored from images.

use super::ledger::is_restoring;
use super::steps::{SETTLE, Step};
use super::{NODES, Scarcity};
use crate::Result;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::inventory::is_in_trash;
use crate::operate::layout::MIB_BLOCKS;
use crate::operate::site::{NONE, items, text};
use crate::operate::volume::serial;
use crate::operate::world::TARGET;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// The time for several rounds in which a returning node could delete a replica.
const RECONCILE: Duration = Duration::from_secs(20);

impl Scarcity<'_> {
    pub(super) async fn end(mut self) -> Checked {
        if self.away.is_some() {
            self.take_all(&[Step::Toggle], None).await?;
        }
        self.unpin(true).await?;
        if self.random.one_in(2) {
            self.restore_voters().await?;
        } else {
            self.take_on_each(true, &[Step::Undelete]).await?;
            self.take_on_each(false, &[Step::Read]).await?;
        }
        self.site.must("collect_garbage", &[TARGET], json!({"grace_s": 0})).await?;
        for backup in self.backups.iter().filter(|it| it.is_complete) {
            let source = format!("{}@{}", text(&backup.source["id"]), backup.name);
            let image = self.world.download("export", &source).await?.map_err(Failure::Bytes)?;
            let is_right = |at| backup.contents.possible(at / MIB_BLOCKS).contains(&image[at]);
            let is_whole = image.len() >= backup.contents.regions() * MIB_BLOCKS;
            require!(is_whole && (0..image.len()).all(is_right), Bytes, "{source} has wrong data");
            self.site.journal.count("backups compared");
        }
        Ok(())
    }

    async fn take_on_each(&mut self, in_trash: bool, steps: &[Step]) -> Checked {
        for id in Vec::from_iter(self.all(in_trash).iter().map(|at| self.kept[*at].id.clone())) {
            self.take_all(steps, Some(id)).await?;
        }
        Ok(())
    }

    /// Two nodes return to images, and act on their old catalogue before the third node, the
    /// *witness*, is back. Each live volume of which the witness has a whole copy must survive.
    async fn restore_voters(&mut self) -> Checked {
        let (site, witness) = (self.site, self.random.index(NODES));
        let others = move || (0..NODES).filter(move |it| *it != witness);
        self.take_all(&[Step::Delete, Step::Delete], None).await?;
        site.journal.fault(None, &format!("all but {} restart for images", site.path(witness)));
        let images = blocking(&site.injector, move |injector| {
            others().try_for_each(|node| injector.kill(node))?;
            let images: Result<Vec<_>> =
                others().map(|it| injector.cluster.image(it, true)).collect();
            injector.heal()?;
            injector.cluster.wait_formed().and(images)
        })
        .await?;
        self.take_on_each(true, &[Step::Undelete, Step::Overwrite]).await?;
        self.take_all(&[Step::Create, Step::Overwrite], None).await?;
        self.take_on_each(false, &[Step::Detach]).await?;
        sleep(SETTLE).await;
        let mut witnessed = Vec::new();
        for at in self.all(false) {
            let shown = site.get("show_volume", &[text(&self.status(at)["name"])]).await?;
            let is_held = self.whole_copies(&shown).contains(&witness) && !is_restoring(&shown);
            witnessed.extend(is_held.then_some(at));
        }

        site.journal.fault(None, "all nodes lose power, and the images boot");
        blocking(&site.injector, move |injector| {
            (0..NODES).try_for_each(|node| injector.kill(node))?;
            images.iter().try_for_each(|it| it.restore())?;
            others().try_for_each(|node| injector.start(node, None))
        })
        .await?;
        site.must("set_defaults", &[], json!({"overcommit_percent": 0})).await?;
        for volume in items(&site.get("list_deleted_volumes", &[]).await?) {
            // A requested purge of a volume with snapshots is a documented limit (ADR 0122).
            if volume["snapshots"] == 0 && !self.random.one_in(4) {
                site.remove("purge_deleted_volume", &[text(&volume["id"])]).await?;
            }
        }
        sleep(SETTLE).await;
        site.record(&format!("# {} returns", site.path(witness)));
        blocking(&site.injector, FaultInjector::heal).await?;
        sleep(RECONCILE).await;
        for at in witnessed {
            let name = eventually(async || self.salvage(&self.kept[at].id, witness).await).await?;
            self.read(at, &name).await?;
            site.journal.count("volumes kept despite restored voters");
        }
        Ok(())
    }

    /// Takes the steps of `docs/healing.md`, and returns the volume's name.
    async fn salvage(&self, id: &str, witness: usize) -> Checked<String> {
        let (site, now) = (self.site, self.site.inventory().await?);
        if now.get(id).is_null() {
            site.call("adopt_volume", &[id], NONE).await?;
        } else if is_in_trash(now.get(id)) {
            site.call("undelete_volume", &[id], json!({"name": format!("back{}", serial())}))
                .await?;
        }
        sleep(SETTLE).await;
        let volume = site.inventory().await?.get(id).clone();
        let name = text(&volume["name"]).to_owned();
        // A recovery from a replica's id concerns one stripe.
        for _ in 0..volume["stripes"].as_u64().unwrap_or(1) {
            let recovery = site.call("show_recovery", &[&name], NONE).await?;
            if recovery["needed"] != true {
                break;
            }
            site.record(&format!("# {recovery}"));
            // The old catalogue may also list a replica that the witness no longer has.
            let own = items(&recovery["replicas"])
                .iter()
                .filter(|it| it["node"] == site.node_name(witness));
            let newest = own.max_by_key(|it| it["last_lsn"].as_u64()).map(|it| &it["id"]);
            let choice = json!({"accept_data_loss": true, "from": newest});
            site.call("recover_volume", &[&name], choice).await?;
        }
        Ok(name)
    }
}
