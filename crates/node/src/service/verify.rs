//! Compares the replicas of a volume while it goes on being served: carries the questions of a [`Walk`] to
//! their nodes. A replica that cannot be asked to the end makes the result incomplete, never identical.

use super::failure;
use crate::{
    member::Member,
    node::name_of,
    peer::{Answer, Ask, LocalReplica, SlotSum},
};
use holdfast_api::types::{
    Difference, ErrorBody, ErrorCode, Verdict, VerifiedReplica, VerifyReport,
};
use holdfast_engine::scrub::{self, HOLD_MS, Question, Standing, Walk, WalkStep, Walked};
use holdfast_meta::Volume;
use holdfast_replica::SlotDigest;
use holdfast_types::{Lsn, NodeId, ReplicaId, VolumeId};
use std::{
    ops::Range,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// How often a hold is renewed.
const RENEW: Duration = Duration::from_secs(8);
/// Longest wait for a question to a replica's node that reads nothing.
const ASK_MAX: Duration = Duration::from_secs(5);
/// Longest wait for a range of slots to be read.
const READ_MAX: Duration = Duration::from_secs(300);

/// A replica that is compared.
#[derive(Clone)]
struct Compared {
    member: Member,
    volume: VolumeId,
    replica: ReplicaId,
    node: NodeId,
    voter: bool,
    ready: bool,
}

impl Compared {
    async fn ask(&self, question: Question) -> scrub::Answer {
        if !self.ready {
            return scrub::Answer::Failed("it is not created yet".to_owned());
        }
        let (volume, replica) = (self.volume, self.replica);
        let (ask, within) = match question {
            Question::Hold => (Ask::Hold { volume, replica, for_ms: HOLD_MS }, ASK_MAX),
            Question::Digest { at, from, count } => {
                (Ask::Digest { volume, replica, at, from, count }, READ_MAX)
            }
        };
        match self.member.ask(self.node, ask, within).await {
            Ok(Answer::Held(LocalReplica { blocks, last, commit, fetched, .. })) => {
                scrub::Answer::Held(Standing { blocks, last, commit, fetched })
            }
            Ok(Answer::Digest(sums)) => scrub::Answer::Digest(sums.iter().map(digest).collect()),
            Ok(Answer::Corrupt(block)) => scrub::Answer::Corrupt(block),
            Ok(_) => scrub::Answer::Failed("its node sent an unexpected response".to_owned()),
            Err(why) => scrub::Answer::Failed(why),
        }
    }

    /// Renews its hold until this is dropped.
    async fn renew(self) {
        loop {
            tokio::time::sleep(RENEW).await;
            // If it ended, reading says so.
            self.ask(Question::Hold).await;
        }
    }

    async fn release(self) {
        let (volume, replica) = (self.volume, self.replica);
        // It ends by itself when its node cannot be told.
        let _ = self.member.ask(self.node, Ask::Release { volume, replica }, ASK_MAX).await;
    }
}

fn digest(sum: &SlotSum) -> SlotDigest {
    let crcs = std::array::from_fn(|block| sum.crc(block).unwrap_or(0));
    SlotDigest { slot: sum.slot, mask: sum.mask, crcs }
}

/// Compares the replicas of the volume of that name.
pub(super) async fn verify(member: &Member, name: &str) -> Result<VerifyReport, ErrorBody> {
    let volume = failure::volume(member, name)?;
    let copies = copies(member, &volume);
    let walked = compare(member, &volume, &copies, 0..u64::MAX).await;
    let Some(at) = walked.at else {
        let causes: Vec<String> = walked.errors.into_iter().flatten().collect();
        return Err(ErrorBody::new(
            ErrorCode::Unavailable,
            format!("no replica of {} can be queried: {}", volume.name, causes.join("; ")),
            "see `holdfast status` for its nodes",
        ));
    };
    Ok(report(&volume, &copies, at, walked))
}

/// Compares these slots of the replicas that count. Errors name their nodes.
pub(crate) async fn compare_part(member: &Member, volume: &Volume, slots: Range<u64>) -> Walked {
    let mut copies = copies(member, volume);
    copies.retain(|copy| copy.voter);
    let mut walked = compare(member, volume, &copies, slots).await;
    for (copy, error) in copies.iter().zip(&mut walked.errors) {
        if let Some(why) = error {
            *why = format!("the replica on {} cannot be read: {why}", name_of(member, copy.node));
        }
    }
    walked
}

async fn compare(
    member: &Member,
    volume: &Volume,
    copies: &[Compared],
    slots: Range<u64>,
) -> Walked {
    let mut walk = Walk::new(copies.len(), slots);
    let began = Instant::now();
    let now_ms = || began.elapsed().as_millis() as u64;
    let mut renewing = JoinSet::new();
    let renewals: Vec<_> = copies.iter().map(|copy| renewing.spawn(copy.clone().renew())).collect();
    let walked = loop {
        let step = walk.step(now_ms());
        walk.given_up().for_each(|index| renewals[index].abort());
        match step {
            WalkStep::Ask(questions) => {
                let mut asking = JoinSet::new();
                for (index, question) in questions {
                    let copy = copies[index].clone();
                    asking.spawn(async move { (index, copy.ask(question).await) });
                }
                for (index, answer) in asking.join_all().await {
                    walk.answered(index, answer);
                }
            }
            WalkStep::AskEngine => walk.committed(committed(member, volume).await, now_ms()),
            WalkStep::Pause(ms) => tokio::time::sleep(Duration::from_millis(ms)).await,
            WalkStep::Done(walked) => break walked,
        }
    };
    drop(renewing);
    let releasing: JoinSet<()> = copies.iter().cloned().map(Compared::release).collect();
    releasing.join_all().await;
    walked
}

fn copies(member: &Member, volume: &Volume) -> Vec<Compared> {
    let copy = |copy: &holdfast_meta::Member, voter| Compared {
        member: member.clone(),
        volume: volume.id,
        replica: copy.replica,
        node: copy.node,
        voter,
        ready: copy.ready,
    };
    let voters = volume.set.members.iter().map(|member| copy(member, true));
    let learners = volume.set.learners.iter().map(|member| copy(member, false));
    voters.chain(learners).collect()
}

/// The commit LSN of the engine, if one serves.
async fn committed(member: &Member, volume: &Volume) -> Option<Lsn> {
    let report = member.report(volume.attached?.node).await.ok()?;
    let engine = report.engine(volume.id)?;
    engine.serving.then_some(engine.commit)
}

fn report(volume: &Volume, copies: &[Compared], at: Lsn, walked: Walked) -> VerifyReport {
    let Walked { slots, found, errors, .. } = walked;
    let verdict = if found.differences > 0 {
        Verdict::Different
    } else if errors.iter().any(Option::is_some) {
        Verdict::Incomplete
    } else {
        Verdict::Identical
    };
    let name = |copy: &Compared| name_of(&copy.member, copy.node);
    VerifyReport {
        volume: volume.name.to_string(),
        verdict,
        lsn: at.get(),
        slots_compared: slots,
        blocks_compared: found.blocks,
        replicas: copies
            .iter()
            .zip(&found.present)
            .zip(errors)
            .map(|((copy, blocks), error)| VerifiedReplica {
                id: copy.replica.to_string(),
                node: name(copy),
                voter: copy.voter,
                blocks: *blocks,
                error,
            })
            .collect(),
        differences_found: found.differences,
        differences: found
            .listed
            .into_iter()
            .map(|found| Difference {
                replica: copies[found.replica].replica.to_string(),
                node: name(&copies[found.replica]),
                slot: found.slot.get(),
                block: found.block,
                what: found.what,
            })
            .collect(),
    }
}
