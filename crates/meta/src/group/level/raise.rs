//! Raising the level. Only the leader does, directly after a survey that every node has answered:
//! an earlier report proves nothing, because its node may have been downgraded since.

use super::{BlockReason, LevelBlocked, Survey};
use crate::group::handle::LEADER_TIMEOUT;
use crate::group::inner::GroupInner;
use crate::group::message::GroupResponse;
use crate::raft::Proposal;
use crate::{Catalogue, Command, FeatureLevel};
use holdfast_types::NodeId;
use std::{collections::BTreeSet, sync::Arc};

/// The interval between surveys while the cluster is below the newest level.
const SURVEY_INTERVAL_MS: u64 = 1000;
/// The number of surveys in a row that must permit an automatic rise if the cluster has compute or
/// restricted nodes. One of them may be restarting with the manual policy, or seeking the leader.
const CLEAR_SURVEYS_MIN: u32 = 10;

/// Why the leader tries to raise the level.
pub(crate) enum Trigger {
    /// The periodic attempt, which respects the manual policy.
    Timer,
    /// The cluster is new, so there is no release to go back to.
    Formation,
    /// An operator's command. The nodes in `without` need not answer.
    Operator { without: BTreeSet<NodeId> },
}

impl Trigger {
    fn is_fulfilled(&self, catalogue: &Catalogue) -> bool {
        let is_formed = matches!(self, Self::Formation) && catalogue.cluster().is_some();
        catalogue.feature_level() >= FeatureLevel::NEWEST || is_formed
    }

    /// Whether the level may rise although `node` blocks it. The `founders` have connected with the
    /// newest level while the cluster was being formed.
    fn waives(&self, node: NodeId, reason: BlockReason, founders: &BTreeSet<NodeId>) -> bool {
        match (self, reason) {
            (Self::Timer, _) | (_, BlockReason::Older(_)) => false,
            (_, BlockReason::Manual) => true,
            (Self::Operator { without }, BlockReason::Unreachable) => without.contains(&node),
            (Self::Formation, BlockReason::Unreachable) => founders.contains(&node),
        }
    }
}

/// Whether a node takes a snapshot when it sees `level` after `seen`, so that an older release refuses
/// its store with a version error instead of reporting the new log entry as corrupt.
fn needs_snapshot(seen: FeatureLevel, level: FeatureLevel) -> bool {
    level > seen.max(FeatureLevel::V2)
}

/// How many surveys in a row must permit an automatic rise, or `None` if no rise is due.
fn clear_surveys_needed(catalogue: &Catalogue) -> Option<u32> {
    let is_due = catalogue.feature_level() < FeatureLevel::NEWEST && catalogue.cluster().is_some();
    let has_compute = || catalogue.all_nodes().any(|it| it.is_compute);
    is_due.then(|| if has_compute() { CLEAR_SURVEYS_MIN } else { 0 })
}

/// What a node does about a rise that is due.
enum Step {
    Wait,
    Raise,
    /// Each node collects its own evidence of level 2 now, in case a peer is down later.
    Survey,
}

fn next_step(level: FeatureLevel, leads: bool, clear_surveys: u32, needed: u32) -> Step {
    match leads {
        _ if clear_surveys < needed => Step::Wait,
        true => Step::Raise,
        false if level < FeatureLevel::V2 => Step::Survey,
        false => Step::Wait,
    }
}

impl GroupInner {
    /// Runs on every node until the group stops.
    pub(crate) async fn run_level_controller(self: Arc<Self>) {
        let mut seen = self.catalogue.borrow().feature_level();
        let mut clear_surveys = 0_u32;
        while !self.pause(SURVEY_INTERVAL_MS).await {
            let catalogue = self.catalogue.borrow().clone();
            let level = catalogue.feature_level();
            if needs_snapshot(std::mem::replace(&mut seen, level), level) {
                // A failure here has stopped Raft, which is logged.
                let _ = self.raft.trigger().snapshot().await;
            }
            let Some(needed) = clear_surveys_needed(&catalogue) else { continue };
            if needed > 0 {
                let is_clear = self.leads() && self.check_raise(&Trigger::Timer).await.is_ok();
                clear_surveys = if is_clear { clear_surveys.saturating_add(1) } else { 0 };
            }
            match next_step(level, self.leads(), clear_surveys, needed) {
                Step::Raise => {
                    let answer = self.raise_level_here(Trigger::Timer).await;
                    tracing::trace!(?answer, "tried to raise the feature level");
                }
                Step::Survey => drop(self.survey().await),
                Step::Wait => {}
            }
        }
    }

    /// Raises the level as far as all nodes support, if this node leads.
    pub(crate) async fn raise_level_here(&self, trigger: Trigger) -> GroupResponse {
        let term = self.metrics().current_term;
        // Pass a read barrier first, because a new leader's catalogue may lack registered nodes, or
        // even the cluster's id.
        let index = match self.read_point_here(LEADER_TIMEOUT).await {
            GroupResponse::ReadPoint { index } => index,
            other => return other,
        };
        if !self.wait_applied(index, tokio::time::Instant::now() + LEADER_TIMEOUT).await {
            return GroupResponse::Unsure("the leader has not applied its log yet".to_owned());
        }
        let catalogue = self.catalogue.borrow().clone();
        if trigger.is_fulfilled(&catalogue) {
            return GroupResponse::LevelRaised { index };
        }
        let survey = match self.check_raise(&trigger).await {
            Ok(survey) => survey,
            Err(blocked) => return GroupResponse::LevelBlocked(blocked),
        };

        // Block joins, and check that none has happened since the survey. Only a leader admits
        // nodes, so an unchanged term rules out joins through another node.
        let _no_joins = self.levels.admission.write().await;
        let all_surveyed = self.counted_nodes().keys().all(|node| survey.0.contains_key(node));
        if !all_surveyed || self.metrics().current_term != term {
            let cause = "the metadata group changed during the survey";
            return GroupResponse::Unsure(cause.to_owned());
        }
        let (level, since) = (survey.common_level(), *self.applied.borrow());
        let proposal = Proposal::new(since, Command::RaiseFeatureLevel { level });
        match self.propose_here(proposal, LEADER_TIMEOUT).await {
            GroupResponse::Proposed { index, .. } => {
                if catalogue.cluster().is_some() {
                    tracing::info!(%level, "raised the feature level; older releases are refused from now on");
                }
                GroupResponse::LevelRaised { index }
            }
            other => other,
        }
    }

    /// Surveys all nodes, and fails if any of them keeps the cluster from the next level.
    pub(crate) async fn check_raise(&self, trigger: &Trigger) -> Result<Survey, LevelBlocked> {
        let survey = self.survey().await;
        let current = self.feature_level();
        let (needed, founders) = (self.next_level(), self.levels.founders.lock().clone());
        let blockers = survey.blockers(needed, |node, why| trigger.waives(node, why, &founders));
        match blockers.is_empty() || current >= FeatureLevel::NEWEST {
            true => Ok(survey),
            false => Err(LevelBlocked { needed, current, blockers }),
        }
    }
}
