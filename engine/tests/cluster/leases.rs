//! Tests the lease holder together with the granter. The engines of two nodes take a volume over
//! from each other, with clock offsets and drift, arbitrary message delays, pauses, lost
//! connections and restarts of any node.
//!
//! The invariant (I6) is that no engine considers its lease valid once a later engine on another
//! node has finished waiting for earlier leases.

use holdfast_engine::lease::{LeaseHolder, held_ms};
use holdfast_replica::LeaseGranter;
use holdfast_types::{Epoch, NodeId, StripeId};
use holdfast_wire::peer::{LeaseGrant, LeaseRenewal};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::collections::VecDeque;

const LEASE_MS: u64 = 100;
const VOLUME: StripeId = StripeId::from_u128(7);
const GRANTER: usize = 2;
/// The clock drift that is tolerated if both sides deduct their margin: 13 %.
const APART_PPM: i64 = 130_000;
/// The step of simulated time, which is finer than the clocks' resolution.
const GRAIN_US: u64 = 250;

fn node(number: usize) -> NodeId {
    NodeId::from_u128(100 + number as u128)
}

/// A machine's clock, as a function of true time.
#[derive(Clone, Copy)]
struct Clock {
    offset_us: u64,
    /// The rate error in parts per million.
    drift_ppm: i64,
}

impl Clock {
    fn ms(self, true_us: u64) -> u64 {
        let drifted = true_us as i64 + true_us as i64 * self.drift_ppm / 1_000_000;
        (self.offset_us + drifted as u64) / 1000
    }

    /// Draws a clock that drifts by at most `most_ppm`. Half of the clocks drift by exactly that
    /// much.
    fn draw(most_ppm: i64, rng: &mut ChaCha8Rng) -> Self {
        let drift_ppm = match rng.random_range(0..4) {
            0 => -most_ppm,
            1 => most_ppm,
            _ => rng.random_range(-most_ppm..=most_ppm),
        };
        Self { offset_us: rng.random_range(0..10_000_000_000), drift_ppm }
    }
}

/// The software release that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Release {
    /// Both sides of a lease deduct their margin, and clocks are not slewed.
    This,
    /// The holder deducts 2 % and the granter nothing, and clocks are slewed.
    First,
}

impl Release {
    fn clock(self, rng: &mut ChaCha8Rng) -> Clock {
        let most_ppm = match self {
            // The calibration of an oscillator at boot may be off by this much.
            Self::This => 10_000,
            Self::First => 100_000,
        };
        Clock::draw(most_ppm, rng)
    }

    /// Returns the grant that a granter of this release would send.
    fn given(self, grant: LeaseGrant) -> LeaseGrant {
        match self {
            Self::First if grant.lease_ms > 0 => LeaseGrant { lease_ms: LEASE_MS, ..grant },
            _ => grant,
        }
    }

    /// Adjusts `grant` so that [`LeaseHolder`] derives the same lease as a holder of this release
    /// would.
    fn taken(self, grant: LeaseGrant) -> LeaseGrant {
        if self == Self::This || grant.lease_ms == 0 {
            return grant;
        }
        let held = grant.lease_ms - grant.lease_ms.div_ceil(50) - 2;
        let mut lease_ms = held;
        while held_ms(lease_ms) < held {
            lease_ms += 1;
        }
        LeaseGrant { lease_ms, ..grant }
    }
}

/// The part of an engine's state that concerns leases.
#[derive(Clone, Copy)]
struct Engine {
    epoch: u64,
    /// The local time from which the engine may serve, once it has received a promise.
    serve_after_ms: Option<u64>,
}

/// A lease holder's node, which may run an engine.
#[derive(Clone)]
struct Peer {
    holder: LeaseHolder,
    engine: Option<Engine>,
    /// The number of the current connection to the granter. The granter drops messages from older
    /// connections, but the node may still receive late ones.
    connection: u64,
}

#[derive(Clone)]
enum ToGranter {
    Renew(LeaseRenewal),
    Fence(u64),
    Release(u64),
}

#[derive(Clone)]
enum ToPeer {
    Grant(LeaseGrant),
    Promise { epoch: u64, owed_ms: u64 },
}

