//! The decisions of a recovery, in the order of its stages. This module performs no I/O.

use super::{
    data_loss::{self, LossVerdict, SurvivingReplica},
    histories::Choice,
    refusal::Refusal,
    selection::{shown_stripe, survivors},
    survey::{Blocks, Facts, StripeSurvey},
};
use holdfast_api::types::RecoverVolume;
use holdfast_cluster::{name_in, peer::NodeReport};
use holdfast_meta::{Command, ProgressChange, Rejected};
use holdfast_types::{HistoryId, NodeId, ReplicaId, StripeId, VolumeId};

pub(super) fn check_consent(request: &RecoverVolume) -> Result<(), Refusal> {
    (request.accept_data_loss && !request.from.is_empty()).then_some(()).ok_or(Refusal::NoConsent)
}

/// The commands that stop the engine on `node`.
#[derive(Debug, PartialEq)]
pub(super) struct Stop {
    pub(super) node: NodeId,
    pub(super) commands: Vec<Command>,
}

/// Stops a volume that serves while its current history is chosen. Its engine would otherwise
/// acknowledge writes that the chosen replica has not received.
pub(super) fn stop_engine(facts: &Facts, request: &RecoverVolume) -> Result<Option<Stop>, Refusal> {
    let (volume, shown) = (facts.volume.id, shown_stripe(&facts.stripes));
    let chooses_current = shown.has_diverged()
        && data_loss::named(&shown.copies, &request.from)
            .is_ok_and(|it| it.listed && !it.has_diverged());
    let serving = facts.engine.serving(facts.volume.lowest_stripe().id);
    let Some(node) = serving.filter(|_| chooses_current) else { return Ok(None) };
    choose_history(facts, request)?;
    // The marks keep further engines from starting, and the later epoch ends the running one.
    let (mut commands, last) = (divergence_marks(&facts.stripes), shown.epoch.next());
    commands.push(Command::Progress(ProgressChange::SkipEpochs { volume, node, last }));
    Ok(Some(Stop { node, commands }))
}

/// Whether a node has applied a [`Stop`].
pub(super) fn has_stopped(report: &NodeReport, volume: VolumeId) -> bool {
    report.waiting.iter().any(|(id, _)| id.volume() == volume)
        && volume.stripes().all(|id| report.engine(id).is_none_or(|it| !it.serving))
}

/// Replaces `from` by a replica with all writes of the stopped engine, if it lacks some.
pub(super) fn source_after_stop(facts: &Facts, from: &str) -> String {
    let copies = &shown_stripe(&facts.stripes).copies;
    let current = copies.iter().filter(|it| it.voter && !it.has_diverged());
    match (current.max_by_key(|it| it.recoverable()), data_loss::named(copies, from)) {
        (Some(best), Ok(named)) if named.recoverable() < best.recoverable() => {
            best.at.replica.to_string()
        }
        _ => from.to_owned(),
    }
}

/// The stripes that one request recovers.
#[derive(Debug, PartialEq)]
pub(super) struct Sources {
    /// The commands to propose before the first stripe is recovered.
    pub(super) marks: Vec<Command>,
    /// The stripes in order, and the replica that each continues from.
    pub(super) sources: Vec<(StripeId, ReplicaId)>,
    /// Says which stripes get which history, unless all get the same.
    pub(super) mix: Option<String>,
    pub(super) leaves_lost_stripes: bool,
}

/// Chooses the [`survivors`] that the request names. If a striped volume has two histories, each
/// diverged stripe gets the history of the named replica instead.
pub(super) fn sources(facts: &Facts, request: &RecoverVolume) -> Result<Sources, Refusal> {
    let shown = shown_stripe(&facts.stripes);
    let (mut kept, marks, mix) = if facts.volume.id.is_striped() && shown.has_diverged() {
        let choice = choose_history(facts, request)?;
        let mix = choice.describe_mix();
        (choice.kept, divergence_marks(&facts.stripes), mix)
    } else {
        (survivors(&facts.stripes, &request.from), Vec::new(), None)
    };
    if kept.is_empty() {
        // The shown stripe explains why the request applies to none.
        kept.push((shown, source(facts, shown, &request.from)?));
    }
    let leaves_lost_stripes = facts.stripes.iter().filter(|it| it.is_lost()).count() > kept.len();
    let sources = kept.iter().map(|(stripe, copy)| (stripe.record.id, copy.at.replica)).collect();
    Ok(Sources { marks, sources, mix, leaves_lost_stripes })
}

