//! Commands that wait for the metadata group: those for reservations, and those that the shard's
//! copy of the reservations forbids. That copy may be stale, so each command first refreshes it.
//!
//! A change then waits until the host confirms that it still uses this controller, and is proposed
//! for the refreshed table only. A delayed command therefore cannot take effect after the host's
//! retry on another path (ADR 0076).

use super::{Controller, TaskId, open, task::Action};
use crate::{
    nvme::{
        command::{Response, Status},
        pdu::require,
        reservations::{self, ConditionalChange},
    },
    scsi::DecisionError,
};
use holdfast_types::reservations::Reservations;
use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::sync::oneshot;

type Outcome = oneshot::Receiver<Result<(), DecisionError>>;

/// The command that is waiting for a reservation decision. A controller has at most one.
pub(super) struct Decision {
    pub(super) task: TaskId,
    /// The data of a command that changes the reservations.
    keys: Vec<u8>,
    stage: Stage,
}

enum Stage {
    Refreshing(Outcome),
    /// The change, and the number of its confirmation.
    Confirming(ConditionalChange, u64),
    Proposing(Outcome),
}

impl Decision {
    pub(super) fn awaits_host(&self) -> bool {
        matches!(self.stage, Stage::Confirming(..))
    }
}

impl Controller {
    /// Returns `Ready` if a command has finished a stage.
    pub(super) fn poll_decision(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let next = self.decision.take().or_else(|| {
            let task = self.undecided.pop_front()?;
            Some(Decision { task, keys: Vec::new(), stage: Stage::Refreshing(self.decide(None)) })
        });
        let Some(mut decision) = next else { return Poll::Pending };
        let id = decision.task;
        match self.poll_stage(&mut decision, cx) {
            Poll::Pending => {
                self.decision = Some(decision);
                return Poll::Pending;
            }
            Poll::Ready(Ok(next)) => {
                self.decision = next.map(|stage| Decision { stage, ..decision })
            }
            Poll::Ready(Err(status)) => self.queue(id.queue).respond(id.slot, &status.into()),
        }
        Poll::Ready(())
    }

    /// Returns the command's next stage, if it has one.
    fn poll_stage(
        &mut self,
        Decision { task, keys, stage }: &mut Decision,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Stage>, Status>> {
        let mut poll = |outcome: &mut Outcome| {
            Pin::new(outcome).poll(cx).map(|it| it.unwrap_or(Err(DecisionError::Unavailable)))
        };
        Poll::Ready(Ok(match stage {
            Stage::Refreshing(outcome) => {
                ready!(poll(outcome))?;
                self.resume(*task, keys)?
                    .map(|change| Stage::Confirming(change, self.request_confirmation()))
            }
            Stage::Confirming(_, number) if !self.shared.is_confirmed(*number) => {
                return Poll::Pending;
            }
            Stage::Confirming(change, _) => {
                Some(Stage::Proposing(self.decide(Some(change.clone()))))
            }
            Stage::Proposing(outcome) => match ready!(poll(outcome)) {
                // The change was valid for the expected table, so a refusal means that another
                // change was committed first.
                Err(DecisionError::Refused(_)) => Some(Stage::Refreshing(self.decide(None))),
                decided => {
                    decided?;
                    self.queue(task.queue).respond(task.slot, &Response::default());
                    None
                }
            },
        }))
    }

    fn decide(&self, change: Option<ConditionalChange>) -> Outcome {
        let (done, outcome) = oneshot::channel();
        self.reservations.registry.decide(change, Box::new(move |result| _ = done.send(result)));
        outcome
    }

    /// Continues a command after the table has been refreshed. Returns the change to confirm, if any.
    fn resume(
        &mut self,
        id: TaskId,
        keys: &mut Vec<u8>,
    ) -> Result<Option<ConditionalChange>, Status> {
        let table = self.reservations.table.borrow().clone();
        let queue = open(&mut self.queues, id.queue);
        match queue.tasks[id.slot].action {
            Action::Report { len } => {
                let data = reservations::report(&table, len);
                queue.respond(id.slot, &Response { data, ..Response::default() });
            }
            Action::Reserve(command) => {
                if let Some(data) = queue.tasks[id.slot].data.take() {
                    keys.extend_from_slice(&data.into_payload().pieces[0]);
                }
                let (by, expected) =
                    (self.registrant.clone(), Box::new(Reservations::clone(&table)));
                let change = command.decode(keys, table.registrant(&by).map(|it| it.key))?;
                expected.clone().apply(&by, &change).map_err(DecisionError::Refused)?;

                return Ok(Some(ConditionalChange { by, change, expected }));
            }
            action => {
                let is_allowed = action.is_allowed(table.rights(&self.registrant));
                require(is_allowed, Status::RESERVATION_CONFLICT)?;
                self.line_up(id, action);
            }
        }
        Ok(None)
    }
}
