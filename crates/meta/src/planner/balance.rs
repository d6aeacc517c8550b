//! Relieves full drives, and evens out the data of drives and the replicas of their parts.
//!
//! Balancing does not oscillate. A replica moves only from a drive above the average utilisation to
//! one that does not exceed the average afterwards, and is then clearly emptier than the source
//! was. A busy drive is left alone, because its utilisation is known only once it is at rest.

use super::{
    Admission, Balancing, DriveIndex, Move, MoveReason, PartAt, Planner, Rule, Stage, StripeAt,
    VolumeIndex, rules::Cost,
};
use std::collections::{BTreeMap, BTreeSet};

/// The margin in millionths by which the target must end up emptier than the source was, for
/// automatic balancing. Ten percent justifies copying a replica.
const MARGIN: u32 = 100_000;
/// The margin for a manual rebalance.
const MARGIN_REQUESTED: u32 = 20_000;
/// A replica that is smaller than its drive's data divided by this number is not worth moving.
const NEGLIGIBLE_DIVISOR: u64 = 1000;
/// The number of drives in each zone that a replica is compared with. Without a limit, a pass over
/// an imbalance that no move can cure would take time in proportion to replicas times drives.
const TARGETS_PER_ZONE_MAX: usize = 16;
/// The corresponding limit on the nodes that are tried for all stripes of a volume.
const TARGET_NODES_MAX: usize = 2;

/// A replica on a drive.
type Resident = (StripeAt, PartAt);
/// Drives with their utilisation in millionths, the emptiest first.
type ByFill = [(u32, DriveIndex)];

impl Planner {
    /// The replicas on each drive.
    pub(super) fn residents(&self) -> Vec<Vec<Resident>> {
        let mut residents = vec![Vec::new(); self.cluster.drives.len()];
        for (at, part) in (0..self.cluster.volumes.len()).flat_map(|it| self.layout(it)) {
            residents[part.drive].push((at, part));
        }
        residents
    }

    fn by_fill(&self) -> Vec<(u32, DriveIndex)> {
        let known = (0..self.cluster.drives.len())
            .filter(|it| self.cluster.drives[*it].space().is_some() && self.is_available(*it));
        let mut drives: Vec<_> = known.map(|it| (self.fill(it, 0), it)).collect();
        drives.sort_unstable();
        drives
    }

    /// A drive's utilisation in millionths after adding `bytes`.
    fn fill(&self, drive: DriveIndex, bytes: u64) -> u32 {
        self.space(drive).with(bytes).millionths()
    }

    /// Moves a replica off each full drive.
    pub(super) fn relieve(&mut self, residents: &[Vec<Resident>], moves: &mut Vec<Move>) {
        let drives = self.by_fill();
        for &(_, drive) in drives.iter().rev() {
            let limit = self.cluster.drives[drive].full_percent;
            let is_full = |part| {
                self.part(part).is_full
                    && limit < 100
                    && self.part_space(part).is_some_and(|it| it.reaches(limit))
            };
            if !self.is_available(drive) || !self.parts(drive).any(is_full) {
                continue;
            }
            // A target may end up above the average only if all measurements are current.
            let is_quiet = self.is_quiet();
            let most = |at: StripeAt| if is_quiet { u32::MAX } else { self.mean(at.volume) };
            let movable = residents[drive].iter().filter(|it| is_full(it.1));
            let movable: Vec<_> = movable.map(|it| (*it, most(it.0))).collect();
            moves.extend(self.unload(&movable, &drives, MoveReason::Full));
        }
    }

    fn is_target(&self, index: DriveIndex) -> bool {
        let drive = &self.cluster.drives[index];
        self.is_available(index)
            && drive.is_open()
            && self.cluster.nodes[drive.node].admission.accepts(true)
    }

    fn mean(&self, volume: VolumeIndex) -> u32 {
        self.pool(volume).space.millionths()
    }

    /// Moves data off each drive that is much fuller than another.
    pub(super) fn even_drives(&mut self, residents: &[Vec<Resident>], moves: &mut Vec<Move>) {
        let drives = self.by_fill();
        for &(_, drive) in drives.iter().rev() {
            // Logged writes would move with their replica, and deleted data is freed without a move.
            let unattributed = self.cluster.drives[drive].unattributed_bytes;
            let before = self.space(drive).without(unattributed).millionths();
            let Some(&(emptiest, _)) = drives.iter().find(|it| self.is_target(it.1)) else {
                return;
            };
            let is_at_rest = self.is_available(drive) && self.added_bytes[drive] == 0;
            if !is_at_rest || before < emptiest + MARGIN_REQUESTED {
                continue;
            }
            let with_limit = |resident: &Resident| {
                let margin = match self.cluster.volumes[resident.0.volume].balancing {
                    Balancing::Off => return None,
                    Balancing::Automatic => MARGIN,
                    Balancing::Requested => MARGIN_REQUESTED,
                };
                let mean = self.mean(resident.0.volume);
                let most = mean.min(before.checked_sub(margin)?);
                (before > mean && emptiest <= most).then_some((*resident, most))
            };
            let movable: Vec<_> = residents[drive].iter().filter_map(with_limit).collect();
            match self.unload(&movable, &drives, MoveReason::Even) {
                Some(step) => moves.push(step),
                None => self.unload_stripes(&movable, &drives, moves),
            }
        }
    }

