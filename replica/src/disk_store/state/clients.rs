//! Detects client activity on the disk. Background work yields to clients.

/// Counts client reads and writes between ticks.
#[derive(Debug, Default)]
pub(crate) struct ClientActivity {
    calls: u64,
    /// The value of `calls` at the last tick.
    seen: u64,
    is_recent: bool,
}

impl ClientActivity {
    pub(crate) fn call(&mut self) {
        self.calls += 1;
    }

    pub(crate) fn tick(&mut self) {
        self.is_recent = self.calls != self.seen;
        self.seen = self.calls;
    }

    /// Whether any client read or wrote between the last two ticks.
    pub(crate) fn is_recent(&self) -> bool {
        self.is_recent
    }
}
