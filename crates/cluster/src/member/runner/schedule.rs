//! What a controller tells the runner: once when it runs, and after each pass how that has ended.

use super::Leadership;
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream, SelectAll},
};
use holdfast_local::NodeError;
use holdfast_types::Backoff;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::{Notify, watch};

/// When a controller's passes run. All times count from the end of the previous pass.
pub struct Schedule {
    pub(super) timing: Timing,
    pub(super) wakes: SelectAll<BoxStream<'static, ()>>,
    pub(super) leadership: Option<Leadership>,
}

/// The part of a [`Schedule`] from which the timetable decides.
#[derive(Default)]
pub(super) struct Timing {
    pub(super) period: Option<Duration>,
    pub(super) first_after: Option<Duration>,
    pub(super) batch: Duration,
    pub(super) backoff: Option<Backoff>,
    pub(super) backoff_max: Duration,
    pub(super) wakes_end_backoff: bool,
    pub(super) is_for_leader: bool,
}

/// How a pass has ended, and so when the next one runs.
#[derive(Debug)]
pub enum Next {
    /// Nothing is left to do until the period has passed or a wake-up arrives.
    Idle,
    /// More work is due after this time, or sooner after a wake-up.
    Within(Duration),
    /// More work is due after this time. Wake-ups wait, so this also paces a controller.
    After(Duration),
    /// More work is due after the second time, or after a wake-up once the first has passed.
    Between(Duration, Duration),
    /// The pass has failed, and is repeated after the schedule's backoff, or else its period.
    Failed,
    /// Like [`Self::Failed`], with another limit for the backoff.
    FailedUpTo(Duration),
    /// The pass became obsolete before it could succeed or fail, and is repeated at once.
    Obsolete,
    /// The controller has finished for good.
    Stop,
    /// The node cannot continue.
    Fatal(Box<NodeError>),
}

impl Next {
    /// The pass has succeeded, and more work is waiting.
    pub const NOW: Self = Self::After(Duration::ZERO);

    /// More work is due at `time`, or sooner after a wake-up.
    pub fn by(time: Instant) -> Self {
        Self::Within(time.saturating_duration_since(Instant::now()))
    }
}

impl From<NodeError> for Next {
    fn from(error: NodeError) -> Self {
        Self::Fatal(Box::new(error))
    }
}

impl Schedule {
    fn with(timing: Timing) -> Self {
        Self { timing, wakes: SelectAll::new(), leadership: None }
    }

    /// Runs one pass at once, and further ones when a pass asks for them.
    pub fn at_once() -> Self {
        Self::with(Timing::default()).starting_now()
    }

    /// Runs a pass after each `period`, and the first one too.
    pub fn every(period: Duration) -> Self {
        Self::with(Timing { period: Some(period), first_after: Some(period), ..Timing::default() })
    }

    /// Runs a pass only after each `signal`.
    pub fn on_signal(signal: &Arc<Notify>) -> Self {
        Self::with(Timing::default()).or_on_signal(signal)
    }

    /// Runs one pass at once, and one after each change of `value`.
    pub fn on_change<T: Send + Sync + 'static>(value: watch::Receiver<T>) -> Self {
        Self::at_once().or_on_change(value)
    }

    /// Runs the first pass without waiting for the period.
    pub fn starting_now(mut self) -> Self {
        self.timing.first_after = Some(Duration::ZERO);
        self
    }

    /// Wakes the controller when `value` changes, and once when its sender is dropped.
    pub fn or_on_change<T: Send + Sync + 'static>(mut self, value: watch::Receiver<T>) -> Self {
        let changes = stream::unfold(Some(value), |value| async {
            let mut value = value?;
            Some(((), value.changed().await.is_ok().then_some(value)))
        });
        self.wakes.push(changes.boxed());
        self
    }

    /// Wakes the controller after [`Notify::notify_one`].
    pub fn or_on_signal(mut self, signal: &Arc<Notify>) -> Self {
        let signals = stream::unfold(signal.clone(), |signal| async {
            signal.notified().await;
            Some(((), signal))
        });
        self.wakes.push(signals.boxed());
        self
    }

    /// Delays the pass after a wake-up, so that it handles a burst of changes.
    pub fn batched(mut self, delay: Duration) -> Self {
        self.timing.batch = delay;
        self
    }

    /// Doubles the pause after each failed pass, from `first` up to `max`, with jitter.
    pub fn with_backoff(mut self, first: Duration, max: Duration) -> Self {
        (self.timing.backoff, self.timing.backoff_max) = (Some(Backoff::new(first, max)), max);
        self
    }

    /// Lets a wake-up end the backoff, because the change may have removed the cause of the failure.
    pub fn retrying_on_change(mut self) -> Self {
        self.timing.wakes_end_backoff = true;
        self
    }

    /// Runs passes only while this node leads the metadata group.
    pub fn on_leader(mut self, leadership: &Leadership) -> Self {
        self.timing.is_for_leader = true;
        self.in_either_role(leadership)
    }

    /// Runs passes on every node, and tells the controller whether its node leads.
    pub fn in_either_role(self, leadership: &Leadership) -> Self {
        Self { leadership: Some(leadership.clone()), ..self }
    }
}