    /// Starts the move that evens out two drives best. The `movable` replicas are on one drive, and
    /// each comes with the utilisation that its target may reach.
    fn unload(
        &mut self,
        movable: &[(Resident, u32)],
        drives: &ByFill,
        why: MoveReason,
    ) -> Option<Move> {
        let mut worthwhile = Vec::new();
        for &((at, from), most) in movable {
            if self.can_move(at, from) {
                let freed = self.lift(at, from);
                self.lower(at, from, from);
                worthwhile
                    .extend(self.is_substantial(from, freed).then_some((at, from, most, freed)));
            }
        }
        let smallest = worthwhile.iter().map(|it| self.stripe(it.0).own_bytes).min()?;
        let (mut shortlists, mut found) = (BTreeMap::new(), Vec::new());
        for (at, from, most, freed) in worthwhile {
            let targets = shortlists
                .entry((self.pool_of[at.volume], most))
                .or_insert_with(|| self.shortlist(at.volume, drives, smallest, most));
            if targets.is_empty() {
                continue;
            }
            let logged = (why == MoveReason::Full).then(|| self.logged_bytes(from.drive, freed));
            found.extend(self.without(at, from, |it, now| {
                let (harm, to) = it.target((at, from), now, targets, most, logged)?;
                let needed = it.needed_bytes(at, to);
                let serves_reads = it.cluster.volumes[at.volume].engine == Some(it.node(from));
                let fuller = it.fill(from.drive, 0).max(it.fill(to.drive, needed));
                Some(((harm, serves_reads, fuller, needed), at, from, to))
            }));
        }
        let (_, at, from, to) = found.into_iter().min()?;
        Some(self.start(at, from, to, why))
    }

    fn is_substantial(&self, from: PartAt, bytes: u64) -> bool {
        bytes > self.space(from.drive).used_bytes / NEGLIGIBLE_DIVISOR
    }

    /// The emptiest drives that a volume may use, and that `bytes` do not fill beyond `most`.
    fn shortlist(
        &self,
        volume: VolumeIndex,
        drives: &ByFill,
        bytes: u64,
        most: u32,
    ) -> Vec<DriveIndex> {
        let (mut listed, mut in_zone) = (Vec::new(), BTreeMap::new());
        let emptier = drives.iter().take_while(|it| it.0 <= most).map(|it| it.1);
        for index in emptier.filter(|it| self.is_target(*it)) {
            let drive = &self.cluster.drives[index];
            let node = &self.cluster.nodes[drive.node];
            let count = in_zone.entry((node.zone, node.admission)).or_insert(0);
            if *count < TARGETS_PER_ZONE_MAX
                && self.pool(volume).contains[index]
                && self.fill(index, bytes) <= most
                && self.parts(index).any(|part| self.has_space(part, bytes))
            {
                *count += 1;
                listed.push(index);
            }
        }
        listed
    }

    /// The first of `drives` that takes a lifted replica without harm to its layout. A replica on a
    /// full drive brings its `logged` bytes along, and settles for the least harm, which is returned.
    fn target(
        &self,
        (at, from): Resident,
        now: Cost,
        drives: &[DriveIndex],
        most: u32,
        logged: Option<u64>,
    ) -> Option<(Cost, PartAt)> {
        let volume = &self.cluster.volumes[at.volume];
        // A full drive does not endanger such a volume, but a node shared with its group does.
        let stays_apart = volume.reserved_bytes > 0 && volume.replicas == 1;
        let own_nodes =
            if volume.is_striped() { self.nodes_of(at.volume) } else { BTreeSet::new() };
        let own_drives = own_nodes.iter().flat_map(|node| &self.drives_of[*node]);
        let own_drives = own_drives
            .filter(|it| self.is_available(**it) && self.cluster.drives[**it].space().is_some());
        // A stripe that left its siblings for a further node would harm the layout.
        let drives = if now[Rule::Nodes] == 0 && logged.is_none() { &[] } else { drives };
        let mut fallbacks = Vec::new();
        for (nth, &drive) in drives.iter().chain(own_drives).enumerate() {
            // These two checks are much cheaper than ranking the drive's parts.
            let crowds =
                self.replicas_in_zone(at, self.zone(PartAt { drive, part: 0 })) > now[Rule::Zones];
            if crowds && logged.is_none() || self.fill(drive, self.stripe(at).own_bytes) > most {
                continue;
            }
            let Some(offer) = self.offers_of(at, drive).min() else { continue };
            let (needed, change) = (self.needed_bytes(at, offer.part), offer.cost - now);
            let fill = self.fill(drive, needed);
            let joins_group = change[Rule::UsedNodes].max(change[Rule::GroupNodes]) > 0;
            let helps = match logged {
                Some(_) if stays_apart && joins_group => false,
                Some(logged) => self.has_space(offer.part, needed.saturating_add(logged)),
                None => drive != from.drive && change.is_harmless(),
            };
            if helps && fill <= most {
                let is_above_mean = fill > self.mean(at.volume);
                if change.is_harmless() && !is_above_mean {
                    return Some((Cost::default(), offer.part));
                }
                let harm = change.stable().max(Cost::default());
                fallbacks.push((harm, is_above_mean, nth, offer.part));
            }
        }
        fallbacks.into_iter().min().map(|(harm, _, _, part)| (harm, part))
    }

