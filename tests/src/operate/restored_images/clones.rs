//! Clones that are made in either history, and later rebuilt on disks that hold the other one.

use super::choice::{recover, report};
use super::plan::Loss;
use super::steps::{Step, set_replicas, write};
use super::tracked::STRIPES;
use super::{Rollback, SETTLE};
use crate::operate::failure::{Checked, require};
use crate::operate::site::NONE;
use crate::operate::volume::{Volume, serial};
use serde_json::json;

/// The part of a round in which a step is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Era {
    Past,
    Future,
    Present,
}

/// A clone that is written only when it is made, so that it has a single history itself.
pub(super) struct Cloned {
    volume: Volume,
    era: Era,
    /// Whether a disk that is not restored has a voter of each stripe.
    is_witnessed: bool,
}

impl Rollback<'_> {
    /// Clones a new snapshot. An earlier snapshot or clone gives the disks a map to share.
    pub(super) async fn make_clone(&mut self, at: usize) -> Checked {
        let (site, random) = (self.site, self.random);
        let earlier = self.all[at].now.snapshots.clone();
        for step in [Step::Write, Step::Snapshot] {
            Box::pin(self.take(step, Some(at))).await?;
        }
        let origin = &self.all[at].now;
        let mut taken = origin.snapshots.iter().filter(|it| !earlier.contains_key(it.0));
        let Some((snapshot, image)) = taken.next() else { return Ok(()) };
        let create = json!({
            "name": format!("clone{}", serial()), "size_bytes": origin.size_bytes,
            "replicas": 1 + random.index(self.up.len()),
            "source": {"snapshot": format!("{}@{snapshot}", origin.name)},
        });
        let volume = Volume::new(site, &site.must("create_volume", &[], create).await?);
        volume.changed(image.clone(), 0);
        write(&volume, random).await?;
        volume.detach().await?;
        let is_witnessed = self.plan.spares(&volume.show().await?);
        self.clones.push(Cloned { volume, era: self.era, is_witnessed });
        Ok(())
    }

    /// Rebuilds some clones on every node, and compares all their replicas with the model.
    pub(super) async fn judge_clones(&self) -> Checked {
        for clone in self.clones.iter().filter(|_| self.random.one_in(2)) {
            if !self.find_clone(clone).await? {
                continue;
            }
            let volume = &clone.volume;
            // Only an attachment lets one of two replicas continue without the other.
            volume.check().await?;
            for count in [1, self.plan.nodes] {
                set_replicas(volume, count).await?;
            }
            volume.audit().await?;
            volume.detach().await?;
            self.site.journal.count("clones compared after a rollback");
        }
        Ok(())
    }

    /// Adopts and recovers a clone as needed. Returns whether it has survived.
    async fn find_clone(&self, Cloned { volume, era, is_witnessed }: &Cloned) -> Checked<bool> {
        let is_lost = match era {
            Era::Past => false,
            Era::Future => !is_witnessed,
            Era::Present => self.loss != Loss::Both,
        };
        if is_lost {
            return Ok(false);
        }
        if self.site.inventory().await?.get(&volume.id).is_null() {
            let may_be_orphan = matches!(self.loss, Loss::Catalogue | Loss::Both);
            require!(*era == Era::Future && may_be_orphan, Truth, "{} is gone", volume.name);
            self.site.must("adopt_volume", &[&volume.id], NONE).await?;
            tokio::time::sleep(SETTLE).await;
        }
        for _ in 0..STRIPES {
            let recovery = report(volume).await?;
            if recovery["needed"] == true {
                require!(*era == Era::Future, Truth, "a clone has lost nothing, but {recovery}");
                recover(volume, &recovery["best"], &[]).await?;
            }
        }
        Ok(true)
    }
}