#[derive(Clone)]
struct World {
    now_us: u64,
    clocks: [Clock; 3],
    releases: [Release; 3],
    peers: [Peer; 2],
    granter: LeaseGranter,
    /// The promised epoch that is durable on the granter's disk.
    promised: u64,
    /// The node and the epoch of each promise that is not durable yet.
    persisting: Vec<(usize, u64)>,
    epochs: u64,
    to_granter: [VecDeque<(u64, ToGranter)>; 2],
    to_peer: [VecDeque<ToPeer>; 2],
    /// The highest epoch whose engine has ever been free to serve.
    free: u64,
    served: u64,
}

impl World {
    fn new(clocks: [Clock; 3], releases: [Release; 3]) -> Self {
        let peer = || Peer { holder: LeaseHolder::new(), engine: None, connection: 0 };
        Self {
            now_us: 0,
            clocks,
            releases,
            peers: [peer(), peer()],
            granter: LeaseGranter::new(node(GRANTER), LEASE_MS, clocks[GRANTER].ms(0)),
            promised: 0,
            persisting: Vec::new(),
            epochs: 0,
            to_granter: Default::default(),
            to_peer: Default::default(),
            free: 0,
            served: 0,
        }
    }

    fn ms(&self, of: usize) -> u64 {
        self.clocks[of].ms(self.now_us)
    }

    fn send(&mut self, from: usize, message: ToGranter) {
        self.to_granter[from].push_back((self.peers[from].connection, message));
    }

    fn renew(&mut self, from: usize) {
        let now_ms = self.ms(from);
        let renew = self.peers[from].holder.renewal(now_ms, node(GRANTER));
        self.send(from, ToGranter::Renew(renew));
    }

    /// Assigns the volume to this node, as the metadata group would.
    fn attach(&mut self, at: usize) {
        self.epochs += 1;
        let epoch = self.epochs;
        self.peers[at].engine = Some(Engine { epoch, serve_after_ms: None });
        self.send(at, ToGranter::Fence(epoch));
    }

    /// Attaches the volume, and delivers the fence and the promise without delay.
    fn attach_at_once(&mut self, at: usize) {
        self.attach(at);
        self.granter_receives(at);
        self.persisted();
        self.peer_receives(at);
    }

    fn release(&mut self, at: usize) {
        if let Some(engine) = self.peers[at].engine.take() {
            self.send(at, ToGranter::Release(engine.epoch));
        }
    }

    /// Delivers a node's next message to the granter.
    fn granter_receives(&mut self, from: usize) {
        let Some((connection, message)) = self.to_granter[from].pop_front() else { return };
        if connection != self.peers[from].connection {
            return;
        }
        let now_ms = self.ms(GRANTER);
        match message {
            ToGranter::Renew(renew) => {
                let grant = self.granter.renew(now_ms, node(from), &renew);
                let grant = self.releases[GRANTER].given(grant);
                self.to_peer[from].push_back(ToPeer::Grant(grant));
            }
            ToGranter::Fence(epoch) => {
                if self.granter.may_promise(VOLUME, Epoch::new(epoch), node(from)) {
                    self.granter.promise(now_ms, VOLUME, Epoch::new(epoch), node(from));
                    self.persisting.push((from, epoch));
                }
            }
            ToGranter::Release(epoch) => {
                self.granter.release(VOLUME, Epoch::new(epoch), node(from));
            }
        }
    }

    /// Makes the oldest pending promise durable and sends it.
    fn persisted(&mut self) {
        if self.persisting.is_empty() {
            return;
        }
        let (to, epoch) = self.persisting.remove(0);
        self.promised = self.promised.max(epoch);
        let now_ms = self.ms(GRANTER);
        let owed_ms = self.granter.owed_ms(now_ms, VOLUME, Epoch::new(epoch), node(to));
        self.to_peer[to].push_back(ToPeer::Promise { epoch, owed_ms });
    }

