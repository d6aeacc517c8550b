//! The random steps of which the past, the lost future and the present consist.

use super::plan::{Part, shuffled};
use super::tracked::{Place, STRIPES, Tracked};
use super::{RECORDED, Rollback};
use crate::Error;
use crate::nbd::wire;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::layout::{LEAF_BYTES, Layout, MIB, MIB_BLOCKS, regions};
use crate::operate::scenario::Random;
use crate::operate::site::{NONE, Site, items, text};
use crate::operate::volume::{Volume, serial};
use crate::operate::world::TARGET;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;

/// Few names, so that volumes of both histories share them.
const NAMES: [&str; 4] = ["ash", "birch", "cedar", "elm"];
const REGIONS: Range<usize> = 2..4;
/// The histories differ in length, so that either log can be the longer one.
const WRITES: Range<u64> = 1..12;
const WRITE_BLOCKS: usize = 8;
const PAUSE_MS: Range<u64> = 0..1500;
const DAY_S: u64 = 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Write,
    Attach,
    Detach,
    Snapshot,
    DeleteSnapshot,
    Revert,
    Grow,
    /// Drops a replica, and sometimes builds a new one.
    Replace,
    Create,
    Clone,
    Trash,
    Undelete,
    Delete,
    BackUp,
    /// Begins or ends continuous protection.
    Protect,
    /// The running nodes lose power, and return one after the other.
    Reboot,
    AddDisk,
}

impl Step {
    /// A random selection of the steps with their weights. Each omitted kind lets the others meet more
    /// often, and lets their traces be the only sign of a rollback.
    pub(super) fn menu(random: &Random) -> Vec<(usize, Step)> {
        let optional = [
            (3, Step::Attach),
            (2, Step::Detach),
            (4, Step::Snapshot),
            (3, Step::DeleteSnapshot),
            (2, Step::Revert),
            (2, Step::Grow),
            (3, Step::Replace),
            (2, Step::Create),
            (5, Step::Clone),
            (2, Step::Trash),
            (3, Step::Undelete),
            (2, Step::Delete),
            (4, Step::BackUp),
            (2, Step::Protect),
            (2, Step::Reboot),
            (3, Step::AddDisk),
        ];
        optional.into_iter().filter(|_| !random.one_in(3)).chain([(10, Step::Write)]).collect()
    }

    pub(super) fn is_quiet(self) -> bool {
        use Step::{AddDisk, BackUp, Create, DeleteSnapshot, Snapshot, Write};
        matches!(self, Write | Snapshot | DeleteSnapshot | BackUp | Create | AddDisk)
    }
}

