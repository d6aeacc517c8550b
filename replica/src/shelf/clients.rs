//! Whether clients use the disk. What is copied to and from it for other replicas gives way to them: it goes in
//! small pieces, each of which a client's request may have to wait for, with pauses between them.

/// The calls that clients' reads and writes lead to.
#[derive(Debug, Default)]
pub(super) struct Clients {
    calls: u64,
    /// At the last tick.
    seen: u64,
    are_there: bool,
}

impl Clients {
    pub(super) fn call(&mut self) {
        self.calls += 1;
    }

    pub(super) fn tick(&mut self) {
        self.are_there = self.calls != self.seen;
        self.seen = self.calls;
    }

    /// Whether any client read or wrote between the last two ticks.
    pub(super) fn are_there(&self) -> bool {
        self.are_there
    }
}
