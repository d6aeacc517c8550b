//! A tenant's steps with backups, protection and restores.

use super::clocks::real_ms;
use super::failure::{Checked, eventually, require};
use super::model::{History, now_ms, time};
use super::site::{NONE, items, number, text};
use super::tenant::Tenant;
use super::volume::Volume;
use super::world::TARGET;
use super::{DAY_S, volume::with_stripes};
use serde_json::{Value, json};
use std::ops::Range;

/// The prefix of a backup whose snapshot predates a promotion. The promoted state is newer than such
/// a backup, whatever their dates.
const FORMER: &str = "former";

/// A state that a stored volume can be restored to.
#[derive(Clone, Debug)]
pub(super) enum Point {
    Newest,
    Backup(String),
    Time(u64),
}

/// The restorable spans of a stored volume.
pub(super) fn spans(stored: &Value) -> Vec<Range<u64>> {
    items(&stored["restorable"])
        .iter()
        .map(|it| number(&it["from_ms"])..number(&it["until_ms"]) + 1)
        .collect()
}

/// The backups of a stored volume that are not reported as damaged.
pub(super) fn intact_backups(stored: &Value) -> Vec<&Value> {
    items(&stored["backups"]).iter().filter(|it| it["damaged"] != true).collect()
}

/// The real time of the newest state that a stored volume offers.
pub(super) fn newest_ms(stored: &Value) -> Option<u64> {
    newest_date(stored).map(real_ms)
}

/// The date of that state, as its node has reported it.
pub(super) fn newest_date(stored: &Value) -> Option<&Value> {
    let counts = |backup: &&Value| !text(&backup["name"]).starts_with(FORMER);
    let times = intact_backups(stored).into_iter().filter(counts).map(|it| &it["taken_ms"]);
    times
        .chain(items(&stored["restorable"]).iter().map(|it| &it["until_ms"]))
        .max_by_key(|it| real_ms(it))
}

