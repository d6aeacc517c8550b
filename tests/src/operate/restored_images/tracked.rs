//! A volume, and what its later history has changed besides its data.

use crate::nbd::wire;
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::layout::{Layout, MIB, MIB_BLOCKS};
use crate::operate::model::{History, Image};
use crate::operate::site::{NONE, Site, items, number, text};
use crate::operate::volume::{Volume, serial};
use crate::operate::world::{TARGET, World};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// In the wide layout, these regions lie in different stripes.
pub(super) const REGIONS: usize = 2;
/// The snapshot that the images have too.
pub(super) const OLD: &str = "old";

/// What has happened to a volume since the cluster continued from the images.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Continued {
    No,
    WithoutWrites,
    WithWrites,
    /// A request has failed, or a schedule runs.
    Unknown,
}

pub(super) struct Tracked {
    pub(super) volume: Volume,
    pub(super) is_striped: bool,
    pub(super) has_schedule: bool,
    /// The snapshots that are newer than the images.
    pub(super) snapshots: BTreeSet<String>,
    /// The contents of the snapshots that were requested and not deleted.
    contents: BTreeMap<String, Image>,
    size_bytes: usize,
    pub(super) continued: Continued,
}

impl Tracked {
    pub(super) async fn create(site: &Site, name: &str, stripes: Option<u64>) -> Checked<Tracked> {
        let size_bytes = Layout::Wide.size_bytes(REGIONS * MIB_BLOCKS);
        let volume = Volume::create_striped(site, name, size_bytes, 3, stripes).await?;
        Ok(Tracked {
            volume,
            is_striped: stripes.is_some(),
            has_schedule: false,
            snapshots: BTreeSet::new(),
            contents: BTreeMap::new(),
            size_bytes,
            continued: Continued::No,
        })
    }

    /// Writes to every stripe.
    pub(super) async fn overwrite(&self) -> Checked {
        for mib in 0..REGIONS {
            self.volume.change(wire::CMD_WRITE, mib * MIB_BLOCKS..(mib + 1) * MIB_BLOCKS).await?;
        }
        Ok(())
    }

    pub(super) async fn attach(&self, node: usize) -> Checked {
        self.volume
            .must("attach_volume", json!({"node": self.volume.site.node_name(node)}))
            .await?;
        self.volume.node.set(Some(node));
        Ok(())
    }

    pub(super) async fn schedule(&self, keep: u64) -> Checked {
        let schedule = json!({"name": "often", "interval_s": 10, "keep": keep});
        self.volume.must("set_schedule", schedule).await.map(drop)
    }

    pub(super) async fn take_snapshot(&mut self, name: &str) -> Checked {
        self.volume.must("create_snapshot", json!({"name": name})).await?;
        self.contents.insert(name.to_owned(), self.volume.image());
        Ok(())
    }

    pub(super) fn has_grown(&self) -> bool {
        self.size_bytes > Layout::Wide.size_bytes(REGIONS * MIB_BLOCKS)
    }

    fn path(&self, snapshot: &str) -> String {
        format!("{}@{snapshot}", self.volume.name)
    }

    /// Makes one change that the images' catalogue will not know.
    pub(super) async fn change(&mut self, world: &World<'_>) -> Checked {
        let has_old = self.contents.contains_key(OLD);
        match world.random.index(8) {
            0..3 => self.take_snapshot(&format!("s{}", serial())).await?,
            3 if has_old => {
                self.volume.site.remove("delete_snapshot", &[&self.path(OLD)]).await?;
                self.contents.remove(OLD);
            }
            4 if has_old => self.revert(OLD).await?,
            5 => {
                self.size_bytes += MIB;
                self.volume.must("resize_volume", json!({"size_bytes": self.size_bytes})).await?;
            }
            6 => self.back_up().await?,
            _ => {}
        }
        Ok(())
    }

    async fn revert(&self, snapshot: &str) -> Checked {
        self.volume.detach().await?;
        self.volume.site.must("revert_snapshot", &[&self.path(snapshot)], NONE).await?;
        self.volume.changed(self.contents[snapshot].clone(), 0);
        Ok(())
    }

    async fn back_up(&self) -> Checked {
        let (site, name) = (&self.volume.site, format!("b{}", serial()));
        let create = json!({"sources": [self.volume.name], "name": name});
        site.must("create_backup", &[TARGET], create).await?;
        site.wait_backed_up(&self.path(&name)).await
    }

    /// Checks that the volume has its later size and snapshots again, and can be backed up and reverted.
    pub(super) async fn audit(&self, world: &World<'_>) -> Checked {
        let Volume { site, name, id, .. } = &self.volume;
        self.volume.check().await?;
        eventually(async || {
            let (listed, shown) = (self.listed_snapshots().await?, self.volume.show().await?);
            let (lost, size_bytes) = (&self.snapshots - &listed, number(&shown["size_bytes"]));
            require!(lost.is_empty(), Progress, "the snapshots {lost:?} of {name} do not return");
            let is_stale = listed.contains(OLD) && !self.contents.contains_key(OLD);
            require!(!is_stale, Progress, "a deleted snapshot of {name} stays in the list");
            require!(
                size_bytes == self.size_bytes as u64,
                Progress,
                "{name} has {size_bytes} bytes"
            );
            Ok(())
        })
        .await?;
        if world.random.one_in(2) {
            self.volume.change(wire::CMD_WRITE, 0..1).await?;
            self.back_up().await?;
            let newest = world.download("export", id).await?.map_err(Failure::Bytes)?;
            History::of(self.volume.image()).check(&format!("the backup of {name}"), &newest)?;
            site.journal.count("backups compared");
        }
        if let Some(snapshot) = world.random.pick(&Vec::from_iter(self.contents.keys())) {
            self.revert(snapshot).await?;
            self.volume.check().await?;
        }
        Ok(())
    }

    pub(super) async fn listed_snapshots(&self) -> Checked<BTreeSet<String>> {
        let all = self.volume.site.get("list_snapshots", &[]).await?;
        let own = items(&all["snapshots"]).iter().filter(|it| it["volume"] == self.volume.name);
        Ok(own.map(|it| text(&it["name"]).to_owned()).collect())
    }
}
