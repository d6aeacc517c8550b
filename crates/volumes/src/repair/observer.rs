//! Turns the nodes' states into the planner's input, and times how long each fault has lasted. It
//! performs no I/O.

#[cfg(test)]
mod tests;

use super::{
    finding::{Finding, ProgressMark, classify, is_at_risk, is_in_sync},
    stuck::{avoid_unfit_nodes, awaits_engine, is_left_over, must_yield, unable_nodes, volumes_of},
};
use holdfast_api::types::VolumeState;
use holdfast_cluster::NodeStates;
use holdfast_local::space::utilizations;
use holdfast_meta::{
    Catalogue, FeatureLevel, ReplicaMember, StripeRef,
    repair_controller::{HUNG_LEARNER_MS, ObservedState, RepairPolicy},
};
use holdfast_types::{NodeId, ReplicaId, StripeId, VolumeId};
use std::{collections::BTreeMap, time::Instant};

/// A rebuild may pause for this long whatever `--replace-after` is, because it waits for
/// checkpoints and yields to clients.
const PAUSE_MS: u64 = 15_000;
/// An engine on a sick node gets at least this long, in which it may shrink its set and start.
const STUCK_MS: u64 = 10_000;

/// The timers of one leader.
#[derive(Default)]
pub(super) struct Observer {
    troubled: BTreeMap<ReplicaId, Trouble>,
    silent: BTreeMap<NodeId, Instant>,
    unstarted: BTreeMap<StripeId, Instant>,
    unserved: BTreeMap<StripeId, Instant>,
    /// The volumes that wait for their engine, each with the time since which its node is to blame.
    pub(super) awaited: BTreeMap<VolumeId, Option<Instant>>,
    /// The replicas that the last observation was the first to find slow.
    pub(super) newly_slow: Vec<(StripeId, NodeId)>,
}

/// A replica that is not in sync. Only progress restarts its timer, so a replica that alternates
/// between faults is replaced too.
#[derive(Clone, Copy)]
struct Trouble {
    finding: Finding,
    since: Instant,
    mark: Option<ProgressMark>,
}

impl Trouble {
    /// Returns `None` if nothing is wrong with the replica.
    fn next(before: Option<Self>, finding: Finding, now: Instant) -> Option<Self> {
        let before = before.unwrap_or(Self { finding, since: now, mark: None });
        match finding {
            Finding::InSync | Finding::Idle => None,
            Finding::Rebuilding(mark) if mark.is_none() || mark != before.mark => {
                Some(Self { finding, since: now, mark })
            }
            _ => Some(Self { finding, ..before }),
        }
    }
}

