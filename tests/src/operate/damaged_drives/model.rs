//! Which copies of a stripe survive, and what follows for its volume. This module performs no I/O.

use crate::operate::site::{items, number, text};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Harm {
    /// One of a part's two superblocks is overwritten, which costs nothing.
    OneSuperblock,
    /// One file of a part, or its directory, is deleted, truncated or overwritten.
    Part,
    Missing,
    /// The drive's directory is empty, like a mount point without its file system.
    Emptied,
    /// The drive answers no request when its node starts.
    Hung,
    /// The node does not start again.
    NodeLost,
}

/// What has happened to one drive.
#[derive(Debug)]
pub(super) struct Incident {
    pub(super) harm: Harm,
    pub(super) node: usize,
    /// The drive's id.
    pub(super) disk: String,
    pub(super) path: PathBuf,
    /// The file or directory that is harmed, and where its original is kept.
    pub(super) target: PathBuf,
    pub(super) aside: PathBuf,
    /// The replicas that the drive held.
    pub(super) held: BTreeSet<String>,
    /// Those on the other parts, if only one is harmed.
    pub(super) spared: BTreeSet<String>,
    /// The node has kept running, and has the original files open.
    pub(super) is_still_open: bool,
    /// The node, or its successor, has another drive.
    pub(super) has_spare: bool,
}

impl Incident {
    pub(super) fn has_damaged_part(&self) -> bool {
        self.harm == Harm::Part && !self.is_still_open
    }

    /// Whether the cluster cannot tell the loss from a late mount or a slow boot.
    pub(super) fn may_be_late(&self) -> bool {
        self.harm != Harm::Part && !self.is_still_open
    }

    pub(super) fn holds_voter(&self, volume: &Value) -> bool {
        items(&volume["replicas"]).iter().any(|it| it["disk"] == self.disk && it["voter"] == true)
    }
}

/// What a volume can still do, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Prospect {
    Served,
    /// Nothing is lost, but it needs a new replica first.
    BelowMinimum,
    /// A stripe has a copy, but fewer than half of its voters.
    Recoverable,
    /// A stripe has no copy.
    Lost,
}

/// The incidents that have not been repaired. A volume's status says where its replicas are.
#[derive(Debug, Default)]
pub(super) struct Damage(pub(super) Vec<Incident>);

/// The replicas of each stripe of a volume.
pub(super) fn stripes(volume: &Value) -> impl Iterator<Item = Vec<&Value>> {
    (0..number(&volume["stripes"]).max(1)).map(|index| {
        items(&volume["replicas"]).iter().filter(|it| number(&it["stripe"]) == index).collect()
    })
}

pub(super) fn voters(stripe: &[&Value], is_counted: impl Fn(&Value) -> bool) -> u64 {
    stripe.iter().filter(|it| it["voter"] == true && is_counted(it)).count() as u64
}

impl Damage {
    pub(super) fn of_disk(&self, id: &Value) -> Option<&Incident> {
        self.0.iter().find(|it| *id == it.disk)
    }

    pub(super) fn is_sound(&self, replica: &Value) -> bool {
        self.of_disk(&replica["disk"]).is_none()
    }

    pub(super) fn is_readable(&self, replica: &Value) -> bool {
        let incident = self.of_disk(&replica["disk"]);
        incident.is_none_or(|it| it.is_still_open || it.spared.contains(text(&replica["id"])))
    }

    /// The voters on working drives, in the stripe that has the fewest.
    pub(super) fn sound_voters(&self, volume: &Value) -> u64 {
        stripes(volume).map(|it| voters(&it, |it| self.is_sound(it))).min().unwrap_or(0)
    }

    pub(super) fn is_whole(&self, volume: &Value) -> bool {
        self.sound_voters(volume) >= number(&volume["replicas_wanted"])
    }

    /// A learner that has no record yet is not a copy.
    pub(super) fn has_copy(&self, stripe: &[&Value]) -> bool {
        let has_data = |it: &Value| it["voter"] == true || number(&it["last_lsn"]) > 0;
        stripe.iter().any(|it| has_data(it) && self.is_readable(it))
    }

    pub(super) fn prospect(&self, volume: &Value) -> Prospect {
        let of_stripe = |stripe: Vec<&Value>| match voters(&stripe, |it| self.is_readable(it)) {
            _ if !self.has_copy(&stripe) => Prospect::Lost,
            left if 2 * left < voters(&stripe, |_| true) => Prospect::Recoverable,
            left if left < number(&volume["min_replicas"]) => Prospect::BelowMinimum,
            _ => Prospect::Served,
        };
        stripes(volume).map(of_stripe).max().unwrap_or(Prospect::Lost)
    }
}
