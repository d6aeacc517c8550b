//! Warns of tokens and client certificates that are about to expire, or have just expired.

use crate::member::{
    Cluster,
    runner::{Controller, Next, Schedule},
};
use holdfast_local::clock::format_time;
use holdfast_trust::{Grant, Grants, Right};
use std::{collections::BTreeSet, time::Duration};

const DAY_S: u64 = 86_400;
/// The stages of a warning, from the last to the first. Each one becomes an event.
const STAGES: [(u64, &str); 3] = [(DAY_S, "a day"), (7 * DAY_S, "7 days"), (30 * DAY_S, "30 days")];
/// Before the last day, a warning is limited to the last of this many parts of a credential's
/// lifetime. Otherwise, the replacement of a monthly token would get the same warning at once.
const LIFETIME_PARTS: u64 = 3;
/// An expired credential that nobody revokes is reported for this long.
const EXPIRED_REPORTED_S: u64 = 30 * DAY_S;
/// How often the leader looks for new warnings.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// One sentence for each credential that needs attention, in the order of expiry.
pub fn warnings(grants: &Grants, now_s: u64) -> Vec<String> {
    let warn = |(name, grant): (&str, &Grant)| Some((grant.until_s, warning(name, grant, now_s)?));
    let mut all: Vec<_> = grants.iter().filter_map(warn).collect();
    all.sort();
    all.into_iter().map(|(_, text)| text).collect()
}

/// How long before its expiry a credential gets its first warning.
pub fn notice_s(grant: &Grant) -> u64 {
    (grant.until_s.saturating_sub(grant.made_s) / LIFETIME_PARTS).clamp(DAY_S, STAGES[2].0)
}

/// Returns the warning for one grant. Join tokens get none: they are short-lived by design, and no
/// running node depends on one.
fn warning(name: &str, grant: &Grant, now_s: u64) -> Option<String> {
    if grant.right == Right::Join || now_s.saturating_sub(grant.until_s) > EXPIRED_REPORTED_S {
        return None;
    }
    let state = match grant.until_s.saturating_sub(now_s) {
        0 => "expired".to_owned(),
        left_s if left_s > notice_s(grant) => return None,
        left_s => format!("expires within {},", STAGES.iter().find(|it| left_s <= it.0)?.1),
    };
    let at = format_time(grant.until_s.saturating_mul(1000)).replace(".000Z", "Z");
    let (kind, subject, create) = if grant.is_client() {
        ("client", "its certificate", "(holdfast client create)")
    } else {
        ("token", "it", "(holdfast token create)")
    };
    Some(format!(
        "{kind} {name}: {subject} {state} at {at}; create a replacement {create} and revoke this one"
    ))
}

/// Records each warning as an event, on the metadata leader.
pub struct ExpiryWarnings {
    cluster: Cluster,
    announced: BTreeSet<String>,
}

impl ExpiryWarnings {
    pub fn new(cluster: Cluster) -> Self {
        // A restart does not repeat the warnings that are still in this node's event log.
        Self { announced: cluster.events.since(0).into_iter().map(|it| it.what).collect(), cluster }
    }
}

impl Controller for ExpiryWarnings {
    fn schedule(&self) -> Schedule {
        Schedule::every(CHECK_INTERVAL).on_leader(&self.cluster.leadership)
    }

    async fn pass(&mut self) -> Next {
        let cluster = &self.cluster;
        let current = warnings(cluster.catalogue().grants(), cluster.clock.read().reached_s());
        for warning in current.iter().filter(|warning| !self.announced.contains(*warning)) {
            tracing::warn!("{warning}");
            cluster.events.record(warning);
        }
        self.announced = current.into_iter().collect();
        Next::Idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_trust::Fingerprint;

    #[test]
    fn a_warning_begins_30_days_ahead_and_ends_30_days_after() {
        let message = |right, until_s, now_s| {
            let grant =
                Grant { proof: Fingerprint([0; 32]), right, made_s: 0, until_s, generation: 1 };
            warning("ops", &grant, now_s).unwrap_or_default()
        };
        let end = 100 * DAY_S;
        for (now_s, start) in [
            (end - 30 * DAY_S, "token ops: it expires within 30 days, at 1970-04-11T00:00:00Z;"),
            (end - 7 * DAY_S, "token ops: it expires within 7 days,"),
            (end - 1, "token ops: it expires within a day,"),
            (end, "token ops: it expired at"),
            (end + 30 * DAY_S, "token ops: it expired at"),
        ] {
            assert!(message(Right::Admin, end, now_s).starts_with(start), "{start}");
        }
        assert_eq!(message(Right::Admin, end, end - 30 * DAY_S - 1), "");
        assert_eq!(message(Right::Admin, end, end + 30 * DAY_S + 1), "");
        assert_eq!(message(Right::Admin, 30 * DAY_S, 20 * DAY_S - 1), "");
        assert_ne!(message(Right::Admin, 30 * DAY_S, 20 * DAY_S), "");
        assert_eq!(message(Right::Admin, u64::MAX, end), "");
        assert_eq!(message(Right::Join, end, end - 1), "");
    }
}
