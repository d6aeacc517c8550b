//! Checks that all reports of health show the same conditions, and that none outlasts its cause.

use super::failure::{Checked, eventually, require};
use super::layout::MIB;
use super::site::{NONE, Site, items, text};
use super::volume::Volume;
use super::world::World;
use crate::chaos::injector::blocking;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The causes and alerts that tenants bring about with their standbys, former primaries and damaged
/// backups. Their audits compare these with the model.
pub(super) const OF_BACKUPS: &[&str] = &[
    "restore",
    "backup-transfer",
    "backup-damage",
    "backup-target",
    "drill",
    "schedule",
    // The time of a backup under a wrong clock stays in the future until the next backup.
    "clock",
    "Holdfast(Backup|Drill|Protection).*",
];
/// The causes of notes that need no fault.
const NOTES: [&str; 3] = ["cpu", "throttled", "upgrade"];

/// The causes of the conditions that make a cluster unhealthy.
fn causes(conditions: &Value) -> BTreeSet<String> {
    let problems = items(conditions).iter().filter(|it| it["severity"] != "info");
    problems.map(|it| text(&it["cause"]).to_owned()).collect()
}

impl Site {
    /// Waits until every node is online, and every volume has its replicas and serves if attached.
    pub(super) async fn wait_healthy(&self) -> Checked {
        eventually(async || {
            let status = self.call("status", &[], NONE).await?;
            require!(
                status["cluster"]["stale"].is_null(),
                Progress,
                "there is no quorum: {}",
                status["cluster"]
            );
            for node in items(&status["nodes"]) {
                require!(node["online"] == true, Progress, "a node stays offline: {node}");
            }
            for it in items(&status["volumes"]).iter().filter(|it| !text(&it["name"]).contains('@'))
            {
                let is_healthy = it["health"]["state"] == "healthy"
                    && it["replicas_wanted"]
                        .as_u64()
                        .map(|count| count * it["stripes"].as_u64().unwrap_or(1))
                        == Some(items(&it["replicas"]).len() as u64);
                let serves = it["attached"].is_null() || it["state"] == "serving";
                require!(is_healthy && serves, Progress, "a volume does not recover: {it}");
            }
            Ok(())
        })
        .await?;
        // Like any answer, this one has its words checked.
        self.attempt("events", &[], NONE).await;
        Ok(())
    }

    /// Waits until `status`, the console's summary and `explain` agree, and report `cause` exactly
    /// if `is_expected`. Release 0.5 has no conditions, so it reports none.
    pub(super) async fn audit_reports(&self, cause: &str, is_expected: bool) -> Checked {
        eventually(async || {
            let status = self.call("status", &[], NONE).await?["conditions"].take();
            let reported = causes(&status);
            require!(
                reported.contains(cause) == is_expected,
                Progress,
                "the status stays wrong about {cause}: {status}"
            );
            let summary = causes(&self.call("health_summary", &[], NONE).await?["conditions"]);
            let explained = causes(&self.call("explain_cluster", &[], NONE).await?["findings"]);
            require!(
                reported == summary && reported.is_subset(&explained),
                Progress,
                "the reports disagree: {reported:?}, {summary:?} and {explained:?}"
            );
            Ok(())
        })
        .await
    }
}

impl World<'_> {
    /// Waits until neither cluster has a condition or an alert, apart from the `expected` ones.
    pub(super) async fn wait_quiet(&self, expected: &'static [&'static str]) -> Checked {
        for site in &self.sites {
            eventually(async || {
                let status = site.call("status", &[], NONE).await?;
                for it in items(&status["conditions"]) {
                    let cause = text(&it["cause"]);
                    let is_note = it["severity"] == "info" && NOTES.contains(&cause);
                    require!(
                        is_note || expected.contains(&cause),
                        Progress,
                        "a condition remains: {it}"
                    );
                }
                // Prometheus runs only on a real machine.
                if crate::simulation::is_simulated() {
                    return Ok(());
                }
                Ok(blocking(&site.injector, move |it| it.cluster.check_alerts(&status, expected))
                    .await?)
            })
            .await?;
        }
        self.journal.count("endings without conditions and alerts");
        Ok(())
    }

    pub(super) async fn stuck_drain(&self) -> Checked {
        let site = &self.sites[0];
        let everywhere = Volume::create(site, "everywhere", MIB, site.nodes()).await?;
        let node = site.node_name(self.random.index(site.nodes()));
        for (duty, is_stuck) in [("draining", true), ("full", false)] {
            site.must("set_duty", &[node], json!({"duty": duty})).await?;
            site.audit_reports("drain-stuck", is_stuck).await?;
        }
        self.journal.count("stuck drains reported");
        everywhere.must("create_snapshot", json!({"name": "last"})).await?;
        everywhere.detach().await?;
        site.remove("delete_volume", &[&everywhere.name]).await?;
        // The refusal may name the deleted volume, and a wrong name fails only at its repetition.
        for _ in 0..2 {
            let removed = site.call("remove_node", &[node], NONE).await;
            require!(removed.is_err(), Truth, "{node} was removed with its replicas");
        }
        site.delete_volume(&everywhere.name).await
    }
}
