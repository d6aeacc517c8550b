//! Joins the equal events of a volume's stripes into one event of the volume.

use holdfast_types::{StripeId, VolumeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// The stripes of a volume notice one cause at most this long after each other.
const WINDOW: Duration = Duration::from_secs(60);

/// For each recent event, the stripes that have reported it, and the time of the last report.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<(VolumeId, String), (BTreeSet<StripeId>, Instant)>);

impl Repeats {
    /// Whether a report is the first of its event. A stripe that repeats itself begins a new event.
    pub(super) fn is_news(&mut self, stripe: StripeId, what: &str, now: Instant) -> bool {
        if !stripe.volume().is_striped() {
            return true;
        }
        self.0.retain(|_, (_, at)| now - *at < WINDOW);
        let (stripes, at) =
            self.0.entry((stripe.volume(), what.to_owned())).or_insert((BTreeSet::new(), now));
        if stripes.contains(&stripe) {
            stripes.clear();
        }
        stripes.insert(stripe);
        *at = now;
        stripes.len() == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stripes_report_each_occurrence_once() {
        let (mut repeats, now) = (Repeats::default(), Instant::now());
        let ids = Vec::from_iter(VolumeId::random().with_stripes(3).stripes());
        let news = [0, 1, 2, 1, 0].map(|at| repeats.is_news(ids[at], "down", now));
        assert_eq!(news, [true, false, false, true, false]);
        assert!(repeats.is_news(ids[2], "up", now));
        assert!(repeats.is_news(ids[2], "down", now + WINDOW));
    }
}
