//! Scrubs and limits, which must work and be reported alike for any number of stripes.

use super::model::Held;
use super::settings::{BANDWIDTH, BURST, IOPS, Settings};
use super::{Plenty, SCRUB_EVERY_S};
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::site::{NONE, items, number};
use crate::simulation::is_simulated;
use serde_json::Value;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);
/// The other volumes' scheduled scrubs may come first.
const SCRUB_MAX: Duration = Duration::from_secs(3 * SCRUB_EVERY_S);
/// Such a read never spans two stripes.
const READ_BYTES: u64 = 64 << 10;
/// The time for which a limit allows the reads. `explain` measures for a part of it.
const READS_S: u64 = 3;
/// An engine learns of a new limit within this time.
const LIMIT_DELAY: Duration = Duration::from_secs(1);

/// A scrub starts over when this changes.
fn layout(volume: &Value) -> Vec<&Value> {
    items(&volume["replicas"]).iter().map(|it| &it["id"]).chain([&volume["epoch"]]).collect()
}

impl Plenty<'_> {
    /// Follows a requested or a scheduled scrub from its start to its end.
    pub(super) async fn scrub(&self, at: usize) -> Checked {
        let volume = &self.model.held[at].volume;
        let blocks = volume.must("verify_volume", NONE).await?["blocks_compared"].take();
        let before = eventually(async || {
            let shown = volume.show().await?;
            let is_idle = !self.has_scheduled_scrubs || shown["scrub"]["percent"].is_null();
            require!(is_idle, Progress, "a scrub does not end: {shown}");
            Ok(shown)
        });
        let (before, began) = (before.await?, Instant::now());
        let (first, mut reached) = (&before["scrub"], None);
        if self.has_scheduled_scrubs {
            let age_s = first["age_s"].as_u64().unwrap_or(SCRUB_EVERY_S);
            sleep(Duration::from_secs(SCRUB_EVERY_S.saturating_sub(age_s + 2))).await;
        } else {
            self.accepted("scrub_volume", &[&volume.name], &NONE).await?;
            reached = Some(0);
        }

        let last = loop {
            let shown = volume.show().await?;
            if layout(&shown) != layout(&before) || blocks == 0 {
                return Ok(());
            }
            let (scrub, percent) = (&shown["scrub"], shown["scrub"]["percent"].as_u64());
            let is_new = scrub["age_s"].as_u64().is_some_and(|it| it <= began.elapsed().as_secs());
            if percent.is_none() && (is_new || !self.has_scheduled_scrubs) {
                break shown;
            }
            let is_early = percent.is_some() && first["blocks"] == 0 && !scrub["age_s"].is_null();
            let has_fallen = percent.is_some() && percent < reached;
            require!(!is_early && !has_fallen, Truth, "{first} and {reached:?} % lead to {shown}");
            require!(began.elapsed() < SCRUB_MAX, Progress, "no scrub ends: {shown}");
            reached = percent;
            sleep(POLL).await;
        };
        let scrub = &last["scrub"];
        // The nodes count whole seconds, and a scrub reads the snapshots too.
        let is_right = scrub["age_s"]
            .as_u64()
            .is_some_and(|it| it <= began.elapsed().as_secs() + 1)
            && (self.has_scheduled_scrubs || last["snapshots"] != 0 || scrub["blocks"] == blocks)
            && number(&scrub["mended"]) + number(&scrub["different"]) == 0;
        require!(is_right, Truth, "a scrub of {blocks} intact blocks has ended with {last}");
        self.site.journal.count("scrubs followed");
        Ok(())
    }

    /// Reads from one stripe or from all. Either way, the volume gets its whole limit, and no more.
    pub(super) async fn throttle(&mut self, at: usize) -> Checked {
        let rate = |it: &Settings| {
            it.number(IOPS).into_iter().chain(it.number(BANDWIDTH).map(|it| it / READ_BYTES)).min()
        };
        if rate(&self.model.held[at].settings).is_none() {
            let (key, limit) = self.random.weighted(&[(1, (IOPS, 50)), (1, (BANDWIDTH, 2 << 20))]);
            self.apply(at, &Settings::of([(key, limit.into())])).await?;
        }
        sleep(LIMIT_DELAY).await;
        let held @ Held { volume, settings, .. } = &self.model.held[at];
        let count = READS_S * rate(settings).unwrap_or(0);
        let places = if self.random.one_in(2) { 1 } else { held.size_bytes() as u64 / READ_BYTES };
        let measured = volume.connected(async |connection| {
            let reads = async {
                let began = Instant::now();
                for _ in 0..count {
                    let offset = self.random.within(0..places) * READ_BYTES;
                    connection.read(offset, READ_BYTES as u32).await?;
                }
                Ok(began.elapsed().as_secs_f64())
            };
            tokio::try_join!(reads, volume.must("explain_volume", NONE))
        });
        let (took_s, explained) = measured.await?;
        let least_s = 0.9 * (READS_S - settings.number(BURST).unwrap_or(0)) as f64;
        let is_fair = took_s >= least_s && (!is_simulated() || took_s <= 1.3 * READS_S as f64);
        require!(is_fair, Truth, "{count} reads take {took_s} s with {settings:?}");
        let findings = items(&explained["findings"]).iter();
        let is_explained = findings.filter(|it| it["cause"] == "throttled").count() == 1;
        require!(is_explained || !is_simulated(), Truth, "{settings:?} throttle, but: {explained}");
        self.site.journal.count("limits measured");
        Ok(())
    }
}
