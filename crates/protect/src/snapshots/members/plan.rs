//! Decides which replicas hold a snapshot, and which of their disks get a clone. This module performs
//! no I/O.

use super::CreateError;
use holdfast_cluster::peer::SurvivingState;
use holdfast_meta::{
    Catalogue, FillLimits, PartRef, PlacementRules, ReplicaMember, StripeRef, Volume,
    placement::{self, PlacementRequest, Wishes},
    repair_controller::ObservedState,
};
use holdfast_replica::REPLICAS_PER_DISK_MAX;
use holdfast_types::{DriveId, HistoryId, Lsn, NodeId, ReplicaId, StripeId};
use std::{collections::BTreeSet, time::Duration};

/// How long to wait for lagging replicas once some replica has the snapshot.
const LAG_MAX: Duration = Duration::from_millis(500);
/// The wait for any replica to learn that the snapshot is committed, which may need a new engine.
const COMMIT_MAX: Duration = Duration::from_secs(15);

/// The search for the voters that know that a snapshot is committed.
pub(super) struct Search {
    stripe: StripeId,
    record: (HistoryId, Lsn),
    /// The voters that may yet learn of the commit.
    unsure: Vec<ReplicaMember>,
    holders: Vec<ReplicaMember>,
    has_asked_for_engine: bool,
}

impl Search {
    pub(super) fn new(source: StripeRef<'_>, lsn: Lsn) -> Self {
        let (stripe, record, unsure) =
            (source.id, (source.history, lsn), source.set.members.clone());
        Self { stripe, record, unsure, holders: Vec::new(), has_asked_for_engine: false }
    }

    /// The voters to ask. Those that do not answer are not asked again.
    pub(super) fn take_unsure(&mut self) -> impl Iterator<Item = ReplicaMember> + use<> {
        std::mem::take(&mut self.unsure).into_iter()
    }

    /// Returns the volume if it needs a maintenance engine, because a replica has the snapshot's record
    /// and nothing else would tell it of the commit.
    pub(super) fn record(
        &mut self,
        catalogue: &Catalogue,
        states: impl Iterator<Item = (ReplicaMember, SurvivingState)>,
    ) -> Option<Volume> {
        let ((history, lsn), mut needs_engine) = (self.record, false);
        for (copy, state) in states {
            if state.holds(history, lsn) {
                self.holders.push(copy);
            } else if !state.damaged && !state.mixed {
                needs_engine |= state.last.lsn >= lsn;
                self.unsure.push(copy);
            }
        }
        let idle =
            catalogue.volume(self.stripe.volume()).filter(|it| catalogue.engine_node(it).is_none());
        let idle = idle.filter(|_| needs_engine && !self.has_asked_for_engine)?;
        self.has_asked_for_engine = true;
        Some(idle.clone())
    }

    pub(super) fn is_over(&self, elapsed: Duration) -> bool {
        let is_patient = self.holders.is_empty() || self.has_asked_for_engine;
        self.unsure.is_empty() || elapsed >= if is_patient { COMMIT_MAX } else { LAG_MAX }
    }

    /// The engine may have demoted a slow replica meanwhile, and the catalogue accepts only voters.
    pub(super) fn holders(mut self, catalogue: &Catalogue) -> Vec<ReplicaMember> {
        let voters = catalogue.stripe(self.stripe).map_or(&[][..], |it| &it.get().set.members);
        self.holders.retain(|holder| voters.iter().any(|voter| voter.replica == holder.replica));
        self.holders
    }
}

