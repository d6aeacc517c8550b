//! A cap on the requests of a simulated disk, as a cloud or a control group imposes it.

/// The allowance of a capped disk. Operations use it in the order of their submission.
#[derive(Clone, Copy, Debug)]
pub struct Cap {
    /// The time for one request of up to 32 KiB.
    request_ns: u64,
    /// The interval at which the allowance is refilled.
    refill_ns: u64,
    /// The time until which the allowance is spent.
    spent_ns: u64,
}

impl Cap {
    /// Allows `requests_per_s`, in portions that arrive every `refill_ns`.
    #[must_use]
    pub fn new(requests_per_s: u64, refill_ns: u64) -> Self {
        Self { request_ns: 1_000_000_000 / requests_per_s, refill_ns, spent_ns: 0 }
    }

    /// Charges an operation of `bytes`, and returns when it may start.
    pub(super) fn admit(&mut self, now_ns: u64, bytes: u64) -> u64 {
        let refilled_ns = |at_ns: u64| at_ns - at_ns % self.refill_ns;
        let turn_ns = self.spent_ns.max(refilled_ns(now_ns));
        let start_ns = refilled_ns(turn_ns).max(now_ns);
        self.spent_ns =
            turn_ns + self.request_ns * (1 + bytes / holdfast_wire::BYTES_PER_REQUEST as u64);
        start_ns
    }
}
