//! Compares what the cluster still has after a step with the model.

use super::losses::{Demand, Facts, Loss, Need};
use super::pressure::CROWD;
use super::{NODES, Scarcity};
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::inventory::{Inventory, is_in_trash};
use crate::operate::layout::MIB;
use crate::operate::site::{items, number, text};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A node logs a loss within this time after the commit.
const LOG_DELAY: Duration = Duration::from_millis(500);

impl Scarcity<'_> {
    /// Judges the step that `began` then, and that was allowed to change the volume `subject`.
    pub(super) async fn account(&mut self, began: Instant, subject: Option<&str>) -> Checked {
        let disks = self.site.get("list_disks", &[]).await?;
        let show = |it: &Value| {
            format!("{} {}/{}", text(&it["node"]), space(it).0 >> 20, space(it).1 >> 20)
        };
        let used = Vec::from_iter(items(&disks).iter().map(show)).join(", ");
        self.site.journal.trace(Some(&self.site.user), &format!("# MiB in use: {used}"));
        let after = self.site.inventory().await?;
        if let Some(change) = self.before.change(&after, subject) {
            return Err(Failure::Truth(format!(
                "no accepted request explains a change of {change}"
            )));
        }
        tokio::time::sleep(LOG_DELAY).await;
        self.kept.iter_mut().for_each(|it| it.needs.retain(|(_, until)| *until >= began));
        let demands = self.demands(&after);
        let wanted = Vec::from_iter((0..NODES).map(|node| self.wanted_percent(node, &after)));
        for loss in self.new_losses() {
            let line = &loss.line;
            self.site.record(&format!("# {line}"));
            let Some(at) = self.kept.iter().position(|it| line.contains(&it.id)) else { continue };
            let kept = &mut self.kept[at];
            kept.copies = kept.copies.saturating_sub(1);
            kept.is_reduced = true;
            // The trash keeps the replica of an absent node, although it may lack writes.
            let was_last = kept.holders.remove(&loss.node) && kept.holders.is_empty();
            // A running backup's snapshot outlives the trash, and keeps the minimum of replicas.
            let may_free_nothing = self.pins.contains_key(&kept.id);
            let is_read = may_free_nothing
                || kept.needs.iter().any(|it| it.0 == Need::Snapshot)
                || self.backups.iter().any(|it| it.source["id"] == kept.id && !it.is_complete);
            let facts = Facts {
                id: &kept.id,
                other_copies: kept.copies.saturating_sub(usize::from(is_read)),
                wanted_percent: wanted[loss.node],
                may_free_nothing,
                demands: &demands,
            };
            if let Some(wrong) = loss.judge(&facts) {
                return Err(Failure::Bytes(format!("a volume gave way, but {wrong}: {line}")));
            }
            self.site.journal.count(match may_free_nothing {
                true => "losses of volumes with snapshots explained",
                false => "losses in the trash explained",
            });
            if loss.is_purge {
                self.kept.remove(at);
            } else if was_last {
                self.site.remove("purge_deleted_volume", &[&self.kept.remove(at).id]).await?;
            }
        }
        (self.before, self.disks) = (after, disks);
        self.check_presence()?;
        self.unpin(false).await
    }

    /// Judges a step that has deleted a volume for good. Its last demands still count.
    pub(super) async fn account_for_deletion(&mut self, began: Instant, id: &str) -> Checked {
        if let Some(at) = self.position(id) {
            self.kept[at].expires = Some(began);
        }
        self.account(began, Some(id)).await
    }

    fn check_presence(&mut self) -> Checked {
        for at in (0..self.kept.len()).rev() {
            let (status, kept) = (self.status(at), &self.kept[at]);
            if status.is_null() {
                let has_expired = kept.expires.is_some_and(|it| it <= Instant::now());
                require!(has_expired, Bytes, "volume {} is gone without a cause", kept.id);
                self.kept.remove(at);
            } else if is_in_trash(status) {
                let (left, copies) = (number(&status["replicas"]) as usize, kept.copies);
                require!(left >= copies, Bytes, "{copies} copies should be left of {status}");
            } else {
                self.kept[at].is_reduced &= !self.is_whole(status);
                self.kept[at].expires = None;
            }
        }
        Ok(())
    }

    pub(super) fn is_whole(&self, volume: &Value) -> bool {
        volume["replicas_wanted"] == self.whole_copies(volume).len()
    }

    /// The losses that have not been judged. A purge is the last loss of its volume.
    fn new_losses(&mut self) -> Vec<Loss> {
        let (cluster, mut found) = (&self.site.injector.cluster, Vec::new());
        for node in 0..NODES {
            found.extend(cluster.log(node).lines().filter_map(|it| Loss::parse(node, it)));
        }
        found.retain(|it| self.judged.insert(it.line.clone()));
        found.sort_by_key(|it| it.is_purge);
        found
    }

    /// The demands of the volumes that were live before or `after` the step.
    fn demands(&self, after: &Inventory) -> Vec<Demand> {
        let mut all = Vec::new();
        for status in self.before.live().chain(after.live()) {
            let Some(at) = self.position(text(&status["id"])) else { continue };
            let (kept, name) = (&self.kept[at], text(&status["name"]));
            let mut add = |need, spares: &BTreeSet<_>| {
                all.push(Demand { need, name: name.to_owned(), spares: spares.clone() });
            };
            // The rebuild of an undeleted volume displaces only spare copies.
            match kept.is_reduced && !self.is_whole(after.get(&kept.id)) {
                true => add(Need::Replica, &self.before.0.keys().cloned().collect()),
                false => add(Need::Replica, &kept.spares),
            }
            let mut needs: Vec<_> = kept.needs.iter().map(|it| it.0).collect();
            needs.extend(is_restoring(status).then_some(Need::Restore));
            needs.extend((!kept.automation.is_empty()).then_some(Need::Snapshot));
            for need in needs {
                add(need, &kept.spares);
                match need {
                    Need::Writes => add(need, &BTreeSet::new()),
                    Need::Restore => add(Need::Writes, &kept.spares),
                    Need::Snapshot => add(Need::Reservation, &kept.spares),
                    Need::Replica | Need::Reservation => {}
                }
            }
        }
        // Either of two concurrent requests may have asked for the space that one of them has got.
        let is_won =
            all.iter().any(|it| it.need == Need::Reservation && CROWD.contains(&&*it.name));
        for name in CROWD.into_iter().filter(|_| is_won) {
            let demand = |need| Demand { need, name: name.to_owned(), spares: BTreeSet::new() };
            all.extend([Need::Reservation, Need::Replica].map(demand));
        }
        all
    }

    /// The use of a node's disk before the step, and the most that the volumes at work could add.
    fn wanted_percent(&self, node: usize, after: &Inventory) -> u64 {
        let disk = items(&self.disks).iter().find(|it| it["node"] == self.site.node_name(node));
        let Some(disk) = disk.filter(|it| !it["used_percent"].is_null()) else { return u64::MAX };
        let growth = self.kept.iter().map(|kept| {
            let states = [self.before.get(&kept.id), after.get(&kept.id)];
            let is_at_work = |it: &&Value| {
                !is_in_trash(it) && (!self.is_whole(it) || is_restoring(it))
                    || !kept.needs.is_empty()
                    || !kept.automation.is_empty()
                    || kept.is_reduced
            };
            let bytes = |it: &Value| match it["placement"]["reserve"] == true {
                true => number(&it["size_bytes"]),
                false => (kept.contents.regions() * MIB) as u64,
            };
            states.into_iter().filter(is_at_work).map(bytes).max().unwrap_or(0)
        });
        let (used_bytes, usable_bytes) = space(disk);
        100 * (used_bytes + growth.sum::<u64>()) / usable_bytes.max(1)
    }
}

/// The used and the usable bytes of a disk.
pub(super) fn space(disk: &Value) -> (u64, u64) {
    let used_bytes = number(&disk["used_bytes"]);
    (used_bytes, used_bytes + number(&disk["available_bytes"]))
}

pub(super) fn is_restoring(volume: &Value) -> bool {
    volume["backups"]["restoring"] == true
}
