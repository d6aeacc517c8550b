//! What a campaign does, drawn from its seed.

use super::Sickness;
use crate::chaos::Campaign;
use crate::machine::Machine;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::cell::RefCell;
use std::ops::Range;
use std::path::PathBuf;

/// Enough tenants for their operations to overlap most of the time.
const TENANTS: u64 = 4;
/// The number of a tenant that an event creates for itself.
pub(super) const EVENT_TENANT: u64 = 0;
/// Enough steps for a promotion in most phases.
const STEPS_MIN: u64 = 14;
/// The lasting faults of a campaign. Each takes about five minutes.
const SICKNESSES: usize = 2;

/// Work on a whole cluster, which follows the faults of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Event {
    /// The audit follows at once.
    Nothing,
    /// Faults last for minutes, and each request is judged meanwhile. The phase has no other faults.
    Lasting,
    /// Two lasting faults overlap, and a node restarts meanwhile. The phase has no other faults.
    Overlap,
    /// The first cluster loses its metadata, and is recovered from an export made during the phase.
    RecoverEast,
    /// The same happens to the second cluster.
    RecoverWest,
    /// A node is replaced, gets an empty disk, or is drained and restarted.
    Upkeep,
    /// A disk is added, drained and removed.
    BorrowDisk,
    /// Two disks are lost at once, and volumes are recovered from their last replica.
    LoseQuorum,
    /// A disk is restored from an image, and returns while the other node with its writes is down.
    RollBackDisk,
    /// The same happens to a whole node.
    RollBackNode,
    /// All nodes lose power during a write, and another volume fills the disks before it is recovered.
    FullDisks,
    /// A node leaves a busy volume's replica set, and returns with a slow disk.
    SlowReplica,
    /// A node is drained although one of its replicas has nowhere to go.
    StuckDrain,
    /// A volume is exported, and the image is imported whole and truncated.
    Images,
    /// A clone is created while the node of one of its two first members loses power.
    InterruptedClone,
    /// A freezing snapshot command is killed, and a share loses its server after its engine has moved.
    FileSystems,
    /// A new volume's only replica is on one of two equal disks, and a rebalance is planned.
    Balance,
    /// The wall clock of one node or of all jumps ahead and behind, and is corrected each time.
    ClockJumps,
    /// Garbage is collected during a backup of several full packs, whose cluster may lose power.
    LargeBackup,
    /// A separate cluster with small disks deletes, undeletes and restores volumes, and follows advice.
    Scarcity,
    /// An image of a separate cluster of one node boots, and shares the bucket with its original.
    BootedImage,
    /// A separate cluster with default timers meets lasting faults, and then gets upkeep meanwhile.
    QuietFaults,
    /// Nodes or disks of a separate cluster return to older images, and may continue from them.
    RestoredImages,
    /// Nodes join and leave a separate secure cluster, with mistakes in their tokens, names and files.
    Membership,
    /// Short faults begin while changes are in flight in a separate cluster.
    Interruptions,
    /// Drives of a separate cluster, or single parts of them, are damaged, lost or moved.
    DamagedDrives,
    /// One node after the other restarts with the program under test.
    #[value(skip)]
    Upgrade,
}

/// The plan of a campaign.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The first cluster and its faults.
    pub campaign: Campaign,
    /// The tenants' numbers. Without tenants, there is no second cluster and no bucket.
    pub tenants: Vec<u64>,
    /// A tenant takes at least this many steps in a phase, however long the faults delay it.
    pub steps_min: u64,
    /// The event of each phase.
    pub events: Vec<Event>,
    /// The faults that [`Event::Lasting`] holds, one at a time. They need three nodes.
    pub sicknesses: Vec<Sickness>,
    /// The program that the nodes run in the first phase, whose event is then the upgrade.
    pub previous: Option<PathBuf>,
    /// A tenant whose check fails starts again with a new volume, and the campaign continues.
    pub keep_going: bool,
    /// The machine of each node, which then has the default log, layout and memory.
    pub machine: Option<Machine>,
}