impl Rollback<'_> {
    pub(super) async fn take_steps(&mut self, menu: &[(usize, Step)], count: u64) -> Checked {
        for _ in 0..count {
            let step = self.random.weighted(menu);
            self.take(step, self.subject_of(step)).await?;
            tokio::time::sleep(Duration::from_millis(self.random.within(PAUSE_MS))).await;
        }
        Ok(())
    }

    /// A volume that `step` can be taken on.
    pub(super) fn subject_of(&self, step: Step) -> Option<usize> {
        let fits = |at: &usize| match (step, self.all[*at].now.place) {
            _ if self.all[*at].is_idle && !matches!(step, Step::Attach | Step::Detach) => false,
            (Step::Undelete, place) => place == Place::Trash,
            (Step::Delete, Place::Trash) => true,
            (_, place) => place == Place::Live,
        };
        self.random.pick(&Vec::from_iter((0..self.all.len()).filter(fits))).copied()
    }

    pub(super) async fn take(&mut self, step: Step, subject: Option<usize>) -> Checked {
        match (step, subject) {
            (Step::Create, _) => self.create().await,
            (Step::Reboot, _) => self.reboot().await,
            (Step::AddDisk, _) => self.add_disk().await,
            (Step::Clone, Some(at)) => self.make_clone(at).await,
            (_, Some(at)) => Box::pin(self.change(step, at)).await,
            (_, None) => Ok(()),
        }
    }

    fn free_name(&self) -> Option<&'static str> {
        let is_free = |name: &&str| {
            self.all.iter().all(|it| it.now.place != Place::Live || it.now.name != *name)
        };
        NAMES.into_iter().find(is_free)
    }

    async fn create(&mut self) -> Checked {
        let Some(name) = self.free_name() else { return Ok(()) };
        let size_bytes = Layout::Wide.size_bytes(REGIONS.start * MIB_BLOCKS);
        let (stripes, replicas) = (self.random.one_in(3).then_some(STRIPES), self.up.len());
        let volume = Volume::create_striped(self.site, name, size_bytes, replicas, stripes).await?;
        self.all.push(Tracked::new(volume, size_bytes, stripes.is_some()));
        for step in [Step::Attach, Step::Write] {
            Box::pin(self.change(step, self.all.len() - 1)).await?;
        }
        Ok(())
    }

    async fn reboot(&mut self) -> Checked {
        tokio::time::sleep(RECORDED).await;
        self.shut_down(self.up.clone(), false).await?;
        // An epoch that ends before its start is recorded hides that a volume was idle.
        self.all.iter_mut().for_each(|it| it.is_idle = false);
        self.start(&shuffled(self.random, self.up.clone())).await?;
        self.site.get("list_deleted_volumes", &[]).await.map(drop)
    }

    /// Only an image of the metadata leaves the node's list of disks as it is.
    async fn add_disk(&mut self) -> Checked {
        if self.plan.part != Part::Metadata || self.added_disk.is_some() {
            return Ok(());
        }
        let node = self.plan.restored[0];
        let path = self.site.injector.cluster.root().join(format!("added{}", serial()));
        std::fs::create_dir(&path).map_err(Error::io("create a disk"))?;
        let add = json!({"path": path});
        eventually(async || Ok(self.site.call_at(node, "add_disk", &[], add.clone()).await?))
            .await?;
        self.added_disk = Some(path);
        self.create().await
    }

    async fn change(&mut self, step: Step, at: usize) -> Checked {
        let (site, random, free_name) = (self.site, self.random, self.free_name());
        let users = Vec::from_iter(self.up.iter().copied().chain(self.compute_node));
        let Tracked { volume, now, .. } = &mut self.all[at];
        if now.place == Place::Live && step != Step::Attach {
            // No engine would carry out the step on a node that is down.
            let node = volume.show().await?["attached"]["node"].take();
            if !node.is_null() && users.iter().all(|it| node != site.node_name(*it)) {
                volume.detach().await?;
            }
        }
        let snapshot = random.pick(&Vec::from_iter(now.snapshots.keys().cloned())).cloned();
        match (step, snapshot) {
            (Step::Write, _) => write(volume, random).await?,
            (Step::Attach, _) => {
                let node = users[random.index(users.len())];
                volume.must("attach_volume", json!({"node": site.node_name(node)})).await?;
                volume.node.set(Some(node));
                volume.check().await?;
                tokio::time::sleep(RECORDED).await;
            }
            (Step::Detach, _) => volume.detach().await?,
            (Step::Snapshot, _) => {
                let name = format!("s{}", serial());
                volume.must("create_snapshot", json!({"name": name})).await?;
                now.snapshots.insert(name, volume.image());
            }
            (Step::DeleteSnapshot, Some(name)) => {
                site.remove("delete_snapshot", &[&format!("{}@{name}", volume.name)]).await?;
                now.snapshots.remove(&name);
            }
            (Step::Revert, Some(name)) => {
                volume.detach().await?;
                site.must("revert_snapshot", &[&format!("{}@{name}", volume.name)], NONE).await?;
                volume.changed(now.snapshots[&name].clone(), 0);
            }
            (Step::Grow, _) => {
                let adds_region = regions(now.size_bytes).count() + 1 < REGIONS.end;
                now.size_bytes += if adds_region { LEAF_BYTES } else { MIB };
                volume.must("resize_volume", json!({"size_bytes": now.size_bytes})).await?;
            }
            (Step::Replace, _) if site.nodes() > 1 => {
                replace(volume, self.up.len(), random).await?;
                now.has_lost_a_replica = true;
            }
            (Step::Trash, _) => {
                volume.detach().await?;
                volume.must("trash_volume", json!({"keep_s": DAY_S})).await?;
                now.place = Place::Trash;
            }
            (Step::Undelete, _) => {
                volume.name = free_name.map_or_else(|| format!("back{}", serial()), Into::into);
                site.must("undelete_volume", &[&volume.id], json!({"name": volume.name})).await?;
                (now.place, now.name) = (Place::Live, volume.name.clone());
                now.undeletes += 1;
            }
            (Step::Delete, _) => {
                delete(site, &volume.id, (now.place == Place::Live).then_some(&now.name)).await?;
                now.place = Place::Deleted;
            }
            (Step::BackUp, _) => self.bucket.back_up(volume, random).await?,
            (Step::Protect, _) => {
                now.is_protected ^= true;
                let (id, body) = match now.is_protected {
                    true => ("protect_volume", json!({"target": TARGET, "keep_s": DAY_S})),
                    false => ("unprotect_volume", NONE),
                };
                volume.must(id, body).await?;
            }
            _ => {}
        }
        let mut image = volume.image().to_vec();
        image.resize(regions(now.size_bytes).count() * MIB_BLOCKS, 0);
        now.image = image.into();
        volume.changed(now.image.clone(), 0);
        self.bucket.note_moment(volume).await;
        Ok(())
    }
}

