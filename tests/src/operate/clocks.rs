//! Jumps of the nodes' wall clocks, and what the model makes of the times that they produce.

use super::backups::intact_backups;
use super::failure::{Checked, eventually, require};
use super::model::now_ms;
use super::scenario::EVENT_TENANT;
use super::site::{NONE, Site, items, number};
use super::tenant::Tenant;
use super::volume::serial;
use super::world::{TARGET, World};
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, blocking};
use crate::cluster::clocks::JUMP_DELAY;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;
use tokio::time::sleep;

const HOUR_S: i64 = 3600;
/// The sizes of jumps. Each is so much longer than a campaign that a time shows its clock's offset.
const OFFSETS_S: [i64; 3] = [3 * HOUR_S, 24 * HOUR_S, 365 * 24 * HOUR_S];
/// No campaign lasts longer.
const CAMPAIGN_MAX_MS: u64 = 3_600_000;
/// How long a clock stays wrong.
const WRONG_MS: Range<u64> = 3000..8000;
/// A shipper dates a write when it takes its next batch, up to this long after the write.
const DATING_LAG_MS: u64 = 2000;
/// The name of the schedules that run during a jump.
const SCHEDULE: &str = "often";

/// Converts a time that a node has reported, perhaps by a wrong clock, to the test's clock.
pub(super) fn real_ms(reported: &Value) -> u64 {
    let (reported_ms, offsets_ms) = (number(reported), OFFSETS_S.map(|it| it * 1000));
    let offsets_ms = offsets_ms.into_iter().flat_map(|it| [it, -it]);
    let mut candidates = offsets_ms.filter_map(|it| reported_ms.checked_add_signed(it));
    candidates.find(|it| it.abs_diff(now_ms()) < CAMPAIGN_MAX_MS).unwrap_or(reported_ms)
}

/// The periods in which some clock was wrong. The last has no end while the clock still is.
pub(super) struct WrongPeriods {
    began_ms: u64,
    periods_ms: RefCell<Vec<Range<u64>>>,
}

impl WrongPeriods {
    pub(super) fn new() -> WrongPeriods {
        WrongPeriods { began_ms: now_ms(), periods_ms: RefCell::default() }
    }

    /// The times for which a restore is compared. A node cannot know that its clock is wrong before
    /// the correction, so they end where an uncorrected jump began.
    pub(super) fn comparable_ms(&self) -> Range<u64> {
        let periods_ms = self.periods_ms.borrow();
        let uncorrected = periods_ms.last().filter(|it| it.end == u64::MAX);
        self.began_ms..uncorrected.map_or(now_ms() + 1, |it| it.start)
    }

    /// Waits until no clock is wrong.
    pub(super) async fn corrected(&self) {
        while self.end_of(now_ms()) == Some(u64::MAX) {
            sleep(JUMP_DELAY).await;
        }
    }

    /// The end of the period that contains `at_ms`, if some clock was wrong then.
    pub(super) fn end_of(&self, at_ms: u64) -> Option<u64> {
        self.periods_ms.borrow().iter().find(|it| it.contains(&at_ms)).map(|it| it.end)
    }
}

/// The nodes whose clocks jump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Node,
    Cluster,
    BothClusters,
}