impl Scenario {
    /// Campaign `number` of `--chaos`.
    #[must_use]
    pub fn chaos(seed: u64, number: u64) -> Scenario {
        let campaign = Campaign::draw(seed, number);
        Scenario {
            campaign,
            tenants: Vec::new(),
            steps_min: STEPS_MIN,
            events: Vec::new(),
            sicknesses: Vec::new(),
            previous: None,
            keep_going: false,
            machine: None,
        }
    }

    /// Campaign `number` of `--operate`.
    #[must_use]
    pub fn draw(seed: u64, number: u64) -> Scenario {
        let chaos = Scenario::chaos(seed, number);
        let random = chaos.random(Stream::Scenario);
        let campaign =
            Campaign { paced: true, tight: false, secure: random.one_in(4), ..chaos.campaign };
        let weights = [
            (3, Event::RecoverEast),
            (3, Event::RecoverWest),
            (3, Event::Overlap),
            (2, Event::Upkeep),
            (1, Event::BorrowDisk),
            (1, Event::LoseQuorum),
            (1, Event::RollBackDisk),
            (1, Event::RollBackNode),
            (2, Event::FullDisks),
            (1, Event::SlowReplica),
            (1, Event::StuckDrain),
            (1, Event::Images),
            (1, Event::InterruptedClone),
            (1, Event::FileSystems),
            (1, Event::Balance),
            (3, Event::ClockJumps),
            (1, Event::LargeBackup),
            (3, Event::Scarcity),
            (1, Event::BootedImage),
            (8, Event::QuietFaults),
            (3, Event::RestoredImages),
            (3, Event::Membership),
            (6, Event::Interruptions),
            (4, Event::DamagedDrives),
        ];
        let events = (0..campaign.phases).map(|_| random.weighted(&weights));
        let events = events.chain([Event::Lasting]).collect();
        // They take turns, so that a few consecutive campaigns or seeds have them all.
        let turns: Vec<_> =
            <Sickness as clap::ValueEnum>::value_variants().chunks(SICKNESSES).collect();
        let sicknesses = turns[seed.wrapping_add(number) as usize % turns.len()].to_vec();
        Scenario { campaign, tenants: (1..=TENANTS).collect(), events, ..chaos }.holding(sicknesses)
    }

    /// Sets the lasting faults, and adds or removes their phase as needed. Without that phase,
    /// [`Event::QuietFaults`] and [`Event::Interruptions`] take them instead of drawing their own.
    #[must_use]
    pub fn holding(mut self, sicknesses: Vec<Sickness>) -> Scenario {
        let takes_them =
            |it: &Event| matches!(it, Event::Lasting | Event::QuietFaults | Event::Interruptions);
        if sicknesses.is_empty() {
            self.events.retain(|it| *it != Event::Lasting);
        } else if !self.events.iter().any(takes_them) {
            self.events.push(Event::Lasting);
        }
        self.campaign.phases = self.events.len() as u64;
        self.campaign.secure |= sicknesses.iter().any(|it| it.is_of_keys());
        Scenario { sicknesses, ..self }
    }

    /// The faults for an event that otherwise draws its own.
    pub(super) fn chosen_sicknesses(&self) -> Option<Vec<Sickness>> {
        let are_chosen = !self.sicknesses.is_empty() && !self.events.contains(&Event::Lasting);
        are_chosen.then(|| self.sicknesses.clone())
    }

