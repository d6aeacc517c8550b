//! Finds out whose catalogue has prevailed, and checks the events that report a rollback.

use super::plan::{Loss, Part};
use super::tracked::Tracked;
use super::{Rollback, everyone};
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::site::{NONE, items, text};
use serde_json::json;
use std::collections::BTreeSet;

/// Tags of the first node, which show whose catalogue a node has.
pub(super) const FUTURE: &str = "future";
pub(super) const PRESENT: &str = "present";
/// An event has one of these words if it reports a rollback.
const OF_ROLLBACKS: [&str; 3] = ["rolled back", "is older than", "had lost changes"];

/// Which catalogue may prevail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Marks {
    Either,
    /// The restored majority has been running ever since it changed its catalogue.
    Present,
    /// It has lost power since, so the lost future can win an election, but not in silence.
    PresentOrReport,
}

impl Rollback<'_> {
    pub(super) async fn mark(&self, tag: &str) -> Checked {
        self.site.must("tag_node", &[self.name(0)], json!({"add": [tag]})).await.map(drop)
    }

    /// Only a compute node itself lists its events.
    pub(super) async fn rollback_events(&self) -> Checked<BTreeSet<String>> {
        let (site, mut lists) = (self.site, vec![self.site.get("events", &[]).await?]);
        for node in site.injector.cluster.guests() {
            lists.push(
                eventually(async || Ok(site.call_at(node, "events", &[], NONE).await?)).await?,
            );
        }
        let all = lists.iter().flat_map(items).map(|it| text(&it["what"]).to_owned());
        Ok(all.filter(|it| OF_ROLLBACKS.iter().any(|words| it.contains(words))).collect())
    }

    /// All nodes must agree on one catalogue, and report the one that is lost. Returns whether the model
    /// knows that catalogue.
    pub(super) async fn check_catalogues(&mut self, marks: Marks) -> Checked<bool> {
        let (site, last) = (self.site, "last");
        self.mark(last).await?;
        let mut all = BTreeSet::new();
        for node in everyone(&site.injector) {
            let tags = eventually(async || {
                let nodes = site.call_at(node, "list_nodes", &[], NONE).await?;
                let tags = items(&nodes).iter().flat_map(|it| items(&it["tags"]));
                let has = |tag: &str| tags.clone().any(|it| it == tag);
                require!(has(last), Progress, "{} stays behind: {nodes}", self.name(node));
                Ok((has(FUTURE), has(PRESENT)))
            });
            all.insert(tags.await?);
        }
        require!(all.len() == 1, Truth, "the nodes keep the catalogues of both histories");
        let (has_future, has_present) = all.pop_first().unwrap_or_default();
        let must_keep_future = matches!(self.loss, Loss::Nothing | Loss::Data);
        require!(has_future || !must_keep_future, Truth, "the catalogue has gone back");
        let has_flipped = marks != Marks::Either && !has_present;
        require!(!has_flipped || marks != Marks::Present, Truth, "the catalogue has flipped back");
        let events = self.rollback_events().await?;
        let has_other_nodes = self.plan.outdated().len() < everyone(&site.injector).len();
        if has_flipped || !has_future && has_other_nodes {
            let is_reported = events.iter().any(|it| it.contains("diverged-"));
            require!(is_reported, Truth, "a catalogue was lost in silence: {events:?}");
            site.journal.count("lost catalogues reported");
        }
        if must_keep_future {
            self.check_blame(&events)?;
        }
        let loss = self.plan.loss(has_future);
        if (self.loss, loss) == (Loss::Both, Loss::Data) {
            self.all.iter_mut().for_each(|it| it.enter(it.lost.clone()));
        }
        self.loss = loss;
        Ok(!has_flipped)
    }

    /// Only a restored node may report its own rollback, and one whose disk lacks writes must.
    fn check_blame(&self, events: &BTreeSet<String>) -> Checked {
        let lacks_writes = self.all.iter().any(|Tracked { imaged, lost, .. }| {
            let has_its_replicas = imaged.exists() && lost.exists() && !lost.has_lost_a_replica;
            has_its_replicas && lost.has_other_data(imaged, None)
        });
        for node in 0..self.plan.nodes {
            let (own, is_restored) =
                (format!("node {}:", self.name(node)), self.plan.restored.contains(&node));
            let has_reported = events.iter().any(|it| it.starts_with(&own));
            let must_report = is_restored && self.plan.part == Part::Disk && lacks_writes;
            require!(has_reported || !must_report, Truth, "{own} no event among {events:?}");
            require!(is_restored || !has_reported, Truth, "{own} a false event among {events:?}");
        }
        self.site.journal.count("events of rollbacks compared");
        Ok(())
    }
}