    /// Estimates the logged writes of a replica of `bytes` from its share of its drive's data.
    fn logged_bytes(&self, drive: DriveIndex, bytes: u64) -> u64 {
        let logged = self.cluster.drives[drive].unattributed_bytes;
        let data = self.space(drive).used_bytes.saturating_sub(logged).max(bytes).max(1);
        (u128::from(logged) * u128::from(bytes) / u128::from(data)) as u64
    }

    /// Moves all stripes that one volume has on a node to an emptier node. They cannot go one at a
    /// time, because the first would add a node to the volume.
    fn unload_stripes(
        &mut self,
        movable: &[(Resident, u32)],
        drives: &ByFill,
        moves: &mut Vec<Move>,
    ) {
        let (mut tried, mut shortlists) = (BTreeSet::new(), BTreeMap::new());
        for &((at @ StripeAt { volume, .. }, from), most) in movable {
            if !tried.insert(volume) || !self.can_rearrange(volume) {
                continue;
            }
            let targets = shortlists
                .entry((self.pool_of[volume], most))
                .or_insert_with(|| self.shortlist(volume, drives, 0, most));
            let acceptable = |planner: &Self, steps: &[Move], change: Cost| {
                let freed = steps.iter().filter(|it| it.from.drive == from.drive);
                let fits = |drive| planner.is_available(drive) && planner.fill(drive, 0) <= most;
                change.is_harmless()
                    && planner.is_substantial(from, freed.map(|it| it.freed_bytes).sum())
                    && steps.iter().all(|it| fits(it.to.drive))
            };
            let (source, mut seen) = (self.node(from), self.nodes_of(volume));
            let keeps_zones = |zone| {
                zone == self.zone(from)
                    || self.replicas_in_zone(at, zone) < self.replicas_in_zone(at, self.zone(from))
            };
            let nodes = targets.iter().map(|it| self.cluster.drives[*it].node).filter(|index| {
                let node = &self.cluster.nodes[*index];
                node.admission == Admission::Open && keeps_zones(node.zone) && seen.insert(*index)
            });
            for node in Vec::from_iter(nodes.take(TARGET_NODES_MAX)) {
                if let Some(steps) =
                    self.vacate(volume, source, &[node].into(), MoveReason::Even, acceptable)
                {
                    return self.start_together(steps, moves);
                }
            }
        }
    }

    /// Moves a replica of each drive from a crowded part to one with clearly fewer replicas.
    pub(super) fn even_parts(&mut self, residents: &[Vec<Resident>], moves: &mut Vec<Move>) {
        for (drive, residents) in residents.iter().enumerate() {
            let counts = || self.cluster.drives[drive].parts.iter().map(|it| it.replicas);
            let fewest = counts().min().unwrap_or(0);
            if !self.is_available(drive) || counts().all(|count| count < fewest + 2) {
                continue;
            }
            // Clones must stay with their shared data, which a slow node may not have reported.
            // Snapshot views come and go.
            let is_counted = |(at, _): &&Resident| {
                let volume = &self.cluster.volumes[at.volume];
                self.stripe(*at).layers.is_empty()
                    && (!volume.is_clone || volume.balancing == Balancing::Requested)
                    && volume.stage == Stage::Live
            };
            let mut counted: Vec<Resident> = residents.iter().filter(is_counted).copied().collect();
            let mut piles = vec![0; counts().count()];
            counted.iter().for_each(|(_, part)| piles[part.part] += 1);
            let is_crowded = |planner: &Self, (at, from): Resident, other: i64| {
                let balancing = planner.cluster.volumes[at.volume].balancing;
                match balancing {
                    Balancing::Off => false,
                    Balancing::Automatic => piles[from.part] > 2 * (other + 1),
                    Balancing::Requested => piles[from.part] > other + 1,
                }
            };
            counted.retain(|it| is_crowded(self, *it, fewest) && self.can_move(it.0, it.1));
            counted.sort_by_key(|(at, part)| (-piles[part.part], self.stripe(*at).own_bytes));
            moves.extend(counted.into_iter().find_map(|(at, from)| {
                let best = self.without(at, from, |it, now| {
                    let offers = it.offers_of(at, drive).filter(|to| (to.cost - now).is_harmless());
                    offers.filter(|to| is_crowded(it, (at, from), it.part(to.part).replicas)).min()
                })?;
                Some(self.start(at, from, best.part, MoveReason::Shard))
            }));
        }
    }
}
