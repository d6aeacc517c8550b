//! The fault plan, which is drawn from a seed in advance. A *campaign* runs on its own cluster, and
//! consists of *phases* of overlapping faults, each followed by quiescence.

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::fmt;

/// The duration of a phase. It allows for elections, lease expiry, and a replica set that shrinks
/// and grows.
const PHASE_MS: std::ops::RangeInclusive<u64> = 7_000..=14_000;
/// The number of faults in a phase, which is enough for several to overlap.
const FAULTS_PER_PHASE: std::ops::RangeInclusive<usize> = 4..=9;
/// The shortest fault, which ends before any node detects it.
const FAULT_MS_MIN: u64 = 50;
/// The shortest fault that begins with a restart, so that the node sees some load.
const RESTART_MS_MIN: u64 = 4_000;
/// The longest fault, which outlasts the shrinking of a replica set.
const FAULT_MS_MAX: u64 = 9_000;
/// The default number of phases in a campaign.
const PHASES: std::ops::RangeInclusive<u64> = 3..=6;

/// The configuration of a campaign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Campaign {
    /// The seed of the run. Together with `number`, it determines the whole plan.
    pub seed: u64,
    /// The campaign's number within the run.
    pub number: u64,
    /// The number of nodes, three or five.
    pub nodes: usize,
    /// The number of phases in the campaign.
    pub phases: u64,
    /// Disks are smaller than the volume and grow from phase to phase.
    pub tight: bool,
    /// What is not flushed is lost when a process is killed, as in a power cut.
    pub withhold: bool,
    /// Logical block size of the volume.
    pub block_bytes: u32,
    /// The disk I/O backend.
    pub backend: &'static str,
    /// `--shrink-after-ms` of all nodes.
    pub shrink_after_ms: u64,
    /// Nodes join with a token and use TLS, the volume is encrypted, and keys rotate during faults.
    pub secure: bool,
    /// Snapshots are created, cloned and deleted among the faults, and their contents are checked.
    pub snapshots: bool,
    /// The volume is small and its client is paced, which leaves the machine to other work.
    pub paced: bool,
    /// In the simulation, disks and links are as slow as those of a cloud.
    pub capped: bool,
}

impl Campaign {
    /// Campaign `number` of the run with `seed`.
    #[must_use]
    pub fn draw(seed: u64, number: u64) -> Campaign {
        let mut rng = rng(seed, number, 0);
        Campaign {
            seed,
            number,
            nodes: if rng.random_ratio(1, 3) { 5 } else { 3 },
            phases: rng.random_range(PHASES),
            tight: rng.random_ratio(1, 2),
            withhold: rng.random_ratio(2, 3),
            block_bytes: if rng.random_ratio(1, 4) { 4096 } else { 512 },
            backend: if rng.random_ratio(1, 5) { "threads" } else { "auto" },
            shrink_after_ms: if rng.random_ratio(1, 3) { 5000 } else { 1500 },
            secure: false,
            snapshots: true,
            paced: false,
            capped: rng.random_ratio(1, 2),
        }
    }

    /// Draws phase `number`, counted from 1.
    #[must_use]
    pub fn phase(&self, number: u64) -> Phase {
        let mut rng = rng(self.seed, self.number, number);
        let lasts_ms = rng.random_range(PHASE_MS);
        let count = rng.random_range(FAULTS_PER_PHASE);
        let mut drawn: Vec<Fault> =
            (0..count).map(|_| self.draw_fault(&mut rng, lasts_ms)).collect();
        drawn.sort_by_key(|fault| fault.at_ms);
        Phase { number, lasts_ms, faults: drawn }
    }