    /// Delivers the granter's next message to a node.
    fn peer_receives(&mut self, at: usize) {
        let Some(message) = self.to_peer[at].pop_front() else { return };
        let now_ms = self.ms(at);
        let Peer { holder, engine, .. } = &mut self.peers[at];
        match message {
            ToPeer::Grant(grant) => {
                let grant = self.releases[at].taken(grant);
                for (stripe, epoch) in holder.granted(now_ms, node(GRANTER), &grant) {
                    assert_eq!(stripe, VOLUME);
                    if engine.is_some_and(|engine| engine.epoch < epoch.get()) {
                        *engine = None;
                    }
                }
            }
            ToPeer::Promise { epoch, owed_ms } => {
                if let Some(engine) = engine
                    && engine.epoch == epoch
                    && engine.serve_after_ms.is_none()
                {
                    engine.serve_after_ms = Some(now_ms + owed_ms);
                }
            }
        }
    }

    /// Reconnects a node, whose engine then repeats its fence.
    fn reconnect(&mut self, at: usize) {
        self.peers[at].connection += 1;
        self.peers[at].holder.disconnected(node(GRANTER));
        if let Some(engine) = self.peers[at].engine {
            self.send(at, ToGranter::Fence(engine.epoch));
        }
    }

    /// Restarts a node's process. Messages in flight to it may still arrive.
    fn restart(&mut self, at: usize) {
        self.peers[at].connection += 1;
        self.peers[at].holder = LeaseHolder::new();
        self.peers[at].engine = None;
    }

    /// Restarts the granter's process, which the nodes may not notice.
    fn restart_granter(&mut self) {
        let now_ms = self.ms(GRANTER);
        self.granter = LeaseGranter::new(node(GRANTER), LEASE_MS, now_ms);
        self.granter.adopt(now_ms, VOLUME, Epoch::new(self.promised));
        self.persisting.clear();
        for queue in &mut self.to_granter {
            queue.clear();
        }
    }

    fn pass(&mut self, us: u64) -> Result<(), String> {
        let end_us = self.now_us + us;
        self.check()?;
        while self.now_us < end_us {
            self.now_us = end_us.min(self.now_us + GRAIN_US);
            self.check()?;
        }
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        let free = |at: usize| {
            let engine = self.peers[at].engine?;
            (self.ms(at) >= engine.serve_after_ms?).then_some(engine.epoch)
        };
        let free = [free(0), free(1)];
        for epoch in free.into_iter().flatten() {
            self.free = self.free.max(epoch);
        }
        for (at, epoch) in free.into_iter().enumerate() {
            let held = self.ms(at) < self.peers[at].holder.until_ms(node(GRANTER));
            let Some(epoch) = epoch.filter(|_| held) else { continue };
            if epoch < self.free {
                let now_us = self.now_us;
                return Err(format!(
                    "at {now_us} us the engine of epoch {epoch} believes, and that of {} is free",
                    self.free
                ));
            }
            self.served += 1;
        }
        Ok(())
    }
}

/// Runs one random history. Returns the number of checks at which an engine held its lease.
fn random_world(
    seed: u64,
    releases: [Release; 3],
    clock: fn(Release, &mut ChaCha8Rng) -> Clock,
) -> Result<u64, String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut world = World::new(releases.map(|release| clock(release, &mut rng)), releases);
    // The scale of this world's delays, in thousandths of the maximum.
    let haste = rng.random_range(1..=1000);
    world.attach(0);
    for _ in 0..400 {
        let at = rng.random_range(0..2);
        match rng.random_range(0..1000) {
            0..200 => world.renew(at),
            200..450 => world.granter_receives(at),
            450..650 => world.peer_receives(at),
            650..750 => world.persisted(),
            750..790 => world.attach(at),
            790..810 => world.release(at),
            810..830 => world.reconnect(at),
            830..840 => world.restart(at),
            840..860 => world.restart_granter(),
            // Deliver all of this node's messages without delay.
            860..900 => {
                while !world.to_granter[at].is_empty() {
                    world.granter_receives(at);
                }
                while !world.persisting.is_empty() {
                    world.persisted();
                }
                while !world.to_peer[at].is_empty() {
                    world.peer_receives(at);
                }
            }
            _ => {}
        }
        let longest_us = if rng.random_range(0..10) == 0 { 150_000 } else { 20_000 };
        world.pass(rng.random_range(0..=longest_us * haste / 1000))?;
    }
    Ok(world.served)
}

/// The length of the histories that are checked exhaustively.
const STEPS_MAX: u32 = 8;

