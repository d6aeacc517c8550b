//! Combines the wall clocks of several nodes, any one of which may be wrong by years.

/// Estimates of the current time from several clocks, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The best estimate: the median of three or more clocks, otherwise the local clock.
    pub now_s: u64,
    /// A time that two or more nodes, and a majority of those that answered, have reached, and not
    /// just by a recent step. It is 0 when no other node answered.
    pub(crate) confirmed_s: u64,
    /// Like `confirmed_s`, but a node on its own may confirm its wall clock with its monotonic clock.
    pub(crate) plausible_s: u64,
}

impl Clocks {
    /// Combines the local wall clock with the other nodes' clocks. `steady_s` is the time
    /// without recent steps, which the monotonic clock reveals.
    #[must_use]
    pub fn new(local_s: u64, steady_s: u64, others_s: Vec<u64>) -> Self {
        if others_s.is_empty() {
            return Self { now_s: local_s, confirmed_s: 0, plausible_s: local_s.min(steady_s) };
        }
        let mut all = others_s;
        all.push(local_s);
        all.sort_unstable();
        let median_s = all[(all.len() - 1) / 2];
        let now_s = if all.len() >= 3 { median_s } else { local_s };
        let confirmed_s = median_s.min(steady_s);
        Self { now_s, confirmed_s, plausible_s: confirmed_s }
    }
}
