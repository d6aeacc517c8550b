//! What the operator reads before and after a recovery. This module performs no I/O.

use super::{
    data_loss::{self, SurvivingReplica},
    histories::Choice,
    selection::shown_stripe,
    survey::{Blocks, Engine, Facts, StripeSurvey},
};
use holdfast_api::types::{Recovery, RemainingReplica};
use holdfast_cluster::name_in;
use holdfast_meta::Doubt;
use holdfast_types::advice;

/// Lists the replicas to choose from, and what each choice would lose.
pub(super) fn choices(name: &str, stripes: &[StripeSurvey]) -> Recovery {
    let stripe = shown_stripe(stripes);
    let StripeSurvey { record, verdict, copies, .. } = stripe;
    let shown = |copy: &SurvivingReplica| {
        let found = copy.found.as_ref().ok();
        let loss = data_loss::loss(copy, copies).filter(|_| stripe.is_lost());
        let is_choice = loss.is_some() && stripe.has_diverged();
        let choice = is_choice.then(|| Choice::of(stripes, stripe, copy));
        RemainingReplica {
            id: copy.at.replica.to_string(),
            node: copy.node.clone(),
            disk: copy.at.disk.drive().to_string(),
            voter: copy.voter,
            unlisted: !copy.listed,
            error: copy.found.as_ref().err().map(ToString::to_string),
            last_epoch: found.map(|found| found.last.epoch.get()),
            last_lsn: found.map(|found| found.last.lsn.get()),
            commit_lsn: found.map(|found| found.commit.get()),
            log_whole: found.map(|found| !found.damaged && copy.doubt != Some(Doubt::RolledBack)),
            rolled_back: copy.doubt == Some(Doubt::RolledBack),
            diverged: copy.has_diverged(),
            loss: loss.map(|loss| match choice.as_ref().and_then(Choice::describe_mix) {
                Some(mix) => format!("{loss}, and the volume's consistency, because {mix}"),
                None => loss,
            }),
            mixed_stripes: choice.as_ref().map(Choice::mixed_stripes).unwrap_or_default(),
        }
    };
    let is_striped = record.id.volume().is_striped();
    let lost_stripes = stripes.iter().filter(|it| is_striped && it.is_lost()).count();
    Recovery {
        volume: name.to_owned(),
        needed: stripe.is_lost(),
        reason: match lost_stripes {
            0 => verdict.reason().to_owned(),
            count => format!(
                "a recovery is needed on {count} of its {} stripes, and these are the replicas of stripe {}: {}",
                record.id.volume().stripe_count(),
                record.id.place().index,
                verdict.reason()
            ),
        },
        // Neither of two histories contains the other, so only the operator can choose.
        best: data_loss::best(copies)
            .filter(|_| !stripe.has_diverged())
            .map(|best| best.at.replica.to_string()),
        replicas: copies.iter().map(shown).collect(),
    }
}

/// Adds the caveats of one stripe's recovery to its `summary`. `is_applied` says whether the source
/// has persisted the new history.
pub(super) fn notice(facts: &Facts, summary: String, blocks: Blocks, is_applied: bool) -> String {
    let mut notice = summary;
    if facts.catalogue.snapshots_of(facts.volume.id).next().is_some() {
        notice +=
            "; snapshots that this replica does not have are lost too (see `holdfast events`)";
    }
    match blocks {
        Blocks::Intact => {}
        Blocks::Unchecked => {
            notice += "; not all of its blocks could be checked, so run `holdfast replica verify`";
        }
        Blocks::Corrupt(block) => {
            notice += &format!("; its block {block} fails its checksum, and later blocks may too");
        }
    }
    if !is_applied {
        notice += "; its node has not applied the recovery yet";
    }
    if let Engine::Silent(node) = facts.engine {
        let node = name_in(&facts.catalogue, node);
        notice += &format!("; {node}, where it is attached, does not answer: attach it elsewhere");
    }
    notice
}

/// The notices that follow those of a striped volume's stripes.
pub(super) fn about_stripes(name: &str, mix: Option<String>, are_some_left: bool) -> Vec<String> {
    let check = "the stripes may have lost different writes, so check the volume's file system";
    let again =
        format!("further stripes need a recovery, so run `{}` again", advice::recover(&name));
    [mix, Some(check.to_owned()), are_some_left.then_some(again)].into_iter().flatten().collect()
}

/// Says where a stripe continues.
pub(super) fn summary(kept: &SurvivingReplica, copies: &[SurvivingReplica]) -> String {
    let recovered_end = kept.found.as_ref().map(|found| found.recoverable).unwrap_or_default();
    let (lsn, epoch) = (recovered_end.lsn, recovered_end.epoch);
    let mut summary = format!(
        "the volume continues from the replica on {}, at LSN {lsn} of epoch {epoch}",
        kept.node
    );
    let better = data_loss::best(copies)
        .filter(|best| best.has_diverged() == kept.has_diverged())
        .filter(|best| best.found.as_ref().is_ok_and(|found| found.recoverable > recovered_end));
    if let Some(better) = better {
        summary += &format!(", although the replica on {} was more up to date", better.node);
    }
    summary
}
