//! Decides from the catalogue and the markers whether an inflow may write (ADR 0065).

use holdfast_meta::InflowGuard;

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

#[cfg(test)]
mod tests {
    use super::*;
    use InflowGuard::{Doubtful, Marked, Released, Resumed, Unmarked};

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
