//! Takes the steps of `docs/healing.md` for each volume, and compares the result with the model.

use super::plan::Loss;
use super::steps::{Step, delete, snapshots_of};
use super::tracked::{Choice, Place, State};
use super::{Rollback, SCHEDULE, SETTLE};
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::inventory::is_in_trash;
use crate::operate::model::History;
use crate::operate::site::{NONE, items, number, text};
use crate::operate::snapshots::Snapshot;
use crate::operate::volume::{Volume, serial};
use crate::operate::world::TARGET;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The label of a volume whose settings may be outdated.
const UNCONFIRMED: &str = "holdfast.io/recovered-ms";
/// The prefix of the snapshots that backups take for themselves.
const OF_BACKUPS: &str = "backup-";

impl Rollback<'_> {
    pub(super) async fn judge(&mut self, at: usize) -> Checked {
        self.site.journal.count("volumes judged after a rollback");
        if !self.find(at).await? {
            return Ok(());
        }
        let (tracked, has_witness) = (&self.all[at], !self.plan.witnesses().is_empty());
        let (Volume { site, name, .. }, lost) = (&tracked.volume, &tracked.lost);
        let has_no_replica = match self.loss {
            Loss::Catalogue => lost.place == Place::Deleted,
            Loss::Data => !has_witness && !tracked.imaged.exists(),
            Loss::Nothing | Loss::Both => false,
        };
        if has_no_replica {
            let shown = tracked.volume.show().await?;
            require!(shown["health"]["state"] != "healthy", Truth, "no disk has its data: {shown}");
            site.journal.count("volumes without replicas reported");
            return Ok(());
        }
        // A disk may have any part of a lost future in which the witnesses lost their replicas.
        if has_witness && lost.exists() && !tracked.is_witnessed {
            return Ok(());
        }
        let Some(choice) = self.choose(tracked).await? else { return Ok(()) };
        let must_stop = self.is_future_recorded
            && (tracked.imaged.place, lost.place) == (Place::Live, Place::Live)
            && !tracked.starts_by_itself
            && lost.has_other_data(&tracked.imaged, None);
        require!(!must_stop || choice != Choice::None, Truth, "{name} has lost writes in silence");
        let expected = tracked.expected(self.loss, &choice);
        let mut state = expected.map_err(|it| Failure::Truth(format!("{name} {it}")))?.clone();
        if let Choice::Returning(mixed) = &choice
            && !mixed.is_empty()
        {
            let mix = History::of(tracked.mix(mixed));
            return tracked.volume.read(&format!("the mix of {name}"), &mix).await.map(drop);
        }
        let what = format!("{name} after the choice {choice:?}");
        state.image = tracked.volume.read(&what, &History::of(state.image)).await?;
        let shown = self.wait_for_state(at, &state).await?;
        state.name.clone_from(name);
        state.size_bytes = number(&shown["size_bytes"]) as usize;
        self.all[at].enter(state);
        self.use_again(at).await
    }

    /// Adopts or undeletes a volume as needed. Returns whether it is live afterwards.
    async fn find(&mut self, at: usize) -> Checked<bool> {
        let (site, tracked) = (self.site, &mut self.all[at]);
        let (id, now, lost) = (&tracked.volume.id, &tracked.now, &tracked.lost);
        let mut listed = site.inventory().await?.get(id).clone();
        let was_purged = now.place == Place::Deleted && lost.undeletes <= now.undeletes;
        let is_orphan = listed.is_null()
            && tracked.is_witnessed
            && !was_purged
            && (self.loss == Loss::Catalogue || self.loss == Loss::Both && !now.exists());
        if is_orphan {
            eventually(async || {
                let status = site.call("status", &[], NONE).await?["conditions"].take();
                let mut orphans = items(&status).iter().filter(|it| it["cause"] == "orphans");
                let is_named = orphans.any(|it| text(&it["summary"]).contains(&lost.name));
                require!(is_named, Progress, "no condition names {} ({id}): {status}", lost.name);
                Ok(())
            })
            .await?;
            site.must("adopt_volume", &[id], NONE).await?;
            site.journal.count("volumes adopted");
            tokio::time::sleep(SETTLE).await;
            listed = site.inventory().await?.get(id).clone();
        }
        let place = match listed.is_null() {
            true => Place::Deleted,
            false if is_in_trash(&listed) => Place::Trash,
            false => Place::Live,
        };
        let is_right = match self.loss {
            _ if is_orphan => place == lost.place,
            Loss::Catalogue if !lost.exists() => true,
            _ if !now.exists() => listed.is_null(),
            _ => place == now.place,
        };
        require!(
            is_right,
            Truth,
            "{id} was {:?} and is {:?}, but: {listed}",
            lost.place,
            now.place
        );
        tracked.volume.name = text(&listed["name"]).to_owned();
        if place == Place::Trash {
            tracked.volume.name = format!("back{}", serial());
            site.must("undelete_volume", &[id], json!({"name": tracked.volume.name})).await?;
        }
        tracked.volume.node.set(None);
        Ok(place != Place::Deleted)
    }

    /// Waits until the catalogue has the size and the snapshots of `state`.
    async fn wait_for_state(&self, at: usize, state: &State) -> Checked<Value> {
        let (site, tracked) = (self.site, &self.all[at]);
        let Volume { name, id, .. } = &tracked.volume;
        let (snapshots, shown) = eventually(async || {
            let (snapshots, shown) = (snapshots_of(site, id).await?, tracked.volume.show().await?);
            let names =
                BTreeSet::from_iter(snapshots.iter().map(|it| text(&it["name"]).to_owned()));
            let is_requested =
                |it: &&String| !it.starts_with(OF_BACKUPS) && !it.starts_with(SCHEDULE);
            let listed = Vec::from_iter(names.iter().filter(is_requested));
            let wanted = Vec::from_iter(state.snapshots.keys());
            require!(
                listed == wanted,
                Progress,
                "{name} has the snapshots {listed:?}, not {wanted:?}"
            );
            let expired = &state.scheduled - &names;
            require!(expired.is_empty(), Progress, "{name} has lost the snapshots {expired:?}");
            let sizes = state.size_bytes..=tracked.lost.size_bytes.max(tracked.now.size_bytes);
            let size_bytes = number(&shown["size_bytes"]) as usize;
            require!(sizes.contains(&size_bytes), Progress, "{name} has {size_bytes} bytes");
            Ok((snapshots, shown))
        })
        .await?;
        let has_new_snapshot = !state.scheduled.is_empty()
            || state.snapshots.keys().any(|it| !tracked.imaged.snapshots.contains_key(it));
        let is_marked = !shown["labels"][UNCONFIRMED].is_null();
        let must_be_marked = self.loss == Loss::Catalogue && has_new_snapshot;
        require!(is_marked || !must_be_marked, Truth, "old settings count as confirmed: {shown}");
        require!(!is_marked || self.loss != Loss::Nothing, Truth, "no setting was lost: {shown}");
        for status in &snapshots {
            if let Some(image) = state.snapshots.get(text(&status["name"])) {
                Snapshot::new(site, status, History::of(image.clone())).check().await?;
            }
        }
        Ok(shown)
    }

    /// The volume must heal, and take further steps. Its name must choose its own backup.
    async fn use_again(&mut self, at: usize) -> Checked {
        let (site, volume) = (self.site, &self.all[at].volume);
        let is_whole = eventually(async || {
            let shown = volume.show().await?;
            // A missing replica waits for `--replace-after`.
            let lacks_one = items(&shown["replicas"]).iter().any(|it| it["state"] == "lost");
            let is_healthy = shown["health"]["state"] == "healthy";
            require!(is_healthy || lacks_one, Progress, "a volume does not recover: {shown}");
            Ok(is_healthy)
        });
        if is_whole.await? {
            volume.audit().await?;
        }
        if self.random.one_in(2) {
            self.take(Step::BackUp, Some(at)).await?;
            let Volume { name, .. } = &self.all[at].volume;
            let request = json!({"source": name, "name": format!("copy{}", serial())});
            let copy = Volume::new(site, &site.must("restore_volume", &[TARGET], request).await?);
            let own = History::of(self.all[at].now.image.clone());
            copy.read(&format!("the restore of {name}"), &own).await?;
            delete(site, &copy.id, Some(&copy.name)).await?;
        }
        self.take(Step::Revert, Some(at)).await?;
        self.all[at].volume.check().await
    }

    /// Deletes everything, which must empty the disks. Only a catalogue that has lost changes leaves orphans.
    pub(super) async fn delete_all(&self) -> Checked {
        let (site, may_adopt) = (self.site, matches!(self.loss, Loss::Catalogue | Loss::Both));
        eventually(async || {
            for orphan in items(&site.call("list_strays", &[], NONE).await?) {
                require!(may_adopt, Progress, "deleted replicas stay: {orphan}");
                site.call("adopt_volume", &[text(&orphan["id"])], NONE).await?;
            }
            for (id, volume) in &site.inventory().await?.0 {
                delete(site, id, volume["name"].as_str().filter(|_| !is_in_trash(volume))).await?;
            }
            for snapshot in items(&site.call("list_snapshots", &[], NONE).await?["snapshots"]) {
                site.call("delete_snapshot", &[text(&snapshot["id"])], NONE).await?;
            }
            // An unconfirmed volume may have unknown snapshots, and goes with its second deletion.
            for volume in items(&site.call("status", &[], NONE).await?["volumes"]) {
                let id = text(&volume["id"]);
                let answer = site.call("delete_volume", &[id], NONE).await;
                if answer.is_err_and(|it| it.is("deleting")) {
                    super::choice::recover_any(site, id).await?;
                }
            }
            let disks = site.call("list_disks", &[], NONE).await?;
            let is_empty = |it: &Value| it["replicas"] == 0 && it["failure"].is_null();
            require!(items(&disks).iter().all(is_empty), Progress, "replicas stay: {disks}");
            let count = site.nodes() + usize::from(self.added_disk.is_some());
            require!(items(&disks).len() == count, Progress, "a disk is missing: {disks}");
            Ok(())
        })
        .await?;
        site.journal.count("disks emptied after a rollback");
        Ok(())
    }
}
