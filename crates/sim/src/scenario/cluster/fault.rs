//! What can go wrong, and how often what does. A new kind of blow is a variant here, a
//! line in [`MIXED`], and an arm where it strikes.

use super::params::MS;
use crate::rng::SimRng;

/// Something that goes wrong, or that an operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A process takes no turns for a while.
    Pause,
    /// A process is killed, and another starts.
    Kill,
    /// A machine loses power.
    Cut,
    /// All lose power at once.
    CutAll,
    /// A node is cut off from all others.
    Partition,
    /// One direction between two nodes is cut.
    OneWay,
    /// One direction of one connection stands still.
    Hold,
    /// A connection breaks.
    Reset,
    /// A direction becomes slow.
    Slow,
    /// A volume is attached to any node.
    Attach,
    /// A volume is attached elsewhere just as the engine's node stops or is cut off.
    HandOver,
    /// The metadata group loses its quorum for a while.
    Away,
    /// A volume grows.
    Resize,
    /// A log is damaged: a bit of a frame that was durable.
    Damage,
    /// A machine loses power while it writes its next checkpoint.
    CutCheckpoint,
    /// A machine loses power while it writes its log.
    CutLogWrite,
    /// A machine loses power, and again while it recovers from that.
    CutRecovery,
    /// A process takes no turns for longer than any lease, and than its members wait.
    LongPause,
    /// A disk takes many times as long.
    SlowDisk,
    /// A disk has no room for anything new.
    FullDisk,
    /// A disk fails operations; the node is restarted later.
    BrokenDisk,
    /// A bit flips in what a disk stores.
    FlipData,
    /// A disk loses a write, or carries it out elsewhere.
    Astray,
    /// Another node has the disks of one that is gone for good.
    TakeOver,
    /// A volume goes on from one replica, as data is declared lost.
    DeclareLoss,
    /// The metadata group goes on from an old catalogue.
    BringBack,
    /// An engine is to go to another node, and its clients stay.
    MoveEngine,
    /// A node begins to relay a volume, or ends it.
    Relay,
    /// The operator does something with snapshots or clones.
    Snapshot,
}

/// What people do when too much is lost. Not among what is drawn again and again: a few times at most in a run.
pub(super) const RESORTS: [Fault; 3] = [Fault::TakeOver, Fault::DeclareLoss, Fault::BringBack];

/// Parts of a whole for each kind of blow: everything, now and then.
const MIXED: &[(Fault, u64)] = &[
    (Fault::Pause, 8),
    (Fault::Kill, 10),
    (Fault::Cut, 8),
    (Fault::CutAll, 4),
    (Fault::Partition, 8),
    (Fault::OneWay, 5),
    (Fault::Hold, 6),
    (Fault::Reset, 6),
    (Fault::Slow, 5),
    (Fault::Attach, 8),
    (Fault::HandOver, 10),
    (Fault::Away, 3),
    (Fault::Resize, 2),
    (Fault::Damage, 1),
    (Fault::CutCheckpoint, 8),
    (Fault::CutLogWrite, 10),
    (Fault::CutRecovery, 4),
    (Fault::LongPause, 2),
    (Fault::SlowDisk, 4),
    (Fault::FullDisk, 3),
    (Fault::BrokenDisk, 4),
    (Fault::FlipData, 2),
    (Fault::Astray, 3),
];
/// Engines move all the time, and the old ones live on.
const HAND_OVERS: &[(Fault, u64)] =
    &[(Fault::HandOver, 60), (Fault::Attach, 20), (Fault::Slow, 20)];
/// Power and processes.
const POWER: &[(Fault, u64)] = &[
    (Fault::Cut, 40),
    (Fault::CutAll, 25),
    (Fault::Kill, 30),
    (Fault::CutCheckpoint, 30),
    (Fault::CutLogWrite, 40),
    (Fault::CutRecovery, 15),
];
/// Network faults with their relative weights.
const NETWORK: &[(Fault, u64)] = &[
    (Fault::Partition, 30),
    (Fault::OneWay, 25),
    (Fault::Hold, 25),
    (Fault::Reset, 25),
    (Fault::Slow, 20),
];

/// Disk faults with their relative weights.
const DISKS: &[(Fault, u64)] = &[
    (Fault::SlowDisk, 20),
    (Fault::FullDisk, 15),
    (Fault::BrokenDisk, 20),
    (Fault::FlipData, 10),
    (Fault::Astray, 20),
    (Fault::Cut, 20),
];

/// How often what goes wrong.
#[derive(Clone, Debug)]
pub(super) struct FaultMix {
    /// Time between two blows at most, in nanoseconds.
    pub(super) every_ns: u64,
    parts: Vec<(Fault, u64)>,
}

impl FaultMix {
    /// As [`MIXED`], but for the blows in `more`.
    fn of(every_ns: u64, more: &[(Fault, u64)]) -> Self {
        let part = |(blow, part): &(Fault, u64)| {
            let more = more.iter().find(|(other, _)| other == blow);
            (*blow, more.map_or(*part, |(_, part)| *part))
        };
        Self { every_ns, parts: MIXED.iter().map(part).collect() }
    }

    pub(super) fn draw(rng: &mut SimRng) -> Self {
        match rng.within(0..12) {
            0..3 => Self::of(2500 * MS, HAND_OVERS),
            3..5 => Self::of(1500 * MS, POWER),
            5..7 => Self::of(1500 * MS, NETWORK),
            7..9 => Self::of(1500 * MS, DISKS),
            _ => Self::of(1500 * MS, &[]),
        }
    }

    /// What [`Self::pick`] is given a number below of.
    pub(super) fn total(&self) -> u64 {
        self.parts.iter().map(|(_, part)| part).sum()
    }

    /// The blow that part number `part` of the whole belongs to.
    pub(super) fn pick(&self, part: u64) -> Fault {
        let mut left = part;
        for (blow, part) in &self.parts {
            match left.checked_sub(*part) {
                Some(rest) => left = rest,
                None => return *blow,
            }
        }
        unreachable!("{part} is a part of {}", self.total())
    }
}
