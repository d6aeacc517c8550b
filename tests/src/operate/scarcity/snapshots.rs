//! The steps that take snapshots. The snapshot of a reserved volume claims space at once, so the trash
//! must not give way to one whose request is then refused.

use super::ledger::is_restoring;
use super::losses::Need;
use super::{Kept, Scarcity};
use crate::operate::failure::{Checked, require};
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, number, text};
use crate::operate::volume::serial;
use serde_json::json;
use std::time::Instant;

impl Scarcity<'_> {
    /// The outcomes must be known, which needs all nodes. An unanswered write may arrive at any time.
    pub(super) fn is_settled(&self, at: usize) -> bool {
        self.away.is_none()
            && !is_restoring(self.status(at))
            && !self.kept[at].contents.is_in_doubt()
    }

    pub(super) async fn revert(&mut self, at: usize, volume: &str) -> Checked<bool> {
        let (name, contents) = (format!("s{}", serial()), self.kept[at].contents.clone());
        if !self.is_settled(at) {
            return Ok(false);
        }
        if self.request("create_snapshot", &[volume], json!({"name": name})).await.is_none() {
            return Ok(false);
        }
        let (snapshot, region) =
            (format!("{volume}@{name}"), self.random.index(contents.regions()));
        self.needs(at, Need::Snapshot);
        // The revert of a thin striped volume may wait for space.
        let status = self.status(at);
        let (is_reserved, is_striped) =
            (status["placement"]["reserve"] == true, !status["stripes"].is_null());
        match is_reserved || !is_striped && self.random.one_in(2) {
            true => self.write(at, 0..number(&status["size_bytes"]) as usize / MIB).await?,
            false => self.write(at, region..region + 1).await?,
        }
        self.site.remove("detach_volume", &[volume]).await?;
        if let Some(answer) = self.request("revert_snapshot", &[&snapshot], NONE).await {
            require!(
                !answer.is_null(),
                Progress,
                "the revert to {snapshot} neither ends nor is refused"
            );
            self.kept[at].contents = contents;
            self.site.journal.count(match is_reserved && is_striped {
                true => "reverts of reserved stripes",
                false => "reverts under scarcity",
            });
        }
        self.needs(at, Need::Snapshot);
        self.site.remove("delete_snapshot", &[&snapshot]).await.map(|()| true)
    }

    pub(super) async fn pin(&mut self, at: usize, volume: &str) -> bool {
        if !self.is_settled(at) || self.pins.contains_key(&self.kept[at].id) {
            return false;
        }
        let create = json!({"name": format!("pin{}", serial())});
        let Some(snapshot) = self.request("create_snapshot", &[volume], create).await else {
            return false;
        };
        self.needs(at, Need::Snapshot);
        self.pins.extend(snapshot["id"].as_str().map(|it| (self.kept[at].id.clone(), it.into())));
        true
    }

    /// Deletes the snapshots of the volumes that are gone, or of `all`.
    pub(super) async fn unpin(&mut self, all: bool) -> Checked {
        for (volume, snapshot) in self.pins.clone() {
            if all || self.position(&volume).is_none() {
                self.site.remove("delete_snapshot", &[&snapshot]).await?;
                self.pins.remove(&volume);
            }
        }
        Ok(())
    }

    pub(super) async fn snapshot_all(&mut self) -> Checked {
        let (name, mut members) = (format!("g{}", serial()), self.all(false));
        members.retain(|at| self.is_settled(*at));
        let volumes = Vec::from_iter(members.iter().map(|at| text(&self.status(*at)["name"])));
        let create = json!({"name": name, "volumes": volumes});
        if members.is_empty() || self.request("create_snapshot_group", &[], create).await.is_none()
        {
            return Ok(());
        }
        for at in members {
            self.needs(at, Need::Snapshot);
        }
        self.site.journal.count("group snapshots under scarcity");
        self.site.remove("delete_snapshot_group", &[&name]).await
    }

    pub(super) async fn clone_volume(&mut self, at: usize, volume: &str) -> Checked<bool> {
        if !self.is_settled(at) {
            return Ok(false);
        }
        let (name, began) = (format!("clone{}", serial()), Instant::now());
        let create = json!({
            "name": name, "size_bytes": self.status(at)["size_bytes"], "source": {"volume": volume},
            "reserve": self.random.one_in(3),
        });
        let is_accepted = self.request("create_volume", &[], create).await.is_some();
        let clone = Kept { contents: self.kept[at].contents.clone(), ..Kept::default() };
        if is_accepted {
            self.needs(at, Need::Snapshot);
        }
        let Some(id) = self.admit(&name, is_accepted, clone).await? else { return Ok(is_accepted) };
        self.account(began, Some(&id)).await?;
        // The snapshot would keep its source's replicas beyond the trash, which the model does not know.
        if let Some(clone) = self.position(&id) {
            self.read(clone, &name).await?;
            self.site.remove("detach_volume", &[&name]).await?;
            self.account(began, Some(&id)).await?;
        }
        self.site.remove("delete_volume", &[&name]).await?;
        self.site.journal.count("clones under scarcity");
        self.account_for_deletion(began, &id).await.map(|()| true)
    }
}
