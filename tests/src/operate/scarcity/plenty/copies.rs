//! Clones, backs up and restores volumes, whose settings and names must follow the manual.

use super::Plenty;
use super::lifecycle::grown;
use super::model::{Backup, Held, State};
use super::settings::{BLOCK_BYTES, Heirs, TAGS};
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::model;
use crate::operate::site::{NONE, items};
use crate::operate::world::TARGET;
use serde_json::json;

/// Namesakes thus have backups of the same name.
const BACKUP_NAMES: [&str; 2] = ["v1", "v2"];

impl Plenty<'_> {
    pub(super) async fn clone_volume(&mut self, at: usize) -> Checked {
        let Some(name) = self.free_name() else { return Ok(()) };
        let Held { volume, settings, snapshot, .. } = &self.model.held[at];
        let (source, image) = match snapshot.as_ref().filter(|_| !self.random.one_in(4)) {
            Some((it, image)) => {
                (json!({"snapshot": format!("{}@{it}", volume.name)}), image.clone())
            }
            None => (json!({"volume": volume.name}), volume.image()),
        };
        let inherited = settings.inherited_by(&[Heirs::All]);
        let mut patch = inherited.draw_patch(self.random, &[BLOCK_BYTES]);
        // An empty list asks for the source's tags.
        patch.0.retain(|key, value| *key != TAGS || *value != json!([]));
        let (settings, source_bytes) = (inherited.with(&patch), image.len() * model::BLOCK_BYTES);
        let size_bytes = self.larger(source_bytes);
        let asked_bytes = if size_bytes == source_bytes { 0 } else { size_bytes };
        let body =
            patch.added_to(json!({"name": name, "size_bytes": asked_bytes, "source": source}));
        if !self.model.fits(&settings, |_| false) {
            return self.refused_for_nodes(("create_volume", &[], &body), &settings).await;
        } else if !self.model.can_start(&settings) {
            return Ok(());
        }
        let created = match source["volume"].is_null() {
            true => self.idempotent("create_volume", &[], &body).await?,
            false => self.accepted("create_volume", &[], &body).await?,
        };
        self.site.journal.count(match settings.stripes() == inherited.stripes() {
            true => "clones with the same stripes",
            false => "clones with other stripes",
        });
        let random = self.random;
        volume.write(random).await?;
        self.model.held[at].is_shared = true;
        let clone = self.admit(&created, settings, grown(&image, size_bytes));
        clone.is_shared = true;
        clone.volume.write(random).await?;
        clone.volume.check().await
    }

    pub(super) async fn back_up(&mut self, at: usize) -> Checked {
        let backups = &self.model.backups;
        let is_free = |name: &&str| !backups.iter().any(|it| it.source == at && it.name == *name);
        let Some(name) = BACKUP_NAMES.into_iter().find(is_free) else { return Ok(()) };
        let volume = &self.model.held[at].volume;
        let create = json!({"sources": [volume.name], "name": name});
        self.accepted("create_backup", &[TARGET], &create).await?;
        self.site.wait_backed_up(&format!("{}@{name}", volume.id)).await?;
        let (taken_as, image) = (volume.name.clone(), volume.image());
        self.model.backups.push(Backup { source: at, name, taken_as: taken_as.clone(), image });
        self.look_up(&taken_as).await
    }

    /// Waits until the target has the name and the settings of a volume with backups.
    pub(super) async fn wait_stored(&self, at: usize) -> Checked {
        let Held { volume, settings, state, .. } = &self.model.held[at];
        if self.model.first_backup(at).is_none() {
            return Ok(());
        }
        let only = format!("volume={}", volume.id);
        eventually(async || {
            let all = self.site.call("list_stored_volumes", &[TARGET, &only], NONE).await?;
            let stored = items(&all).first().unwrap_or(&all);
            let wrong = settings.difference(&stored["settings"], true);
            let local = (*state == State::Live).then_some(&*volume.name);
            let is_named = stored["settings"]["name"] == volume.name
                && stored["local_volume"].as_str() == local;
            let name = &volume.name;
            require!(is_named && wrong.is_none(), Progress, "{name}: {wrong:?} in {stored}");
            Ok(())
        })
        .await?;
        self.site.journal.count("stored settings compared");
        Ok(())
    }

    /// Asks which volume a restore of each backup of the name `volume` would choose.
    pub(super) async fn look_up(&self, volume: &str) -> Checked {
        for name in BACKUP_NAMES {
            let body = json!({"source": volume, "backup": name, "name": "probe"});
            let request = ("preview_restore", &[TARGET][..], &body);
            let answer = self.decide_at(self.site.node(), request).await?;
            let source = answer.as_ref().ok().map(|it| &it["source"]);
            let chosen = self.model.held.iter().position(|it| Some(&json!(it.volume.id)) == source);
            if let Some(wrong) = self.model.judge_choice((volume, name), chosen) {
                return Err(Failure::Truth(format!("{volume}@{name}: {wrong}, but: {answer:?}")));
            }
            if answer.is_err_and(|it| it.status == 409) {
                self.site.journal.count("ambiguous backups refused");
            }
        }
        Ok(())
    }

    /// Restores the last backup of `focus`, or any.
    pub(super) async fn restore(&mut self, focus: Option<usize>) -> Checked {
        let (random, backups) = (self.random, &self.model.backups);
        let backup = backups.iter().rfind(|it| Some(it.source) == focus).or(random.pick(backups));
        let Some((backup, other)) = backup.zip(self.free_name()) else { return Ok(()) };
        self.wait_stored(backup.source).await?;
        let Held { volume: source, settings, .. } = &self.model.held[backup.source];
        let is_free = self.model.named(&source.name).is_none();
        let name = if is_free && !random.one_in(4) { &source.name } else { other };
        let with_labels = random.one_in(2);
        let mut heirs = vec![Heirs::All, Heirs::Restores];
        heirs.extend((name == source.name).then_some(Heirs::Replacements));
        heirs.extend(with_labels.then_some(Heirs::Labelled));
        let inherited = settings.inherited_by(&heirs);
        let mut patch = inherited.draw_patch(random, &[BLOCK_BYTES]);
        if random.one_in(2) || !self.model.fits(&inherited.with(&patch), |_| false) {
            patch.0.clear();
        }
        if !self.model.can_start(&inherited.with(&patch)) {
            return Ok(());
        }
        let stored_bytes = backup.image.len() * model::BLOCK_BYTES;
        let size_bytes = random.one_in(3).then(|| self.larger(stored_bytes));
        let body = patch.added_to(json!({
            "source": source.id, "backup": backup.name, "name": name, "size_bytes": size_bytes,
            "with_schedules": with_labels,
        }));
        let created = self.idempotent("restore_volume", &[TARGET], &body).await?;
        let image = grown(&backup.image, size_bytes.unwrap_or(stored_bytes));
        self.site.journal.count("restores with their settings");
        let restored = &self.admit(&created, inherited.with(&patch), image).volume;
        restored.write(random).await?;
        restored.check().await
    }
}