type Possible = fn(&World) -> bool;
type Step = fn(&mut World);

/// The steps of [`every_history`], each with its precondition and the microseconds that it takes.
const STEPS: &[(Possible, Step, u64)] = &[
    (|world| world.to_granter[0].len() < 2, |world| world.renew(0), 0),
    (|world| !world.to_granter[0].is_empty(), |world| world.granter_receives(0), 0),
    (|world| !world.to_peer[0].is_empty(), |world| world.peer_receives(0), 0),
    (|world| world.epochs == 1, |world| world.attach_at_once(1), 0),
    (|_| true, World::restart_granter, 0),
    (|_| true, |_| {}, 30_000),
    (|_| true, |_| {}, LEASE_MS * 1000),
];

/// Checks every history of up to `steps` further steps, and returns their number.
fn every_history(world: &World, steps: u32) -> Result<u64, String> {
    if steps == 0 {
        return Ok(1);
    }
    let mut histories = 0;
    for (is_possible, step, us) in STEPS {
        if is_possible(world) {
            let mut next = world.clone();
            step(&mut next);
            next.pass(*us)?;
            histories += every_history(&next, steps - 1)?;
        }
    }
    Ok(histories)
}

/// Returns the initial state, in which the first node's engine has received its promise.
fn served_by_the_first() -> World {
    let clock = |offset_us| Clock { offset_us, drift_ppm: 0 };
    let clocks = [clock(0), clock(5_000_400), clock(9_999_999_900)];
    let mut world = World::new(clocks, [Release::This; 3]);
    world.attach_at_once(0);
    world
}

/// Runs a random history for each seed. `releases` lists the two holders and then the granter.
fn random_worlds(
    seeds: std::ops::Range<u64>,
    releases: [Release; 3],
    clock: fn(Release, &mut ChaCha8Rng) -> Clock,
) -> Result<u64, String> {
    let mut served = 0;
    for seed in seeds {
        served += random_world(seed, releases, clock)
            .map_err(|what| format!("seed {seed}, {releases:?}: {what}"))?;
    }
    Ok(served)
}

/// Runs random histories with as much clock drift as both margins together tolerate.
fn worlds_apart(seeds: std::ops::Range<u64>) -> Result<u64, String> {
    random_worlds(seeds, [Release::This; 3], |_, rng| Clock::draw(APART_PPM, rng))
}

#[test]
fn no_lease_is_valid_once_a_later_engine_may_serve() {
    let served = worlds_apart(0..3000).unwrap();
    assert!(served > 1_000_000, "a lease was held at only {served} checks");
}

/// During a rolling upgrade, a node of the first release is safe once its peers are upgraded, and
/// an upgraded node is safe with peers of either release.
#[test]
fn leases_are_safe_with_one_node_of_the_first_release() {
    use Release::{First, This};
    for releases in [[First, This, This], [This, This, First]] {
        random_worlds(0..600, releases, Release::clock).unwrap();
    }
}

/// This violation is the reason for both margins.
#[test]
fn leases_can_overlap_if_all_nodes_run_the_first_release() {
    let error = random_worlds(0..600, [Release::First; 3], Release::clock).unwrap_err();
    println!("{error}");
}

#[test]
fn leases_are_safe_in_every_short_history() {
    let histories = every_history(&served_by_the_first(), STEPS_MAX).unwrap();
    assert!(histories > 300_000, "{histories} histories");
}

#[cfg(feature = "mutants")]
mod mutants {
    use super::*;
    use holdfast_types::mutant::{self, Mutant};

    fn is_caught(mutant: Mutant) {
        mutant::set(Some(mutant));
        let random = worlds_apart(0..3000);
        let exhaustive = every_history(&served_by_the_first(), STEPS_MAX);
        mutant::set(None);
        println!("{mutant:?}: {random:?}; {exhaustive:?}");
        assert!(random.is_err() && exhaustive.is_err());
    }

    #[test]
    fn a_lease_counted_from_the_receipt_is_caught() {
        is_caught(Mutant::LeaseFromReceipt);
    }

    #[test]
    fn a_lease_renewed_after_a_fence_is_caught() {
        is_caught(Mutant::LeaseRenewedAfterFence);
    }
}