impl Observer {
    /// Derives the observed state of `stripes`, which must include all that are not settled.
    pub(super) fn observe(
        &mut self,
        (catalogue, stripes): (&Catalogue, &[StripeRef<'_>]),
        states: &NodeStates,
        rules: RepairPolicy,
        now: Instant,
    ) -> ObservedState {
        let (spaces, paths) = (states.spaces(), states.broken_paths());
        let reports: BTreeMap<_, _> = states.reports().collect();
        let disk_moves = catalogue.feature_level() >= FeatureLevel::V3;
        let mut observed = ObservedState { disk_moves, ..ObservedState::default() };
        let elapsed_ms = |since: Instant| (now - since).as_millis() as u64;
        observed.spaces = utilizations(&spaces);
        observed.held_bytes.extend(spaces.iter().flat_map(|it| it.replicas.iter().copied()));
        let working = reports.values().flat_map(|it| &it.disks).filter(|it| it.failure.is_none());
        observed.disks = working.map(|disk| (disk.disk, disk.free_bytes)).collect();
        observed.hung_drives = states.hung_drives();

        self.silent.retain(|node, _| !reports.contains_key(node));
        for node in catalogue.active_nodes().filter(|node| !reports.contains_key(&node.id)) {
            let since = *self.silent.entry(node.id).or_insert(now);
            observed.silent_ms.insert(node.id, elapsed_ms(since));
        }
        let unstarted = stripes.iter().filter(|stripe| stripe.awaits_first_members());
        observed.unstarted_ms = durations_ms(&mut self.unstarted, unstarted, now);

        let awaited = std::mem::take(&mut self.awaited);
        for volume in volumes_of(stripes) {
            let yields = must_yield(states, volume);
            if !yields && !awaits_engine(states, catalogue, volume) {
                continue;
            }
            let unfit = unable_nodes((states, &paths), volume);
            let since = awaited.get(&volume.id).copied().flatten().unwrap_or(now);
            self.awaited.insert(volume.id, unfit.is_some().then_some(since));
            if let Some(unfit) = unfit
                && (yields
                    || elapsed_ms(since) >= rules.take_over_after_ms.max(STUCK_MS)
                    || volume
                        .engine_move
                        .is_some_and(|to| states.vitals(to).is_some() && !unfit.contains(&to)))
            {
                observed.stuck_engines.insert(volume.id);
                observed.unfit_hosts.extend(unfit.into_iter().map(|node| (volume.id, node)));
            }
        }

        let earlier = std::mem::take(&mut self.troubled);
        self.newly_slow.clear();
        for (stripe, copy) in
            stripes.iter().flat_map(|it| it.get().set.all().map(move |c| (*it, c)))
        {
            let finding = classify(states, catalogue, stripe, copy);
            let before = earlier.get(&copy.replica).copied();
            let Some(trouble) = Trouble::next(before, finding, now) else { continue };
            if finding == Finding::Slow && before.is_none_or(|it| it.finding != finding) {
                self.newly_slow.push((stripe.id, copy.node));
            }
            if finding == Finding::DiskFailed && is_at_risk(states, catalogue, stripe, copy) {
                observed.still_readable.insert(copy.replica);
            }
            self.troubled.insert(copy.replica, trouble);
            request_repair(&mut observed, rules, copy, finding, elapsed_ms(trouble.since));
        }

        let engines = reports.iter().flat_map(|(&node, report)| {
            report
                .engines
                .iter()
                .filter(move |it| !is_left_over(states, catalogue, (node, it.stripe)))
        });
        for engine in engines.filter(|engine| engine.state == VolumeState::Serving) {
            // A lost replica is not in sync, although it may still stream from the open files of a
            // disk that cannot be reopened after a restart.
            let members = engine.members.iter();
            let in_sync = members
                .filter(|it| is_in_sync(it, engine.commit) && !observed.lost.contains(&it.replica));
            let in_sync = in_sync.map(|it| it.replica).collect();
            observed.served.insert(engine.stripe, in_sync);
        }
        let unserved = stripes.iter().filter(|stripe| {
            stripe.volume.maintenance_node.is_some() && !observed.served.contains_key(&stripe.id)
        });
        observed.unserved_ms = durations_ms(&mut self.unserved, unserved, now);
        avoid_unfit_nodes((states, &paths), catalogue, stripes, &mut observed);
        observed
    }
}

/// Keeps a timer running for each of `stripes` and for no other, and returns how long each has run.
fn durations_ms<'a>(
    timers: &mut BTreeMap<StripeId, Instant>,
    stripes: impl Iterator<Item = &'a StripeRef<'a>>,
    now: Instant,
) -> BTreeMap<StripeId, u64> {
    *timers = stripes.map(|it| (it.id, timers.get(&it.id).copied().unwrap_or(now))).collect();
    timers.iter().map(|(&stripe, &since)| (stripe, (now - since).as_millis() as u64)).collect()
}

/// Decides what moves a replica on after it has had `finding`, or made no progress, for `for_ms`.
///
/// The planner replaces a *missing* replica after `--replace-after`, and keeps it until the
/// replacement is in sync. It replaces a *lost* replica at once, and deletes it first if no other
/// disk can take the replacement. An *outdated* replica gets a maintenance engine.
fn request_repair(
    observed: &mut ObservedState,
    rules: RepairPolicy,
    copy: &ReplicaMember,
    finding: Finding,
    for_ms: u64,
) {
    let hangs = for_ms >= HUNG_LEARNER_MS && observed.hung_drives.contains(&copy.disk.drive());
    let is_lost = match finding {
        Finding::InSync | Finding::Idle => return,
        Finding::Outdated => {
            observed.outdated_ms.insert(copy.replica, for_ms);
            return;
        }
        Finding::Rebuilding(_) if !hangs && for_ms < rules.replace_after_ms.max(PAUSE_MS) => return,
        // The cause may lie with the source or the network, so the replica's data is kept.
        Finding::Rebuilding(_) | Finding::Unreachable => false,
        Finding::Slow => {
            // No new replica should be placed on the slow disk.
            observed.disks.extend(copy.disk.drive().parts().map(|part| (part, 0)));
            false
        }
        // A disk that a running node has lacked for this long is assumed to have been replaced.
        Finding::Missing => for_ms >= rules.replace_after_ms,
        // The delay limits the rate of attempts if every new replica is abandoned too.
        Finding::Abandoned => for_ms >= rules.take_over_after_ms,
        Finding::DiskFailed => true,
    };
    observed.missing_ms.insert(copy.replica, for_ms);
    observed.lost.extend(is_lost.then_some(copy.replica));
}
