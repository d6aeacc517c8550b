//! The configurations that together cover the protocol. Each is explored exhaustively.

use crate::bounds::Bounds;

/// Named bounds, with the expected size of their state space.
#[derive(Clone, Copy, Debug)]
pub struct Configuration {
    /// The name that selects the configuration on the command line.
    pub name: &'static str,
    /// The limits of the exploration.
    pub bounds: Bounds,
    /// The number of distinct states, up to permutations of the replicas. The tests check it.
    pub states: usize,
    /// Whether the configuration is too large for the regular test run.
    pub is_large: bool,
}

/// Three members, two engines, one write and no faults.
pub const BASE: Bounds = Bounds {
    members: 3,
    minimum: 1,
    engines: 2,
    writes: 1,
    crashes: 0,
    changes: 0,
    damages: 0,
    rolls_back: false,
    lease_ticks: 0,
    grants_travel: false,
    flushes: false,
    applies: false,
    chooses_again: false,
    colocated: false,
    collapses: false,
    mutant: None,
};

const fn small(name: &'static str, states: usize, bounds: Bounds) -> Configuration {
    Configuration { name, bounds, states, is_large: false }
}

const fn large(name: &'static str, states: usize, bounds: Bounds) -> Configuration {
    Configuration { is_large: true, ..small(name, states, bounds) }
}

/// Every configuration, as listed in `docs/development/model.md`.
pub const CONFIGURATIONS: &[Configuration] = &[
    // Restarts lose unflushed records and promises.
    small("disks", 9_394_806, Bounds { writes: 3, crashes: 2, changes: 1, flushes: true, ..BASE }),
    // The third engine finds a divergent log that the first one left.
    small("engines", 1_270_936, Bounds { engines: 3, writes: 1, changes: 1, ..BASE }),
    small(
        "again",
        632_801,
        Bounds { engines: 3, writes: 0, changes: 1, chooses_again: true, ..BASE },
    ),
    small("grow", 1_170_983, Bounds { members: 2, writes: 2, changes: 2, ..BASE }),
    small("leases", 1_318_477, Bounds { crashes: 1, changes: 1, lease_ticks: 1, ..BASE }),
    // Grants arrive late.
    small("grants", 821_975, Bounds { lease_ticks: 1, grants_travel: true, ..BASE }),
    // Leases of different ages end at different times.
    small(
        "ages",
        185_296,
        Bounds { members: 2, crashes: 1, lease_ticks: 2, grants_travel: true, ..BASE },
    ),
    // Each of three engines must wait for the leases of its predecessors.
    small(
        "takeovers",
        79_518,
        Bounds { members: 2, engines: 3, writes: 2, lease_ticks: 1, ..BASE },
    ),
    small(
        "local",
        701_443,
        Bounds { crashes: 1, changes: 1, lease_ticks: 1, colocated: true, ..BASE },
    ),
    small(
        "applies",
        1_095_760,
        Bounds { crashes: 1, changes: 1, applies: true, flushes: true, ..BASE },
    ),
    // After a set grows from one member to two, the next engine may fence only the new member.
    small("rejoin", 895_064, Bounds { members: 1, writes: 0, damages: 1, changes: 2, ..BASE }),
    small("outcast", 1_877_223, Bounds { damages: 1, changes: 1, ..BASE }),
    small("suspect", 950_937, Bounds { damages: 1, lease_ticks: 1, ..BASE }),
    // The quorums before and after such a change do not intersect.
    small("collapse", 403_857, Bounds { changes: 1, lease_ticks: 1, collapses: true, ..BASE }),
    // A set shrinks below the minimum while a write is in flight, and grows again.
    small("minimum", 162_668, Bounds { minimum: 2, changes: 2, collapses: true, ..BASE }),
    // A replica is restored from an image, also after the set has shrunk to two.
    small("rollback", 1_026_053, Bounds { changes: 1, rolls_back: true, ..BASE }),
    large("full", 54_197_364, Bounds { writes: 3, crashes: 2, changes: 1, lease_ticks: 1, ..BASE }),
];