/// The `holders` whose disks can take a clone, the best first. Nodes that lack the room, are unfit or are
/// tie-breakers count only if no other node holds the snapshot.
pub(super) fn rank(
    catalogue: &Catalogue,
    source: &Volume,
    mut holders: Vec<ReplicaMember>,
    rules: &PlacementRules,
    (wishes, [short_nodes, unfit]): (Wishes<'_>, [&BTreeSet<NodeId>; 2]),
) -> Result<Vec<ReplicaMember>, CreateError> {
    holders.retain(|it| catalogue.disk_totals(it.disk).volumes < REPLICAS_PER_DISK_MAX);
    if holders.is_empty() {
        return Err(CreateError::TooManyReplicas(source.name.clone()));
    }
    let mut avoid = |is_avoided: &dyn Fn(NodeId) -> bool| {
        if !holders.iter().all(|it| is_avoided(it.node)) {
            holders.retain(|it| !is_avoided(it.node));
        }
    };
    avoid(&|node| short_nodes.contains(&node));
    avoid(&|node| unfit.contains(&node));
    avoid(&|node| catalogue.node(node).is_some_and(|it| it.is_tie_breaker));
    holders.sort_by_key(|it| {
        let is_tagged = rules.tags.is_subset(&catalogue.disk_tags(it.disk));
        let is_near = Some(it.node) == wishes.near;
        (!is_tagged, catalogue.is_leaving(it), catalogue.fullness(it.disk), !is_near)
    });
    Ok(holders)
}

/// Up to `count` new replicas beside the ranked `holders`, and not on `hung` drives if there is a choice.
pub(super) fn place(
    catalogue: &Catalogue,
    volume: &Volume,
    (mut holders, hung): (Vec<ReplicaMember>, &BTreeSet<DriveId>),
    rules: &PlacementRules,
    wishes: Wishes<'_>,
    count: u8,
) -> Vec<ReplicaMember> {
    if holders.len() > usize::from(count) {
        // The further stripes follow the first to its nodes, where they may use other drives.
        let hangs = |holder: &ReplicaMember| {
            volume.voters().any(|it| it.node == holder.node && hung.contains(&it.disk.drive()))
        };
        let is_usable = |it: &ReplicaMember| !hangs(it) && !catalogue.is_leaving(it);
        let usable = |disk: PartRef<'_>| {
            placement::accepts(catalogue, disk, false)
                && holders.iter().any(|it| it.disk == disk.id && is_usable(it))
        };
        let request =
            PlacementRequest { replicas: count, size_bytes: volume.replica_bytes(), rules };
        let unmeasured = (&ObservedState::default(), FillLimits::default());
        if let Ok(planned) =
            placement::place_volume(catalogue, unmeasured, request, 1, wishes, &usable)
        {
            return planned.concat();
        }
        // Too few holders satisfy the hard rules, but the clone can start nowhere else.
        holders.sort_by_key(hangs);
    }
    let new =
        |it: ReplicaMember| ReplicaMember { replica: ReplicaId::random(), ready: false, ..it };
    holders.into_iter().take(count.into()).map(new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::peer::LogEnd;
    use holdfast_fixtures::{VOLUME, copy, one_volume};
    use holdfast_types::Epoch;

    #[test]
    fn a_search_starts_one_engine_and_then_waits_for_it() {
        let catalogue = one_volume();
        let stripe = catalogue.stripe(VOLUME.first_stripe()).unwrap();
        let state = |n, last, commit| {
            let (last, commit) =
                (LogEnd { epoch: Epoch::ZERO, lsn: Lsn::new(last) }, Lsn::new(commit));
            let (history, damaged, mixed) = (stripe.history, false, false);
            (copy(n), SurvivingState { history, last, recoverable: last, commit, damaged, mixed })
        };
        let mut search = Search::new(stripe, Lsn::new(7));
        let mut round = |states: &[_]| {
            let asked = search.take_unsure().count();
            let needs_engine = search.record(&catalogue, states.iter().copied()).is_some();
            (asked, needs_engine, search.is_over(LAG_MAX))
        };
        assert_eq!(round(&[state(1, 7, 7), state(2, 6, 6)]), (3, false, true));
        assert_eq!(round(&[state(2, 7, 6)]), (1, true, false));
        assert_eq!(round(&[state(2, 7, 6)]), (1, false, false));
        assert_eq!(round(&[state(2, 7, 7)]), (1, false, true));
        assert_eq!(search.holders(&catalogue), [copy(1), copy(2)]);
    }

    #[test]
    fn a_clone_starts_on_a_tie_breaker_or_an_unfit_node_only_if_no_other_node_has_its_origin() {
        let role = holdfast_meta::ProvisioningChange::TieBreaker(copy(1).node, true);
        let (catalogue, source) =
            holdfast_fixtures::after(&[holdfast_meta::Command::Provisioning(role)]);
        let ranked = |holders| {
            let wishes = (Wishes::default(), [&BTreeSet::new(), &[copy(3).node].into()]);
            rank(&catalogue, &source, holders, &PlacementRules::default(), wishes).unwrap()
        };
        assert_eq!(ranked(vec![copy(1), copy(2), copy(3)]), [copy(2)]);
        assert_eq!(ranked(vec![copy(1)]), [copy(1)]);
        assert_eq!(ranked(vec![copy(3)]), [copy(3)]);
    }

    #[test]
    fn a_clone_avoids_hung_drives() {
        let (catalogue, rules) = (one_volume(), PlacementRules::default());
        let holders = ([1, 2, 3].map(copy).to_vec(), &[1, 2].map(|n| copy(n).disk.drive()).into());
        let placed = place(
            &catalogue,
            catalogue.volume(VOLUME).unwrap(),
            holders,
            &rules,
            Wishes::default(),
            1,
        );
        assert_eq!(Vec::from_iter(placed.iter().map(|it| it.disk)), [copy(3).disk]);
    }
}
