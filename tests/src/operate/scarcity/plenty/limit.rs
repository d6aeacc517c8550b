//! Thin volumes that compete for what the limit on overcommitment leaves.

use super::{CAPACITY_BYTES, NODES, Plenty};
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, number, text};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

/// With either limit, a disk has room for all other volumes and one giant, but not for two giants.
const PERCENTS: [(usize, u64); 2] = [(1, 200), (1, 300)];
const GIANT_PERCENT: u64 = 55;

fn single(name: &str, size_bytes: u64) -> Value {
    json!({"name": name, "size_bytes": size_bytes, "replicas": 1})
}

impl Plenty<'_> {
    pub(super) async fn compete(&mut self) -> Checked {
        let (site, percent) = (self.site, self.random.weighted(&PERCENTS));
        site.must("set_defaults", &[], json!({"overcommit_percent": percent})).await?;
        self.model.overcommit_percent = Some(percent);
        self.create_largest().await?;

        let giant_bytes = ((CAPACITY_BYTES / MIB) as u64 * percent * GIANT_PERCENT / 10_000) << 20;
        let race = (0..=self.model.disks.len()).map(async |it| {
            let body = single(&format!("giant{it}"), giant_bytes);
            self.decide_at(it % NODES, ("create_volume", &[], &body)).await
        });
        let (mut giants, mut refusals) = (Vec::new(), Vec::new());
        for answer in try_join_all(race).await? {
            match answer {
                Ok(created) => giants.push(created["volume"].clone()),
                Err(error) => refusals.push(error.explanation()),
            }
        }
        let is_fair = matches!(&refusals[..], [only] if only.contains("overcommitment"));
        require!(is_fair, Truth, "one giant too many has led to {refusals:?}");

        // A giant in the trash leaves its disk to another one, which may have to move there.
        self.accepted("create_volume", &[], &single("dwarf", MIB as u64)).await?;
        let larger = json!({"size_bytes": giant_bytes});
        self.refused("resize_volume", &["dwarf"], &larger).await?;
        let deleted = text(&giants[self.random.index(giants.len())]["name"]);
        self.accepted("trash_volume", &[deleted], &json!({})).await?;
        self.accepted("resize_volume", &["dwarf"], &larger).await?;
        self.accepted("undelete_volume", &[deleted], &json!({})).await?;
        for name in giants.iter().map(|it| text(&it["name"])).chain(["dwarf"]) {
            self.accepted("trash_volume", &[name], &json!({"keep_s": 0})).await?;
        }
        site.journal.count("races for the limit on overcommitment");
        if self.random.one_in(2) {
            site.must("set_defaults", &[], json!({"overcommit_percent": 0})).await?;
            self.model.overcommit_percent = None;
        }
        Ok(())
    }

    /// The largest size that the cluster reports can be created, and twice that cannot.
    async fn create_largest(&self) -> Checked {
        let (site, replicas, stripes) =
            (self.site, self.random.within(1..4), self.random.within(1..4));
        let query = format!("replicas={replicas}&stripes={stripes}");
        // A move may take some of the room between the two requests.
        eventually(async || {
            let capacity = site.call("show_capacity", &[&query], NONE).await?;
            let create = |times: u64| {
                let size_bytes = times * number(&capacity["largest_bytes"]);
                json!({"name": "largest", "size_bytes": size_bytes, "replicas": replicas, "stripes": stripes})
            };
            self.refused("create_volume", &[], &create(2)).await?;
            Ok(site.call("create_volume", &[], create(1)).await?)
        })
        .await?;
        self.accepted("trash_volume", &["largest"], &json!({"keep_s": 0})).await.map(drop)
    }
}
