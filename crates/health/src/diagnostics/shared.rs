//! A value that concurrent and closely spaced callers share instead of computing it again.

use std::{sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};

/// The most recent value and the time at which it was completed.
pub(crate) struct Shared<T>(Mutex<Option<(Instant, Arc<T>)>>);

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Shared<T> {
    /// Returns the last value if it is younger than `age_max`, and otherwise awaits `compute`.
    /// Callers that arrive meanwhile wait for its result.
    pub(crate) async fn get(&self, age_max: Duration, compute: impl Future<Output = T>) -> Arc<T> {
        let mut last = self.0.lock().await;
        if let Some((_, value)) = last.as_ref().filter(|(at, _)| at.elapsed() < age_max) {
            return value.clone();
        }
        let value = Arc::new(compute.await);
        *last = Some((Instant::now(), value.clone()));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn callers_share_a_value_until_it_is_too_old() {
        let (shared, hour) = (Shared::default(), Duration::from_secs(3600));
        let slow = async {
            tokio::task::yield_now().await;
            1
        };
        let (first, second) = tokio::join!(shared.get(hour, slow), shared.get(hour, async { 2 }));
        assert_eq!((*first, *second), (1, 1));
        assert_eq!(*shared.get(Duration::ZERO, async { 3 }).await, 3);
    }
}
