//! Counts how often each two factors of a request have met. This does no I/O.

use super::subject::{Attachment, Kind};
use crate::operate::{Sickness, coverage};
use clap::ValueEnum;
use std::collections::BTreeMap;
use std::fmt;

/// The operations that concern one volume have one of these in their path, or are listed below.
const VOLUME_PATHS: [&str; 5] = ["volumes/{", "{snapshot}", "{group}", "trash/{", "{backup}"];
const OF_VOLUMES: [&str; 5] = [
    "create_volume",
    "create_snapshot_group",
    "create_backup",
    "restore_volume",
    "preview_restore",
];
/// The operations that a restricted node offers.
pub(super) const OF_RESTRICTED: [&str; 5] =
    ["healthz", "readyz", "version", "status", "show_volume"];

/// The role of the node that is asked. A node can have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Role {
    Sick,
    Leader,
    Follower,
    Engine,
    Compute,
    Restricted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Factor {
    Fault(Sickness),
    Volume(Kind),
    Attachment(Attachment),
    Asked(Role),
    Operation(&'static str),
}

/// The spelling of a value on the command line.
pub(super) fn spelling(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

impl Factor {
    fn all() -> Vec<Factor> {
        fn each<T: ValueEnum>(factor: fn(T) -> Factor) -> Vec<Factor> {
            T::value_variants().iter().cloned().map(factor).collect()
        }
        let operations = holdfast_api::operations::all().map(|it| Self::Operation(it.id)).collect();
        [
            each(Self::Fault),
            each(Self::Volume),
            each(Self::Attachment),
            each(Self::Asked),
            operations,
        ]
        .concat()
    }

    fn dimension(self) -> &'static str {
        match self {
            Self::Fault(_) => "fault",
            Self::Volume(_) => "volume",
            Self::Attachment(_) => "attachment",
            Self::Asked(_) => "asked",
            Self::Operation(_) => "operation",
        }
    }

    fn value(self) -> String {
        match self {
            Self::Fault(it) => spelling(&it),
            Self::Volume(it) => spelling(&it),
            Self::Attachment(it) => spelling(&it),
            Self::Asked(it) => spelling(&it),
            Self::Operation(id) => id.to_owned(),
        }
    }
}

fn pairs(factors: &[Factor]) -> impl Iterator<Item = (Factor, Factor)> {
    let all = factors.iter().flat_map(move |a| factors.iter().map(move |b| (*a, *b)));
    all.filter(|(a, b)| a < b && a.dimension() != b.dimension())
}

fn can_meet(pair: &(Factor, Factor)) -> bool {
    use Factor::{Asked, Fault, Operation, Volume};
    match *pair {
        (Volume(_) | Factor::Attachment(_) | Asked(Role::Engine), Operation(id)) => {
            let path = coverage::operation(id).route.path;
            OF_VOLUMES.contains(&id) || VOLUME_PATHS.iter().any(|it| path.contains(it))
        }
        (Asked(Role::Restricted), Operation(id)) => OF_RESTRICTED.contains(&id),
        (Fault(kind), Asked(Role::Sick)) => !kind.is_of_process() && !kind.is_of_bucket(),
        (Fault(Sickness::LostMetadataQuorum), Asked(Role::Leader))
        | (Factor::Attachment(Attachment::Detached), Asked(Role::Engine)) => false,
        (Factor::Attachment(it), Asked(Role::Restricted)) => it == Attachment::Restricted,
        _ => true,
    }
}

/// How often each pair of an operation, a lasting fault, a kind of volume, a kind of attachment and
/// a role of the asked node has met. It is displayed as a summary of the pairs that never have.
#[derive(Clone, Debug, Default)]
pub struct Pairs(BTreeMap<(Factor, Factor), u64>);

impl Pairs {
    pub(super) fn add(&mut self, factors: &[Factor]) {
        pairs(factors).for_each(|pair| *self.0.entry(pair).or_default() += 1);
    }

    /// A score that is high if the pairs of a request have seldom met. The pair of the fault and the
    /// operation outweighs all others.
    pub(super) fn novelty(&self, factors: &[Factor]) -> u64 {
        let scores = pairs(factors).map(|pair| match (pair, self.0.get(&pair)) {
            ((Factor::Fault(_), Factor::Operation(_)), None) => 100_000,
            (_, count) => 1000 / (1 + count.unwrap_or(&0)),
        });
        // A sum would always favour the node with the most roles.
        scores.sum::<u64>() / pairs(factors).count().max(1) as u64
    }

    fn counts(&self) -> Vec<(Factor, Factor, u64)> {
        let count = |(a, b)| (a, b, self.0.get(&(a, b)).copied().unwrap_or(0));
        pairs(&Factor::all()).filter(can_meet).map(count).collect()
    }

    /// Adds the [`Self::lines`] in the output of another run of this program.
    pub(crate) fn add_lines(&mut self, output: &str) {
        let counts = output
            .lines()
            .filter_map(|it| it.strip_prefix("pair ")?.rsplit(' ').next()?.parse::<u64>().ok());
        for ((a, b, earlier), count) in self.counts().into_iter().zip(counts).filter(|it| it.1 > 0)
        {
            self.0.insert((a, b), earlier + count);
        }
    }

    /// The line `pair DIMENSION=VALUE DIMENSION=VALUE COUNT` for each pair that can meet.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.counts().into_iter().map(|(a, b, count)| {
            format!("pair {}={} {}={} {count}", a.dimension(), a.value(), b.dimension(), b.value())
        })
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        let counts = self.counts();
        let met = counts.iter().filter(|it| it.2 > 0).count();
        writeln!(f, "under lasting faults, {met} of {} pairs have met", counts.len())?;
        let (seen, unseen): (Vec<_>, Vec<_>) = Factor::all()
            .into_iter()
            .partition(|it| self.0.keys().any(|(a, b)| a == it || b == it));
        let unseen: Vec<_> = unseen.into_iter().map(Factor::value).collect();
        writeln!(f, "never met anything: {}", unseen.join(" "))?;
        for fault in seen.iter().filter(|it| matches!(it, Factor::Fault(_))) {
            let missed =
                counts.iter().filter(|it| it.0 == *fault && it.2 == 0 && seen.contains(&it.1));
            let missed: Vec<_> = missed.map(|it| it.1.value()).collect();
            if !missed.is_empty() {
                writeln!(f, "never met {}: {}", fault.value(), missed.join(" "))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_that_have_not_met_are_preferred_and_listed() {
        let request = |id| [Factor::Operation(id), Factor::Fault(Sickness::HungDisk)];
        let mut met = Pairs::default();
        met.add(&request("status"));
        assert!(met.novelty(&request("version")) > met.novelty(&request("status")));
        for end in ["status 1", "version 0"] {
            assert!(met.lines().any(|it| it == format!("pair fault=hung-disk operation={end}")));
        }
    }
}
