//! Range checks for messages that serde has decoded.

use crate::{
    FromReplica, ToReplica,
    body::{BLOCKS_MAX, BodyError, COUNTER_MAX},
    catchup::{CatchUp, CatchUpError, CatchUpRequest, CatchUpResponse, SourceState},
    frame::Frame,
};
use holdfast_types::{EpochSpan, SLOT_BLOCKS};

/// Checks that the numbers in a serde message cannot overflow the receiver's arithmetic. Messages
/// with a fixed layout are checked while they are decoded.
pub(crate) fn check(frame: &Frame) -> Result<(), BodyError> {
    let mut highest = 0;
    let mut counter = |value: u64| highest = highest.max(value);
    match frame {
        Frame::Hello(_) | Frame::Welcome(_) | Frame::Meta(_) => {}
        Frame::Renew(renew) => {
            counter(renew.seq);
            renew.confirmed.iter().for_each(|(_, epoch)| counter(epoch.get()));
        }
        Frame::Grant(grant) => {
            counter(grant.seq);
            counter(grant.lease_ms);
            grant.fenced.iter().for_each(|(_, epoch)| counter(epoch.get()));
        }
        Frame::ToReplica(message) => match message {
            ToReplica::Fence(fence, _) => counter(fence.epoch.get()),
            ToReplica::Truncate(truncate) => {
                counter(truncate.epoch.get());
                counter(truncate.last.get());
            }
            ToReplica::CatchUp(CatchUp { epoch, settle, .. }) => {
                counter(epoch.get());
                counter(settle.get());
            }
            _ => {}
        },
        Frame::FromReplica(message) => match message {
            FromReplica::Promised(Ok(promise)) => {
                counter(promise.epoch.get());
                counter(promise.last_epoch.get());
                counter(promise.last_lsn.get());
                counter(promise.applied_lsn.get());
                counter(promise.fetched_lsn.get());
                counter(promise.lease_owed_ms);
                counter(promise.blocks);
                spans(&promise.epochs, &mut counter)?;
            }
            FromReplica::Promised(Err(refusal))
            | FromReplica::Truncated(Err(refusal))
            | FromReplica::Refused(_, refusal)
            | FromReplica::CaughtUp(_, Err(CatchUpError::Refused(refusal))) => {
                use crate::Refusal;
                match refusal {
                    Refusal::Fenced { promised } => counter(promised.get()),
                    Refusal::Mismatch { last, last_epoch } => {
                        counter(last.get());
                        counter(last_epoch.get());
                    }
                    Refusal::Behind { wanted } => counter(wanted.get()),
                    _ => {}
                }
            }
            FromReplica::CaughtUp(_, Ok(last)) => counter(last.get()),
            FromReplica::StatusDone { result: Ok(runs), .. } => {
                let blocks = runs.iter().try_fold(0u64, |sum, (run, _)| sum.checked_add(*run));
                counter(blocks.unwrap_or(u64::MAX));
            }
            _ => {}
        },
        Frame::Question(question) => match question {
            CatchUpRequest::Open { above, settle } => {
                counter(above.get());
                counter(settle.get());
            }
            CatchUpRequest::Slots { from, above }
            | CatchUpRequest::WholeSlots { from, above, .. }
            | CatchUpRequest::MapSlots { from, above, .. } => {
                if from.get() >= BLOCKS_MAX / SLOT_BLOCKS as u64 {
                    return Err(format!("slot {from}"));
                }
                counter(above.get());
            }
            CatchUpRequest::Records { from } => counter(from.get()),
        },
        Frame::Answer(CatchUpResponse::Opened(SourceState {
            applied,
            applied_epoch,
            epochs,
            blocks,
            commit,
            maps,
        })) => {
            counter(applied.get());
            counter(applied_epoch.get());
            counter(commit.get());
            counter(*blocks);
            spans(epochs, &mut counter)?;
            if applied.get() < COUNTER_MAX && !maps.is_well_formed(*applied) {
                return Err("a list of snapshots that is out of order".to_owned());
            }
        }
        Frame::Answer(_) => {}
    }
    if highest >= COUNTER_MAX { Err(format!("a number of {highest}")) } else { Ok(()) }
}

/// Checks that both the epochs and the first LSNs of an epoch history are strictly ascending.
fn spans(epochs: &[EpochSpan], counter: &mut impl FnMut(u64)) -> Result<(), BodyError> {
    for pair in epochs.windows(2) {
        if pair[0].epoch >= pair[1].epoch || pair[0].first >= pair[1].first {
            return Err("an epoch history that is not in ascending order".to_owned());
        }
    }
    if let Some(last) = epochs.last() {
        counter(last.epoch.get());
        counter(last.first.get());
    }
    Ok(())
}
