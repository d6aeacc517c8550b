//! The arithmetic of disk utilisation.

/// The used and free data space of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUtilization {
    /// The bytes that data occupies.
    pub used_bytes: u64,
    /// The bytes that are still available for data.
    pub free_bytes: u64,
}

impl DiskUtilization {
    /// The scale in which utilisations are compared.
    const MILLION: u128 = 1_000_000;

    /// The utilisation in millionths. A disk without capacity counts as full.
    pub(super) fn millionths(self) -> u32 {
        let used = u128::from(self.used_bytes);
        let all = used + u128::from(self.free_bytes);
        (used * Self::MILLION).checked_div(all).unwrap_or(Self::MILLION) as u32
    }

    /// The utilisation in percent, rounded down.
    #[must_use]
    pub fn percent(self) -> u8 {
        (self.millionths() / 10_000) as u8
    }

    /// The utilisation after adding `bytes`.
    #[must_use]
    pub(crate) fn with(self, bytes: u64) -> Self {
        let used_bytes = self.used_bytes.saturating_add(bytes);
        Self { used_bytes, free_bytes: self.free_bytes.saturating_sub(bytes) }
    }

    /// The utilisation after freeing `bytes`.
    #[must_use]
    pub(crate) fn without(self, bytes: u64) -> Self {
        let bytes = bytes.min(self.used_bytes);
        Self {
            used_bytes: self.used_bytes - bytes,
            free_bytes: self.free_bytes.saturating_add(bytes),
        }
    }

    /// The utilisation after adding `bytes`, which may be negative.
    pub(super) fn changed(self, bytes: i128) -> Self {
        let amount = u64::try_from(bytes.unsigned_abs()).unwrap_or(u64::MAX);
        if bytes < 0 { self.without(amount) } else { self.with(amount) }
    }

    /// Whether the utilisation is at least `limit` percent.
    pub(crate) fn reaches(self, limit: u8) -> bool {
        self.millionths() >= u32::from(limit) * 10_000
    }
}
