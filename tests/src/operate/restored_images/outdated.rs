//! Uses a cluster whose catalogue or disks are outdated, before the other nodes and disks are back.

use super::Rollback;
use super::tracked::{Place, Tracked};
use crate::nbd::Connection;
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::inventory::is_in_trash;
use crate::operate::model::History;
use crate::operate::site::{NONE, items, number, text};
use crate::operate::volume::{Volume, connect, read_all, serial};
use futures_util::future::try_join_all;
use serde_json::json;
use std::collections::BTreeSet;

impl Rollback<'_> {
    /// Any of these requests may fail, but none may return old data or destroy the later data.
    pub(super) async fn use_outdated(&self) -> Checked {
        let is_live = |it: &&Tracked| {
            (it.imaged.place, it.lost.place) == (Place::Live, Place::Live)
                && it.imaged.name == it.lost.name
                && !self.random.one_in(3)
        };
        let all = self.all.iter().filter(is_live).map(async |tracked| {
            self.use_deleted_snapshot(tracked).await?;
            self.read_early(tracked).await
        });
        try_join_all(all).await?;
        if self.random.one_in(2) {
            self.adopt_early().await?;
        }
        Ok(())
    }

    async fn use_deleted_snapshot(&self, tracked: &Tracked) -> Checked {
        let (Tracked { imaged, lost, .. }, site) = (tracked, self.site);
        let mut deleted = imaged.snapshots.iter().filter(|it| !lost.snapshots.contains_key(it.0));
        let Some((snapshot, image)) = deleted.next() else { return Ok(()) };
        let path = format!("{}@{snapshot}", lost.name);
        site.journal.count("deleted snapshots requested");
        if self.random.one_in(2) {
            site.attempt("detach_volume", &[&lost.name], NONE).await;
            let answer = site.call("revert_snapshot", &[&path], NONE).await;
            require!(answer.is_err(), Truth, "a revert to the deleted snapshot {path} succeeds");
            return Ok(());
        }
        let (name, size_bytes) = (format!("clone{}", serial()), imaged.size_bytes);
        let create = json!({"name": name, "size_bytes": size_bytes, "source": {"snapshot": path}});
        let Ok(created) = site.call("create_volume", &[], create).await else { return Ok(()) };
        let what = format!("the clone of the deleted snapshot {path}");
        Volume::new(site, &created).read(&what, &History::of(image.clone())).await.map(drop)
    }

    async fn read_early(&self, tracked: &Tracked) -> Checked {
        let (site, name, node) = (self.site, &tracked.lost.name, self.plan.restored[0]);
        let attach = json!({"node": site.node_name(node)});
        if site.call_at(node, "attach_volume", &[name], attach).await.is_err() {
            site.journal.count("early attachments refused");
            return Ok(());
        }
        let what = format!("{name}, just after the restore,");
        match connect(site, node, name, &async |it: &Connection| read_all(it, &what).await).await {
            Ok(found) => History::of(tracked.lost.image.clone()).check(&what, &found)?,
            Err(failure @ Failure::Bytes(_)) => return Err(failure),
            Err(_) => return Ok(()),
        }
        site.journal.count("early reads compared");
        Ok(())
    }

    /// An adopted volume must be listed, and is not healthy without one of its stripes.
    async fn adopt_early(&self) -> Checked {
        let site = self.site;
        for orphan in items(&site.get("list_strays", &[]).await?) {
            let id = text(&orphan["id"]);
            if !self.all.iter().any(|it| it.volume.id == id && it.lost.exists()) {
                continue;
            }
            site.must("adopt_volume", &[id], NONE).await?;
            let shown = site.inventory().await?.get(id).clone();
            require!(!shown.is_null(), Truth, "the adopted volume {id} is not listed");
            let found = items(&shown["replicas"]).iter().filter(|it| it["state"] != "lost");
            let stripes = BTreeSet::from_iter(found.map(|it| number(&it["stripe"])));
            if (stripes.len() as u64) < number(&shown["stripes"]) && !is_in_trash(&shown) {
                require!(
                    shown["health"]["state"] != "healthy",
                    Truth,
                    "a stripe is missing: {shown}"
                );
                site.journal.count("adoptions without a stripe");
            }
        }
        Ok(())
    }
}
