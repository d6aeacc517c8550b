//! What the clocks can prove about the date (ADR 0088).
//!
//! Any wall clock may be wrong by years. An age therefore counts only as far as the node's wall
//! clock, its monotonic clock, the other nodes' clocks and the store's clock all confirm it.

use crate::{
    Host, Result, Target,
    target::{MARKER, PROBES},
};
use bytes::Bytes;
use futures_util::future::try_join;

/// Clocks that differ by up to this much agree. `holdfast doctor` warns at half of it.
pub(crate) const SKEW_MS: u64 = 10_000;
/// The wall clock was stepped if it has moved by more than this against the monotonic clock. Time
/// synchronisation corrects smaller errors by slewing.
pub(crate) const STEP_MS: u64 = 1_000;

/// Whether `time_ms` is later than `now_ms` by more than ordinary clock skew explains.
#[must_use]
pub fn is_future(time_ms: u64, now_ms: u64) -> bool {
    time_ms > now_ms.saturating_add(SKEW_MS)
}

/// The range of the current time according to several clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Now {
    wall_ms: u64,
    /// Ages are measured up to this time.
    pub(crate) earliest_ms: u64,
    /// Grace periods start at this time.
    pub(crate) latest_ms: u64,
}

impl Now {
    /// Reads the host's clocks.
    pub(crate) fn of(host: &dyn Host) -> Self {
        let wall_ms = host.now_ms();
        let alone = Self { wall_ms, earliest_ms: wall_ms, latest_ms: wall_ms };
        alone.with(host.cluster_ms()).with(host.steady_ms())
    }

    fn with(self, witness_ms: u64) -> Self {
        if witness_ms.abs_diff(self.wall_ms) <= SKEW_MS {
            return self;
        }
        let earliest_ms = self.earliest_ms.min(witness_ms);
        Self { earliest_ms, latest_ms: self.latest_ms.max(witness_ms), ..self }
    }

    /// The time according to the wall clock alone.
    pub(crate) fn unchecked(self) -> Self {
        Self { earliest_ms: self.wall_ms, ..self }
    }

    /// A time at which nothing has aged.
    pub(crate) fn ageless(self) -> Self {
        Self { earliest_ms: 0, ..self }
    }

    /// How far the wall clock is ahead of the time that the other clocks confirm.
    pub(crate) fn unconfirmed_ms(self) -> u64 {
        self.wall_ms - self.earliest_ms
    }

    /// Whether every clock places `time_ms` in the future.
    pub(crate) fn precedes(self, time_ms: u64) -> bool {
        is_future(time_ms, self.latest_ms)
    }
}

impl Target {
    /// The time against which dates are judged. A date is in the future if this node's clock or the
    /// cluster's says so.
    pub(crate) fn present_ms(&self) -> u64 {
        self.host.now_ms().min(self.host.cluster_ms())
    }

    /// The time at which a grace period or a timeout starts if it starts now.
    pub(crate) fn latest_ms(&self) -> u64 {
        Now::of(&*self.host).latest_ms
    }

    /// Adds the store's clock to `now`.
    pub(crate) async fn confirm(&self, now: Now) -> Result<Now> {
        Ok(self.store_ms().await?.map_or(now, |store_ms| now.with(store_ms)))
    }

    /// How long ago an object was written, if the store has a clock.
    pub(crate) async fn age_ms(&self, name: &str) -> Result<Option<u64>> {
        let Some(written_ms) = self.modified_ms(name).await? else { return Ok(None) };
        Ok(self.store_ms().await?.map(|now_ms| now_ms.saturating_sub(written_ms)))
    }

    /// Reads the store's clock, which it reveals as the date of a new object.
    async fn store_ms(&self) -> Result<Option<u64>> {
        let name = format!("{PROBES}/{}", hex::encode(self.host.random()));
        self.overwrite(&name, vec![Bytes::from("the time")]).await?;
        let dates = try_join(self.modified_ms(&name), self.modified_ms(MARKER)).await;
        self.delete(vec![name]).await?;
        // A store that gives every object the same date has no clock.
        let (store_ms, marker_ms) = dates?;
        Ok(store_ms.filter(|_| store_ms != marker_ms))
    }

    /// The date that the store has given to an object, if it has a clock.
    pub(crate) async fn modified_ms(&self, name: &str) -> Result<Option<u64>> {
        self.store.modified_ms(name.to_owned()).await.map_err(|error| self.failed(name, error))
    }

    /// The latest time that the node's clocks and the store's clock have all reached.
    ///
    /// # Errors
    /// The store fails.
    pub async fn confirmed_ms(&self) -> Result<u64> {
        Ok(self.confirm(Now::of(&*self.host)).await?.earliest_ms)
    }
}
