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
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A change reaches every working catalogue within this time, if only on a detour.
const SPREAD_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_secs(1);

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
    pub(super) async fn check_records(&self) -> Checked {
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
        let remarks =
            blocking(&site.injector, move |it| it.cluster.try_cli(witness, &["audit"])).await?.err;
        // A short log may pass a wrong MTU, and a frozen file system may serve reads.
        let is_frozen = part.kind.freezes_files() || part.variant == Variant::HungAudit;
        let is_uncertain = is_frozen || part.kind == Sickness::LostQuorum;
        for node in (0..part.nodes).filter(|it| !(is_uncertain && part.is_sick(*it))) {
            let is_unreadable = part.is_sick(node) && part.variant == Variant::RefusingAudit;
            let is_missing = is_unreadable || !part.is_connected(node);
            if remarks.contains(&node_name(node)) != is_missing {
                let detail = format!("{remarks:?} is wrong about {}", node_name(node));
                self.convict(Verdict::Misreported, "audit", &detail);
            }
        }
        site.journal.count("records compared");
        Ok(())
    }
}
