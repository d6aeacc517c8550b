//! A tenant's steps with standbys: creation, promotion and failback.

use super::clocks::real_ms;
use super::expiry::Offered;
use super::failure::{Checked, eventually, require};
use super::model::{History, now_ms};
use super::site::{NONE, items, number, text};
use super::snapshots::Snapshot;
use super::tenant::Tenant;
use super::volume::Volume;
use super::world::TARGET;
use super::{
    backups::{Point, newest_date, newest_ms},
    volume::with_stripes,
};
use serde_json::{Value, json};

/// After this many attempts at a planned switch, the operator accepts a loss.
const PLANNED_ATTEMPTS: u32 = 7;

pub(super) struct Standby {
    /// The id of the stored volume that the standby follows.
    source: Value,
    /// The newest time that the standby has reported, or 0. The standby must never return to an
    /// older state.
    until_ms: u64,
    is_failback: bool,
}

impl Tenant<'_> {
    pub(super) async fn observe_standby(&mut self) -> Checked {
        if let (Some(volume), Some(standby)) = (&self.secondary, &mut self.standby) {
            for transfer in volume.site.transfers(&volume.name, "standby").await? {
                standby.until_ms = standby.until_ms.max(real_ms(&transfer["until_ms"]));
            }
        }
        Ok(())
    }

    /// Waits until the standby has the newest state that the bucket offers now.
    pub(super) async fn wait_for_standby(&mut self) -> Checked {
        let mut stored = self.stored().await?;
        // A standby reports no date in the future, so only a later backup can show its progress.
        while self.standby.is_some()
            && newest_date(&stored).is_some_and(|it| number(it) > real_ms(it))
        {
            self.world.wrong_periods.corrected().await;
            let name = self.start_backup(None, false).await?;
            self.wait_for_backup(&name).await?;
            stored = self.stored().await?;
        }
        let (Some(volume), Some(_), Some(newest_ms)) =
            (&self.secondary, &self.standby, newest_ms(&stored))
        else {
            return Ok(());
        };
        eventually(async || {
            let transfer =
                volume.site.transfers(&self.name, "standby").await?.pop().unwrap_or_default();
            require!(
                real_ms(&transfer["until_ms"]) >= newest_ms,
                Progress,
                "the standby does not reach {newest_ms}: {transfer}"
            );
            Ok(())
        })
        .await?;
        self.observe_standby().await
    }

    /// Creates a standby, turns the former primary into one, or waits for the existing one.
    pub(super) async fn follow(&mut self) -> Checked {
        let stored = self.stored().await?;
        if self.is_damaged || newest_ms(&stored).is_none() {
            return self.back_up().await;
        }
        if self.standby.is_some() {
            return self.wait_for_standby().await;
        }
        let (site, sent_ms) = (&self.sites[1 - self.primary.site.index], now_ms());
        let is_failback = self.secondary.is_some();
        let request = json!({
            "source": stored["id"], "standby": true, "overwrite": is_failback, "with_schedules": true,
            "replicas": site.replicas(), "encrypted": site.injector.campaign.secure,
        });
        let request = with_stripes(request, self.stripes(1).filter(|_| !is_failback));
        let volume = Volume::new(site, &site.must("restore_volume", &[TARGET], request).await?);
        self.stored_ids.insert(volume.id.clone());
        self.standby = Some(Standby { source: stored["id"].clone(), until_ms: 0, is_failback });
        if let Some(former) = self.secondary.replace(volume) {
            let all = site.get("list_volume_snapshots", &[&self.name]).await?;
            let kept = items(&all).iter().rfind(|it| {
                text(&it["name"]).starts_with("before-standby")
                    && real_ms(&it["created_ms"]) >= sent_ms
            });
            require!(kept.is_some(), Bytes, "no snapshot keeps the overwritten contents: {all}");
            self.snapshots
                .extend(kept.map(|it| Snapshot::new(site, it, History::of(former.image()))));
        }
        Ok(())
    }

    /// Moves the application to the standby. Writes may be missing only if the request accepts
    /// that, and only those after the time that the response reports.
    pub(super) async fn promote(&mut self) -> Checked {
        self.observe_standby().await?;
        let stored = self.stored().await?;
        let has_source = !self.is_damaged && newest_ms(&stored).is_some();
        let Some(standby) = self.standby.take_if(|it| has_source || it.until_ms > 0) else {
            return Ok(());
        };
        let Some(volume) = self.secondary.take() else { return Ok(()) };
        if self.random.one_in(2) {
            self.write().await?;
        }
        let is_planned = !self.random.one_in(3);
        if is_planned {
            self.primary.detach().await?;
        }
        let (sent_ms, mut attempts, mut accepted) = (now_ms(), 0, false);
        let (mut was_idle, mut was_sent) = (false, false);
        let result = eventually(async || {
            accepted = !is_planned || attempts >= PLANNED_ATTEMPTS;
            attempts += 1;
            if !accepted {
                // The manual says to wait for this, because the standby cannot know of an
                // attachment that has shipped nothing yet.
                let status = self.primary.site.call("show_protection", &[&self.name], NONE).await;
                was_idle |= status.is_ok_and(|it| it["state"] == "idle");
                require!(was_idle, Progress, "the old cluster has not shipped all its writes");
            }
            let promote = json!({"accept_data_loss": accepted});
            let is_repeated = std::mem::replace(&mut was_sent, true);
            match volume.site.call("promote_standby", &[&self.name], promote).await {
                // The answer to an earlier attempt was lost. A read could not tell, because it may be stale.
                Err(error) if is_repeated && error.message().contains("is not a standby") => {
                    Ok(Value::Null)
                }
                answer => Ok(answer?),
            }
        })
        .await?;
        let promoted_ms = now_ms();
        self.primary.detach().await?;
        let expected = match !accepted || (was_idle && result["complete"] == true) {
            true => History::of(self.primary.image()),
            false => self.primary.since(real_ms(&result["until_ms"])),
        };
        let found = volume.read(&format!("the promoted standby ({result})"), &expected).await?;
        let what = format!("the standby, which had reported {},", Point::Time(standby.until_ms));
        self.primary.since(standby.until_ms).check(&what, &found)?;
        volume.history.replace(self.primary.history.borrow().clone());
        volume.history.borrow_mut().push(found, sent_ms..promoted_ms);
        self.secondary = Some(std::mem::replace(&mut self.primary, volume));
        self.snapshots.iter_mut().for_each(|snapshot| snapshot.predates_promotion = true);
        self.world.journal.count(if standby.is_failback { "failbacks" } else { "promotions" });
        if self.stored().await?["id"] != standby.source {
            require!(
                accepted,
                Truth,
                "a planned promotion has not taken the backups over: {result}"
            );
            self.world.journal.count("promotions without the bucket");
            self.kept_backups.clear();
            self.offered = Offered::default();
            self.has_left_stored_volume = true;
        }
        Ok(())
    }
}
