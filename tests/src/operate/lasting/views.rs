//! Compares the views that one node gives of a volume's health.

use super::Trial;
use super::judge::Verdict;
use super::truth::{Placement, node_name};
use crate::operate::sickness::Sickness;
use crate::operate::site::{NONE, items, text};
use futures_util::future::join_all;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const POLL: Duration = Duration::from_secs(10);
/// Two views are taken at different times, so only a difference in this many polls in a row counts.
const POLLS: usize = 3;

/// A verdict, the operation that deserves it, and what that says about which volume.
type Finding = (Verdict, &'static str, String);

/// The state, and whether the node admits that it cannot know.
fn gist(health: &Value) -> (&str, bool) {
    let state = health["state"].as_str().unwrap_or("healthy");
    (state, state == "unknown" || text(&health["reason"]).contains("cannot know"))
}

/// A volume that is still being deleted may have the same name.
fn named<'a>(all: &'a Value, volume: &Value) -> Option<&'a Value> {
    let is_other = |it: &Value| it["id"].is_string() && it["id"] != volume["id"];
    items(all).iter().find(|it| it["name"] == volume["name"] && !is_other(it))
}

impl Trial<'_> {
    pub(super) async fn compare_views(&self, node: usize) {
        let mut streaks = BTreeMap::<Finding, usize>::new();
        while self.lasts() && !self.site.injector.cluster.is_restricted(node) {
            sleep(POLL).await;
            let found = Box::pin(self.differences(node)).await.unwrap_or_default();
            streaks.retain(|it, _| found.contains(it));
            for finding in found {
                let polls = streaks.entry(finding.clone()).or_default();
                *polls += 1;
                if *polls >= POLLS {
                    let (verdict, id, what) = finding;
                    self.convict(verdict, id, &format!("at {}, {what}", node_name(node)));
                }
            }
        }
    }

    async fn differences(&self, node: usize) -> Option<Vec<Finding>> {
        let ask = |id| self.report(node, id);
        let (status, listed, summary) =
            tokio::join!(ask("status"), ask("list_volumes"), ask("health_summary"));
        let (status, listed, summary) = (status?, listed?, summary?);
        let volumes = items(&status["volumes"]).iter().filter(|it| it["phase"] == "active");
        let about = async |id, volume: &Value| {
            self.site.call_at(node, id, &[text(&volume["name"])], NONE).await.ok()
        };
        let shown = join_all(volumes.clone().map(|it| about("show_volume", it))).await;
        let is_isolated = self.part.kind == Sickness::IsolatedNode && self.part.is_sick(node);
        let mut found = Vec::new();
        for (volume, shown) in volumes.clone().zip(&shown) {
            let (name, own) = (text(&volume["name"]), gist(&volume["health"]));
            // The summary lists only the volumes that are known not to be healthy.
            let unlisted = (own.0 != "unknown").then_some(&NONE);
            for (id, view) in [
                ("list_volumes", named(&listed, volume)),
                ("show_volume", shown.as_ref()),
                ("health_summary", named(&summary["unhealthy"], volume).or(unlisted)),
            ] {
                if let Some(other) = view.map(|it| gist(&it["health"])).filter(|it| *it != own) {
                    let what = format!("{name} is {other:?}, but the status says {own:?}");
                    found.push((Verdict::Inconsistent, id, what));
                }
            }
            if is_isolated && !own.1 && Placement::of(volume).engine.is_some_and(|it| it != node) {
                let what = format!("{name} is {} although its engine is out of sight", own.0);
                found.push((Verdict::FalseAlarm, "status", what));
            }
        }
        // An explanation measures the cluster, so one volume stands for all.
        let is_dire = |it: &&Value| matches!(gist(&it["health"]).0, "in-danger" | "unknown");
        if let Some(volume) = volumes.clone().find(is_dire)
            && let Some(explained) = about("explain_volume", volume).await
            && items(&explained["findings"]).iter().all(|it| it["severity"] == "info")
            && !text(&explained["summary"]).contains("unknown")
        {
            let what =
                format!("{} is {}, with no finding", volume["name"], volume["health"]["state"]);
            found.push((Verdict::Inconsistent, "explain_volume", what));
        }
        self.site.journal.count("views compared");
        Some(found)
    }
}
