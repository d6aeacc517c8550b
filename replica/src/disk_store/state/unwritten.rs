//! Counts the payload that must stay in memory because it is not durable yet (ADR 0099).
//!
//! Clients do not wait for a replica outside the quorum, so only its credits bound what it collects.

/// The payload of the records in the outbox, and of those that the disk is writing.
#[derive(Debug)]
pub(crate) struct UnwrittenPayload {
    bytes: u64,
    pub(crate) bytes_max: u64,
    /// Whether payload was released while writers may have lacked credits.
    was_relieved: bool,
}

impl Default for UnwrittenPayload {
    fn default() -> Self {
        Self { bytes: 0, bytes_max: u64::MAX, was_relieved: false }
    }
}

impl UnwrittenPayload {
    pub(crate) fn add(&mut self, bytes: u32) {
        self.bytes += u64::from(bytes);
    }

    pub(crate) fn release(&mut self, bytes: u32) {
        self.was_relieved |= self.is_scarce();
        self.bytes -= u64::from(bytes);
    }

    /// Whether writers may lack credits because of this payload.
    pub(crate) fn is_scarce(&self) -> bool {
        self.bytes > self.bytes_max / 2
    }

    pub(crate) fn clear(&mut self) {
        self.bytes = 0;
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// Whether engines should be offered new credits. The call resets that.
    pub(crate) fn take_relief(&mut self) -> bool {
        std::mem::take(&mut self.was_relieved)
    }
}
