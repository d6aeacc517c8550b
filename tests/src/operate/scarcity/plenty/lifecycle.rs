//! Creates, changes, deletes and undeletes volumes.

use super::model::{Held, State};
use super::settings::{BLOCK_BYTES, GROUP, LOCK, RESERVE, STRIPES, Settings, TAGS};
use super::{NODES, Plenty, TRASH_S, rest};
use crate::operate::failure::{Checked, require};
use crate::operate::layout::MIB;
use crate::operate::model::{self, Image};
use crate::operate::site::{NONE, items, number, text};
use crate::operate::volume::{Volume, serial};
use serde_json::{Value, json};
use std::ops::Range;

/// The larger volumes have data in three stripes.
const SIZE_MIB: Range<u64> = 1..16;
const SIZE_MAX_BYTES: usize = 20 * MIB;
/// The most namesakes in the trash that a refusal lists.
const LISTED_MAX: usize = 5;

/// The contents of a volume that has grown to `size_bytes`.
pub(super) fn grown(image: &Image, size_bytes: usize) -> Image {
    let mut blocks = image.to_vec();
    blocks.resize(size_bytes / model::BLOCK_BYTES, 0);
    blocks.into()
}

impl Plenty<'_> {
    /// Adds the volume of the response `created` to the model.
    pub(super) fn admit(&mut self, created: &Value, settings: Settings, image: Image) -> &mut Held {
        let (volume, at) = (Volume::new(self.site, created), self.model.held.len());
        volume.changed(image, 0);
        let (snapshot, is_shared, former_names) = Default::default();
        let state = State::Live;
        self.model.held.push(Held { volume, state, settings, snapshot, is_shared, former_names });
        &mut self.model.held[at]
    }

    /// Mostly the first free name, so that it has many holders.
    pub(super) fn free_name(&self) -> Option<&'static str> {
        let free = self.model.free_names();
        if self.random.one_in(3) { self.random.pick(&free) } else { free.first() }.copied()
    }

    /// A size from `size_bytes` on.
    pub(super) fn larger(&self, size_bytes: usize) -> usize {
        SIZE_MAX_BYTES.min(size_bytes + self.random.index(6) * MIB)
    }

    /// Requires a refusal that blames the tags only if the volume has some.
    pub(super) async fn refused_for_nodes(
        &self,
        (id, args, body): (&'static str, &[&str], &Value),
        settings: &Settings,
    ) -> Checked {
        let why = self.refused(id, args, body).await?;
        require!(why.contains("tag") == settings.has(TAGS), Truth, "{body} is refused with: {why}");
        Ok(())
    }

    /// The volume avoids a node that is down if it can, and otherwise says that it waits for it.
    pub(super) async fn create(&mut self) -> Checked {
        let (site, random, down) = (self.site, self.random, self.model.down.as_deref());
        let Some(name) = self.free_name() else { return Ok(()) };
        let settings = Settings::default().draw_patch(random, &[]);
        let size_bytes = random.within(SIZE_MIB) as usize * MIB;
        let body = settings.added_to(json!({"name": name, "size_bytes": size_bytes}));
        if !self.model.fits(&settings, |_| false) {
            return self.refused_for_nodes(("create_volume", &[], &body), &settings).await;
        } else if !self.model.can_start(&settings) {
            return Ok(());
        }
        let twin = async {
            if down.is_none() && random.one_in(3) {
                let request = ("create_volume", &[][..], &body);
                let answer = self.decide_at(random.index(NODES), request).await?;
                require!(answer.is_ok(), Truth, "one of two equal creations fails: {answer:?}");
            }
            Ok(())
        };
        let (created, ()) = tokio::try_join!(self.idempotent("create_volume", &[], &body), twin)?;
        let layout = &created["volume"];
        let minds = |node| match self.model.fits(&settings, |it| self.model.is_down(it)) {
            true => !rest::nodes(layout).contains(node),
            false => text(&created["notice"]).contains(node),
        };
        require!(down.is_none_or(minds), Truth, "{down:?} is down, but: {created}");
        let is_gathered = settings.has(GROUP) || rest::is_on_few_nodes(layout);
        require!(is_gathered, Truth, "a new volume has a needless node: {layout}");
        // A full shard may give up any of its replicas, and so also the new one.
        let preview = json!({"volume": name, "preview": true});
        let plan = self.accepted("rebalance", &[], &preview).await?;
        // A creation ranks disks by their provisioned space, and a reservation changes their usage.
        let is_by_usage =
            |it: &Value| settings.has(RESERVE) && text(&it["why"]).contains("less full");
        let is_left_alone = items(&plan["moves"])
            .iter()
            .all(|it| it["from_disk"] == it["to_disk"] || is_by_usage(it));
        require!(is_left_alone || settings.has(GROUP), Truth, "{layout} must move at once: {plan}");
        site.journal.count("new layouts left alone");
        let volume = &self.admit(&created, settings, grown(&Image::default(), size_bytes)).volume;
        volume.write(random).await?;
        volume.write(random).await
    }

    pub(super) async fn write(&self, at: usize) -> Checked {
        let volume = &self.model.held[at].volume;
        if self.random.one_in(2) {
            volume.detach().await?;
        }
        volume.write(self.random).await
    }

    /// A dry run has the outcome of the change, and changes nothing.
    pub(super) async fn change(&mut self, at: usize) -> Checked {
        let Held { volume: Volume { name, .. }, settings, .. } = &self.model.held[at];
        let patch = settings.draw_patch(self.random, &[STRIPES, BLOCK_BYTES]);
        let after = settings.with(&patch);
        let rehearsal = patch.added_to(json!({"dry_run": true}));
        if !self.model.fits(&after, |_| false) {
            self.refused_for_nodes(("change_settings", &[name], &rehearsal), &after).await?;
            let body = patch.added_to(json!({}));
            return self.refused_for_nodes(("change_settings", &[name], &body), &after).await;
        }
        let answer = self.accepted("change_settings", &[name], &rehearsal).await?;
        let changed = settings.difference(&answer["volume"], false);
        require!(changed.is_none(), Truth, "after the dry run {rehearsal}, {changed:?}");
        self.apply(at, &patch).await
    }

    pub(super) async fn apply(&mut self, at: usize, patch: &Settings) -> Checked {
        let name = &self.model.held[at].volume.name;
        self.idempotent("change_settings", &[name], &patch.added_to(json!({}))).await?;
        self.model.held[at].settings = self.model.held[at].settings.with(patch);
        Ok(())
    }

    pub(super) async fn resize(&self, at: usize) -> Checked {
        let held @ Held { volume, .. } = &self.model.held[at];
        let size_bytes = self.larger(held.size_bytes());
        let size = |bytes| json!({"size_bytes": bytes});
        self.idempotent("resize_volume", &[&volume.name], &size(size_bytes)).await?;
        self.refused("resize_volume", &[&volume.name], &size(size_bytes - model::BLOCK_BYTES))
            .await?;
        volume.changed(grown(&volume.image(), size_bytes), 0);
        volume.check().await
    }

    /// A volume keeps one snapshot.
    pub(super) async fn snapshot(&mut self, at: usize) -> Checked {
        self.delete_snapshot(at).await?;
        let (volume, name) = (&self.model.held[at].volume, format!("s{}", serial()));
        volume.must("create_snapshot", json!({"name": name})).await?;
        self.model.held[at].snapshot = Some((name, volume.image()));
        Ok(())
    }

    async fn delete_snapshot(&mut self, at: usize) -> Checked {
        let Some((name, _)) = self.model.held[at].snapshot.take() else { return Ok(()) };
        let snapshot = format!("{}@{name}", self.model.held[at].volume.name);
        self.accepted("delete_snapshot", &[&snapshot], &NONE).await.map(drop)
    }

    pub(super) async fn revert(&self, at: usize) -> Checked {
        let held @ Held { volume, snapshot, .. } = &self.model.held[at];
        let Some((name, image)) = snapshot else { return Ok(()) };
        volume.detach().await?;
        self.accepted("revert_snapshot", &[&format!("{}@{name}", volume.name)], &NONE).await?;
        volume.changed(grown(image, held.size_bytes()), 0);
        volume.check().await
    }

    pub(super) async fn delete(&mut self, at: usize) -> Checked {
        let name = self.model.held[at].volume.name.clone();
        let (id, body) = match self.random.one_in(2) {
            true => ("delete_volume", NONE),
            false => ("trash_volume", json!({})),
        };
        self.model.held[at].volume.detach().await?;
        if self.model.held[at].settings.has(LOCK) {
            self.refused(id, &[&name], &body).await?;
            self.apply(at, &Settings::of([(LOCK, false.into())])).await?;
        }
        self.wait_stored(at).await?;
        let only = format!("if_id={}", self.model.held[at].volume.id);
        self.idempotent(id, &[&name, &only], &body).await?;
        self.model.held[at].state = State::Trash;
        let (held, trash) =
            (&self.model.held[at], self.site.get("list_deleted_volumes", &[]).await?);
        let is_listed = items(&trash).last().is_some_and(|it| {
            it["id"] == held.volume.id
                && it["name"] == name
                && it["size_bytes"] == held.size_bytes()
                && it["replicas"].as_u64() >= Some(held.settings.replicas())
                && it["expires_ms"] == number(&it["deleted_ms"]) + 1000 * TRASH_S
        });
        require!(is_listed, Truth, "{name} is not the newest volume in {trash}");
        self.look_up(&name).await
    }

    /// A name selects a volume in the trash only if it has no namesake there.
    pub(super) async fn undelete(&mut self, at: usize) -> Checked {
        let Volume { name, id, .. } = &self.model.held[at].volume;
        let Some(new) = self.random.pick(&self.model.free_names()).copied() else { return Ok(()) };
        let (old, body) = (name.clone(), json!({"name": new}));
        if self.model.named(name).is_some() {
            self.refused("undelete_volume", &[id], &json!({})).await?;
        }
        let trash = self.model.all(State::Trash).into_iter().map(|it| &self.model.held[it].volume);
        let namesakes = Vec::from_iter(trash.filter(|it| it.name == old));
        let back = if namesakes.len() == 1 {
            self.accepted("undelete_volume", &[name], &body).await?
        } else {
            self.refused("purge_deleted_volume", &[name], &NONE).await?;
            let why = self.refused("undelete_volume", &[name], &body).await?;
            let listed = namesakes.iter().filter(|it| why.contains(&it.id)).count();
            require!(listed == namesakes.len().min(LISTED_MAX), Truth, "ids are missing in: {why}");
            self.idempotent("undelete_volume", &[id], &body).await?
        };
        require!(text(&back["volume"]["id"]) == id, Truth, "{id} has returned as {back}");
        let held = &mut self.model.held[at];
        held.former_names.extend((old != new).then(|| (old.clone(), self.model.backups.len())));
        (held.state, held.volume.name) = (State::Live, new.to_owned());
        self.look_up(new).await?;
        self.look_up(&old).await?;
        self.model.held[at].volume.check().await
    }

    pub(super) async fn purge(&mut self, at: usize) -> Checked {
        self.accepted("purge_deleted_volume", &[&self.model.held[at].volume.id], &NONE).await?;
        self.model.held[at].state = State::Purged;
        self.delete_snapshot(at).await
    }
}
