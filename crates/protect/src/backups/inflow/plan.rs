//! Decides from the catalogue and the markers whether an inflow may write (ADR 0065), and what a
//! standby does next.

use holdfast_backup::{Held, Position};
use holdfast_meta::{Inflow, InflowGuard, InflowStage, Volume};
use holdfast_types::SnapshotId;
use std::time::Duration;

/// How often the catalogue learns a standby's position in the log. The marker has the current one.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) fn wants_promotion(volume: &Volume) -> bool {
    volume.inflow().is_some_and(|it| matches!(it.stage, InflowStage::Standby { promote: true, .. }))
}

/// Whether an operator has forced the promotion without the target.
pub(crate) fn is_released(volume: &Volume) -> bool {
    volume.inflow_guard() == InflowGuard::Released
}

/// How a new engine takes up its volume's inflow.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Opening {
    Continue,
    /// The other stripes have finished their restore, which may be news to the catalogue.
    ContinueMarkedStripes {
        is_news: bool,
    },
    /// The inflow is new, and needs its first marker.
    Mark,
    /// Clients may have written since the inflow ended.
    Ended,
    /// The standby was promoted if it owns its backups. Otherwise the operator decides.
    EndedIfOwner,
    AskOperator,
}

pub(super) fn opening(
    guard: InflowGuard,
    is_standby: bool,
    are_all_marked: bool,
    is_any_marked: bool,
) -> Opening {
    match guard {
        _ if are_all_marked => Opening::Continue,
        InflowGuard::Marked | InflowGuard::Resumed if is_any_marked && !is_standby => {
            Opening::ContinueMarkedStripes { is_news: guard == InflowGuard::Marked }
        }
        InflowGuard::Unmarked => Opening::Mark,
        InflowGuard::Marked | InflowGuard::Released | InflowGuard::Resumed => Opening::Ended,
        InflowGuard::Doubtful if is_standby && !is_any_marked => Opening::EndedIfOwner,
        InflowGuard::Doubtful => Opening::AskOperator,
    }
}

/// The state that a standby's marker records, and the marker if the standby must revert to it. The last
/// engine may have applied only part of a change. An unfinished initial copy is resumed instead.
pub(super) fn resumption((id, marked): (SnapshotId, Inflow)) -> Option<(Held, Option<SnapshotId>)> {
    let InflowStage::Standby { position, .. } = marked.stage else { return None };
    let held = Held::parse(&position);
    Some((held, (held.position != Position::Unknown).then_some(id)))
}

/// Where a standby records a state that it has reached.
pub(super) enum Record {
    /// The feature level has no markers.
    InCatalogue,
    InMarker,
    /// A copy begins, during which the last marker stays valid.
    Nowhere,
}

pub(super) fn record(position: Position, is_marked: bool) -> Record {
    match position {
        _ if !is_marked => Record::InCatalogue,
        Position::Unknown => Record::Nowhere,
        _ => Record::InMarker,
    }
}

/// Whether the catalogue must learn a newly marked `position`. It learned the last one `since` ago.
pub(super) fn is_advance_due(position: Position, since: Option<Duration>) -> bool {
    !matches!(position, Position::Log { .. }) || since.is_none_or(|it| it >= ADVANCE_INTERVAL)
}

/// What a standby does in one round.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Round {
    TakeOver,
    /// Only an incomplete copy that nobody waits for takes its turn among the node's downloads.
    Poll {
        needs_turn: bool,
        records_position: bool,
    },
}

pub(super) fn round(
    is_promoted: bool,
    is_flushing: bool,
    is_partial: bool,
    is_marked: bool,
) -> Round {
    let (needs_turn, records_position) = (is_partial && !is_flushing, is_flushing && is_marked);
    if is_promoted { Round::TakeOver } else { Round::Poll { needs_turn, records_position } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use InflowGuard::{Doubtful, Marked, Released, Resumed, Unmarked};

    #[test]
    fn the_catalogue_learns_every_backup_at_once() {
        for since in [None, Some(Duration::ZERO), Some(ADVANCE_INTERVAL)] {
            assert!(is_advance_due(Position::Backup(1), since));
        }
    }

    #[test]
    fn a_standby_polls_until_it_is_promoted() {
        let poll = |needs_turn, records_position| Round::Poll { needs_turn, records_position };
        for (is_promoted, is_flushing, is_partial, is_marked, expected) in [
            (true, true, true, true, Round::TakeOver),
            (false, false, true, true, poll(true, false)),
            (false, false, false, true, poll(false, false)),
            (false, true, true, true, poll(false, true)),
            (false, true, false, false, poll(false, false)),
        ] {
            assert_eq!(round(is_promoted, is_flushing, is_partial, is_marked), expected);
        }
    }

    #[test]
    fn an_inflow_writes_only_to_stripes_that_are_marked_or_new() {
        let resume = |is_news| Opening::ContinueMarkedStripes { is_news };
        for (guard, is_standby, marked_of_two, expected) in [
            (Doubtful, true, 2, Opening::Continue),
            (Unmarked, false, 0, Opening::Mark),
            (Marked, false, 0, Opening::Ended),
            (Marked, false, 1, resume(true)),
            (Resumed, false, 1, resume(false)),
            (Marked, true, 1, Opening::Ended),
            (Released, true, 0, Opening::Ended),
            (Doubtful, true, 0, Opening::EndedIfOwner),
            (Doubtful, true, 1, Opening::AskOperator),
            (Doubtful, false, 0, Opening::AskOperator),
        ] {
            assert_eq!(opening(guard, is_standby, marked_of_two == 2, marked_of_two > 0), expected);
        }
    }
}
