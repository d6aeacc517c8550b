//! An NVMe host with a path through each of three nodes: the argument of ADR 0076, as a test.
//!
//! The controllers, the relays, their NBD servers and the session generations are the production
//! code. The engine is a queue in front of a disk (`nodes`). Like Linux, the host retries the
//! commands of a lost controller immediately, and never tells the target (`host`). Each attempt of
//! a write carries a higher number, so the number in a sector must never decrease.

mod host;
mod nodes;
#[path = "../../../../frontend/tests/nvme/target.rs"]
mod target;
#[path = "../../../../frontend/tests/nvme/wire.rs"]
#[expect(dead_code, reason = "the simulated host only writes")]
mod wire;

use crate::{
    counters::Counts,
    invariants::{Invariant::Liveness, Violation, ensure},
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use holdfast_io::BufPool;
use host::Host;
use nodes::Nodes;
use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

const NODES: usize = 3;
/// With few sectors, a late write is likely to find newer data.
const SECTORS: usize = 4;
const FAULTS: u64 = 40;
const TURN: Duration = Duration::from_millis(10);
/// The longest stall, in turns. It outlasts several failovers.
const STALL_MAX: u64 = 300;
/// The turns within which all writes must complete after the last fault.
const SETTLE_TURNS: u64 = 5 * STALL_MAX;

/// The state that the host and the nodes share.
struct World {
    rng: SimRng,
    trace: Trace,
    counts: Counts,
    pool: BufPool,
    now: Instant,
    /// The number of the last attempt that reached each sector.
    disk: [u32; SECTORS],
    /// Each I/O queue has its own task and shard, as on a striped volume (ADR 0100).
    has_shards: bool,
}

/// One direction of a TCP connection.
#[derive(Default)]
struct Pipe {
    segments: VecDeque<Vec<u8>>,
    stalled_turns: u64,
}

impl Pipe {
    fn stall(&mut self, rng: &mut SimRng) {
        if rng.percent(60) {
            self.stalled_turns = rng.within(0..STALL_MAX);
        }
    }

    /// Returns the bytes that arrive in this turn.
    fn deliver(&mut self, rng: &mut SimRng) -> Vec<u8> {
        self.stalled_turns = self.stalled_turns.saturating_sub(1);
        self.segments.retain(|segment| !segment.is_empty());
        let arrives = self.stalled_turns == 0 && rng.percent(70);
        self.segments.pop_front_if(|_| arrives).unwrap_or_default()
    }
}

/// Returns the plan of a run. Each step is one fault, with the turns that follow it.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    Plan { steps: trim.steps_of(FAULTS, "a fault of a path"), ..Plan::default() }
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: Trace) -> (Counts, Result<(), Violation>) {
    let mut world = World {
        rng: SimRng::of(seed, "nvme"),
        trace,
        counts: Counts::default(),
        pool: BufPool::new(1 << 20),
        now: Instant::now(),
        disk: [0; _],
        has_shards: seed % 2 == 1,
    };
    let result = run(&mut world, seed, trim);
    (world.counts, result)
}

fn run(world: &mut World, seed: u64, trim: &Trim) -> Result<(), Violation> {
    let mut nodes = Nodes::new(world);
    let mut host = Host::new(&nodes, world);
    for (number, _) in plan(trim).steps {
        world.rng = SimRng::nth(seed, "fault", number);
        let node = world.rng.within(0..NODES as u64) as usize;
        match world.rng.within(0..8) {
            0 => nodes.move_engine(node, world),
            1 if world.has_shards => nodes.partition_relay(host.preferred, world),
            1 => nodes.cut_relay(node, world),
            2 => nodes.stall_relay(node, world),
            3 => host.preferred = node,
            _ => host.fail_over(node, &nodes, world),
        }
        for _ in 0..world.rng.within(1..80) {
            host.write(world);
            turn(&mut host, &mut nodes, world)?;
        }
    }
    (0..SETTLE_TURNS).try_for_each(|_| turn(&mut host, &mut nodes, world))?;
    ensure(Liveness, host.is_idle(), || "a write does not complete".to_owned())
}

fn turn(host: &mut Host, nodes: &mut Nodes, world: &mut World) -> Result<(), Violation> {
    world.now += TURN;
    host.turn(world)?;
    nodes.turn(world)
}
