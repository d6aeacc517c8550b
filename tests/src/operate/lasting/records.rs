//! Compares the events, the audit log and each node's catalogue with the fault.

use super::Trial;
use super::judge::{self, Verdict};
use super::truth::{node_index, node_name};
use crate::chaos::injector::blocking;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::reports::OF_BACKUPS;
use crate::operate::sickness::{SickPart, Sickness, Variant};
use crate::operate::site::{NONE, items, text};
use crate::operate::volume::serial;
use futures_util::future::join_all;
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A change reaches every working catalogue within this time, if only on a detour.
const SPREAD_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_secs(1);
/// The reads that ask every node, apart from those that are polled.
const GATHERED: [&str; 5] = ["audit", "events", "list_strays", "list_transfers", "activity"];

/// The node that an event calls sick, or whose disk it does.
fn blamed(event: &str) -> Option<usize> {
    let is_blame = event.starts_with("Node ") || event.starts_with("Disk ");
    event.split([' ', ':', ',']).find_map(node_index).filter(|_| is_blame)
}

/// Finds a wrong event among those that healthy nodes have recorded while the fault lasts.
fn wrong_event<'a>(part: SickPart, events: &[&'a str]) -> Option<&'a str> {
    let is_wrong = |(at, event): &(usize, &&str)| {
        if let Some(summary) = event.strip_prefix("resolved: ") {
            let returns =
                events[*at..].iter().any(|it| it.starts_with(summary.trim_end_matches('.')));
            return returns && blamed(summary).is_some() && !part.is_halfway();
        }
        blamed(event).is_some_and(|node| match event.starts_with("Disk ") {
            true => !part.kind.is_of_disk() || !part.is_sick(node),
            false if event.contains(" is down") => part.is_connected(node),
            false => {
                !part.touches(node) || !(part.kind.is_of_network() || part.kind.is_of_process())
            }
        })
    };
    events.iter().enumerate().find(is_wrong).map(|it| *it.1)
}

