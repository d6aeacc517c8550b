//! Ends the terms of the volumes in the trash.
//!
//! A term ends when its length has passed on monotonic clocks, and the cluster's date agrees. Every
//! storage node counts, so a new leader loses nothing. The leader stores the count for restarts.

use super::{Evidence, Grounds, hearing::Hearing, purge};
use crate::cluster::{Cluster, Reading};
use holdfast_meta::{
    Command, ProposeError, TrashChange, TrashTerm, Volume,
    repair_controller::trash::may_free_nothing,
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The count is stored this often in a term, so a restart of all nodes prolongs it by at most 3 %.
const STORES_PER_TERM: u64 = 32;
/// The most volumes in one command, which keeps it far below the size limit of a log entry.
const BATCH_MAX: usize = 256;

/// Runs until it is dropped.
pub(crate) async fn run(cluster: Cluster) {
    // For each stay, an age that it had reached at an instant.
    let mut ages = BTreeMap::<_, (u64, Instant)>::new();
    let mut hearing = Hearing::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (catalogue, before) = (cluster.catalogue(), std::mem::take(&mut ages));
        let (date, mut due, mut unstored) = (cluster.clock.read(), Vec::new(), Vec::new());
        for (volume, term) in catalogue.trash().filter_map(|it| Some((it, it.trash_term()?))) {
            let stay = (volume.id, volume.trash_version);
            let age = |(base_s, since): (u64, Instant)| base_s + since.elapsed().as_secs();
            let own = before.get(&stay).copied().filter(|it| age(*it) >= term.aged_s);
            let aged_s =
                age(*ages.entry(stay).or_insert(own.unwrap_or((term.aged_s, Instant::now()))));
            if has_ended(TrashTerm { aged_s, ..term }, date) {
                due.push((volume, Evidence::Expiry));
            } else if due.is_empty()
                && catalogue.is_nearly_full()
                && !may_free_nothing(&catalogue, volume.id)
            {
                due.push((volume, Evidence::CatalogueLimit));
            } else if term.aged_s < term.keep_s
                && aged_s > term.aged_s + term.keep_s / STORES_PER_TERM
            {
                unstored.push((volume.id, volume.trash_version, aged_s));
            }
        }
        if cluster.meta.status().leader != Some(cluster.me.id) {
            continue;
        }
        let is_reverted = |volume: &Volume| may_free_nothing(&catalogue, volume.id);
        let reverted = due.iter().filter(|(it, _)| is_reverted(it));
        let nodes = reverted.flat_map(|(it, _)| it.copies()).map(|it| it.node);
        let heard = hearing.ask(&cluster, nodes.collect()).await;
        due.retain(|(it, _)| {
            !is_reverted(it) || it.copies().all(|copy| heard.contains(&copy.node))
        });
        // The next round repeats whatever fails.
        for (volume, evidence) in due {
            if !matches!(
                purge(&cluster, volume, Grounds(evidence)).await,
                Ok(()) | Err(ProposeError::Rejected(_))
            ) {
                break;
            }
        }
        unstored.truncate(BATCH_MAX);
        if !unstored.is_empty() {
            let _ = cluster.propose(Command::Trash(TrashChange::Age(unstored))).await;
        }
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
