//! The choice between two histories, made once for all stripes of a volume (ADR 0102). This module
//! performs no I/O.
//!
//! A stripe without a diverged replica has only the current history, because its returning replicas
//! have caught up. No stripe can undo writes, so choosing the other history then mixes the two.

use super::{data_loss::SurvivingReplica, survey::StripeSurvey};
use holdfast_meta::Doubt;

#[derive(Clone, Copy, PartialEq, Eq)]
enum History {
    /// The volume was last served with this one.
    Current,
    Diverged,
}

/// What it takes to continue a volume with the history of one replica.
pub(super) struct Choice<'a> {
    /// The stripes to recover, and the replica that each continues from.
    pub(super) kept: Vec<(&'a StripeSurvey, &'a SurvivingReplica)>,
    named: &'a SurvivingReplica,
    /// The stripes that get the chosen history.
    chosen: Vec<u32>,
    /// The stripes that have no usable replica with it.
    other: Vec<u32>,
    /// The stripes that an interrupted choice has recovered, with either history.
    unknown: Vec<u32>,
}

impl<'a> Choice<'a> {
    /// Chooses the history of `named`, which is a replica of the stripe `shown`.
    pub(super) fn of(
        stripes: &'a [StripeSurvey],
        shown: &StripeSurvey,
        named: &'a SurvivingReplica,
    ) -> Self {
        let wanted = history_of(shown, named);
        let (mut kept, mut chosen, mut other, mut unknown) = (vec![], vec![], vec![], vec![]);
        for stripe in stripes {
            let from = if stripe.record.id == shown.record.id {
                Some(named)
            } else if stripe.has_diverged() || stripe.record.has_doubt(Doubt::Diverged) {
                let mut preferred = wanted.into_iter().chain([History::Current, History::Diverged]);
                preferred.find_map(|history| best_with(stripe, history))
            } else {
                None
            };
            kept.extend(from.map(|copy| (stripe, copy)));
            let group = match from {
                Some(copy) if history_of(stripe, copy) == wanted => &mut chosen,
                None if !stripe.was_served => &mut unknown,
                None if wanted == Some(History::Current) && !stripe.has_diverged() => &mut chosen,
                _ => &mut other,
            };
            group.push(u32::from(stripe.record.id.place().index));
        }
        Self { kept, named, chosen, other, unknown }
    }

    /// The stripes that may end up with another history than the chosen one, in ascending order.
    pub(super) fn mixed_stripes(&self) -> Vec<u32> {
        let mut all: Vec<u32> = self.other.iter().chain(&self.unknown).copied().collect();
        all.sort_unstable();
        all
    }

    /// Says which stripes end up with which history, unless all get the chosen one.
    pub(super) fn describe_mix(&self) -> Option<String> {
        let chosen = format!("the history on {}", self.named.node);
        let groups = [
            (&self.chosen, chosen.as_str()),
            (&self.other, "the other history"),
            (&self.unknown, "the history that an earlier recovery chose"),
        ];
        let parts = groups.into_iter().filter_map(|(stripes, history)| match stripes.len() {
            0 => None,
            1 => Some(format!("stripe {} keeps {history}", list(stripes))),
            _ => Some(format!("stripes {} keep {history}", list(stripes))),
        });
        let parts: Vec<_> = parts.collect();
        (parts.len() > 1).then(|| parts.join(", and "))
    }
}

/// Formats the numbers of stripes as `--accept-mixed-stripes` takes them.
pub(super) fn list(stripes: &[u32]) -> String {
    stripes.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}

/// Returns `None` for a replica that is unreachable, or that an earlier recovery has abandoned.
fn history_of(stripe: &StripeSurvey, copy: &SurvivingReplica) -> Option<History> {
    let is_comparable = copy.found.as_ref().is_ok_and(|it| it.history == stripe.record.history);
    let history = if copy.has_diverged() { History::Diverged } else { History::Current };
    (is_comparable || copy.has_diverged() && copy.found.is_ok()).then_some(history)
}

/// The most up-to-date usable replica with this history. The first one wins a tie.
fn best_with(stripe: &StripeSurvey, history: History) -> Option<&SurvivingReplica> {
    let usable = stripe.copies.iter().rev().filter(|copy| copy.recoverable().is_some());
    // An unlisted replica was compared by no engine, so it may have diverged unnoticed.
    usable
        .filter(|copy| history_of(stripe, copy) == Some(history))
        .max_by_key(|copy| (copy.listed || copy.has_diverged(), copy.recoverable()))
}
