//! The administrator's routine requests, which overlap the faults and must not affect any data.

use super::coverage;
use super::failure::Checked;
use super::scenario::{Random, Stream};
use super::site::{NONE, Site, items, text};
use super::world::{TARGET, World};
use crate::chaos::plan::Phase;
use crate::cluster::VOLUME;
use serde_json::json;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(700);
const READS_PER_CHANGE: usize = 3;

impl World<'_> {
    pub(super) async fn chores(&self, phase: &Phase) -> Checked {
        let (random, began) = (self.scenario.random(Stream::Chores(phase.number)), Instant::now());
        let reads: Vec<_> =
            holdfast_api::operations::all().filter(|it| coverage::is_routine_read(it)).collect();
        while began.elapsed() < Duration::from_millis(phase.lasts_ms) {
            let site = &self.sites[usize::from(random.one_in(4))];
            let disks = site.get("list_disks", &[]).await?;
            let disk = random.pick(items(&disks)).map_or("", |it| text(&it["id"]));
            let node = site.node_name(random.index(site.nodes()));
            for read in (0..READS_PER_CHANGE).filter_map(|_| random.pick(&reads)) {
                let args: Vec<_> = coverage::parameters(read)
                    .flatten()
                    .map(|it| [VOLUME, node, disk, TARGET][it])
                    .collect();
                site.attempt(read.id, &args, NONE).await;
            }
            self.change(site, &random, node, disk).await?;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    async fn change(&self, site: &Site, random: &Random, node: &str, disk: &str) -> Checked {
        let tags =
            if random.one_in(2) { json!({"add": ["ssd"]}) } else { json!({"remove": ["ssd"]}) };
        match random.index(if site.injector.campaign.secure { 13 } else { 9 }) {
            0 => site.attempt("tag_node", &[node], tags).await,
            1 => site.attempt("tag_disk", &[disk], tags).await,
            2 => {
                site.attempt(
                    "set_disk_limits",
                    &[disk],
                    json!({"nearly_full": random.within(80..90), "full": 95}),
                )
                .await
            }
            3 => {
                site.attempt("set_duty", &[node], json!({"duty": "cordoned"})).await;
                site.must("set_duty", &[node], json!({"duty": "full"})).await?;
            }
            4 => {
                site.attempt("drain_disk", &[disk], NONE).await;
                site.must("cancel_disk_drain", &[disk], NONE).await?;
            }
            5 => {
                site.attempt("set_defaults", &[], json!({"min_replicas": 2})).await;
                site.attempt("rebalance", &[], NONE).await;
            }
            6 => site.attempt("collect_garbage", &[TARGET], NONE).await,
            7 => {
                site.attempt("add_backup_target", &[], self.target("spare")).await;
                site.attempt("remove_backup_target", &["spare"], NONE).await;
            }
            8 => {
                let mut target = self.target(TARGET);
                if random.one_in(2) {
                    target["rate_bytes"] = NONE;
                }
                site.attempt("add_backup_target", &[], target).await;
            }
            9 => {
                site.attempt("create_token", &[], json!({"name": "guest", "role": "viewer"})).await;
                site.attempt("revoke_token", &["guest"], NONE).await;
            }
            10 => {
                site.attempt("create_client", &[], json!({"name": "app", "volumes": [VOLUME]}))
                    .await;
                site.attempt("revoke_client", &["app"], NONE).await;
            }
            11 => site.attempt("rewrap", &[], NONE).await,
            _ => site.attempt("secure_cluster", &[], NONE).await,
        }
        Ok(())
    }
}