/// Returns the requested choice, unless it mixes the histories in a way that was not accepted.
fn choose_history<'a>(facts: &'a Facts, request: &RecoverVolume) -> Result<Choice<'a>, Refusal> {
    let shown = shown_stripe(&facts.stripes);
    let choice = Choice::of(&facts.stripes, shown, source(facts, shown, &request.from)?);
    let stripes = choice.mixed_stripes();
    let is_accepted = stripes.iter().all(|it| request.accept_mixed_stripes.contains(it));
    if let Some(mix) = choice.describe_mix().filter(|_| !is_accepted) {
        return Err(Refusal::MixedHistories { mix, stripes });
    }
    // A stripe that cannot be recovered must fail the choice before any other has changed.
    for (stripe, source) in &choice.kept {
        new_history(facts, stripe, source, Blocks::Unchecked, HistoryId::random())?;
    }
    Ok(choice)
}

/// The commands that mark every diverged replica. The stripes are recovered one by one, and the
/// marks keep engines from starting before the last one, even if the request is interrupted.
fn divergence_marks(stripes: &[StripeSurvey]) -> Vec<Command> {
    let mut marks = Vec::new();
    for StripeSurvey { record, epoch, copies, .. } in stripes {
        for replica in copies.iter().filter(|it| it.has_diverged()).map(|it| it.at.replica) {
            let mark = ProgressChange::Diverged { stripe: record.id, epoch: *epoch, replica };
            marks.push(Command::Progress(mark));
        }
    }
    marks
}

/// Returns the replica that `from` names, if the stripe needs a recovery and that replica is usable.
pub(super) fn source<'a>(
    facts: &Facts,
    stripe: &'a StripeSurvey,
    from: &str,
) -> Result<&'a SurvivingReplica, Refusal> {
    if let Some(node) = facts.engine.serving(stripe.record.id).filter(|_| !stripe.has_diverged()) {
        return Err(Refusal::Served { node: name_in(&facts.catalogue, node) });
    }
    if let LossVerdict::Intact(verdict) = &stripe.verdict {
        return Err(Refusal::NothingLost { verdict: verdict.clone() });
    }
    let source = data_loss::named(&stripe.copies, from)?;
    let node = source.node.clone();
    match &source.found {
        Err(cause) => Err(Refusal::Unreachable { node, cause: cause.clone() }),
        Ok(_) if source.recoverable().is_none() => Err(Refusal::Incomplete { node }),
        Ok(_) => Ok(source),
    }
}

