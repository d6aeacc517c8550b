//! A volume of a random kind, which is attached, detached or deleted when a drive is damaged.

use crate::nbd::wire;
use crate::operate::failure::Checked;
use crate::operate::layout::{Layout, MIB, MIB_BLOCKS};
use crate::operate::model::History;
use crate::operate::scenario::Random;
use crate::operate::site::Site;
use crate::operate::snapshots::Snapshot;
use crate::operate::volume::{Volume, serial};
use serde_json::{Value, json};

const WRITE_BLOCKS: usize = 16;
const TRASH_S: u64 = 24 * 3600;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Life {
    Live,
    InTrash,
    /// The volume is deleted, and its snapshot keeps its replicas.
    Retained,
}

pub(super) struct Subject {
    pub(super) volume: Volume,
    pub(super) snapshot: Option<Snapshot>,
    life: Life,
}

impl Subject {
    pub(super) async fn create(
        site: &Site,
        random: &Random,
        replicas_max: usize,
    ) -> Checked<Subject> {
        let replicas = 1 + random.index(replicas_max);
        let stripes = random.weighted(&[(3, None), (2, Some(2)), (1, Some(3))]);
        // In the wide layout, two regions lie in different stripes.
        let size_bytes = stripes.map_or(MIB, |_| Layout::Wide.size_bytes(2 * MIB_BLOCKS));
        let name = format!("v{}", serial());
        let volume = Volume::create_striped(site, &name, size_bytes, replicas, stripes).await?;
        if random.one_in(4) {
            let minimum = 1 + random.index(replicas);
            volume
                .must("set_replicas", json!({"replicas": replicas, "min_replicas": minimum}))
                .await?;
        }
        Ok(Subject { volume, snapshot: None, life: Life::Live })
    }

    pub(super) async fn clone_of(snapshot: &Snapshot) -> Checked<Subject> {
        let (site, image) = (&snapshot.site, snapshot.expected.newest());
        let size_bytes = site.get("show_snapshot", &[&snapshot.name]).await?["size_bytes"].take();
        let (name, source) = (format!("v{}", serial()), json!({"snapshot": snapshot.name}));
        let create = json!({"name": name, "size_bytes": size_bytes, "source": source});
        let volume = Volume::new(site, &site.must("create_volume", &[], create).await?);
        volume.changed(image, 0);
        Ok(Subject { volume, snapshot: None, life: Life::Live })
    }

    pub(super) fn is_live(&self) -> bool {
        self.life == Life::Live
    }

    /// What commands call the volume.
    pub(super) fn handle(&self) -> &str {
        if self.is_live() { &self.volume.name } else { &self.volume.id }
    }

    pub(super) async fn show(&self) -> Checked<Value> {
        self.volume.site.get("show_volume", &[self.handle()]).await
    }

    /// Writes to each region.
    pub(super) async fn write(&self, random: &Random) -> Checked {
        for region in (0..self.volume.image().len()).step_by(MIB_BLOCKS) {
            let first = region + random.index(MIB_BLOCKS - WRITE_BLOCKS);
            self.volume.change(wire::CMD_WRITE, first..first + WRITE_BLOCKS).await?;
        }
        Ok(())
    }

    /// Leaves the same new data on all replicas, so that a recovery from any of them loses nothing.
    pub(super) async fn prepare(&mut self, random: &Random) -> Checked {
        let (volume, site) = (&self.volume, &self.volume.site);
        volume.node.set(None);
        site.turn.set(random.index(site.nodes()));
        self.write(random).await?;
        if self.snapshot.is_none() && random.one_in(2) {
            let status = volume.must("create_snapshot", json!({"name": "before"})).await?;
            self.snapshot = Some(Snapshot::new(site, &status, History::of(volume.image())));
            self.write(random).await?;
        }
        volume.audit().await?;
        let retained = usize::from(self.snapshot.is_some());
        self.life =
            random.weighted(&[(5, Life::Live), (1, Life::InTrash), (retained, Life::Retained)]);
        if !self.is_live() || random.one_in(2) {
            volume.detach().await?;
        }
        match self.life {
            Life::Live => Ok(()),
            Life::InTrash => {
                volume.must("trash_volume", json!({"keep_s": TRASH_S})).await.map(drop)
            }
            Life::Retained => site.remove("delete_volume", &[&volume.name]).await,
        }
    }

    /// Compares all that can be read with the model. A volume in the trash is undeleted for that.
    pub(super) async fn audit(&mut self) -> Checked {
        if self.life == Life::InTrash {
            self.volume.site.must("undelete_volume", &[&self.volume.id], json!({})).await?;
            self.life = Life::Live;
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.check().await?;
        }
        if self.is_live() { self.volume.audit().await } else { Ok(()) }
    }

    /// Deletes the volume and its snapshot for good, which must not need any of its replicas.
    pub(super) async fn delete(self) -> Checked {
        let Volume { site, name, id, .. } = &self.volume;
        match self.life {
            Life::Live => {
                self.volume.detach().await?;
                site.remove("delete_volume", &[name]).await?;
            }
            Life::InTrash => site.remove("purge_deleted_volume", &[id]).await?,
            Life::Retained => {}
        }
        match &self.snapshot {
            Some(snapshot) => site.remove("delete_snapshot", &[&snapshot.name]).await,
            None => Ok(()),
        }
    }
}
