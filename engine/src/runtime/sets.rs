//! Retries a replica set proposal until its outcome is known.

use super::{SetProposal, attached::VolumeRuntime, backoff::peer_backoff, driver::ShardState};
use crate::shard::NoopObserver;
use holdfast_types::{Generation, ReplicaId};
use std::rc::Rc;
use tokio::{sync::oneshot, time::sleep};

/// Proposes a replica set on behalf of a volume's engine, and delivers the answer.
pub(super) async fn ask(
    inner: Rc<ShardState>,
    attached: Rc<VolumeRuntime>,
    generation: Generation,
    members: Vec<ReplicaId>,
) {
    let mut backoff = peer_backoff();
    let stripe = attached.id();
    tracing::info!(volume = %stripe, %generation, ?members, "proposing a replica set change");
    while !attached.is_stopped() {
        let (answer, answered) = oneshot::channel();
        let (epoch, members) = (attached.epoch, members.clone());
        let proposal = SetProposal { stripe, epoch, generation, members, answer };
        let asked = async {
            inner.proposals.send(proposal).await.ok()?;
            answered.await.ok()
        };
        let answer = tokio::select! {
            answer = asked => answer,
            () = attached.stopped() => return,
        };
        match answer {
            Some(answer) => {
                tracing::info!(volume = %stripe, ?answer, "replica set decided");
                let mut core = inner.core.borrow_mut();
                return core.set_answered(attached.attached_volume(), &answer, &mut NoopObserver);
            }
            None => sleep(backoff.next_delay()).await,
        }
    }
}
