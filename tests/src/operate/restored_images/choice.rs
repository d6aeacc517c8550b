//! Checks what `volume recover` reports, and takes one of the choices that it offers.

use super::plan::Loss;
use super::tracked::{Choice, STRIPES, Tracked};
use super::{COMPARED, Rollback};
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::site::{NONE, Site, items, number, text};
use crate::operate::volume::Volume;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

/// The reason of a recovery has these words if the current history has no writes.
const NO_WRITES: &str = "logged no write";

impl Rollback<'_> {
    /// Recovers a volume if it needs that. An attachment lets an engine compare the replicas, which
    /// otherwise only the report does. Returns `None` if the only replica with its data [`is_blocked`].
    pub(super) async fn choose(&self, tracked: &Tracked) -> Checked<Option<Choice>> {
        let (site, volume, mut choice) = (self.site, &tracked.volume, Choice::None);
        if self.random.one_in(2) || report(volume).await?["needed"] != true {
            let node = site.node_name(self.random.index(site.nodes()));
            let name = [volume.name.as_str()];
            let attach = site.attempt("attach_volume", &name, json!({"node": node}));
            let _ = tokio::join!(timeout(COMPARED, attach), sleep(COMPARED));
        }
        // A recovery from a replica's id concerns one stripe, unless it chooses a history.
        for _ in 0..STRIPES {
            let recovery = report(volume).await?;
            if recovery["needed"] != true {
                break;
            }
            site.record(&format!("# {recovery}"));
            require!(self.loss != Loss::Nothing, Truth, "nothing was lost, but {recovery}");
            if items(&recovery["replicas"]).iter().any(|it| it["diverged"] == true) {
                require!(choice == Choice::None, Truth, "a choice has left a stripe: {recovery}");
                self.check_histories(tracked, &recovery)?;
                choice = self.choose_history(tracked, &recovery).await?;
                continue;
            }
            let shown = volume.show().await?;
            require!(shown["health"]["state"] != "healthy", Truth, "{shown}, but {recovery}");
            if is_blocked(&recovery, &recovery["best"]) {
                return Ok(None);
            }
            recover(volume, &recovery["best"], &[]).await?;
            site.journal.count("recoveries from the best replica");
            if choice == Choice::None {
                choice = Choice::Best;
            }
        }
        Ok(Some(choice))
    }

    fn check_histories(&self, tracked: &Tracked, recovery: &Value) -> Checked {
        let (Tracked { now, imaged, lost, .. }, reason) = (tracked, text(&recovery["reason"]));
        require!(self.loss == Loss::Both, Truth, "there is only one history, but {recovery}");
        require!(recovery["best"].is_null(), Truth, "one history is recommended: {recovery}");
        let witnesses = Vec::from_iter(self.plan.witnesses().iter().map(|it| self.name(*it)));
        let mut diverged = items(&recovery["replicas"]).iter().filter(|it| it["diverged"] == true);
        let is_right = diverged.clone().all(|it| witnesses.contains(&text(&it["node"])));
        require!(is_right, Truth, "the histories are swapped: {recovery}");

        let stripe = (0..STRIPES).find(|it| reason.contains(&format!("of stripe {it}:")));
        let (says_idle, has_writes) =
            (reason.contains(NO_WRITES), now.has_other_data(imaged, stripe));
        require!(!(says_idle && has_writes), Truth, "writes are denied: {recovery}");
        // The present logs a later size or protection as soon as it learns of it, and the catalogue
        // does not know when an unlisted replica was in sync.
        let is_idle = tracked.is_idle
            && !(tracked.is_striped || tracked.has_schedule)
            && !(now.is_protected || lost.is_protected)
            && lost.size_bytes == imaged.size_bytes
            && diverged.all(|it| it["unlisted"] != true);
        require!(says_idle || !is_idle, Truth, "a harmless choice looks like a loss: {recovery}");
        self.site.journal.count(if is_idle { "idle histories named" } else { "histories named" });
        Ok(())
    }

    async fn choose_history(&self, tracked: &Tracked, recovery: &Value) -> Checked<Choice> {
        let (site, volume) = (self.site, &tracked.volume);
        let newest = |has_diverged: bool| {
            let usable = items(&recovery["replicas"]).iter().filter(|it| !it["loss"].is_null());
            let side = usable.filter(|it| it["diverged"] == has_diverged);
            side.max_by_key(|it| (number(&it["last_epoch"]), number(&it["last_lsn"])))
        };
        let (Some(returning), Some(current)) = (newest(true), newest(false)) else {
            return Err(Failure::Truth(format!("a history cannot be chosen: {recovery}")));
        };
        let mixed = Vec::from_iter(items(&returning["mixed_stripes"]).iter().map(number));
        for stripe in &mixed {
            let has_writes = tracked.lost.has_other_data(&tracked.imaged, Some(*stripe));
            let is_present = tracked.now.has_other_data(&tracked.imaged, Some(*stripe));
            require!(
                !(has_writes && is_present),
                Truth,
                "stripe {stripe} has lost a history: {recovery}"
            );
        }
        // Each request lacks one consent.
        let unconsenting = json!({"accept_data_loss": !mixed.is_empty(), "from": returning["id"]});
        let answer = site.call("recover_volume", &[&volume.name], unconsenting).await;
        require!(answer.is_err(), Truth, "a history was given up without consent: {recovery}");
        if returning["unlisted"] == true {
            site.journal.count("replaced replicas offered");
        }
        let keeps_current = self.random.one_in(if mixed.is_empty() { 4 } else { 2 });
        // The report shows only one of the stripes.
        let may_be_blocked = tracked.is_striped && tracked.lost.has_lost_a_replica;
        if keeps_current || may_be_blocked || is_blocked(recovery, &returning["id"]) {
            site.journal.count("current histories chosen");
            return recover(volume, &current["id"], &[]).await.map(|()| Choice::Current);
        }
        site.journal.count(if mixed.is_empty() {
            "lost histories chosen"
        } else {
            "mixes accepted"
        });
        recover(volume, &returning["id"], &mixed).await.map(|()| Choice::Returning(mixed))
    }
}

/// Whether the replica `id` is unlisted, and a listed one is on its node. No recovery can start from it
/// there (ADR 0101).
fn is_blocked(recovery: &Value, id: &Value) -> bool {
    let all = items(&recovery["replicas"]);
    let mut unlisted = all.iter().filter(|it| it["id"] == *id && it["unlisted"] == true);
    unlisted.any(|own| all.iter().any(|it| it["node"] == own["node"] && it["unlisted"] == false))
}

pub(super) async fn report(volume: &Volume) -> Checked<Value> {
    volume.site.get("show_recovery", &[&volume.name]).await
}

pub(super) async fn recover(volume: &Volume, from: &Value, mixed: &[u64]) -> Checked {
    let request = json!({"accept_data_loss": true, "from": from, "accept_mixed_stripes": mixed});
    volume.must("recover_volume", request).await.map(drop)
}

/// Follows the advice for a deleted volume whose snapshots no engine can check.
pub(super) async fn recover_any(site: &Site, id: &str) -> Checked {
    let recovery = site.call("show_recovery", &[id], NONE).await?;
    for it in items(&recovery["replicas"]).iter().filter(|_| recovery["needed"] == true) {
        let mixed = items(&it["mixed_stripes"]);
        let request =
            json!({"accept_data_loss": true, "from": it["id"], "accept_mixed_stripes": mixed});
        if site.call("recover_volume", &[id], request).await.is_ok() {
            site.journal.count("deleted volumes recovered");
            break;
        }
    }
    Ok(())
}
