//! The steps that take the disks' space on purpose. A reserved volume must not notice that, and a size
//! that the cluster reports must be available.

use super::ledger::space;
use super::steps::SETTLE;
use super::{Kept, NODES, Scarcity};
use crate::chaos::injector::blocking;
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::layout::MIB;
use crate::operate::site::{items, number, text};
use futures_util::future::join_all;
use serde_json::json;
use std::time::Instant;
use tokio::time::sleep;

/// The volumes that last only for a few steps. The first is also the thin one that fills the disks.
pub(super) const CROWD: [&str; 2] = ["crowd", "rival"];
/// It exceeds the small disks.
const CROWD_MIB: usize = 64;
/// A disk at this usage takes no new replica, and still takes writes.
const BRIM_PERCENT: u64 = 88;

impl Scarcity<'_> {
    /// Fills the disks until a write fails, or else until the first of them is nearly full.
    pub(super) async fn crowd(&mut self, is_to_the_end: bool) -> Checked {
        let (name, began) = (CROWD[0], Instant::now());
        if self.away.is_none() && self.before.named(name).is_none() {
            let create = json!({"name": name, "size_bytes": CROWD_MIB * MIB, "replicas": NODES});
            let is_accepted = self.request("create_volume", &[], create).await.is_some();
            let id = self.admit(name, is_accepted, Kept::default()).await?;
            self.account(began, id.as_deref()).await?;
        }
        let id = self.before.named(name).map(|it| text(&it["id"]).to_owned());
        let Some(at) = id.as_deref().and_then(|it| self.position(it)) else { return Ok(()) };
        let below_brim = items(&self.disks).iter().map(space).map(|(used_bytes, usable_bytes)| {
            (usable_bytes * BRIM_PERCENT / 100).saturating_sub(used_bytes) as usize / MIB
        });
        let end = if is_to_the_end { CROWD_MIB } else { below_brim.min().unwrap_or(0) };
        self.write(at, self.kept[at].contents.regions().saturating_sub(1)..end.min(CROWD_MIB))
            .await?;
        sleep(SETTLE).await;
        self.account(began, id.as_deref()).await
    }

    pub(super) async fn disperse(&mut self) -> Checked {
        for name in CROWD {
            let Some(volume) = self.before.named(name) else { continue };
            let (id, began) = (text(&volume["id"]).to_owned(), Instant::now());
            self.site.remove("detach_volume", &[name]).await?;
            self.account(began, Some(&id)).await?;
            self.site.remove("delete_volume", &[name]).await?;
            self.account_for_deletion(began, &id).await?;
        }
        Ok(())
    }

    /// A disk does not store its reservations, so it must learn them before a neighbour can write.
    pub(super) async fn reboot(&self) -> Checked {
        if self.away.is_none() {
            self.site.journal.fault(None, "all nodes lose power");
            blocking(&self.site.injector, |injector| {
                (0..NODES).try_for_each(|node| injector.kill(node))?;
                injector.heal()?;
                injector.cluster.wait_formed()
            })
            .await?;
        }
        Ok(())
    }

    /// One or two requests ask for the largest reservation that the cluster reports, and one must get it.
    pub(super) async fn compete(&mut self) -> Checked {
        let is_idle = |at: usize| {
            self.is_settled(at)
                && self.is_whole(self.status(at))
                && self.kept[at].automation.is_empty()
        };
        let is_quiet = self.away.is_none() && self.backups.iter().all(|it| it.is_complete);
        if !is_quiet || !self.all(false).into_iter().all(is_idle) {
            return Ok(());
        }
        // Requests for several disks may each get some of them, and then both fail.
        let (names, replicas, stripes) = match self.random.one_in(3) {
            true => (&CROWD[..], 1, 1),
            false => (&CROWD[..1], self.random.within(1..4), self.random.within(1..3)),
        };
        let query = format!("reserve=true&replicas={replicas}&stripes={stripes}");
        let site = self.site;
        let largest = async || {
            sleep(SETTLE).await;
            Ok::<_, Failure>(number(&site.get("show_capacity", &[&query]).await?["largest_bytes"]))
        };
        let size_bytes = largest().await?;
        if size_bytes == 0 || largest().await? != size_bytes {
            return Ok(());
        }
        let requests = names.iter().map(|name| {
            let create = json!({
                "name": name, "size_bytes": size_bytes, "replicas": replicas, "stripes": stripes,
                "reserve": true,
            });
            site.use_next_node();
            self.request_at(site.node(), "create_volume", &[], create)
        });
        let answers = join_all(requests).await;
        // A move may have taken the space meanwhile.
        let is_met = answers.iter().any(Option::is_some) || largest().await? < size_bytes;
        require!(is_met, Truth, "{size_bytes} bytes are reported for {query}, and refused");
        for (name, answer) in names.iter().zip(answers) {
            self.admit(name, answer.is_some(), Kept::default()).await?;
        }
        site.journal.count("largest reservations made");
        Ok(())
    }
}
