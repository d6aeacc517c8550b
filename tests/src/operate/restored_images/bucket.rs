//! What both histories have stored in the bucket, which no rollback may change.

use crate::nbd::wire;
use crate::operate::backups::spans;
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::model::{History, Image, now_ms, time};
use crate::operate::scenario::Random;
use crate::operate::site::{Site, items};
use crate::operate::volume::{Volume, serial};
use crate::operate::world::{TARGET, World};
use serde_json::json;
use std::time::Duration;

/// No write is sent within this time of a moment.
const MARGIN: Duration = Duration::from_millis(5);

/// The state of a volume between two steps.
struct Moment {
    id: String,
    at_ms: u64,
    image: Image,
    /// Whether the target has listed it as restorable.
    is_offered: bool,
}

pub(super) struct Bucket<'a> {
    world: &'a World<'a>,
    /// Each backup as `ID@NAME`.
    backups: Vec<(String, Image)>,
    moments: Vec<Moment>,
}

impl<'a> Bucket<'a> {
    pub(super) fn new(world: &'a World<'a>) -> Self {
        Bucket { world, backups: Vec::new(), moments: Vec::new() }
    }

    /// Makes a backup, which must then be the newest stored state. It follows a write, because a lost
    /// state with as many records may count as newer.
    pub(super) async fn back_up(&mut self, volume: &Volume, random: &Random) -> Checked {
        let (site, name) = (&volume.site, format!("b{}", serial()));
        volume.change(wire::CMD_WRITE, 0..1).await?;
        let create = json!({"sources": [volume.name], "name": name, "full": random.one_in(6)});
        site.must("create_backup", &[TARGET], create).await?;
        site.wait_backed_up(&format!("{}@{name}", volume.name)).await?;
        self.backups.push((format!("{}@{name}", volume.id), volume.image()));
        self.compare(&volume.id, &volume.image(), "newest stored states compared").await
    }

    pub(super) async fn note_moment(&mut self, volume: &Volume) {
        tokio::time::sleep(MARGIN).await;
        let (id, image) = (volume.id.clone(), volume.image());
        self.moments.push(Moment { id, at_ms: now_ms(), image, is_offered: false });
        tokio::time::sleep(MARGIN).await;
    }

    /// Notes the moments that are restorable. Those that were must still be.
    pub(super) async fn note_offers(&mut self, site: &Site) -> Checked {
        let all = site.get("list_stored_volumes", &[TARGET]).await?;
        for Moment { id, at_ms, is_offered, .. } in &mut self.moments {
            let own = items(&all).iter().filter(|it| it["id"] == *id);
            let is_listed = own.flat_map(spans).any(|it| it.contains(at_ms));
            let at = time(*at_ms);
            require!(is_listed || !*is_offered, Truth, "{id} has lost the time {at}: {all}");
            *is_offered = is_listed;
        }
        Ok(())
    }

    /// Collects the garbage, and compares every backup and every restorable state.
    pub(super) async fn audit(&mut self, site: &Site) -> Checked {
        site.must("collect_garbage", &[TARGET], json!({"grace_s": 0})).await?;
        self.note_offers(site).await?;
        for (backup, image) in &self.backups {
            self.compare(backup, image, "backups compared").await?;
        }
        for Moment { id, at_ms, image, .. } in self.moments.iter().filter(|it| it.is_offered) {
            self.compare(&format!("{id} --at {}", time(*at_ms)), image, "times compared").await?;
        }
        Ok(())
    }

    async fn compare(&self, source: &str, image: &Image, check: &'static str) -> Checked {
        let found = self.world.download("export", source).await?;
        let found =
            found.map_err(|it| Failure::Truth(format!("{source} is not restorable: {it}")))?;
        self.world.journal.count(check);
        History::of(image.clone()).check(&format!("the export of {source}"), &found)
    }
}
