//! Runs the control plane's controllers (ADR 0129).
//!
//! A [`Controller`] declares a [`Schedule`] and implements one pass. The runner owns the timers, the
//! wake-ups, the backoff and the leadership. [`Jobs`] holds the work that a pass starts for single
//! volumes or disks, and [`Retry`] bounds the attempts inside an operation.

mod jobs;
mod leadership;
mod retry;
mod schedule;
mod timetable;

pub use jobs::Jobs;
pub(crate) use leadership::Leadership;
pub use retry::Retry;
pub use schedule::{Next, Schedule};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use holdfast_local::NodeError;
use std::{future::pending, time::Instant};
use timetable::{Step, Timetable};

/// Recurring work of the control plane.
pub trait Controller: Send {
    /// When the passes run. The runner asks once, before the first pass.
    fn schedule(&self) -> Schedule;

    /// Observes, plans and applies once. A change of leadership never interrupts a pass, so a long
    /// round on the leader should do one item in each pass.
    fn pass(&mut self) -> impl Future<Output = Next> + Send;

    /// Called between passes when this node has become the leader or has ceased to be, if the schedule
    /// depends on that. A controller drops what it knew as the leader here.
    fn leadership_changed(&mut self, _leads: bool) {}
}

/// Runs `controller` until a pass stops it, and returns the error if that was [`Next::Fatal`].
/// Dropping the future cancels the running pass.
pub async fn run(mut controller: impl Controller) -> Option<NodeError> {
    drive(&mut controller).await
}

/// Like [`run`], for a caller that needs the controller's state afterwards.
pub async fn drive(controller: &mut impl Controller) -> Option<NodeError> {
    // The loop is compiled once, whatever the number of controllers.
    drive_boxed(controller).await
}

trait BoxedController: Send {
    fn boxed_schedule(&self) -> Schedule;
    fn boxed_pass(&mut self) -> BoxFuture<'_, Next>;
    fn set_leads(&mut self, leads: bool);
}

impl<C: Controller> BoxedController for C {
    fn boxed_schedule(&self) -> Schedule {
        self.schedule()
    }

    fn boxed_pass(&mut self) -> BoxFuture<'_, Next> {
        Box::pin(self.pass())
    }

    fn set_leads(&mut self, leads: bool) {
        self.leadership_changed(leads);
    }
}

async fn drive_boxed(controller: &mut dyn BoxedController) -> Option<NodeError> {
    let Schedule { timing, mut wakes, mut leadership } = controller.boxed_schedule();
    let mut timetable = Timetable::new(timing, Instant::now());
    loop {
        while let Some(leads) = leadership.as_mut().and_then(Leadership::take_change) {
            timetable.set_leads(leads, Instant::now());
            controller.set_leads(leads);
        }
        let Step::Wait { until, is_wakeable } = timetable.step(Instant::now()) else {
            // The pass sees every change up to now, so only a later one causes another pass.
            while let Some(Some(())) = wakes.next().now_or_never() {}
            match controller.boxed_pass().await {
                Next::Stop => return None,
                Next::Fatal(error) => return Some(*error),
                next => timetable.finish(&next, Instant::now()),
            }
            continue;
        };
        let timer = async {
            match until {
                Some(until) => tokio::time::sleep_until(until.into()).await,
                None => pending().await,
            }
        };
        let election = async {
            match &mut leadership {
                Some(leadership) => leadership.changed().await,
                None => pending().await,
            }
        };
        tokio::select! {
            () = timer => {}
            () = election => {}
            Some(()) = wakes.next(), if is_wakeable => timetable.wake(Instant::now()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::sync::{Semaphore, mpsc, watch};

    /// Reports its calls, and holds each pass until it gets a permit.
    struct Probe<'a> {
        leadership: Leadership,
        changes: watch::Receiver<()>,
        permits: &'a Semaphore,
        calls: mpsc::UnboundedSender<&'static str>,
    }

    impl Controller for Probe<'_> {
        fn schedule(&self) -> Schedule {
            Schedule::on_change(self.changes.clone()).on_leader(&self.leadership)
        }

        async fn pass(&mut self) -> Next {
            self.calls.send("begins").unwrap();
            self.permits.acquire().await.unwrap().forget();
            self.calls.send("ends").unwrap();
            Next::Idle
        }

        fn leadership_changed(&mut self, leads: bool) {
            self.calls.send(if leads { "elected" } else { "deposed" }).unwrap();
        }
    }

    #[tokio::test]
    async fn a_pass_outlives_its_leadership_and_no_change_or_election_is_missed() {
        let ((term, leadership), (change, changes)) = (Leadership::channel(), watch::channel(()));
        let (permits, (calls, mut called)) = (Semaphore::new(0), mpsc::unbounded_channel());
        let mut running = Box::pin(run(Probe { leadership, changes, permits: &permits, calls }));
        let mut calls_after = async |event: &dyn Fn()| {
            event();
            let _ = tokio::time::timeout(Duration::from_millis(1), &mut running).await;
            std::iter::from_fn(|| called.try_recv().ok()).collect::<Vec<_>>()
        };
        assert_eq!(calls_after(&|| change.send_replace(())).await, [""; 0]);
        assert_eq!(calls_after(&|| _ = term.send(Some(1))).await, ["elected", "begins"]);
        assert_eq!(calls_after(&|| permits.add_permits(1)).await, ["ends"]);
        assert_eq!(calls_after(&|| change.send_replace(())).await, ["begins"]);
        // The node loses its leadership, regains it and sees a change, all during one pass.
        assert_eq!(calls_after(&|| _ = term.send(None)).await, [""; 0]);
        assert_eq!(calls_after(&|| _ = (term.send(Some(3)), change.send(()))).await, [""; 0]);
        let calls = calls_after(&|| permits.add_permits(1)).await;
        assert_eq!(calls, ["ends", "deposed", "elected", "begins"]);
    }
}
