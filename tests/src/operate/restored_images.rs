//! Returns nodes or disks to older images, and lets the cluster continue from them. Once a node with the
//! later history is back, no volume may serve older data in silence, and the manual's steps must bring
//! back all that was acknowledged.

mod tracked;

use super::failure::{Checked, eventually, require};
use super::layout::{Layout, MIB_BLOCKS};
use super::model;
use super::site::{NONE, Site, items, number, text};
use super::volume::{Volume, connect, serial, write_at};
use super::world::World;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::cluster::image::Image;
use crate::nbd::Connection;
use crate::{Error, Result};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;
use tracked::{Continued, OLD, REGIONS, Tracked};

/// The time in which a node records its commits, or compares its replicas with the catalogue.
const SETTLE: Duration = Duration::from_secs(20);
/// The reason of a recovery has these words if the current history has no writes.
const NO_WRITES: &str = "logged no write";

impl World<'_> {
    pub(super) async fn restore_images(&self) -> Checked {
        let (site, random) = (&self.sites[0], &self.random);
        self.start_first_cluster().await?;
        // The witness keeps the later history. A compute node has only the record of it.
        let (nodes, first) = (site.nodes(), random.index(site.nodes()));
        let count = random.weighted(&[(1, 1), (5, nodes - 1), (2, nodes)]);
        let restored = Vec::from_iter((1..=count).map(|at| (first + at) % nodes));
        let witness = if count == nodes { nodes } else { first };
        let whole_nodes = count == nodes || !random.one_in(4);
        let user = || if count == nodes { witness } else { random.index(nodes) };

        let mut all = Vec::new();
        for (name, stripes) in
            [("plain", None), ("other", None), ("striped", Some(2)), ("doomed", None)]
        {
            let mut tracked = Tracked::create(site, name, stripes).await?;
            tracked.attach(user()).await?;
            tracked.overwrite().await?;
            if name != "doomed" {
                tracked.take_snapshot(OLD).await?;
                tracked.overwrite().await?;
            }
            tracked.has_schedule = name == "other" && count < nodes && random.one_in(2);
            if tracked.has_schedule {
                tracked.schedule(1).await?;
            }
            if random.one_in(2) {
                tracked.volume.detach().await?;
            }
            all.push(tracked);
        }
        let images = take_images(site, restored.clone(), whole_nodes).await?;
        if let Some(doomed) = all.pop() {
            site.delete_volume(&doomed.volume.name).await?;
        }
        if count < nodes {
            all.push(Tracked::create(site, "newer", random.one_in(2).then_some(2)).await?);
        }
        self.write_later_history(&mut all, user).await?;

        let what = if whole_nodes { "machines" } else { "disks" };
        site.journal.fault(
            None,
            &format!("all nodes lose power, and the {what} {restored:?} are restored"),
        );
        let booted = restored.clone();
        blocking(&site.injector, move |injector| {
            (0..=nodes).try_for_each(|node| injector.kill(node))?;
            images.iter().try_for_each(Image::restore)?;
            booted.iter().try_for_each(|node| injector.start(*node, None))
        })
        .await?;
        sleep(SETTLE).await;
        for tracked in all.iter_mut().filter(|it| it.volume.name != "newer") {
            tracked.continued = match whole_nodes && count == nodes - 1 {
                true => self.continue_from_image(tracked, restored[0]).await,
                false => Continued::No,
            };
        }
        self.bring_back(witness, witness < nodes && random.one_in(3)).await?;

        site.turn.set(witness % nodes);
        for tracked in &all {
            Box::pin(judge(self, tracked, witness)).await?;
            site.journal.count("volumes judged after a rollback");
        }
        if count == 1 {
            // Restoring one machine brings no deleted volume back.
            eventually(async || {
                let strays = site.call("list_strays", &[], NONE).await?;
                require!(items(&strays).is_empty(), Progress, "deleted replicas stay: {strays}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn write_later_history(&self, all: &mut [Tracked], user: impl Fn() -> usize) -> Checked {
        let (site, random, mut earlier) = (&self.sites[0], &self.random, Vec::new());
        for tracked in &mut *all {
            if tracked.has_schedule {
                tracked.schedule(100).await?;
            }
            earlier.push(tracked.listed_snapshots().await?);
            for _ in 0..random.within(1..4) {
                tracked.attach(user()).await?;
                tracked.overwrite().await?;
                tracked.change(self).await?;
            }
        }
        site.wait_healthy().await?;
        sleep(SETTLE).await;
        for (tracked, earlier) in all.iter_mut().zip(earlier) {
            tracked.snapshots = &tracked.listed_snapshots().await? - &earlier;
            if random.one_in(2) {
                tracked.volume.detach().await?;
            }
            tracked.volume.node.set(None);
        }
        sleep(SETTLE / 4).await;
        Ok(())
    }

    /// Uses a volume of the restored majority, which cannot know of its later history.
    async fn continue_from_image(&self, tracked: &Tracked, node: usize) -> Continued {
        let (Volume { site, name, .. }, random) = (&tracked.volume, &self.random);
        let wanted = random.weighted(&[
            (1, Continued::No),
            (2, Continued::WithoutWrites),
            (2, Continued::WithWrites),
        ]);
        let write = async |connection: &Connection| {
            for mib in (0..REGIONS).filter(|_| wanted == Continued::WithWrites) {
                let data = model::encode(serial(), mib * MIB_BLOCKS..(mib + 1) * MIB_BLOCKS);
                connection.call(write_at(Layout::Wide.offset(mib * MIB_BLOCKS), &data)).await?;
            }
            Ok(())
        };
        let attach = json!({"node": site.node_name(node)});
        let has_succeeded = wanted == Continued::No
            || (site.call_at(node, "attach_volume", &[name], attach).await.is_ok()
                && connect(site, node, name, &write).await.is_ok());
        site.record(&format!("# {name} continues: {wanted:?}"));
        if has_succeeded && !tracked.has_schedule { wanted } else { Continued::Unknown }
    }

    /// Starts the other nodes. The witness's disk may be missing at first.
    async fn bring_back(&self, witness: usize, is_disk_late: bool) -> Checked {
        let site = &self.sites[0];
        let disk = site.injector.cluster.disk(witness).filter(|_| is_disk_late);
        let paths = disk.map(|it| (it.with_extension("away"), it));
        let rename = |from, to| std::fs::rename(from, to).map_err(Error::io("move a disk"));
        site.record(&format!("# {} returns; its disk is late: {is_disk_late}", site.path(witness)));
        paths.iter().try_for_each(|(away, usual)| rename(usual, away))?;
        blocking(&site.injector, move |it| it.heal().and_then(|()| it.start(witness, None)))
            .await?;
        if let Some((away, usual)) = &paths {
            sleep(SETTLE).await;
            rename(away, usual)?;
        }
        sleep(2 * SETTLE).await;
        Ok(())
    }
}

async fn take_images(site: &Site, nodes: Vec<usize>, whole_nodes: bool) -> Checked<Vec<Image>> {
    site.journal.fault(None, &format!("the nodes {nodes:?} restart for images"));
    let images = blocking(&site.injector, move |injector: &FaultInjector| {
        nodes.iter().try_for_each(|node| injector.kill(*node))?;
        let images: Result<Vec<_>> =
            nodes.iter().map(|it| injector.cluster.image(*it, whole_nodes)).collect();
        injector.heal()?;
        injector.cluster.wait_formed().and(images)
    })
    .await?;
    site.wait_healthy().await.map(|()| images)
}

/// Checks the reports of a volume, and takes the steps of `docs/healing.md` for the witness's history.
async fn judge(world: &World<'_>, tracked: &Tracked, witness: usize) -> Checked {
    let Volume { site, name, id, .. } = &tracked.volume;
    if site.call("show_volume", &[name], NONE).await.is_err_and(|it| it.is("no-volume")) {
        site.must("adopt_volume", &[id], NONE).await?;
        sleep(SETTLE).await;
    }
    let (recovery, shown) =
        (site.get("show_recovery", &[name]).await?, tracked.volume.show().await?);
    site.record(&format!("# {recovery}"));
    check_recovery(tracked, &recovery, &shown, witness == site.nodes())?;
    if witness == site.nodes() {
        return Ok(());
    }
    // A recovery from a replica's id concerns one stripe.
    for _ in 0..number(&shown["stripes"]).max(1) {
        let recovery = site.get("show_recovery", &[name]).await?;
        let own =
            items(&recovery["replicas"]).iter().filter(|it| it["node"] == site.node_name(witness));
        if let Some(own) =
            own.max_by_key(|it| it["last_lsn"].as_u64()).filter(|_| recovery["needed"] == true)
        {
            let choice = json!({"accept_data_loss": true, "from": own["id"]});
            site.must("recover_volume", &[name], choice).await?;
        }
    }
    tracked.audit(world).await
}

/// `is_lost` says that no disk has the later history.
fn check_recovery(tracked: &Tracked, recovery: &Value, shown: &Value, is_lost: bool) -> Checked {
    let (name, continued) = (&tracked.volume.name, tracked.continued);
    let (is_needed, says_idle) =
        (recovery["needed"] == true, text(&recovery["reason"]).contains(NO_WRITES));
    require!(is_needed || !is_lost, Truth, "{name} has lost its writes in silence: {recovery}");
    require!(
        !is_needed || shown["health"]["state"] != "healthy",
        Truth,
        "{name} is healthy, but {recovery}"
    );
    require!(
        !says_idle || continued != Continued::WithWrites,
        Truth,
        "the writes to {name} are denied: {recovery}"
    );
    // The current history logs the later size as soon as it learns of it.
    let may_have_logged = tracked.is_striped || tracked.has_grown();
    let has_diverged = items(&recovery["replicas"]).iter().any(|it| it["diverged"] == true);
    require!(
        says_idle || !has_diverged || continued != Continued::WithoutWrites || may_have_logged,
        Truth,
        "a choice for {name} that loses nothing looks like a loss: {recovery}"
    );
    Ok(())
}
