//! Injection and removal of network faults between nodes.

use super::{SimEvent, World, params::MS};
use crate::{
    net::{Delay, EndId},
    rng::SimRng,
};
use std::ops::Range;

/// How long a direction is cut, or slow.
const CUT_OFF_NS: Range<u64> = 200 * MS..7000 * MS;
/// How long a connection is held back.
const HOLD_NS: Range<u64> = 100 * MS..5000 * MS;
/// The delay of messages on a slow link.
pub(super) const SLOW_NS: Range<u64> = 100 * MS..450 * MS;
/// Both ends learn within this time that a connection broke.
const RESET_DETECT_NS: u64 = 10 * MS;

/// The directions that are cut or slow until an outage ends.
#[derive(Clone, Debug)]
pub(super) struct Outage {
    directions: Vec<(usize, usize)>,
    seed: u64,
}

impl World {
    /// Cuts directions for a while.
    pub(super) fn cut_off(
        &mut self,
        directions: Vec<(usize, usize)>,
        for_ns: u64,
        rng: &mut SimRng,
    ) {
        for (from, to) in directions.iter().copied().filter(|(from, to)| from != to) {
            self.network_conditions().set_cut(from, to, true);
        }
        self.outage_counter += 1;
        let outage_id = self.outage_counter;
        self.trace.note(&[81, outage_id, for_ns], || {
            format!("{directions:?} cut off for {} ms, outage {outage_id}", for_ns / MS)
        });
        self.outages.insert(outage_id, Outage { directions, seed: rng.bits() });
        self.sched.after(for_ns, SimEvent::EndOutage(outage_id));
    }

    /// Restores the directions of an outage, and resets about half of the affected connections.
    pub(super) fn end_outage(&mut self, outage_id: u64) {
        let Some(Outage { directions, seed }) = self.outages.remove(&outage_id) else { return };
        let rng = &mut SimRng::new(seed);
        let now_ns = self.now_ns();
        for (from, to) in directions {
            let still = self.outages.values().any(|other| other.directions.contains(&(from, to)));
            if still {
                continue;
            }
            self.network_conditions().set_cut(from, to, false);
            self.network_conditions().set_delay(from, to, Delay::QUICK);
            for conn in self.net.conns() {
                let between = self.net.nodes_of(conn);
                let under = between == Some((from, to)) || between == Some((to, from));
                if under && rng.percent(50) {
                    self.net.reset(now_ns, conn, RESET_DETECT_NS);
                }
            }
        }
        self.trace.note(&[82, outage_id], || format!("outage {outage_id} ends"));
    }

    /// Ends all partitions.
    pub(super) fn end_all_outages(&mut self) {
        let outage_ids: Vec<u64> = self.outages.keys().copied().collect();
        for outage_id in outage_ids {
            self.end_outage(outage_id);
        }
        self.network_conditions().clear();
    }

    /// Cuts a node off from the other nodes, both ways; clients still reach it.
    pub(super) fn isolate(&mut self, node: usize, for_ns: u64, rng: &mut SimRng) {
        let others = (0..self.machines.len()).filter(|other| *other != node);
        let directions = others.flat_map(|other| [(node, other), (other, node)]).collect();
        self.counters.partitions += 1;
        self.cut_off(directions, for_ns, rng);
    }

    /// Isolates a node for a random time.
    pub(super) fn partition(&mut self, node: usize, rng: &mut SimRng) {
        let for_ns = rng.within(CUT_OFF_NS);
        self.isolate(node, for_ns, rng);
    }

    /// Cuts the direction from `node` to a random peer.
    pub(super) fn cut_one_way(&mut self, node: usize, rng: &mut SimRng) {
        let peer = self.any_node(rng);
        let for_ns = rng.within(CUT_OFF_NS);
        self.counters.one_way += 1;
        self.cut_off(vec![(node, peer)], for_ns, rng);
    }

    /// Slows the direction from `node` to a random peer.
    pub(super) fn slow_one(&mut self, node: usize, rng: &mut SimRng) {
        let peer = self.any_node(rng);
        let for_ns = rng.within(CUT_OFF_NS);
        self.slow_down(node, peer, for_ns, rng);
    }

    pub(super) fn slow_down(&mut self, from: usize, to: usize, for_ns: u64, rng: &mut SimRng) {
        if from == to {
            return;
        }
        self.counters.slow_links += 1;
        let delay = Delay { usual_ns: SLOW_NS, late_ns: SLOW_NS, late_percent: 0 };
        self.network_conditions().set_delay(from, to, delay);
        self.outage_counter += 1;
        let outage_id = self.outage_counter;
        self.trace.note(&[86, outage_id, for_ns], || {
            format!("{from} to {to} slow for {} ms, outage {outage_id}", for_ns / MS)
        });
        self.outages.insert(outage_id, Outage { directions: vec![(from, to)], seed: rng.bits() });
        self.sched.after(for_ns, SimEvent::EndOutage(outage_id));
    }

    /// Stalls one direction of a random connection for a while.
    pub(super) fn hold_one(&mut self, rng: &mut SimRng) {
        let conns = self.net.conns();
        if conns.is_empty() {
            return;
        }
        let conn = conns[rng.within(0..conns.len() as u64) as usize];
        let end = EndId { conn, dialled: rng.percent(50) };
        let until_ns = self.now_ns() + rng.within(HOLD_NS);
        self.counters.holds += 1;
        self.trace.note(&[83, conn.0], || format!("connection {} is held", conn.0));
        self.net.hold(end, until_ns);
    }

    /// Resets a random connection.
    pub(super) fn reset_one(&mut self, rng: &mut SimRng) {
        let conns = self.net.conns();
        if conns.is_empty() {
            return;
        }
        let conn = conns[rng.within(0..conns.len() as u64) as usize];
        let now_ns = self.now_ns();
        self.counters.resets += 1;
        self.trace.note(&[84, conn.0], || format!("connection {} is lost", conn.0));
        self.net.reset(now_ns, conn, RESET_DETECT_NS);
    }
}
