//! Decides whether a real demand explains a loss in the trash, by the rules of `docs/trash.md`. A node's
//! log only says whom to ask, and the model knows what that volume has needed. This module performs no I/O.

use std::collections::BTreeSet;

/// A disk takes no new replica from 82 % on, and its maps and replaced slots need space too.
const TIGHT_PERCENT: u64 = 70;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Writes,
    Restore,
    /// A new replica, or one that catches up.
    Replica,
    Reservation,
    Snapshot,
}

const CATCH_UP: &str = "the catch-up of ";
/// The words before the name of the volume that has needed the space.
const CAUSES: [(&str, Need); 6] = [
    ("the restore of ", Need::Restore),
    (CATCH_UP, Need::Replica),
    ("a new replica of ", Need::Replica),
    ("the reservation of ", Need::Reservation),
    ("a snapshot of ", Need::Snapshot),
    (" for ", Need::Writes),
];

/// A node's statement that a volume in the trash has given way on its disk.
#[derive(Debug)]
pub(super) struct Loss {
    pub(super) node: usize,
    pub(super) line: String,
    pub(super) is_purge: bool,
}

/// An operation that was not refused, and may need space.
#[derive(Clone, Debug)]
pub(super) struct Demand {
    pub(super) need: Need,
    pub(super) name: String,
    /// The ids of the volumes whose last copy it must not take.
    pub(super) spares: BTreeSet<String>,
}

/// What the model knows about the volume and the disk of a loss.
pub(super) struct Facts<'a> {
    pub(super) id: &'a str,
    /// The other nodes that have all of the volume's data, and have not given it up.
    pub(super) other_copies: usize,
    /// The most that the disk would have held if all demands were met.
    pub(super) wanted_percent: u64,
    /// Whether a snapshot that outlives a purge may keep all of its data.
    pub(super) may_free_nothing: bool,
    pub(super) demands: &'a [Demand],
}

impl Loss {
    pub(super) fn parse(node: usize, line: &str) -> Option<Loss> {
        let is_purge = line.contains("purged from the trash early");
        let is_loss = is_purge || line.contains("gave up a replica in the trash");
        // The event repeats the statement in other words.
        (is_loss && !line.contains("its id")).then(|| Loss { node, line: line.into(), is_purge })
    }

    fn cause(&self) -> Option<(Need, &str)> {
        CAUSES.iter().find_map(|(words, need)| {
            Some((*need, self.line.split_once(words)?.1.split([' ', ')']).next()?))
        })
    }

    fn is_urgent(&self) -> bool {
        self.line.contains(CATCH_UP)
            || matches!(self.cause(), Some((Need::Writes | Need::Restore, _)))
    }

    /// Says why the loss is wrong.
    pub(super) fn judge(&self, facts: &Facts<'_>) -> Option<&'static str> {
        let is_cause = |it: &&Demand| self.cause() == Some((it.need, &it.name));
        let demands: Vec<_> = facts.demands.iter().filter(is_cause).collect();
        if demands.is_empty() {
            Some("no operation that went ahead had that demand")
        } else if facts.wanted_percent < TIGHT_PERCENT {
            Some("the disk had space")
        } else if facts.may_free_nothing && !self.is_urgent() {
            Some("it may free nothing, and the operation had not begun")
        } else if self.is_purge && facts.other_copies > 0 {
            Some("its copies on other disks were not needed")
        } else if self.is_purge && demands.iter().all(|it| it.spares.contains(facts.id)) {
            Some("that demand must spare its last copy")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_needs_a_demand_for_the_last_copy_on_a_tight_disk() {
        let line = "purged from the trash early, because writes need its space (1MiB for db) on d";
        let loss = Loss::parse(0, line).unwrap();
        let demand = |need| [Demand { need, name: "db".into(), spares: ["newer".into()].into() }];
        let (writes, snapshot) = (demand(Need::Writes), demand(Need::Snapshot));
        let facts = || Facts {
            id: "old",
            other_copies: 0,
            wanted_percent: 99,
            may_free_nothing: false,
            demands: &writes,
        };
        assert_eq!(loss.judge(&facts()), None);
        for wrong in [
            Facts { demands: &snapshot, ..facts() },
            Facts { wanted_percent: 50, ..facts() },
            Facts { other_copies: 1, ..facts() },
            Facts { id: "newer", ..facts() },
        ] {
            assert!(loss.judge(&wrong).is_some());
        }
    }
}
