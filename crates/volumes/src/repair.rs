//! Keeps the cluster's volumes healthy. Every few seconds, the metadata leader runs one pass:
//!
//! 1. It *observes* the nodes' states. `observer` turns them into the planner's input, and times
//!    each fault. These timers restart when the leader changes.
//! 2. It *plans* without I/O (`plan`), first for the volumes that have changed or are unsettled,
//!    and for all volumes if that is not enough (ADR 0047).
//! 3. It *applies* the plan: it proposes each step, and records it as an event.

mod events;
mod finding;
mod observer;
mod plan;
pub(crate) mod sharing;
mod stuck;

use crate::trash::RoomForRebuilds;
use holdfast_cluster::{
    Cluster, NodeStates, PROPOSE_MAX, SCOPE_VOLUMES_MAX, Scope,
    changes::{ChangeTracker, Pass},
    name_of,
    peer::Topic,
    runner::{Controller, Next, Schedule},
    security::{key_holders::KeyHolders, volume_keys},
    work::Work,
};
use holdfast_meta::{
    Catalogue, Command, ProposeError, StripeRef,
    repair_controller::{ObservedState, RepairPolicy},
};
use holdfast_types::{ReplicaId, StripeId, VolumeId};
use observer::Observer;
use plan::{Baseline, Facts, Plan, Step, UncheckedKeys};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The interval after a pass that changed nothing.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// The shorter interval after a pass that made a change, which may enable further steps.
const FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(250);

/// What every pass needs to know about each node.
const TOPICS: [Topic; 5] =
    [Topic::Report, Topic::Spaces, Topic::Vitals, Topic::Faults, Topic::PathFaults];

/// What a plan for all volumes needs to know about each node.
pub fn topics(catalogue: &Catalogue) -> Vec<Topic> {
    let mut topics = TOPICS.to_vec();
    topics.extend(catalogue.volumes().any(|it| it.origin.is_some()).then_some(Topic::Layers));
    topics.extend((catalogue.snapshot_count() > 0).then_some(Topic::SnapshotBytes));
    topics
}

/// The planner's input for a preview, in which every fault has just begun. The `states` must cover
/// all volumes and [`topics`].
pub fn observed_state(
    catalogue: &Catalogue,
    states: &NodeStates,
    rules: RepairPolicy,
) -> ObservedState {
    let stripes: Vec<_> = catalogue.stripes().collect();
    let mut observed =
        Observer::default().observe((catalogue, &stripes), states, rules, Instant::now());
    sharing::attribute(states, &mut observed);
    observed
}

/// Observes the cluster's current state, as the input for previews of the planner.
pub(crate) async fn observe_cluster(cluster: &Cluster, catalogue: &Catalogue) -> ObservedState {
    let states = cluster.states(&Scope::everything(cluster.node_ids()), &topics(catalogue)).await;
    observed_state(catalogue, &states, cluster.rules)
}

/// The repair controller, which runs on the metadata leader.
pub struct RepairController {
    cluster: Cluster,
    key_holders: KeyHolders,
    room: RoomForRebuilds,
    /// Whether the warning that repairs need a higher feature level has been logged.
    warned_level: bool,
    term: Term,
}

/// What the controller has learnt since this node became the leader.
#[derive(Default)]
struct Term {
    observer: Observer,
    changes: ChangeTracker,
    /// What the last full pass has found.
    baseline: Option<Baseline>,
    /// The stripes that were not settled when they were last examined.
    unsettled: BTreeSet<StripeId>,
}

impl Controller for RepairController {
    fn schedule(&self) -> Schedule {
        Schedule::every(PASS_INTERVAL).on_leader(&self.cluster.leadership)
    }

    async fn pass(&mut self) -> Next {
        // Commands planned from a stale catalogue would be rejected, and this node may no longer be
        // the leader.
        if self.cluster.meta.read_barrier(PROPOSE_MAX).await.is_err() {
            return Next::Failed;
        }
        let (catalogue, now) = (self.cluster.catalogue(), Instant::now());
        if plan::has_nothing_to_plan(&catalogue) {
            return Next::Idle;
        }
        let partial = match self.term.changes.next(&catalogue, now) {
            Pass::Changed(changed) => self.plan_changed(&catalogue, changed).await,
            Pass::Full => None,
        };
        let plan = match partial {
            Some(plan) => plan,
            None => self.plan_all(&catalogue, now).await,
        };
        if self.apply(plan).await { Next::After(FOLLOW_UP_INTERVAL) } else { Next::Idle }
    }

    fn leadership_changed(&mut self, _leads: bool) {
        self.term = Term::default();
    }
}

impl RepairController {
    pub fn new(cluster: Cluster) -> Self {
        let (key_holders, room, term) = Default::default();
        Self { cluster, key_holders, room, warned_level: false, term }
    }

