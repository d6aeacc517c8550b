//! Lower bounds for the logs of replicas and nodes, which reveal that a disk or a machine was
//! restored from an image (ADR 0102).
//!
//! The bounds change every second, so they have tables of their own, and do not count as changes of
//! their volumes or nodes.

use super::{Catalogue, LifecyclePhase, NewerReplica};
use crate::{CommandOutcome, CommandResult, Incarnation, Stripe, StripeRef, record::fields};
use holdfast_types::{
    Epoch, EpochSpan, Generation, HistoryId, Lsn, NodeId, ProgressBounds, ProgressReport,
    ReplicaId, StripeId, VolumeId,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of epochs whose start is kept, to judge a replica that returns after it was replaced.
const SPANS_MAX: usize = 16;

/// Why a replica's log is not trusted, although it is undamaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Doubt {
    /// The replica or its node has gone back in time. The next report of an engine ends the doubt.
    RolledBack,
    /// The replica has committed records that the others lack. Only `volume recover` ends the doubt.
    Diverged,
}

/// A change of the bounds or doubts. Log entries encode the variants and fields by position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProgressChange {
    /// Raises bounds. A report that is outdated has no effect.
    Record {
        /// The proposer.
        node: NodeId,
        /// The index of a committed entry in the proposer's metadata log.
        log_index: u64,
        /// The reports of the proposer's engines.
        reports: Vec<ProgressReport>,
    },
    /// Marks these replicas as rolled back, as far as they vote.
    RolledBack(Vec<(StripeId, ReplicaId)>),
    /// Keeps a volume from being served until an operator has chosen between two histories.
    Diverged {
        /// The stripe whose replicas differ.
        stripe: StripeId,
        /// The epoch of the engine that has compared the logs.
        epoch: Epoch,
        /// The replica whose history differs from that engine's.
        replica: ReplicaId,
    },
    /// Leaves out the epochs that a metadata group may have granted before it was rolled back.
    SkipEpochs {
        /// The volume.
        volume: VolumeId,
        /// The node that is to run the engine. From feature level 9 on, the volume may also have none yet.
        node: NodeId,
        /// The next epoch exceeds this one.
        last: Epoch,
    },
    /// Records that the metadata group has lost committed changes.
    Outdated {
        /// The current group.
        incarnation: Incarnation,
        /// The proposer's Unix time. Schedules delete nothing older until an operator confirms them.
        now_us: u64,
        /// The proposer's replicas that have seen such changes.
        replicas: Vec<NewerReplica>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VolumeProgress {
    pub(crate) stripe: StripeId,
    history: HistoryId,
    /// The latest epochs that have committed their first record, in ascending order.
    spans: Vec<EpochSpan>,
    /// A committed record of the last of those epochs.
    commit: Lsn,
    held: BTreeMap<ReplicaId, Lsn>,
    /// The last epoch in which each replica of the set was a voter in sync.
    synced: BTreeMap<ReplicaId, Epoch>,
    /// The log end that covered all commits when a voter last gave way in the trash.
    required_end: (Epoch, Lsn),
}

fields!(VolumeProgress {
    required: {
        1 => stripe,
        2 => history,
        3 => spans,
        4 => commit,
        5 => held,
    }
    optional: {
        6 => synced,
        7 => required_end,
    }
});

impl VolumeProgress {
    fn epoch(&self) -> Epoch {
        self.spans.last().map_or(Epoch::ZERO, |span| span.epoch)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeProgress {
    pub(crate) node: NodeId,
    log_index: u64,
}

fields!(NodeProgress {
    required: {
        1 => node,
        2 => log_index,
    }
    optional: {}
});

impl Stripe {
    /// The replicas that have this doubt.
    pub fn doubted(&self, doubt: Doubt) -> impl Iterator<Item = ReplicaId> {
        self.doubts.iter().filter(move |(_, it)| **it == doubt).map(|(replica, _)| *replica)
    }

    /// Whether any replica has this doubt.
    #[must_use]
    pub fn has_doubt(&self, doubt: Doubt) -> bool {
        self.doubted(doubt).next().is_some()
    }

    pub(super) fn has_voter(&self, replica: ReplicaId) -> bool {
        self.set.members.iter().any(|member| member.replica == replica)
    }
}

impl Catalogue {
    /// The bounds that an engine of `stripe` must respect.
    #[must_use]
    pub fn bounds(&self, stripe: StripeRef<'_>) -> ProgressBounds<ReplicaId> {
        let progress = self.progress_of(stripe);
        // `stripe` may come from a command's outcome, which has no doubts.
        let stored = self.stripe(stripe.id).filter(|it| it.history == stripe.history);
        ProgressBounds {
            commit: (progress.epoch(), progress.commit).max(progress.required_end),
            held: progress.held.into_iter().collect(),
            rolled_back: stored.iter().flat_map(|it| it.doubted(Doubt::RolledBack)).collect(),
        }
    }

    /// Whether a log that ends in `last_epoch` has committed records, up to `commit`, at LSNs that a
    /// later epoch has used again.
    #[must_use]
    pub fn was_overwritten(&self, stripe: StripeRef<'_>, last_epoch: Epoch, commit: Lsn) -> bool {
        let spans = self.progress_of(stripe).spans;
        spans.iter().any(|span| span.epoch > last_epoch && span.first <= commit)
    }

    /// The first recorded epoch after the last one in which `replica` was in sync, if a log that ends at
    /// `end` has had nothing but the starts of epochs since then. The replica's own last epoch cannot
    /// tell that, because each of two histories skips epochs at random.
    #[must_use]
    pub fn idle_since(
        &self,
        stripe: StripeRef<'_>,
        replica: ReplicaId,
        end: (Epoch, Lsn),
    ) -> Option<EpochSpan> {
        let VolumeProgress { mut spans, commit, synced, .. } = self.progress_of(stripe);
        let epoch = *synced.get(&replica)?;
        // Without an earlier span, the first later one may have been dropped.
        let later = spans.split_off(spans.iter().rposition(|it| it.epoch <= epoch)? + 1);
        // The engine that has found the other history may have logged its start, and committed nothing.
        let ends_log = |it: &EpochSpan| {
            end == (it.epoch, it.first) || (end.0 > it.epoch && end.1 == it.first.next())
        };
        let is_idle = later.windows(2).all(|pair| pair[0].first.next() == pair[1].first)
            && later.last().is_some_and(|it| ends_log(it) && commit <= it.first);
        later.first().copied().filter(|_| is_idle)
    }

    /// An index that the metadata log of `node` has reached.
    #[must_use]
    pub fn log_bound(&self, node: NodeId) -> u64 {
        self.node_progress.get(node).map_or(0, |progress| progress.log_index)
    }

    /// The commit that only the catalogue `lost` has recorded, unless `stripe` has continued without it.
    #[must_use]
    pub fn lost_commit(&self, lost: &Self, stripe: StripeRef<'_>) -> Option<ProgressReport> {
        let (now, then) = (self.progress_of(stripe), lost.progress_of(stripe));
        let is_prefix = now.spans.last().is_none_or(|span| then.spans.contains(span));
        (is_prefix && then.commit > now.commit).then_some(ProgressReport {
            stripe: stripe.id,
            history: stripe.history,
            // No engine of the current set has made this report, so it ends no doubt.
            generation: Generation::ZERO,
            span: *then.spans.last()?,
            commit: then.commit,
            held: Vec::new(),
        })
    }

    /// Whether recording `report` would change anything.
    #[must_use]
    pub fn is_news(&self, report: &ProgressReport) -> bool {
        self.subject_of(report).is_some_and(|stripe| {
            ends_doubts(stripe, report) || self.raised(stripe, report) != self.progress_of(stripe)
        })
    }

    fn progress_of(&self, stripe: StripeRef<'_>) -> VolumeProgress {
        self.stored_progress(stripe.get())
    }

    fn stored_progress(&self, stripe: &Stripe) -> VolumeProgress {
        let (stripe, history) = (stripe.id, stripe.history);
        let stored = self.volume_progress.get(stripe).filter(|it| it.history == history);
        stored.cloned().unwrap_or(VolumeProgress { stripe, history, ..VolumeProgress::default() })
    }

    fn subject_of(&self, report: &ProgressReport) -> Option<StripeRef<'_>> {
        self.stripe(report.stripe).filter(|stripe| {
            (stripe.volume.phase, stripe.history) == (LifecyclePhase::Active, report.history)
        })
    }

    fn raised(&self, stripe: StripeRef<'_>, report: &ProgressReport) -> VolumeProgress {
        let mut progress = self.progress_of(stripe);
        if report.span.epoch < progress.epoch() {
            return progress;
        }
        if report.span.epoch > progress.epoch() {
            progress.spans.push(report.span);
            progress.spans.drain(..progress.spans.len().saturating_sub(SPANS_MAX));
            progress.commit = report.commit;
        }
        progress.commit = progress.commit.max(report.commit);
        // Since an earlier generation, a voter may have left, reset its damaged log, and returned.
        if report.generation == stripe.set.generation {
            for (replica, lsn) in &report.held {
                let held = progress.held.entry(*replica).or_default();
                *held = (*held).max(*lsn);
                progress.synced.insert(*replica, report.span.epoch);
            }
        }
        progress.held.retain(|replica, _| stripe.has_voter(*replica));
        progress
    }

    /// Lets no engine of `stripe` start from a log that ends before `end`.
    pub(super) fn require_log_end(&mut self, stripe: &Stripe, end: (Epoch, Lsn)) {
        let mut progress = self.stored_progress(stripe);
        progress.required_end = progress.required_end.max(end);
        self.volume_progress.put(stripe.id, progress);
    }

    /// Drops the bounds of replicas that no longer vote, because a learner may discard its log.
    pub(super) fn release_bounds(&mut self, stripe: &Stripe) {
        if let Some(mut progress) = self.volume_progress.get(stripe.id).cloned() {
            progress.held.retain(|replica, _| stripe.has_voter(*replica));
            progress.synced.retain(|replica, _| stripe.set.all().any(|it| it.replica == *replica));
            self.volume_progress.put(stripe.id, progress);
        }
    }

    pub(super) fn change_progress(&mut self, change: &ProgressChange) -> CommandResult {
        match change {
            ProgressChange::Record { node, log_index, reports } => {
                if self.node(*node).is_some_and(|it| !it.is_compute) {
                    let log_index = self.log_bound(*node).max(*log_index);
                    self.node_progress.put(*node, NodeProgress { node: *node, log_index });
                }
                reports.iter().for_each(|report| self.record(report));
            }
            ProgressChange::RolledBack(replicas) => {
                replicas.iter().for_each(|(id, replica)| self.mark_rolled_back(*id, *replica));
            }
            ProgressChange::SkipEpochs { volume, node, last } => {
                let held = self.active(*volume)?;
                let may_have_none = self.feature_level() >= crate::FeatureLevel::V9;
                if self.engine_node(&held).map_or(may_have_none, |it| it == *node) {
                    self.rebind_snapshots(&held, *last);
                    self.update(*volume, |it| it.epoch = it.epoch.max(*last))?;
                }
            }
            ProgressChange::Outdated { incarnation, now_us, replicas } => {
                self.mark_outdated(*incarnation, *now_us, replicas);
            }
            ProgressChange::Diverged { stripe, epoch, replica } => {
                let (volume, mut stripe) = self.active_stripe(*stripe)?;
                // A superseded engine may have seen its successor's records.
                volume.check_epoch(*epoch)?;
                stripe.doubts.insert(*replica, Doubt::Diverged);
                self.store_stripe(volume, stripe);
            }
        }
        Ok(CommandOutcome::Done)
    }

    fn record(&mut self, report: &ProgressReport) {
        let Some(stripe) = self.subject_of(report) else { return };
        let progress = self.raised(stripe, report);
        if ends_doubts(stripe, report) {
            let (volume, mut stripe) = (stripe.volume.clone(), stripe.get().clone());
            stripe.doubts.retain(|_, doubt| *doubt != Doubt::RolledBack);
            self.store_stripe(volume, stripe);
        }
        self.volume_progress.put(report.stripe, progress);
    }

    fn mark_rolled_back(&mut self, stripe: StripeId, replica: ReplicaId) {
        let Ok((volume, mut stripe)) = self.active_stripe(stripe) else { return };
        // An unconfirmed set must keep its generation, which is compared with the replicas' labels.
        if stripe.has_voter(replica) && stripe.unconfirmed.is_none() {
            stripe.doubts.entry(replica).or_insert(Doubt::RolledBack);
            stripe.set.generation = stripe.set.generation.next();
            self.store_stripe(volume, stripe);
        }
    }
}

/// Whether `report` was made after the rollbacks, each of which has started a generation. Its commit
/// LSN then covers every acknowledged write that they have lost, and takes over from the doubts.
fn ends_doubts(stripe: StripeRef<'_>, report: &ProgressReport) -> bool {
    (report.span.epoch, report.generation) == (stripe.volume.epoch, stripe.set.generation)
        && stripe.has_doubt(Doubt::RolledBack)
}
