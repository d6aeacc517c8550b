//! Collects every node's reports and its use of memory while a fault lasts, and has them judged.

use super::Trial;
use super::judge::{self, Verdict};
use super::truth::{node_index, node_name};
use crate::operate::sickness::Variant;
use crate::operate::site::{NONE, items, text};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL: Duration = Duration::from_secs(6);
/// An explanation measures the whole cluster, so only one poll in this many asks for it.
const POLLS_PER_EXPLANATION: usize = 6;
const POLLS_PER_LIST: usize = 2;
/// The memory of the smallest machine that the manual describes. This workload needs far less.
const BUDGET_KIB: u64 = 512 << 10;

/// Since when one kind of report has deserved each verdict without interruption.
type Streaks = BTreeMap<Verdict, Instant>;

impl Trial<'_> {
    /// `before` is the status before the fault, and no request changes the volumes `untouched`.
    pub(super) async fn watch(&self, node: usize, before: &Value, untouched: &[&str]) {
        tokio::join!(self.judge_reports(node, before, untouched), self.compare_views(node));
    }

    async fn judge_reports(&self, node: usize, before: &Value, untouched: &[&str]) {
        let (part, [mut of_status, mut of_explain]) = (self.part, <[Streaks; 2]>::default());
        let mut of_volumes = BTreeMap::<String, Streaks>::new();
        let is_restricted = self.site.injector.cluster.is_restricted(node);
        for poll in (node..).take_while(|_| self.lasts()) {
            sleep(POLL).await;
            self.check_memory(node);
            let Some(status) = self.report(node, "status").await else { continue };
            if !self.verdicts.borrow().is_empty() {
                let line = format!("# {} sees {}", node_name(node), status["cluster"]);
                self.site.journal.trace(None, &line);
            }
            if node == self.witness {
                self.leader.set(node_index(text(&status["cluster"]["leader"])));
                self.check_repairs(before, &status, untouched);
                self.witnessed.replace(status.clone());
            }
            if is_restricted {
                self.convict_lasting(node, "status", &mut of_status, judge::volumes(part, &status));
                continue;
            }
            let must_report = judge::must_report(part, self.has_writes, &self.witnessed.borrow());
            let found = judge::status(part, must_report, node, &status);
            self.convict_lasting(node, "status", &mut of_status, found);
            if judge::admits_ignorance(part, node, &status) {
                continue;
            }
            if poll.is_multiple_of(POLLS_PER_LIST)
                && let Some(listed) = self.report(node, "list_volumes").await
            {
                for volume in items(&listed) {
                    let found = judge::contradiction(
                        part,
                        node,
                        volume,
                        items(&self.witnessed.borrow()["volumes"]),
                    );
                    let streaks = of_volumes.entry(text(&volume["id"]).to_owned()).or_default();
                    self.convict_lasting(node, "list_volumes", streaks, Vec::from_iter(found));
                }
            }
            if poll.is_multiple_of(POLLS_PER_EXPLANATION)
                && let Some(explained) = self.report(node, "explain_cluster").await
            {
                let is_distant =
                    part.variant == Variant::Mild && part.kind.is_of_link() && !part.is_of_guest();
                let found = judge::conditions(
                    part,
                    must_report || is_distant,
                    items(&explained["findings"]),
                );
                self.convict_lasting(node, "explain_cluster", &mut of_explain, found);
            }
        }
    }

    pub(super) async fn report(&self, node: usize, id: &'static str) -> Option<Value> {
        let (age, began) = (self.age(), Instant::now());
        let answer = self.site.call_at(node, id, &[], NONE).await;
        let (name, took) = (node_name(node), began.elapsed());
        let must_answer = age >= judge::DETECTION_MAX && !self.part.is_cut_off_restricted(node);
        if took >= crate::operate::coverage::operation(id).promise.deadline {
            self.convict(Verdict::Late, id, &format!("{name} took {took:.1?}"));
        } else if let Some(error) = answer.as_ref().err().filter(|_| must_answer) {
            self.convict(Verdict::NeedlessFailure, id, &format!("{name} answers {error}"));
        }
        self.site.journal.count("reports judged");
        answer.ok()
    }

    fn convict_lasting(
        &self,
        node: usize,
        id: &str,
        streaks: &mut Streaks,
        found: Vec<(Verdict, String)>,
    ) {
        streaks.retain(|verdict, _| found.iter().any(|it| it.0 == *verdict));
        for (verdict, detail) in found {
            let lasted = streaks.entry(verdict).or_insert_with(Instant::now).elapsed();
            if lasted >= verdict.tolerance(self.part.kind, self.is_exact) {
                self.convict(
                    verdict,
                    id,
                    &format!("at {} for {lasted:.0?}, {detail}", node_name(node)),
                );
            }
        }
    }

    fn check_repairs(&self, before: &Value, now: &Value, untouched: &[&str]) {
        if let Some(what) = judge::needless_election(self.part, &before["cluster"], &now["cluster"])
        {
            self.convict(Verdict::NeedlessRepair, "the leader", &what);
        }
        for name in untouched {
            let [old, new] = [before, now].map(|status| {
                items(&status["volumes"]).iter().find(|it| it["name"] == *name).unwrap_or(&NONE)
            });
            if let Some(what) = judge::needless_repair(self.part, old, new) {
                self.convict(Verdict::NeedlessRepair, name, &what);
            }
        }
    }

    fn check_memory(&self, node: usize) {
        // A node that has exited fails its next report.
        let used_kib = self.site.injector.cluster.memory_kib(node).unwrap_or(0);
        if used_kib > BUDGET_KIB {
            let detail = format!("it uses {} MiB", used_kib >> 10);
            self.convict(Verdict::OverBudget, &node_name(node), &detail);
        }
    }
}
