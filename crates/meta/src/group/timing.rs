//! The timeouts of elections and of snapshot transfers.

use std::time::Duration;

/// The time for a member to receive one chunk of a snapshot.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for a member to validate, decode and store 1 MiB of a snapshot. An unoptimised build on
/// a busy core needs about 2 s.
const SNAPSHOT_INSTALL_PER_MIB: Duration = Duration::from_secs(10);

/// The timeout for a snapshot chunk whose receiver then installs `install_bytes`. That is the size
/// of the whole snapshot for the last chunk, and zero for the others.
pub(super) fn snapshot_chunk_timeout(install_bytes: u64) -> Duration {
    let mib = u32::try_from(install_bytes >> 20).unwrap_or(u32::MAX);
    SNAPSHOT_CHUNK_TIMEOUT + SNAPSHOT_INSTALL_PER_MIB * mib
}

/// Returns openraft's minimum and maximum election timeouts, such that a voter campaigns after a
/// silence within the range `election_ms`.
///
/// openraft first waits for the maximum, as the leader's lease, and then for a random time between
/// the two (`Engine::election_deadline`, openraft 0.10).
pub(super) fn timeouts_ms(election_ms: (u64, u64), heartbeat_ms: u64) -> (u64, u64) {
    let (least, most) = election_ms;
    // Both must exceed the heartbeat interval, and the maximum must exceed the minimum.
    let lease = (most / 2).max(heartbeat_ms + 2);
    let drawn = least.saturating_sub(lease).clamp(heartbeat_ms + 1, lease - 1);
    (drawn, lease)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_election_timeout_follows_the_settings() {
        for (least, most, heartbeat) in [(600, 1200, 150), (1000, 1100, 100), (2000, 9000, 500)] {
            let (drawn, lease) = timeouts_ms((least, most), heartbeat);
            assert!(lease + drawn >= least && 2 * lease <= most, "{drawn} {lease}");
            assert!(heartbeat < drawn && drawn < lease);
        }
        for (least, most, heartbeat) in [(600, 601, 599), (2, 3, 1), (600, 1200, 599)] {
            let (drawn, lease) = timeouts_ms((least, most), heartbeat);
            assert!(
                heartbeat < drawn && drawn < lease,
                "openraft requires heartbeat < minimum < maximum timeout"
            );
        }
    }
}