    /// The arguments with which `holdfast-verify` runs this campaign alone.
    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        fn list<T: clap::ValueEnum>(all: &[T]) -> String {
            let names =
                all.iter().filter_map(T::to_possible_value).map(|it| it.get_name().to_owned());
            names.collect::<Vec<_>>().join(",")
        }
        let Campaign { seed, number, nodes, secure, snapshots, .. } = self.campaign;
        let mut line = match self.tenants[..] {
            [] => "--chaos".to_owned(),
            [only] => format!("--operate --tenant {only}"),
            _ => "--operate".to_owned(),
        };
        line += &format!(" --minutes 0 --seed {seed} --campaign {number} --nodes {nodes}");
        line.extend(secure.then_some(" --secure"));
        line.extend((!snapshots).then_some(" --no-snapshots"));
        for (flag, names) in [
            ("machine", list(self.machine.as_slice())),
            ("events", list(&self.events)),
            ("sick", list(&self.sicknesses)),
        ] {
            line.extend((!names.is_empty()).then(|| format!(" --{flag} {names}")));
        }
        let previous = self.previous.iter().map(|it| format!("--previous={}", it.display()));
        line.split(' ').map(str::to_owned).chain(previous).collect()
    }

    pub(super) fn clusters(&self) -> impl Iterator<Item = Campaign> {
        let second = Campaign { nodes: 1, secure: false, ..self.campaign.clone() };
        let are_needed = !(1..=self.campaign.phases).all(|it| self.is_separate(it));
        let second = (!self.tenants.is_empty()).then_some(second);
        [self.campaign.clone()].into_iter().chain(second).filter(move |_| are_needed)
    }

    /// Whether the event of `phase` has clusters of its own, and runs before the others start.
    pub(super) fn is_separate(&self, phase: u64) -> bool {
        use Event::{
            BootedImage, DamagedDrives, Interruptions, Membership, QuietFaults, RestoredImages,
            Scarcity,
        };
        !self.events.is_empty()
            && matches!(
                self.event(phase),
                Scarcity
                    | BootedImage
                    | QuietFaults
                    | RestoredImages
                    | Membership
                    | Interruptions
                    | DamagedDrives
            )
    }

    pub(super) fn event(&self, phase: u64) -> Event {
        match self.events[phase as usize - 1] {
            _ if phase == 1 && self.previous.is_some() => Event::Upgrade,
            // Recover the unencrypted cluster instead. An old export lacks the keys of newer
            // encrypted volumes, which is a documented loss.
            Event::RecoverEast if self.campaign.secure => Event::RecoverWest,
            // The simulation has neither block devices nor qemu-img.
            Event::FileSystems | Event::Images if crate::simulation::is_simulated() => {
                Event::Nothing
            }
            event => event,
        }
    }

    pub(super) fn random(&self, stream: Stream) -> Random {
        let (kind, index) = match stream {
            Stream::Scenario => (0, 0),
            Stream::Faults(phase) => (1, phase),
            Stream::Chores(phase) => (2, phase),
            // The choices stay the same in a smaller campaign without the other events.
            Stream::Separate(phase) => {
                let event = self.events[phase as usize - 1];
                let count = self.events[..phase as usize].iter().filter(|it| **it == event).count();
                (3, (event as u64) << 32 | count as u64)
            }
            Stream::Events => (3, 0),
            Stream::Tenant { number, generation } => (4, number << 32 | generation),
        };
        let words = [self.campaign.seed, self.campaign.number, kind, index].map(u64::to_le_bytes);
        Random(ChaCha8Rng::from_seed(std::array::from_fn(|at| words[at / 8][at % 8])).into())
    }
}

/// Each concurrent task has its own random numbers, so that the others' timing does not change them.
pub(super) enum Stream {
    Scenario,
    Faults(u64),
    Chores(u64),
    Separate(u64),
    Events,
    Tenant { number: u64, generation: u64 },
}

pub(super) struct Random(RefCell<ChaCha8Rng>);

impl Random {
    /// A stream for a further task.
    pub(super) fn fork(&self) -> Random {
        Random(ChaCha8Rng::seed_from_u64(self.within(0..u64::MAX)).into())
    }

    pub(super) fn within(&self, range: Range<u64>) -> u64 {
        // Every choice takes one number, so that the size of a list does not shift later choices.
        range.start + self.0.borrow_mut().random::<u64>() % (range.end - range.start)
    }

    pub(super) fn index(&self, len: usize) -> usize {
        self.within(0..len.max(1) as u64) as usize
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.within(0..count) == 0
    }

    pub(super) fn pick<'a, T>(&self, all: &'a [T]) -> Option<&'a T> {
        all.get(self.index(all.len()))
    }

    pub(super) fn weighted<T: Copy>(&self, weights: &[(usize, T)]) -> T {
        let all: Vec<_> = weights.iter().flat_map(|(weight, it)| vec![*it; *weight]).collect();
        all[self.index(all.len())]
    }
}