    fn draw_fault(&self, rng: &mut ChaCha8Rng, phase_ms: u64) -> Fault {
        let at_ms = rng.random_range(0..phase_ms * 3 / 4);
        // Durations are log-uniform, so each order of magnitude is equally likely.
        let span = (FAULT_MS_MAX as f64 / FAULT_MS_MIN as f64).ln();
        let lasts = (FAULT_MS_MIN as f64 * (rng.random::<f64>() * span).exp()) as u64;
        let mut nodes: Vec<usize> = (0..self.nodes).collect();
        nodes.shuffle(rng);
        let (node, other) = (nodes[0], nodes[1]);
        let what = match rng.random_range(0..100) {
            0..16 => FaultKind::Kill(node),
            16..22 => FaultKind::Stop(node),
            22..26 => FaultKind::KillAll,
            26..40 => FaultKind::Pause(node),
            40..48 => FaultKind::Cut(node, other),
            48..58 => FaultKind::CutOneWay(node, other),
            58..64 => FaultKind::Isolate(node),
            64..70 => FaultKind::Move(node),
            70..76 => FaultKind::MoveEngine(node),
            76..83 => FaultKind::Full(node),
            83..91 => FaultKind::Fail(node, failure(rng)),
            _ => FaultKind::Slow(node, slowness(rng)),
        };
        let least = match what {
            FaultKind::Fail(..) | FaultKind::Slow(..) => RESTART_MS_MIN,
            _ => FAULT_MS_MIN,
        };
        Fault { at_ms, lasts_ms: lasts.max(least).min(phase_ms - at_ms), what }
    }
}

fn rng(seed: u64, campaign: u64, phase: u64) -> ChaCha8Rng {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    rng.set_stream(campaign << 16 | phase);
    rng
}

/// Draws a `--fault` specification for a failing disk.
fn failure(rng: &mut ChaCha8Rng) -> String {
    let seed: u32 = rng.random();
    match rng.random_range(0..4) {
        0 => format!("seed={seed},eio-write={}", rng.random_range(5..600)),
        1 => format!("seed={seed},eio-sync={}", rng.random_range(1..6)),
        2 => format!("seed={seed},eio-write=1/{}", rng.random_range(20..400)),
        _ => format!("seed={seed},eio-read=1/{}", rng.random_range(10..200)),
    }
}

/// Draws a `--fault` specification for a slow disk, which may become slow only after a while.
fn slowness(rng: &mut ChaCha8Rng) -> String {
    let seed: u32 = rng.random();
    let hold = *[5, 40, 300, 1500].choose(rng).unwrap_or(&40);
    let faults = match rng.random_range(0..3) {
        0 => {
            let from = rng.random_range(50..1500);
            format!("slow-write={from}..{}", from + rng.random_range(20..2000))
        }
        1 => "slow-write=1/2,slow-sync=1/2,slow-read=1/4".to_owned(),
        _ => "slow-write=1/40,slow-sync=1/4,slow-read=1/100".to_owned(),
    };
    format!("seed={seed},hold={hold},{faults}")
}

/// The faults between two periods of quiescence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Phase {
    /// The phase's number, counted from 1.
    pub number: u64,
    /// The time after which all faults end, in milliseconds.
    pub lasts_ms: u64,
    /// The faults, sorted by start time.
    pub faults: Vec<Fault>,
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The start time, relative to the start of the phase.
    pub at_ms: u64,
    /// The time until the fault is undone, if it can be undone.
    pub lasts_ms: u64,
    /// The fault to inject.
    pub what: FaultKind,
}

/// A fault and the nodes that it affects, which are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Sends the node SIGKILL, and restarts it later.
    Kill(usize),
    /// Sends the node SIGTERM, and restarts it later.
    Stop(usize),
    /// Sends all nodes SIGKILL, and restarts them later.
    KillAll,
    /// Sends the node SIGSTOP, and later SIGCONT.
    Pause(usize),
    /// Drops all packets between two nodes.
    Cut(usize, usize),
    /// Drops the packets from the first node to the second.
    CutOneWay(usize, usize),
    /// Drops all packets between the node and the others.
    Isolate(usize),
    /// Attaches the volume to the node.
    Move(usize),
    /// Moves the engine to the node, while clients keep their connections.
    MoveEngine(usize),
    /// Fills the file system of the node's disk.
    Full(usize),
    /// Kills the node and restarts it with disk errors, and later without them.
    Fail(usize, String),
    /// Kills the node and restarts it with disk delays, and later without them.
    Slow(usize, String),
}