impl Trial<'_> {
    /// The events name the fault, name nothing else, and do not end an alarm whose cause lasts.
    pub(super) async fn check_events(&self, since_ms: u64) -> Checked {
        let (part, kind) = (self.part, self.part.kind);
        let all = self.observe("events", &[&format!("since_ms={since_ms}")]).await?;
        let trusted = items(&all)
            .iter()
            .filter(|it| node_index(text(&it["node"])).is_some_and(|it| part.has_metadata(it)));
        let events = Vec::from_iter(trusted.map(|it| text(&it["what"])));
        let is_due = (kind.is_of_disk() || kind.is_of_network() || kind.is_of_process())
            && part.has_metadata(self.witness)
            && judge::must_report(part, self.has_writes, &self.witnessed.borrow());
        if let Some(event) = wrong_event(part, &events).filter(|_| self.is_exact) {
            self.convict(Verdict::Misreported, "events", &format!("{event:?} is among {events:?}"));
        } else if is_due && !events.iter().any(|it| blamed(it).is_some()) {
            self.convict(Verdict::Unreported, "events", &format!("there are only {events:?}"));
        }
        self.site.journal.count("events compared");
        Ok(())
    }

    /// After the repair, every condition ends, and no event has called a working disk failed.
    pub(super) async fn check_aftermath(&self, since_ms: u64) -> Checked {
        eventually(async || {
            let all = self.site.call("status", &[], NONE).await?["conditions"].take();
            let left = items(&all)
                .iter()
                .find(|it| it["severity"] != "info" && !OF_BACKUPS.contains(&text(&it["cause"])));
            require!(left.is_none(), Progress, "a condition outlasts {self}: {}", json!(left));
            Ok(())
        })
        .await?;
        let all = self.site.get("events", &[&format!("since_ms={since_ms}")]).await?;
        let may_fail = |node| self.part.kind.is_of_disk() && self.part.is_sick(node);
        for event in items(&all).iter().map(|it| text(&it["what"])) {
            if event.contains("has failed") && blamed(event).is_some_and(|it| !may_fail(it)) {
                self.convict(Verdict::Misreported, "events", event);
            }
        }
        Ok(())
    }

    /// Asks `node` for a harmless change, and returns the word that marks it.
    pub(super) async fn change_at(&self, node: usize) -> Checked<String> {
        let (mark, name) = (format!("mark{}x", serial()), node_name(self.witness));
        self.site.call_at(node, "tag_node", &[&name], json!({"add": [mark]})).await?;
        Ok(mark)
    }

    /// A change reaches every node that has the metadata, and the audit log says whose entries it lacks.
    pub(super) async fn check_records(&self, marks: &[String]) -> Checked {
        let (part, site, witness) = (self.part, self.site, self.witness);
        if part.has_metadata(witness) {
            let (mark, began) = (self.change_at(witness).await?, Instant::now());
            for node in (0..=part.nodes).filter(|it| part.has_metadata(*it)) {
                let list = async || site.call_at(node, "list_nodes", &[], NONE).await;
                while !list().await?.to_string().contains(&mark) {
                    if began.elapsed() >= SPREAD_MAX {
                        let detail = format!("{} lacks a change", node_name(node));
                        self.convict(Verdict::Late, "a catalogue", &detail);
                        break;
                    }
                    sleep(POLL).await;
                }
            }
            site.call_at(witness, "tag_node", &[&node_name(witness)], json!({"remove": [mark]}))
                .await?;
        }
        join_all(
            (0..=part.nodes).filter(|it| part.runs(*it)).map(|it| self.check_gathered(it, marks)),
        )
        .await
        .into_iter()
        .collect()
    }

    /// Leaves an entry in the audit log of each storage node, and returns the words that mark them.
    pub(super) async fn mark_logs(&self) -> Checked<Vec<String>> {
        let mut marks = Vec::new();
        for node in 0..self.part.nodes {
            let mark = format!("mark{}x", serial());
            self.site
                .call_at(node, "tag_node", &[&node_name(node)], json!({"remove": [mark]}))
                .await?;
            marks.push(mark);
        }
        Ok(marks)
    }

    /// Each answer that `asked` gathers from all nodes comes in time. The audit log has the mark of
    /// each node or names it as missing, and lacks only those that the fault hides.
    async fn check_gathered(&self, asked: usize, marks: &[String]) -> Checked {
        let (part, site) = (self.part, self.site);
        join_all(GATHERED.map(|id| self.report(asked, id))).await;
        let command = ["audit", "--since", "1h"];
        let output =
            blocking(&site.injector, move |it| it.cluster.try_cli(asked, &command)).await?;
        // A short log may pass a wrong MTU, and a frozen file system may serve reads.
        let is_frozen = part.kind.freezes_files() || part.variant == Variant::HungAudit;
        for (node, mark) in marks.iter().enumerate() {
            let is_uncertain = (is_frozen && part.is_sick(node))
                || (part.kind == Sickness::LostQuorum
                    && (part.is_sick(node) || part.is_sick(asked)))
                || (part.variant == Variant::Congested
                    && part.touches(node)
                    && part.touches(asked));
            let is_unreadable = part.is_sick(node) && part.variant == Variant::RefusingAudit;
            let is_hidden = is_unreadable || !part.reaches(asked, node);
            let is_named = output.err.contains(&node_name(node));
            if is_named == output.out.contains(mark) || (is_named != is_hidden && !is_uncertain) {
                let (asked, node) = (node_name(asked), node_name(node));
                let detail = format!("at {asked}, {:?} is wrong about {node}", output.err);
                self.convict(Verdict::Misreported, "audit", &detail);
            }
        }
        site.journal.count("records compared");
        Ok(())
    }

    /// A change that was made while the audit log was sick is recorded after the repair.
    pub(super) async fn check_late_entry(&self, mark: &str, since_ms: u64) -> Checked {
        let (since, began) = (format!("since_ms={since_ms}"), Instant::now());
        while !self.site.get("audit", &[&since]).await?.to_string().contains(mark) {
            if began.elapsed() >= judge::DETECTION_MAX {
                self.convict(Verdict::Unaudited, "tag_node", &format!("the log lacks {mark}"));
                break;
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}
