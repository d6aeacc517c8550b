//! Tests the longest pause that one sick part causes for a client at depth 1, with default timers.

use super::{
    DiskCapacity, World,
    calm::{LEASE_MS, SHRINK_AFTER_MS},
    lifecycle::ProcessEnd,
    params::{ClusterParams, MS, SECOND},
};
use crate::{disk::Faults, plan::Trim, rng::SimRng, trace::Trace};

const PAUSE_MAX_MS: u64 = 500;
const RESUME_MAX_MS: u64 = 3000;
/// A fault lasts until a silent replica has lost its stream and left the set.
const FAULT_NS: u64 = 10 * SECOND;
/// A rest in which the replicas apply their logs, so that reads reach the disks.
const REST_NS: u64 = 10 * SECOND;

#[derive(Clone, Copy, Debug)]
struct Case {
    seed: u64,
    /// The replicas are on the first nodes.
    replicas: usize,
    /// The engine's node.
    home: usize,
    sick: usize,
    writes: bool,
}

/// Makes each replica sick, for an engine with and without a local replica, and for a client that
/// writes and one that only reads.
fn cases(replicas: usize) -> Vec<Case> {
    let mut cases = Vec::new();
    for writes in [true, false] {
        for home in [0, replicas] {
            for sick in 0..replicas {
                cases.push(Case { seed: cases.len() as u64, replicas, home, sick, writes });
            }
        }
    }
    cases
}

fn followers(replicas: usize) -> impl Iterator<Item = Case> {
    cases(replicas).into_iter().filter(|case| case.sick != case.home)
}

impl Case {
    /// Returns a healthy cluster whose client is running.
    fn start(self) -> World {
        println!("{self:?}");
        let trim = Trim::default();
        let params = ClusterParams {
            nodes: (self.home + 1).max(3),
            replicas: self.replicas,
            min_replicas: self.replicas as u8 - 1,
            volumes: 1,
            blocks: 256,
            disks: 1,
            shards: 1,
            lease_ms: LEASE_MS,
            shrink_after_ms: SHRINK_AFTER_MS,
            replace_after_ms: None,
            clients: 1,
            depth: 1,
            think_ns: 20 * MS,
            qos: Default::default(),
            relays: false,
            identified: false,
            fault_phase_ns: 0,
            slow_metadata_percent: 0,
            tight_slots: None,
            coded: false,
            snapshots: None,
            ..ClusterParams::of(self.seed, DiskCapacity::Drawn, &trim)
        };
        let mut world = World::with_params(self.seed, params, &trim, Trace::default()).unwrap();
        // The empty fault phase ends by attaching the volume there.
        world.volumes[0].home = self.home;
        world.run().unwrap();
        world.run_for(REST_NS);
        world.make_clients_patient(self.writes);
        world.resume_clients();
        world.run_for(SimRng::of(self.seed, "onset").within(100 * MS..SECOND));
        world
    }

    /// Injects a fault, and checks and returns the longest pause in milliseconds.
    fn check(self, inject: impl FnOnce(&mut World, &mut SimRng)) -> u64 {
        let mut world = self.start();
        inject(&mut world, &mut SimRng::of(self.seed, "sick part"));
        let pause_ms = world.run_for(FAULT_NS);
        assert!(pause_ms <= PAUSE_MAX_MS, "{self:?}: the client waited for {pause_ms} ms");
        world.check_clients().unwrap();
        pause_ms
    }

    fn check_disk(self, slowness: u32) -> u64 {
        let faults = Faults { slowness, ..Faults::NONE };
        self.check(|world, _| world.machines[self.sick].drives[0].disk.set_faults(faults))
    }
}

impl World {
    /// Runs for `for_ns`, and returns the most milliseconds in which no request succeeded.
    fn run_for(&mut self, for_ns: u64) -> u64 {
        let (mut done, mut done_ns, mut pause_ns) = (self.counters.operations, self.now_ns(), 0);
        let end_ns = done_ns + for_ns;
        let observe = |world: &mut Self| {
            pause_ns = (world.now_ns() - done_ns).max(pause_ns);
            if world.counters.operations > done {
                (done, done_ns) = (world.counters.operations, world.now_ns());
            }
            false
        };
        self.run_until(end_ns, observe).unwrap();
        pause_ns / MS
    }

    fn announce_stop(&mut self, node: usize) {
        let id = self.machines[node].id;
        self.stopping = Some(id);
        for peer in (0..self.machines.len()).filter(|peer| *peer != node) {
            let process = self.machines[peer].process.as_ref().unwrap();
            process.core.cores.iter().for_each(|core| core.node_is_stopping(id));
            self.turn_soon(peer);
        }
    }
}

#[test]
fn a_hung_disk_costs_half_a_second() {
    let longest_ms = cases(3).into_iter().map(|case| case.check_disk(u32::MAX)).max();
    assert!(longest_ms > Some(150), "no read has reached a hung disk");
}

#[test]
fn a_disk_that_is_a_hundred_times_slower_costs_half_a_second() {
    for case in cases(3) {
        case.check_disk(100);
    }
}

#[test]
fn a_link_that_hangs_or_works_one_way_costs_half_a_second() {
    for case in followers(3) {
        let (out, back) = ((case.home, case.sick), (case.sick, case.home));
        for directions in [vec![out], vec![back], vec![out, back]] {
            case.check(|world, rng| world.cut_off(directions, FAULT_NS, rng));
        }
    }
}

#[test]
fn a_hung_follower_costs_half_a_second() {
    for case in followers(3) {
        case.check(|world, _| world.pause(case.sick, FAULT_NS));
    }
}

#[test]
fn an_announced_stop_costs_half_a_second() {
    for case in followers(3).chain(followers(2)) {
        case.check(|world, rng| {
            world.announce_stop(case.sick);
            world.end(case.sick, ProcessEnd::Kill, rng);
        });
    }
}

#[test]
fn service_resumes_within_three_seconds_after_a_quorum_returns() {
    for (case, outage_s) in cases(3).into_iter().zip([3, 8, 90].into_iter().cycle()) {
        for is_partition in [true, false] {
            let (mut world, outage_ns) = (case.start(), outage_s * SECOND);
            match is_partition {
                true => world.isolate(case.home, outage_ns, &mut SimRng::of(case.seed, "outage")),
                false => (1..3).for_each(|node| world.pause(node, outage_ns)),
            }
            assert!(world.run_for(outage_ns) > 1000, "{case:?}: the quorum was not lost");
            let pause_ms = world.run_for(5 * SECOND);
            assert!(pause_ms <= RESUME_MAX_MS, "{case:?}: {pause_ms} ms after {outage_s} s");
            world.check_clients().unwrap();
        }
    }
}