impl FaultKind {
    /// The names of all kinds, indexed by [`FaultKind::kind`].
    pub const KINDS: [&str; 12] = [
        "kill",
        "stop",
        "kill-all",
        "pause",
        "cut",
        "cut-one-way",
        "isolate",
        "move",
        "full",
        "fail",
        "slow",
        "move-engine",
    ];

    /// Returns this fault's index in [`FaultKind::KINDS`].
    #[must_use]
    pub fn kind(&self) -> usize {
        match self {
            FaultKind::Kill(_) => 0,
            FaultKind::Stop(_) => 1,
            FaultKind::KillAll => 2,
            FaultKind::Pause(_) => 3,
            FaultKind::Cut(..) => 4,
            FaultKind::CutOneWay(..) => 5,
            FaultKind::Isolate(_) => 6,
            FaultKind::Move(_) => 7,
            FaultKind::Full(_) => 8,
            FaultKind::Fail(..) => 9,
            FaultKind::Slow(..) => 10,
            FaultKind::MoveEngine(_) => 11,
        }
    }
}

impl fmt::Display for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "campaign {} of seed {}: {} nodes, {} phases, {} disks, {}, blocks of {}, backend {}, \
             shrink after {} ms{}{}",
            self.number,
            self.seed,
            self.nodes,
            self.phases,
            if self.tight { "tight" } else { "roomy" },
            if self.withhold { "kills lose what is not flushed" } else { "kills lose no write" },
            self.block_bytes,
            self.backend,
            self.shrink_after_ms,
            if self.secure { ", secure" } else { "" },
            if self.snapshots { ", with snapshots" } else { "" }
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6} ms, for {:>5} ms: {}", self.at_ms, self.lasts_ms, self.what)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(FaultKind::KINDS[self.kind()])?;
        match self {
            FaultKind::KillAll => Ok(()),
            FaultKind::Kill(node)
            | FaultKind::Stop(node)
            | FaultKind::Pause(node)
            | FaultKind::Isolate(node)
            | FaultKind::Move(node)
            | FaultKind::MoveEngine(node)
            | FaultKind::Full(node) => write!(f, " node{}", node + 1),
            FaultKind::Cut(a, b) | FaultKind::CutOneWay(a, b) => {
                write!(f, " node{} node{}", a + 1, b + 1)
            }
            FaultKind::Fail(node, faults) | FaultKind::Slow(node, faults) => {
                write!(f, " node{} {faults}", node + 1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_draws_the_same_plan() {
        for number in 0..20 {
            let campaign = Campaign::draw(7, number);
            assert_eq!(campaign, Campaign::draw(7, number));
            assert_eq!(campaign.phase(2), campaign.phase(2));
            assert_ne!(campaign.phase(1).faults, campaign.phase(2).faults);
        }
        assert_ne!(Campaign::draw(7, 0).phase(1), Campaign::draw(8, 0).phase(1));
    }

    #[test]
    fn every_kind_is_drawn_and_ends_with_its_phase() {
        let mut kinds = [0u32; FaultKind::KINDS.len()];
        let mut overlaps = 0;
        for number in 0..30 {
            let campaign = Campaign::draw(1, number);
            for phase in (1..=campaign.phases).map(|number| campaign.phase(number)) {
                for pair in phase.faults.windows(2) {
                    assert!(pair[0].at_ms <= pair[1].at_ms);
                    overlaps += u32::from(pair[0].at_ms + pair[0].lasts_ms > pair[1].at_ms);
                }
                for fault in &phase.faults {
                    assert!(fault.at_ms + fault.lasts_ms <= phase.lasts_ms, "{fault}");
                    kinds[fault.what.kind()] += 1;
                    if let FaultKind::Fail(node, _) | FaultKind::Slow(node, _) = fault.what {
                        assert!(node < campaign.nodes);
                    }
                }
            }
        }
        assert!(kinds.iter().all(|count| *count > 5), "{kinds:?}");
        assert!(overlaps > 100, "{overlaps}");
    }
}
