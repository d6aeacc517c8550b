//! A model cluster that carries out the planner's decisions over several passes. It keeps its own
//! accounts, and checks the hard rules without the planner's code.

mod cases;
mod exhaustive;
mod groups;
mod properties;
pub(crate) mod scaling;

use super::*;
use std::ops::RangeInclusive;

const GIB: u64 = 1 << 30;

/// SplitMix64, which keeps the planner and its tests free of other crates.
struct Rng(u64);

impl Rng {
    fn within(&mut self, range: RangeInclusive<usize>) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        range.start() + (mixed ^ (mixed >> 31)) as usize % (range.end() - range.start() + 1)
    }

    fn percent(&mut self, percent: usize) -> bool {
        self.within(1..=100) <= percent
    }
}

/// A volume without replicas. Each stripe has a size of `size_gib`, and holds `data_gib`.
fn volume(replicas: usize, stripes: usize, size_gib: usize, data_gib: usize) -> Volume {
    Volume {
        replicas,
        stripe_bytes: size_gib as u64 * GIB,
        balancing: Balancing::Automatic,
        stripes: vec![Stripe { own_bytes: data_gib as u64 * GIB, ..Stripe::default() }; stripes],
        ..Volume::default()
    }
}

fn on(drive: DriveIndex) -> PartAt {
    PartAt { drive, part: 0 }
}

impl Cluster {
    /// Equal nodes in one zone, with undivided drives of 100 GiB.
    fn uniform(nodes: usize, drives: usize) -> Self {
        let mut cluster = Self { rebuilds_max: 2, moves_within_nodes: true, ..Self::default() };
        for node in 0..nodes {
            cluster.nodes.push(Node::default());
            (0..drives).for_each(|_| cluster.add_drive(node, 100, 1));
        }
        cluster
    }

    fn add_drive(&mut self, node: NodeIndex, gib: usize, parts: usize) {
        self.drives.push(Drive {
            node,
            capacity_bytes: gib as u64 * GIB,
            fill_percent: 82,
            full_percent: 89,
            parts: vec![Part::default(); parts],
            ..Drive::default()
        });
    }

    /// Adds a volume with the given places, stripe by stripe.
    fn add_at(&mut self, mut volume: Volume, places: &[PartAt]) {
        for (stripe, places) in volume.stripes.iter_mut().zip(places.chunks(volume.replicas)) {
            let state = ReplicaState::Staying;
            stripe.replicas = places.iter().map(|&part| Replica { part, state }).collect();
        }
        self.volumes.push(volume);
    }

    /// Lets the planner place a volume, which then gets its data.
    fn create(&mut self, new: Volume) -> Result<Vec<PartAt>, Refusal> {
        let (index, stripes) = (self.volumes.len(), vec![Stripe::default(); new.stripes.len()]);
        let mut empty = self.clone();
        empty.volumes.push(Volume { stage: Stage::New, stripes, ..new.clone() });
        let layout = empty.planner().create(index).map_err(|it| it.refusals[0].1)?;
        for (stripe, places) in layout.iter().enumerate() {
            places.iter().for_each(|to| empty.build(StripeAt { volume: index, stripe }, *to));
        }
        self.add_at(new, &layout.concat());
        Ok(layout.concat())
    }

    /// Derives the totals and measurements from the replicas.
    fn measure(&mut self) {
        let mut used = vec![0; self.drives.len()];
        self.nodes.iter_mut().for_each(|node| node.rebuilds = 0);
        for drive in &mut self.drives {
            (drive.provisioned_bytes, drive.reserved_bytes, drive.is_busy) = (0, 0, false);
            drive.parts.fill(Part::default());
        }
        for volume in &mut self.volumes {
            for stripe in &mut volume.stripes {
                stripe.mobility = Mobility::Free;
                stripe.targets.iter().for_each(|to| self.drives[to.drive].is_busy = true);
                for Replica { part, state } in &mut stripe.replicas {
                    let drive = &mut self.drives[part.drive];
                    drive.provisioned_bytes += i128::from(volume.stripe_bytes);
                    drive.reserved_bytes +=
                        i128::from(volume.reserved_bytes.saturating_sub(stripe.own_bytes));
                    drive.parts[part.part].replicas += 1;
                    let node = &mut self.nodes[drive.node];
                    if node.admission == Admission::Closed {
                        *state = ReplicaState::Leaving;
                    }
                    if *state != ReplicaState::Staying {
                        (stripe.mobility, drive.is_busy) = (Mobility::Fixed, true);
                    }
                    match state {
                        ReplicaState::Building { .. } => node.rebuilds += 1,
                        _ => used[part.drive] += stripe.own_bytes,
                    }
                }
            }
        }
        for (drive, used_bytes) in self.drives.iter_mut().zip(used) {
            let free_bytes = drive.capacity_bytes.saturating_sub(used_bytes);
            let space = DiskUtilization { used_bytes, free_bytes };
            for part in &mut drive.parts {
                part.closure = space.reaches(85).then_some(Refusal::Full);
                part.is_full = space.reaches(89);
                part.space = Some(space);
            }
        }
    }

    fn planner(&mut self) -> Planner {
        self.measure();
        Planner::new(self.clone())
    }