/// Writes to one region, and so to one stripe, or to all.
pub(super) async fn write(volume: &Volume, random: &Random) -> Checked {
    let count = volume.image().len() / MIB_BLOCKS;
    let (first, stride) = (random.index(count), usize::from(!random.one_in(3)));
    for turn in 0..random.within(WRITES) as usize {
        let region = (first + turn * stride) % count;
        let block = region * MIB_BLOCKS + random.index(MIB_BLOCKS - WRITE_BLOCKS);
        volume.change(wire::CMD_WRITE, block..block + WRITE_BLOCKS).await?;
    }
    Ok(())
}

/// While a node is down, its replica is the one that goes.
async fn replace(volume: &Volume, nodes_up: usize, random: &Random) -> Checked {
    for count in [2].into_iter().chain((nodes_up > 2 && !random.one_in(3)).then_some(nodes_up)) {
        set_replicas(volume, count).await?;
    }
    Ok(())
}

/// Returns once each stripe has `count` replicas, all of which vote.
pub(super) async fn set_replicas(volume: &Volume, count: usize) -> Checked {
    volume.must("set_replicas", json!({"replicas": count})).await?;
    eventually(async || {
        let shown = volume.show().await?;
        let wanted = count * shown["stripes"].as_u64().unwrap_or(1) as usize;
        let replicas = items(&shown["replicas"]);
        let is_done = replicas.len() == wanted && replicas.iter().all(|it| it["voter"] == true);
        require!(is_done, Progress, "a volume does not get {count} replicas: {shown}");
        Ok(())
    })
    .await
}

/// The snapshots of the volume with this id. Those of its namesakes do not count.
pub(super) async fn snapshots_of(site: &Site, id: &str) -> Checked<Vec<Value>> {
    let all = site.get("list_snapshots", &[&format!("volume_id={id}")]).await?;
    Ok(items(&all["snapshots"]).to_vec())
}

/// Deletes a volume for good, with its snapshots. One in the trash has no `name`.
pub(super) async fn delete(site: &Site, id: &str, name: Option<&str>) -> Checked {
    if let Some(name) = name {
        site.remove("detach_volume", &[name]).await?;
        site.remove("delete_volume", &[name]).await?;
    } else {
        site.remove("purge_deleted_volume", &[id]).await?;
    }
    eventually(async || {
        let left = snapshots_of(site, id).await?;
        for snapshot in &left {
            site.call("delete_snapshot", &[text(&snapshot["id"])], NONE).await?;
        }
        require!(left.is_empty(), Progress, "a deleted snapshot stays: {}", left[0]);
        Ok(())
    })
    .await
}
