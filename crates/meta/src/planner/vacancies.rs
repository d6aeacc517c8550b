//! An index of the nodes by their room, so that a replica that fits nowhere is not compared with
//! every drive. It omits only nodes that the hard rules refuse, and so changes no decision.

use super::{Admission, NodeIndex, PartAt, Planner, Pool, Stage, StripeAt, ZoneIndex};
use std::collections::BTreeMap;

/// The bytes that count against the fill limit, the unreserved space and the limit on overcommitment.
type Amounts = [i128; 3];
/// Nodes with one of their [`Amounts`] of room, the largest first.
type Ranking = Vec<(i128, NodeIndex)>;

/// The rankings of the open nodes in each pool and zone. They may overstate a node's room.
pub(super) struct Vacancies(BTreeMap<(usize, ZoneIndex), [Ranking; 3]>);

impl Vacancies {
    pub(super) fn new(planner: &Planner) -> Self {
        let mut vacancies = Self(BTreeMap::new());
        (0..planner.cluster.nodes.len()).for_each(|node| vacancies.update(planner, node));
        vacancies
    }

    /// Ranks a node again, which is necessary when it has gained room.
    pub(super) fn update(&mut self, planner: &Planner, node: NodeIndex) {
        let zone = planner.cluster.nodes[node].zone;
        for (index, pool) in planner.pools.iter().enumerate() {
            let Some(room) = planner.node_vacancy(pool, node) else { continue };
            for (ranking, bytes) in self.0.entry((index, zone)).or_default().iter_mut().zip(room) {
                ranking.retain(|it| it.1 != node);
                let rank = ranking.partition_point(|it| it.0 >= bytes);
                ranking.insert(rank, (bytes, node));
            }
        }
    }

    /// The nodes that have enough of the amount that is scarcest in a zone.
    fn fitting(&self, pool: usize, zone: ZoneIndex, needed: Amounts) -> &[(i128, NodeIndex)] {
        let Some(rankings) = self.0.get(&(pool, zone)) else { return &[] };
        let pairs = rankings.iter().zip(needed);
        let fitting = pairs.map(|(all, bytes)| &all[..all.partition_point(|it| it.0 >= bytes)]);
        fitting.min_by_key(|it| it.len()).unwrap_or_default()
    }
}

impl Planner {
    /// Those [open nodes](Self::open_nodes) that may have room for a stripe. A node may recur.
    pub(super) fn vacant_nodes(
        &self,
        vacancies: &Vacancies,
        at: StripeAt,
        wanted: impl Fn(ZoneIndex) -> bool,
    ) -> Vec<NodeIndex> {
        let (volume, stripe) = (&self.cluster.volumes[at.volume], self.stripe(at));
        let needed = [
            if volume.stage == Stage::New { i128::MIN } else { i128::from(stripe.own_bytes) },
            i128::from(volume.reserved_bytes),
            i128::from(volume.stripe_bytes),
        ];
        let mut found = Vec::new();
        for (&zone, nodes) in &self.pool(at.volume).zones {
            if self.allows_zone(at, zone) && wanted(zone) {
                let fitting = vacancies.fitting(self.pool_of[at.volume], zone, needed);
                found.extend(fitting.iter().map(|it| it.1));
                // A replica may move within a cordoned node, and lifting it makes room there.
                let own = stripe.replicas.iter().map(|it| self.node(it.part));
                found.extend(own.filter(|node| nodes.contains(node)));
            }
        }
        found
    }

    fn node_vacancy(&self, pool: &Pool, node: NodeIndex) -> Option<Amounts> {
        if self.cluster.nodes[node].admission != Admission::Open {
            return None;
        }
        let drives = self.drives_of[node].iter().copied();
        drives
            .filter(|drive| pool.contains[*drive] && self.cluster.drives[*drive].is_open())
            .flat_map(|drive| self.parts(drive))
            .map(|part| self.part_vacancy(part))
            .reduce(|most, next| std::array::from_fn(|nth| most[nth].max(next[nth])))
    }

    /// The amounts beyond which [`Self::admits`] refuses a replica.
    fn part_vacancy(&self, part: PartAt) -> Amounts {
        let drive = &self.cluster.drives[part.drive];
        let limited = self.part_space(part).filter(|_| drive.fill_percent < 100);
        let fillable = limited.map_or(i128::MAX, |space| {
            let (used, free) = (i128::from(space.used_bytes), i128::from(space.free_bytes));
            (used + free) * i128::from(drive.fill_percent) / 100 - used
        });
        let provisionable = self.provisionable_bytes(part.drive).unwrap_or(i128::MAX);
        [fillable, self.unreserved_bytes(part.drive), provisionable]
    }
}