    fn all_stripes(&self) -> impl Iterator<Item = (StripeAt, &Volume, &Stripe)> {
        self.volumes.iter().enumerate().flat_map(|(volume, whole)| {
            let stripes = whole.stripes.iter().enumerate();
            stripes.map(move |(stripe, it)| (StripeAt { volume, stripe }, whole, it))
        })
    }

    fn needs(&self) -> Vec<StripeAt> {
        let lacking =
            self.all_stripes().filter(|(_, volume, it)| it.places().count() < volume.replicas);
        lacking.map(|it| it.0).collect()
    }

    /// Adds an empty replica, and checks every hard rule.
    fn build(&mut self, at: StripeAt, to: PartAt) {
        let (volume, drive) = (&self.volumes[at.volume], &self.drives[to.drive]);
        let (stripe, node) = (&volume.stripes[at.stripe], &self.nodes[drive.node]);
        assert!(drive.parts[to.part].closure.is_none() && !drive.is_stalled);
        assert!(volume.tags.is_subset(&drive.tags));
        assert!(stripe.replicas.iter().all(|it| it.part != to));
        let is_within =
            stripe.replicas.iter().any(|it| self.drives[it.part.drive].node == drive.node);
        assert!(
            node.admission == Admission::Open || node.admission == Admission::Cordoned && is_within
        );
        for other in stripe.places().map(|it| self.drives[it.drive].node) {
            assert_ne!(other, drive.node);
            assert!(!volume.has_hard_zones || self.nodes[other].zone != node.zone);
        }
        let sum = |bytes: fn(&Volume, &Stripe) -> u64| {
            let here =
                |it: &Stripe| it.replicas.iter().filter(|it| it.part.drive == to.drive).count();
            let others =
                self.all_stripes().map(|(_, volume, it)| here(it) as u64 * bytes(volume, it));
            bytes(volume, stripe) + others.sum::<u64>()
        };
        assert!(
            volume.stage == Stage::New
                || sum(|_, it| it.own_bytes) * 100 < drive.capacity_bytes * 82
        );
        if stripe.own_bytes.max(volume.reserved_bytes) > 0 {
            assert!(
                sum(|volume, it| it.own_bytes.max(volume.reserved_bytes)) <= drive.capacity_bytes
            );
        }
        if let Some(percent) = self.overcommit_percent {
            let twins =
                stripe.replicas.iter().filter(|it| it.part.drive == to.drive).count() as u64;
            let provisioned = sum(|volume, _| volume.stripe_bytes) - twins * volume.stripe_bytes;
            assert!(provisioned * 100 <= drive.capacity_bytes * u64::from(percent));
        }
        let stripe = &mut self.volumes[at.volume].stripes[at.stripe];
        stripe.replicas.push(Replica { part: to, state: ReplicaState::Building { held_bytes: 0 } });
        stripe.targets.clear();
    }

    /// Runs passes until nothing happens, and returns the number of new replicas. Rebuilds end at
    /// random times.
    fn rest(&mut self, rng: &mut Rng) -> usize {
        let mut built = 0;
        for _ in 0..1000 {
            let (mut planner, needs) = (self.planner(), self.needs());
            planner.book(&needs, LOOKAHEAD_MAX);
            for at in needs {
                if let Some(to) = planner.destination(at, false) {
                    planner.begin(at, to);
                    self.build(at, to);
                }
            }
            let moves = planner.improve();
            for &Move { stripe: at, from, to, .. } in &moves {
                let stripe = &mut self.volumes[at.volume].stripes[at.stripe];
                let old = stripe.replicas.iter_mut().find(|it| it.part == from).unwrap();
                old.state = ReplicaState::Leaving;
                match self.drives[from.drive].node == self.drives[to.drive].node {
                    true => self.build(at, to),
                    false => stripe.targets.push(to),
                }
            }
            let mut is_active = !moves.is_empty();
            for stripe in self.volumes.iter_mut().flat_map(|it| &mut it.stripes) {
                let new = stripe.replicas.last_mut().unwrap();
                if matches!(new.state, ReplicaState::Building { .. }) {
                    is_active = true;
                    if rng.percent(50) {
                        new.state = ReplicaState::Staying;
                        stripe.replicas.retain(Replica::stays);
                        built += 1;
                    }
                }
            }
            if !is_active {
                return built;
            }
        }
        panic!("planning does not come to rest");
    }

    /// The numbers of nodes, drives and parts that a volume uses.
    fn footprint(&self, volume: VolumeIndex) -> [usize; 3] {
        let replicas = self.volumes[volume].stripes.iter().flat_map(|it| &it.replicas);
        let parts = BTreeSet::from_iter(replicas.map(|it| it.part));
        let drives = BTreeSet::from_iter(parts.iter().map(|it| it.drive));
        let nodes = BTreeSet::from_iter(drives.iter().map(|it| self.drives[*it].node));
        [nodes.len(), drives.len(), parts.len()]
    }

    fn drain(&mut self, node: NodeIndex) -> usize {
        self.nodes[node].admission = Admission::Closed;
        self.rest(&mut Rng(0))
    }
}