impl World<'_> {
    /// Makes clocks jump ahead and behind, in a random order.
    pub(super) async fn jump_clocks(&self) -> Checked {
        let first = if self.random.one_in(2) { 1 } else { -1 };
        let mut tenant = [Tenant::new(self, EVENT_TENANT, serial().into())];
        self.each(&mut tenant, async |tenant| {
            tenant.prepare_for_jumps().await?;
            for sign in [first, -first] {
                tenant.survive_jump(sign * OFFSETS_S[self.random.index(OFFSETS_S.len())]).await?;
            }
            tenant.promote().await?;
            tenant.start_again().await
        })
        .await
    }

    /// Makes the clock of `node`, and perhaps others, wrong for a few seconds.
    async fn jump(&self, site: &Site, node: usize, offset_s: i64) -> Checked {
        let scope = self.random.weighted(&[
            (2, Scope::Node),
            (1, Scope::Cluster),
            (1, Scope::BothClusters),
        ]);
        let set = |offset_s| {
            let sites = self.sites.iter();
            for other in sites.filter(|it| scope == Scope::BothClusters || it.index == site.index) {
                for at in (0..other.nodes()).filter(|it| scope != Scope::Node || *it == node) {
                    let what =
                        format!("the clock of {} has the offset {offset_s} s", other.path(at));
                    self.journal.fault(None, &what);
                    other.injector.cluster.set_clock(at, offset_s)?;
                }
            }
            crate::Result::Ok(())
        };
        let periods_ms = &self.wrong_periods.periods_ms;
        periods_ms.borrow_mut().push(now_ms() - DATING_LAG_MS..u64::MAX);
        set(offset_s)?;
        sleep(JUMP_DELAY).await;
        if self.random.one_in(3) {
            self.journal.fault(None, &format!("{} restarts", site.path(node)));
            for edge in [FaultEdge::Begins, FaultEdge::Ends] {
                blocking(&site.injector, move |it| it.apply_edge(&FaultKind::Kill(node), edge))
                    .await?;
            }
        }
        sleep(Duration::from_millis(self.random.within(WRONG_MS))).await;
        // The other nodes can tell that this clock is wrong, so nothing may expire by it.
        if scope == Scope::Node && site.nodes() > 1 {
            let wrong = Site { turn: std::rc::Rc::new(node.into()), ..site.clone() };
            wrong.attempt("collect_garbage", &[TARGET], NONE).await;
        }
        set(0)?;
        sleep(JUMP_DELAY).await;
        if let Some(period_ms) = periods_ms.borrow_mut().last_mut() {
            period_ms.end = now_ms() + DATING_LAG_MS;
        }
        self.journal.count("clock jumps");
        Ok(())
    }
}

impl Tenant<'_> {
    /// Gives a new volume everything that depends on the time: a backup, a standby and schedules,
    /// and usually protection.
    async fn prepare_for_jumps(&mut self) -> Checked {
        self.create().await?;
        self.back_up_now().await?;
        self.follow().await?;
        let mut schedule = json!({"name": SCHEDULE, "interval_s": super::DAY_S, "keep": 2});
        self.primary.must("set_schedule", schedule.clone()).await?;
        schedule["target"] = TARGET.into();
        self.primary.must("set_backup_schedule", schedule).await.map(drop)
    }

    async fn back_up_now(&mut self) -> Checked {
        self.write().await?;
        let name = self.start_backup(None, false).await?;
        self.wait_for_backup(&name).await
    }

    /// Writes and makes a backup during a jump and after it. The schedules must then continue, and
    /// the volume must pass an audit.
    async fn survive_jump(&mut self, offset_s: i64) -> Checked {
        let (world, site) = (self.world, self.primary.site.clone());
        let node = self.primary.node.get().unwrap_or(0);
        site.turn.set(node);
        let work = async {
            sleep(JUMP_DELAY).await;
            self.back_up_now().await?;
            // The log then ends with wrong dates, and no later run corrects them.
            if self.random.one_in(4) {
                sleep(Duration::from_millis(DATING_LAG_MS)).await;
                site.attempt("unprotect_volume", &[&self.name], NONE).await;
            }
            Checked::Ok(())
        };
        tokio::try_join!(world.jump(&site, node, offset_s), work)?;
        let corrected_ms = now_ms();
        self.back_up_now().await?;
        let is_new = |it: &Value, time: &str| {
            it["schedule"] == SCHEDULE && (corrected_ms..=now_ms()).contains(&number(&it[time]))
        };
        eventually(async || {
            let snapshots = site.call("list_volume_snapshots", &[&self.name], NONE).await?;
            require!(
                items(&snapshots).iter().any(|it| is_new(it, "created_ms")),
                Progress,
                "a snapshot schedule does not continue after a clock jump: {snapshots}"
            );
            let stored = self.stored().await?;
            require!(
                intact_backups(&stored).iter().any(|it| is_new(it, "taken_ms")),
                Progress,
                "a backup schedule does not continue after a clock jump: {stored}"
            );
            Ok(())
        })
        .await?;
        self.audit().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_of_a_wrong_clock_is_removed() {
        let at_ms = now_ms() - 60_000;
        for offset_s in OFFSETS_S.into_iter().flat_map(|it| [it, -it, 0]) {
            assert_eq!(real_ms(&json!(at_ms.cast_signed() + offset_s * 1000)), at_ms);
        }
        assert_eq!(real_ms(&Value::Null), 0);
    }
}
