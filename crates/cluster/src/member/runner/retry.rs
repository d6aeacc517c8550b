//! Repeats a step inside an operation, or waits there for a condition that has no notification.

use holdfast_types::Backoff;
use std::time::{Duration, Instant};

/// The pauses between attempts, and their limits. No limit interrupts a running attempt.
///
/// Attempts that share state call [`Self::next`] before each, or [`Self::again`] after each.
pub struct Retry {
    backoff: Backoff,
    deadline: Option<Instant>,
    attempts_left: Option<usize>,
    has_begun: bool,
}

impl Retry {
    /// Polls with a constant pause.
    pub fn every(pause: Duration) -> Self {
        Self::with(Backoff::without_jitter(pause, pause))
    }

    /// Doubles the pause from `first` up to `max`, with jitter.
    pub fn backoff(first: Duration, max: Duration) -> Self {
        Self::with(Backoff::new(first, max))
    }

    fn with(backoff: Backoff) -> Self {
        Self { backoff, deadline: None, attempts_left: None, has_begun: false }
    }

    /// Makes the first attempt that ends `limit` from now, or later, the last one.
    pub fn within(self, limit: Duration) -> Self {
        Self { deadline: Some(Instant::now() + limit), ..self }
    }

    /// Limits the number of attempts.
    pub fn at_most(self, attempts: usize) -> Self {
        Self { attempts_left: Some(attempts), ..self }
    }

    /// Pauses before the first attempt too.
    pub fn pausing_first(self) -> Self {
        Self { has_begun: true, ..self }
    }

    /// Decides on the pause before another attempt, or that there is none.
    fn admit(&mut self, now: Instant) -> Option<Duration> {
        if let Some(left) = &mut self.attempts_left {
            *left = left.checked_sub(1)?;
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            return Some(Duration::ZERO);
        }
        self.deadline.is_none_or(|deadline| now < deadline).then(|| self.backoff.next_delay())
    }

    /// Waits until the next attempt is due. Returns `false` at once if a limit is reached.
    pub async fn next(&mut self) -> bool {
        let pause = self.admit(Instant::now());
        if let Some(pause) = pause.filter(|it| !it.is_zero()) {
            tokio::time::sleep(pause).await;
        }
        pause.is_some()
    }

    /// Like [`Self::next`], for a loop that asks only after an attempt has failed.
    pub async fn again(&mut self) -> bool {
        if !self.has_begun {
            self.admit(Instant::now());
        }
        self.next().await
    }

    /// Like [`Self::next`], but `change` ends the pause.
    pub async fn next_or(&mut self, change: impl Future<Output = ()>) -> bool {
        tokio::select! {
            biased;
            is_admitted = self.next() => is_admitted,
            () = change => true,
        }
    }

    /// Returns the first value of `attempt`, or `None` once a limit is reached.
    pub async fn until<T, F: Future<Output = Option<T>>>(
        mut self,
        mut attempt: impl FnMut() -> F,
    ) -> Option<T> {
        while self.next().await {
            if let Some(value) = attempt().await {
                return Some(value);
            }
        }
        None
    }

    /// Repeats `attempt` while its error `is_transient`, and returns the last result.
    pub async fn run<T, E, F: Future<Output = Result<T, E>>>(
        mut self,
        is_transient: impl Fn(&E) -> bool,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, E> {
        loop {
            let result = attempt().await;
            if !result.as_ref().is_err_and(&is_transient) || !self.again().await {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(1);

    #[test]
    fn the_first_attempt_is_free_and_each_limit_ends_the_others() {
        let limit = Duration::from_secs(1000);
        let (now, late) = (Instant::now(), Instant::now() + 2 * limit);
        let pauses = |mut retry: Retry, at| [(); 3].map(|()| retry.admit(at));
        let (free, paused) = (Some(Duration::ZERO), Some(PAUSE));
        assert_eq!(pauses(Retry::every(PAUSE).within(limit), now), [free, paused, paused]);
        assert_eq!(pauses(Retry::every(PAUSE).within(limit), late), [free, None, None]);
        assert_eq!(pauses(Retry::every(PAUSE).at_most(2), late), [free, paused, None]);
        assert_eq!(pauses(Retry::every(PAUSE).pausing_first(), now), [paused; 3]);
    }

    #[tokio::test]
    async fn only_transient_errors_are_retried_and_the_last_one_is_returned() {
        for (transient_below, last) in [(2, 2), (9, 4)] {
            let mut made = 0;
            let attempt = || {
                made += 1;
                std::future::ready(Err::<(), _>(made))
            };
            let result = Retry::every(PAUSE).at_most(4).run(|it| *it < transient_below, attempt);
            assert_eq!(result.await, Err(last));
        }
    }
}