impl Tenant<'_> {
    /// The stored volume that the primary writes to, or null.
    pub(super) async fn stored(&mut self) -> Checked<Value> {
        let filter = format!("volume={}", self.name);
        let stored = eventually(async || {
            let all =
                self.primary.site.call("list_stored_volumes", &[TARGET, &filter], NONE).await?;
            for it in items(&all).iter().filter(|it| self.stored_ids.contains(text(&it["id"]))) {
                require!(
                    self.is_damaged || it["error"].is_null(),
                    Progress,
                    "a stored volume is unreadable: {it}"
                );
            }
            Ok(items(&all)
                .iter()
                .find(|it| it["local_volume"] == self.name)
                .cloned()
                .unwrap_or_default())
        })
        .await?;
        self.stored_ids.extend(stored["id"].as_str().map(str::to_owned));
        self.note_offers(&stored);
        Ok(stored)
    }

    /// The parts of the restorable spans that the model can compare.
    pub(super) fn comparable_spans(&self, stored: &Value) -> Vec<Range<u64>> {
        let Range { start, end } = self.world.wrong_periods.comparable_ms();
        let clipped = spans(stored).into_iter().map(|it| it.start.max(start)..it.end.min(end));
        clipped.filter(|it| !it.is_empty()).collect()
    }

    /// The states that `point` may hold, or `None` if `stored` does not offer it.
    pub(super) fn expected(&self, stored: &Value, point: &Point) -> Option<History> {
        let (history, backups, spans) =
            (self.primary.history.borrow(), intact_backups(stored), spans(stored));
        // Once the bucket has lost a promotion, the former primary's schedules make backups again.
        let or_former = |mut states: History, backup: Option<&&Value>| {
            let may_be_stale =
                self.is_damaged && backup.is_some_and(|it| it["schedule"].is_string());
            if let Some(former) = self.former_primary().filter(|_| may_be_stale) {
                states.push(former.image(), now_ms()..now_ms());
            }
            states
        };
        match point {
            Point::Newest => {
                let date = newest_date(stored)?;
                let backup = backups.iter().find(|it| it["taken_ms"] == *date);
                Some(or_former(history.since(real_ms(date)), backup))
            }
            Point::Backup(name) => {
                let backup = backups.iter().find(|it| it["name"] == *name)?;
                let scheduled = || {
                    history.between(real_ms(&backup["taken_ms"]), real_ms(&backup["completed_ms"]))
                };
                Some(or_former(
                    self.backups.get(name).cloned().unwrap_or_else(scheduled),
                    Some(backup),
                ))
            }
            Point::Time(ms) => {
                // A wrong clock excuses later writes in a restore, but never a missing one.
                let until_ms = self.world.wrong_periods.end_of(*ms).unwrap_or(*ms);
                spans.iter().any(|it| it.contains(ms)).then(|| history.between(*ms, until_ms))
            }
        }
    }

    pub(super) async fn back_up(&mut self) -> Checked {
        if self.is_damaged {
            return Ok(());
        }
        if self.random.one_in(2) {
            self.write().await?;
        }
        let snapshot = self.pick_snapshot().filter(|_| self.random.one_in(4));
        let name = self.start_backup(snapshot, self.random.one_in(6)).await?;
        if self.random.one_in(2) {
            self.wait_for_backup(&name).await?;
        }
        Ok(())
    }

    /// Requests a backup of the primary or of a snapshot, and returns its name.
    pub(super) async fn start_backup(
        &mut self,
        snapshot: Option<usize>,
        full: bool,
    ) -> Checked<String> {
        let is_former = snapshot.is_some_and(|it| self.snapshots[it].predates_promotion);
        let (name, sent_ms) = (self.new_name(if is_former { FORMER } else { "b" }), now_ms());
        let snapshot = snapshot.map(|it| &self.snapshots[it]);
        let mut create = json!({"sources": [snapshot.map_or(&self.name, |it| &it.name)], "name": name, "full": full});
        if std::mem::take(&mut self.may_fork) {
            create["fork"] = true.into();
        }
        self.while_writing(self.primary.site.must("create_backup", &[TARGET], create)).await?;
        let expected =
            snapshot.map_or_else(|| self.primary.since(sent_ms), |it| it.expected.clone());
        self.backups.insert(name.clone(), expected);
        Ok(name)
    }

    pub(super) async fn wait_for_backup(&mut self, name: &str) -> Checked {
        let (site, backup) = (&self.primary.site, format!("{}@{name}", self.name));
        eventually(async || {
            let status = site.call("show_backup", &[TARGET, &backup], NONE).await?;
            require!(
                status["complete"] == true,
                Progress,
                "backup {backup} does not complete: {}",
                json!(site.transfers(&self.name, "backup").await?)
            );
            Ok(())
        })
        .await?;
        self.kept_backups.insert(name.to_owned());
        Ok(())
    }

    pub(super) async fn delete_backup(&mut self) -> Checked {
        let names: Vec<_> = self.backups.keys().collect();
        let Some(&name) = self.random.pick(&names) else { return Ok(()) };
        self.kept_backups.remove(name);
        self.primary
            .site
            .attempt("delete_backup", &[TARGET, &format!("{}@{name}", self.name)], NONE)
            .await;
        Ok(())
    }

    pub(super) async fn schedule(&self) -> Checked {
        let (site, name) = (&self.primary.site, self.name.as_str());
        let mut daily = json!({"name": "daily", "interval_s": DAY_S, "keep": 2});
        let action = ["snapshot", "backup", "drill"][self.random.index(3)];
        match self.random.index(8) {
            0 => site.attempt("set_schedule", &[name], daily).await,
            1 => {
                daily["target"] = TARGET.into();
                site.attempt("set_backup_schedule", &[name], daily).await;
            }
            2 | 3 => {
                let put = json!({
                    "name": "daily", "volume": name, "interval_s": DAY_S,
                    "target": (action != "snapshot").then_some(TARGET),
                    "keep_daily": (action != "drill").then_some(1),
                });
                site.attempt("put_schedule", &[action], put).await;
            }
            4 => site.attempt("start_drill", &[name, TARGET], NONE).await,
            5 => {
                site.attempt("cancel_drill", &[name, TARGET], NONE).await;
                site.attempt("list_schedules_of", &[action], NONE).await;
                site.attempt(
                    "remove_schedule",
                    &[action, "daily", &format!("volume={name}")],
                    NONE,
                )
                .await;
            }
            _ => {
                site.attempt("delete_schedule", &[name, "daily"], NONE).await;
                site.attempt("delete_backup_schedule", &[name, "daily"], NONE).await;
            }
        }
        Ok(())
    }

    pub(super) async fn protect(&self) -> Checked {
        let (id, body) = match self.random.one_in(5) {
            true => ("unprotect_volume", NONE),
            false => ("protect_volume", json!({"target": TARGET, "keep_s": self.keep_s})),
        };
        self.primary.site.attempt(id, &[&self.name], body).await;
        Ok(())
    }

    /// Restores a random point in either cluster, and compares it while its data arrives.
    pub(super) async fn restore(&mut self) -> Checked {
        let (stored, random) = (self.stored().await?, &self.random);
        let point = match random.index(4) {
            0 => random
                .pick(&intact_backups(&stored))
                .map(|it| Point::Backup(text(&it["name"]).to_owned())),
            1 => random
                .pick(&self.comparable_spans(&stored))
                .map(|it| Point::Time(random.within(it.clone()))),
            _ => None,
        };
        let point = point.unwrap_or(Point::Newest);
        let Some(mut expected) = self.expected(&stored, &point) else { return Ok(()) };
        // Sometimes the previous copy still exists. The restore must then fail or yield the right
        // data.
        if random.one_in(3) || self.is_copy_written {
            self.delete_copy().await?;
        }
        let site =
            self.sites[self.copy.as_ref().map_or(self.random.index(2), |it| it.site.index)].clone();
        let mut request = json!({
            "source": stored["id"], "name": self.copy_name(), "replicas": site.replicas(),
            "encrypted": site.injector.campaign.secure,
        });
        request = with_stripes(request, self.stripes(1));
        match &point {
            Point::Newest if !self.world.is_upgraded.get() => self.delete_copy().await?,
            Point::Newest => {}
            Point::Backup(name) => request["backup"] = json!(name),
            Point::Time(ms) => request["at_ms"] = json!(ms),
        }
        site.attempt("preview_restore", &[TARGET], request.clone()).await;
        let created = eventually(async || {
            match site.call("restore_volume", &[TARGET], request.clone()).await {
                Ok(created) => Ok(Some(created)),
                Err(error) => {
                    self.copy = None;
                    site.delete_volume(&self.copy_name()).await?;
                    // Retry only if the point is still offered, because a schedule may have deleted
                    // the backup.
                    let stored = self.stored().await?;
                    let Some(now) = self.expected(&stored, &point).filter(|_| !self.is_damaged)
                    else {
                        return Ok(None);
                    };
                    expected = now;
                    Err(error.into())
                }
            }
        });
        let Some(created) = created.await? else { return Ok(()) };
        let copy = Volume::new(&site, &created);
        self.copy = None;
        if self.is_damaged && !copy.wait_restored(true).await? {
            return copy.delete().await;
        }
        let what = format!("the restore of {point} ({})", text(&created["notice"]));
        copy.changed(copy.read(&what, &expected).await?, 0);
        self.copy = Some(copy);
        Ok(())
    }

    /// Deletes what the bucket holds of the tenant, whose volumes no longer exist.
    pub(super) async fn purge(&self) -> Checked {
        let (site, bucket) = (&self.sites[self.random.index(2)], &self.world.bucket);
        let filter = format!("volume={}", self.name);
        let is_own = |it: &&Value| {
            it["settings"]["name"] == self.name || self.stored_ids.contains(text(&it["id"]))
        };
        let all = eventually(async || {
            let all = site.call("list_stored_volumes", &[TARGET, &filter], NONE).await?;
            let is_readable = items(&all).iter().filter(is_own).all(|it| it["error"].is_null());
            require!(
                is_readable || self.is_damaged,
                Progress,
                "a stored volume is unreadable: {all}"
            );
            Ok(all)
        })
        .await?;
        for stored in items(&all).iter().filter(is_own) {
            let id = text(&stored["id"]);
            let mut owner = stored["owner"].clone();
            if self.is_damaged {
                // A stored volume that has lost its root is listed without an owner. Accepting the
                // loss reveals the owner in an earlier root, or leaves only garbage.
                let accept = json!({"volume": id, "accept_data_loss": true});
                let checked = site.call_if_supported("verify_stored", &[TARGET], accept).await?;
                owner = checked.map_or(owner, |it| it[0]["volume"]["owner"].clone());
                if owner == "" {
                    continue;
                }
            }
            let purge = json!({"id": id, "cluster": owner, "force": true});
            if site.call_if_supported("purge_stored_volume", &[TARGET], purge).await?.is_none() {
                // Release 0.5 cannot purge, so delete the objects directly, as its users do.
                bucket.objects(id).iter().for_each(|(key, _)| bucket.damage(key, None));
            }
        }
        Ok(())
    }

    /// Makes the bucket lose or truncate one of the stored volume's objects, or lose all of them.
    pub(super) async fn damage_bucket(&mut self) -> Checked {
        // Let a running restore finish first, because the bucket is its only source of data.
        if let Some(copy) = &self.copy {
            copy.wait_restored(false).await?;
        }
        let (stored, random) = (self.stored().await?, &self.random);
        let kind = random.weighted(&[(3, "packs"), (3, "log"), (1, "roots"), (2, "")]);
        let mut objects =
            self.world.bucket.objects(&format!("volumes/{}/{kind}", text(&stored["id"])));
        if !kind.is_empty() {
            let one = if random.one_in(3) { objects.last() } else { random.pick(&objects) };
            objects = one.cloned().into_iter().collect();
        }
        let Some((first, data)) = objects.first() else { return Ok(()) };
        let kept_bytes = (objects.len() == 1 && random.one_in(3)).then_some(data.len() / 2);
        let what = match kind {
            "" => format!("the bucket loses all of volumes/{}", text(&stored["id"])),
            _ => format!("the bucket {} {first}", kept_bytes.map_or("loses", |_| "truncates")),
        };
        self.world.journal.fault(Some(&self.name), &what);
        objects.iter().for_each(|(key, _)| self.world.bucket.damage(key, kept_bytes));
        self.is_damaged = true;
        self.kept_backups.clear();
        Ok(())
    }
}

impl std::fmt::Display for Point {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Point::Newest => write!(f, "the newest state"),
            Point::Backup(name) => write!(f, "backup {name}"),
            Point::Time(ms) => write!(f, "the time {}", time(*ms)),
        }
    }
}
