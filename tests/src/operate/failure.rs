//! The properties that a campaign checks: correct data (`Bytes`), accurate reports (`Truth`) and
//! liveness (`Progress`).

use crate::cluster::api::ApiError;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long `eventually` retries. No fault of a phase lasts longer than 28 s, and the rest allows
/// for an overloaded machine.
const PROGRESS_MAX: Duration = Duration::from_secs(120);
/// The pause between two attempts doubles within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(super) type Checked<T = ()> = Result<T, Failure>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("Bytes: {0}")]
    Bytes(String),
    #[error("Truth: {0}")]
    Truth(String),
    /// This and the errors below are failures only if they persist.
    #[error("Progress: {0}")]
    Progress(String),
    #[error("Progress: {0}")]
    Api(#[from] ApiError),
    #[error(transparent)]
    Other(#[from] crate::Error),
}

/// Returns a [`Failure`] of the given kind unless the condition holds.
macro_rules! require {
    ($condition:expr, $kind:ident, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::operate::failure::Failure::$kind(format!($($message)+)));
        }
    };
}
pub(super) use require;

thread_local! {
    /// Whether the campaign on this thread holds a lasting fault.
    static FAULT_LASTS: Cell<bool> = const { Cell::new(false) };
    /// When its last one ended.
    static FAULT_ENDED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lets every [`eventually`] of the campaign count its time from the end of `fault`.
pub(super) async fn without_deadlines<T>(fault: impl Future<Output = T>) -> T {
    FAULT_LASTS.set(true);
    let outcome = fault.await;
    FAULT_LASTS.set(false);
    FAULT_ENDED.set(Some(Instant::now()));
    outcome
}

fn has_time_left(began: Instant) -> bool {
    FAULT_LASTS.get() || FAULT_ENDED.get().unwrap_or(began).max(began).elapsed() < PROGRESS_MAX
}

/// Repeats `attempt` until it succeeds. Wrong data and false reports get no second attempt.
pub(super) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Checked<T>) -> Checked<T> {
    let (began, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        match Box::pin(attempt()).await {
            Err(Failure::Progress(_) | Failure::Api(_) | Failure::Other(_))
                if has_time_left(began) => {}
            outcome => return outcome,
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}
