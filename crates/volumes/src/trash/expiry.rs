//! Ends the terms of the volumes in the trash.
//!
//! A term ends when its length has passed on monotonic clocks, and the cluster's date agrees. Every
//! storage node counts, so a new leader loses nothing. The leader stores the count for restarts.

use super::{Evidence, Grounds, hearing::Hearing, purge};
use holdfast_cluster::{
    Cluster, Reading,
    runner::{Controller, Next, Schedule},
};
use holdfast_meta::{
    Catalogue, Command, ProposeError, TrashChange, TrashTerm, Volume,
    repair_controller::trash::may_free_nothing,
};
use holdfast_types::{NodeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The count is stored this often in a term, so a restart of all nodes prolongs it by at most 3 %.
const STORES_PER_TERM: u64 = 32;
/// The most volumes in one command, which keeps it far below the size limit of a log entry.
const BATCH_MAX: usize = 256;

pub struct Expiry {
    cluster: Cluster,
    ages: Ages,
    hearing: Hearing,
    leads: bool,
}

impl Expiry {
    pub fn new(cluster: Cluster) -> Self {
        Self { cluster, ages: Ages::default(), hearing: Hearing::default(), leads: false }
    }
}

impl Controller for Expiry {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).in_either_role(&self.cluster.leadership)
    }

    fn leadership_changed(&mut self, leads: bool) {
        // Only the leader asks, so it cannot know what has happened in between.
        (self.leads, self.hearing) = (leads, Hearing::default());
    }

    async fn pass(&mut self) -> Next {
        let (cluster, catalogue) = (&self.cluster, self.cluster.catalogue());
        let Plan { purges, unstored } =
            self.ages.plan(&catalogue, cluster.clock.read(), Instant::now());
        if !self.leads {
            return Next::Idle;
        }
        let witnesses = purges.iter().flat_map(|it| &it.witnesses).copied().collect();
        let heard = self.hearing.ask(cluster, witnesses).await;
        // The next pass repeats whatever fails.
        for Purge { volume, evidence, witnesses } in purges {
            if witnesses.is_subset(&heard) {
                let purged = purge(cluster, volume, Grounds(evidence)).await;
                if !matches!(purged, Ok(()) | Err(ProposeError::Rejected(_))) {
                    break;
                }
            }
        }
        if !unstored.is_empty() {
            let _ = cluster.propose(Command::Trash(TrashChange::Age(unstored))).await;
        }
        Next::Idle
    }
}

/// For each stay in the trash, an age that it had reached at an instant.
#[derive(Default)]
struct Ages(BTreeMap<(VolumeId, u32), (u64, Instant)>);

#[derive(Default)]
struct Plan<'a> {
    purges: Vec<Purge<'a>>,
    /// The stays whose age the catalogue should store.
    unstored: Vec<(VolumeId, u32, u64)>,
}

struct Purge<'a> {
    volume: &'a Volume,
    evidence: Evidence<'a>,
    /// The nodes that must have been heard, because the purge reverts the volume's head.
    witnesses: BTreeSet<NodeId>,
}

impl Ages {
    fn plan<'a>(&mut self, catalogue: &'a Catalogue, date: Reading, now: Instant) -> Plan<'a> {
        let (before, mut plan) = (std::mem::take(&mut self.0), Plan::default());
        for (volume, term) in catalogue.trash().filter_map(|it| Some((it, it.trash_term()?))) {
            let stay = (volume.id, volume.trash_version);
            let age = |(base_s, since): (u64, Instant)| base_s + (now - since).as_secs();
            let own = before.get(&stay).copied().filter(|it| age(*it) >= term.aged_s);
            let aged_s = age(*self.0.entry(stay).or_insert(own.unwrap_or((term.aged_s, now))));
            let is_reverted = || may_free_nothing(catalogue, volume.id);
            let evidence = if has_ended(TrashTerm { aged_s, ..term }, date) {
                Evidence::Expiry
            } else if plan.purges.is_empty() && catalogue.is_nearly_full() && !is_reverted() {
                Evidence::CatalogueLimit
            } else {
                if term.aged_s < term.keep_s && aged_s > term.aged_s + term.keep_s / STORES_PER_TERM
                {
                    plan.unstored.push((volume.id, volume.trash_version, aged_s));
                }
                continue;
            };
            let witnesses = volume.copies().filter(|_| is_reverted()).map(|it| it.node).collect();
            plan.purges.push(Purge { volume, evidence, witnesses });
        }
        plan.unstored.truncate(BATCH_MAX);
        plan
    }
}

/// A deletion that is dated in the future proves a wrong clock, and must not keep a volume for years.
fn has_ended(term: TrashTerm, date: Reading) -> bool {
    let date_agrees = date.reached_s() >= term.since_s.saturating_add(term.keep_s);
    term.aged_s >= term.keep_s && (date_agrees || date.is_future(term.since_s))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, one_volume};

    #[test]
    fn an_age_is_stored_during_the_term_and_the_volume_is_purged_at_its_end() {
        let (mut catalogue, mut ages, start) = (one_volume(), Ages::default(), Instant::now());
        let put = TrashChange::Put { volume: VOLUME, now_s: 0, keep_s: 3200 };
        catalogue.apply(&Command::Trash(put)).unwrap();
        let plans = [0, 100, 101, 3200].map(|now_s| {
            let (date, now) =
                (Reading { now_s, settled_s: now_s }, start + Duration::from_secs(now_s));
            let plan = ages.plan(&catalogue, date, now);
            (plan.purges.first().map(|it| it.volume.id), plan.unstored.first().map(|it| it.2))
        });
        assert_eq!(plans, [(None, None), (None, None), (None, Some(101)), (Some(VOLUME), None)]);
    }

    #[test]
    fn neither_the_date_nor_the_count_ends_a_term_alone() {
        const NOW: u64 = 1_800_000_000;
        let ended = |since_s, aged_s, now_s, settled_s| {
            has_ended(TrashTerm { since_s, keep_s: 1000, aged_s }, Reading { now_s, settled_s })
        };
        assert!(ended(NOW - 1000, 1000, NOW, NOW));
        assert!(!ended(NOW, 999, 2 * NOW, 2 * NOW), "all clocks have leapt ahead");
        assert!(!ended(0, 999, NOW, NOW), "the deletion was dated in the past");
        assert!(!ended(NOW, 1000, NOW + 1000, NOW), "one machine's clocks have leapt ahead");
        assert!(ended(2 * NOW, 1000, NOW, NOW), "the deletion was dated in the future");
    }
}