    /// Observes the `changed` and the unsettled volumes. Returns `None` if they need a full pass.
    async fn plan_changed(
        &mut self,
        catalogue: &Catalogue,
        changed: BTreeSet<VolumeId>,
    ) -> Option<Plan> {
        let mut ids: BTreeSet<_> = changed.into_iter().flat_map(VolumeId::stripes).collect();
        ids.extend(&self.term.unsettled);
        if ids.len() > SCOPE_VOLUMES_MAX {
            return None;
        }
        self.cluster.work.add(Work::Repair, ids.len());
        let stripes: Vec<_> = ids.iter().filter_map(|id| catalogue.stripe(*id)).collect();
        let nodes = Scope::disks(self.cluster.node_ids());
        let scope = stripes.iter().fold(nodes, |scope, it| scope.with_stripe(catalogue, *it));
        let states = self.cluster.states(&scope, &TOPICS).await;
        let facts = self.digest(catalogue, stripes, &states);
        plan::for_changed(&facts, self.term.baseline.as_ref()?)
    }

    /// Observes all volumes, and then the keys that their plan relies on.
    async fn plan_all(&mut self, catalogue: &Catalogue, began: Instant) -> Plan {
        let stripes: Vec<_> = catalogue.stripes().collect();
        self.cluster.work.add(Work::Resync, stripes.len());
        let scope = Scope::everything(self.cluster.node_ids());
        let mut topics = topics(catalogue);
        topics.extend(
            catalogue.volumes().any(|it| it.inflow().is_some()).then_some(Topic::Transfers),
        );
        let states = self.cluster.states(&scope, &topics).await;
        let mut facts = self.digest(catalogue, stripes, &states);
        sharing::attribute(&states, &mut facts.observed);
        self.term.baseline = Some(Baseline::of(&facts));
        let plan = loop {
            match plan::for_all(&facts, ReplicaId::random) {
                Ok(plan) => break plan,
                Err(unchecked) => self.observe_keys(unchecked, &mut facts).await,
            }
        };
        match plan.steps.is_empty() {
            true => _ = self.term.changes.resynced(facts.stripes.len(), began),
            false => self.term.changes.invalidate(),
        }
        plan
    }

    /// Advances the timers of `stripes`, which must include all that are unsettled.
    fn digest<'a>(
        &mut self,
        catalogue: &'a Catalogue,
        stripes: Vec<StripeRef<'a>>,
        states: &'a NodeStates,
    ) -> Facts<'a> {
        let (Term { observer, baseline, unsettled, .. }, rules) =
            (&mut self.term, self.cluster.rules);
        let observed = observer.observe((catalogue, &stripes), states, rules, Instant::now());
        let facts = Facts { catalogue, rules, stripes, states, observed, checked_keys: [].into() };
        *unsettled = plan::unsettled(&facts);
        unsettled.extend(observer.awaited.keys().flat_map(|volume| volume.stripes()));
        // A new leader does not repeat the events of the old one.
        for (stripe, node) in observer.newly_slow.iter().filter(|_| baseline.is_some()) {
            let Some(volume) = catalogue.volume(stripe.volume()) else { continue };
            let (name, node) = (&volume.name, name_of(&self.cluster, *node));
            let event = format!("volume {name}: the replica on {node} is too slow to vote");
            self.cluster.events.record_for(*stripe, event);
        }
        facts
    }

    async fn observe_keys(&mut self, UncheckedKeys(pairs): UncheckedKeys, facts: &mut Facts<'_>) {
        let ask = |(volume, node)| {
            let cluster = self.cluster.clone();
            async move { volume_keys::can_run(&cluster, node, volume, true).await }
        };
        facts.observed.keyless.extend(self.key_holders.lacking(&pairs, Instant::now(), ask).await);
        facts.checked_keys.extend(pairs);
    }

    /// Returns whether any step took effect.
    async fn apply(&mut self, plan: Plan) -> bool {
        self.room.request(&self.cluster, plan.demands).await;
        let mut changed = false;
        for Step { command, event } in plan.steps {
            let is_news = events::is_news(&self.cluster.catalogue(), &command);
            let stripe = events::repaired_stripe(&command);
            // Restarting a clone needs a higher feature level than the other repairs.
            let needs_higher_level = matches!(command, Command::Snapshot(_));
            match self.cluster.propose(command).await {
                Ok(_) if !is_news => changed = true,
                Ok(_) => {
                    (changed, self.warned_level) = (true, false);
                    tracing::info!("{event}");
                    match stripe {
                        Some(stripe) => self.cluster.events.record_for(stripe, event),
                        None => self.cluster.events.record(event),
                    }
                }
                // The catalogue has changed since this step was planned.
                Err(ProposeError::Rejected(reason)) => {
                    tracing::debug!(%reason, "repair step rejected: {event}")
                }
                Err(ProposeError::Level(blocked)) => {
                    if !std::mem::replace(&mut self.warned_level, true) {
                        tracing::warn!("repairs are waiting: {blocked}");
                    }
                    if !needs_higher_level {
                        break;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "repair step failed: {event}");
                    break;
                }
            }
        }
        changed
    }
}