/// The commands that make a stripe continue from `source`, in which a read has found `blocks`.
pub(super) fn new_history(
    facts: &Facts,
    stripe: &StripeSurvey,
    source: &SurvivingReplica,
    blocks: Blocks,
    history: HistoryId,
) -> Result<Vec<Command>, Refusal> {
    let node = source.node.clone();
    // The last usable replica is better than none. A read of its bad block fails.
    let has_alternative =
        stripe.copies.iter().any(|it| it.at != source.at && it.recoverable().is_some());
    if let (Blocks::Corrupt(block), true) = (blocks, has_alternative) {
        return Err(Refusal::Corrupt { node, block });
    }
    let commands = facts.catalogue.recovery_steps(stripe.record.id, source.at, history);
    commands.map_err(|rejected| match rejected {
        Rejected::Members(cause) if !source.listed => Refusal::CannotRelist { node, cause },
        other => Refusal::Rejected(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recover::survey::{Engine, assess};
    use holdfast_cluster::peer::{LogEnd, QueryError, SurvivingState};
    use holdfast_fixtures as fixtures;
    use holdfast_fixtures::node;
    use holdfast_meta::Doubt;
    use holdfast_types::{Epoch, Generation, Lsn};

    /// A volume whose replicas on n1, n2 and n3 end at these LSNs, or do not answer.
    fn facts(ends: [Option<u64>; 3]) -> Facts {
        let (catalogue, volume) = fixtures::attached(1);
        let stripe = volume.lowest_stripe();
        let copies = stripe.set.all().zip(ends).zip(1..).map(|((at, end), n)| {
            let state = end.map(Lsn::new).map(|commit| {
                let (history, last) = (stripe.history, LogEnd { epoch: Epoch::ZERO, lsn: commit });
                let (damaged, mixed) = (false, false);
                SurvivingState { history, last, recoverable: last, commit, damaged, mixed }
            });
            let (node, found) = (format!("n{n}"), state.ok_or(QueryError::ShuttingDown));
            SurvivingReplica { at: *at, node, voter: true, listed: true, found, doubt: None }
        });
        let stripes = assess(&catalogue, vec![stripe], vec![copies.collect()]);
        Facts { catalogue: catalogue.into(), volume, engine: Engine::Absent, stripes }
    }

    fn from(node: &str) -> RecoverVolume {
        RecoverVolume { accept_data_loss: true, from: node.to_owned(), ..RecoverVolume::default() }
    }

    fn served(facts: Facts) -> Facts {
        Facts { engine: Engine::Answered(node(1), vec![facts.volume.id.first_stripe()]), ..facts }
    }

    #[test]
    fn only_a_usable_replica_of_a_lost_stripe_is_a_source() {
        let lost = || facts([Some(5), None, None]);
        let refusal = |facts: Facts, from| source(&facts, &facts.stripes[0], from).unwrap_err();
        let mut rebuilding = lost();
        rebuilding.stripes[0].copies[0].found.as_mut().unwrap().mixed = true;
        assert!(matches!(refusal(served(lost()), "n1"), Refusal::Served { node } if node == "n1"));
        assert!(matches!(refusal(facts([Some(5); 3]), "n1"), Refusal::NothingLost { .. }));
        assert!(matches!(refusal(lost(), "n9"), Refusal::NoSuchReplica(_)));
        assert!(matches!(refusal(lost(), "n2"), Refusal::Unreachable { .. }));
        assert!(matches!(refusal(rebuilding, "n1"), Refusal::Incomplete { .. }));
        assert!(matches!(sources(&lost(), &from("n9")), Err(Refusal::NoSuchReplica(_))));
        assert!(matches!(check_consent(&from("")), Err(Refusal::NoConsent)));
    }

    #[test]
    fn a_corrupt_replica_is_recovered_only_if_it_is_the_last_one() {
        let (mut facts, history) = (facts([Some(5), None, None]), HistoryId::from_u128(77));
        let plan = |facts: &Facts| {
            let stripe = &facts.stripes[0];
            new_history(facts, stripe, &stripe.copies[0], Blocks::Corrupt(7), history)
        };
        let (stripe, replica) = (facts.stripes[0].record.id, facts.stripes[0].copies[0].at.replica);
        let (epoch, generation) = (facts.volume.epoch, Generation::new(1));
        assert_eq!(sources(&facts, &from("n1")).unwrap().sources, [(stripe, replica)]);
        let recover = Command::RecoverVolume { stripe, epoch, generation, replica, history };
        assert_eq!(plan(&facts).unwrap(), [recover]);
        facts.stripes[0].copies[1].found = facts.stripes[0].copies[0].found.clone();
        assert!(matches!(plan(&facts), Err(Refusal::Corrupt { block: 7, .. })));
    }

    #[test]
    fn an_engine_is_stopped_only_if_its_own_history_is_chosen() {
        let mut facts = served(facts([Some(5), Some(6), Some(9)]));
        assert_eq!(stop_engine(&facts, &from("n1")).unwrap(), None);
        facts.stripes[0].copies[2].doubt = Some(Doubt::Diverged);
        facts.stripes[0].verdict = LossVerdict::Lost(String::new());
        let StripeSurvey { record, epoch, copies, .. } = &facts.stripes[0];
        let changes = [
            ProgressChange::Diverged {
                stripe: record.id,
                epoch: *epoch,
                replica: copies[2].at.replica,
            },
            ProgressChange::SkipEpochs {
                volume: facts.volume.id,
                node: node(1),
                last: epoch.next(),
            },
        ];
        let stop = Stop { node: node(1), commands: changes.map(Command::Progress).to_vec() };
        assert_eq!(stop_engine(&facts, &from("n1")).unwrap(), Some(stop));
        assert_eq!(stop_engine(&facts, &from("n3")).unwrap(), None);
        assert_eq!(source_after_stop(&facts, "n1"), copies[1].at.replica.to_string());
        assert_eq!(source_after_stop(&facts, "n2"), "n2");
    }
}
