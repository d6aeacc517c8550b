//! A simulated network: connections between nodes whose messages arrive in
//! order, late, or not at all.
//!
//! Each direction of a connection delivers messages in order, each with its own delay. During a
//! partition, which may be one-way, messages wait as if TCP were retransmitting them. The caller
//! decides with [`Network::reset`] whether the connection survives. A single direction of one
//! connection can also be stalled, so that newer connections overtake it. A closed end discards
//! what still arrives, and its peer sees the close after all earlier messages, like a FIN. As in
//! any stream, messages are never skipped, duplicated or reordered.
//!
//! The network has no clock or event queue. [`Network::due`] returns the time and destination of
//! the next arrival, and [`Network::arrive`] delivers it.

mod conditions;
mod conn;

#[cfg(test)]
mod tests;

pub use conditions::{Delay, NetworkConditions};

use crate::rng::SimRng;
use conn::{Conn, Direction};
use std::collections::BTreeMap;

/// Names a connection; never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndId {
    /// The connection that this end belongs to.
    pub conn: ConnId,
    /// Whether this end initiated the connection.
    pub dialled: bool,
}

impl EndId {
    /// Returns the opposite end of the same connection.
    #[must_use]
    pub fn other(self) -> Self {
        Self { dialled: !self.dialled, ..self }
    }
}

/// What arrives at an end.
#[derive(Debug, PartialEq, Eq)]
pub enum Arrival<M> {
    /// The next message that the peer sent.
    Message(M),
    /// The other end has closed. Nothing arrives after this.
    Closed,
}

/// A simulated network of ordered connections that carry messages of type `M`.
pub struct Network<M> {
    rng: SimRng,
    conditions: NetworkConditions,
    conns: BTreeMap<ConnId, Conn<M>>,
    made: u64,
}

impl<M> Network<M> {
    /// A network between `nodes` nodes, all of which reach each other.
    #[must_use]
    pub fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: SimRng::of(seed, "net"),
            conditions: NetworkConditions::new(nodes),
            conns: BTreeMap::new(),
            made: 0,
        }
    }

    /// Returns the current delays and partitions.
    #[must_use]
    pub fn conditions(&self) -> &NetworkConditions {
        &self.conditions
    }

    /// Gives access to the conditions. A partition also affects messages in transit.
    pub fn conditions_mut(&mut self) -> &mut NetworkConditions {
        &mut self.conditions
    }

    /// Opens a connection; `hello` is the first message on it.
    pub fn dial(&mut self, now_ns: u64, from: usize, to: usize, hello: M) -> ConnId {
        self.made += 1;
        let conn = ConnId(self.made);
        self.conns.insert(conn, Conn::new(from, to));
        self.send(now_ns, EndId { conn, dialled: true }, hello);
        conn
    }

    /// Sends from `end`; dropped if it is closed already.
    pub fn send(&mut self, now_ns: u64, end: EndId, message: M) {
        self.put(now_ns, end, Arrival::Message(message));
    }

    /// Closes `end`, which receives nothing more. The peer sees the close after all earlier
    /// messages.
    pub fn close(&mut self, now_ns: u64, end: EndId) {
        self.put(now_ns, end, Arrival::Closed);
        if let Some(conn) = self.conns.get_mut(&end.conn) {
            conn.towards(end).close();
            if conn.is_over() {
                self.conns.remove(&end.conn);
            }
        }
    }

    /// Resets a connection and drops its messages in transit. Each open end notices independently
    /// within `within_ns`.
    pub fn reset(&mut self, now_ns: u64, conn: ConnId, within_ns: u64) {
        let Some(broken) = self.conns.get_mut(&conn) else { return };
        for dialled in [true, false] {
            let at_ns = now_ns + self.rng.within(0..within_ns.max(1));
            broken.towards(EndId { conn, dialled }).break_off(at_ns);
        }
    }

    /// Closes `end` silently, as when its machine or process dies. The peer notices within
    /// `within_ns`, and messages in transit may be lost.
    pub fn break_from(&mut self, now_ns: u64, end: EndId, within_ns: u64) {
        let Some(conn) = self.conns.get_mut(&end.conn) else { return };
        conn.towards(end).close();
        let at_ns = now_ns + self.rng.within(0..within_ns.max(1));
        let lost = self.rng.percent(50);
        let other = conn.towards(end.other());
        if lost {
            other.break_off(at_ns);
        } else {
            other.put(at_ns, Arrival::Closed);
        }
        if conn.is_over() {
            self.conns.remove(&end.conn);
        }
    }

    /// Holds back what is sent from `end` until `until_ns`.
    pub fn hold(&mut self, end: EndId, until_ns: u64) {
        if let Some(conn) = self.conns.get_mut(&end.conn) {
            conn.towards(end.other()).hold(until_ns);
        }
    }

    /// The open ends at `node`, in order.
    #[must_use]
    pub fn ends_at(&self, node: usize) -> Vec<EndId> {
        let mut ends = Vec::new();
        for (id, conn) in &self.conns {
            for dialled in [true, false] {
                if conn.node(dialled) == node && conn.is_open(dialled) {
                    ends.push(EndId { conn: *id, dialled });
                }
            }
        }
        ends
    }

    /// Every connection with an open end, in order.
    #[must_use]
    pub fn conns(&self) -> Vec<ConnId> {
        self.conns.keys().copied().collect()
    }

    /// Returns the node that initiated the connection, and the node that it connected to.
    #[must_use]
    pub fn nodes_of(&self, conn: ConnId) -> Option<(usize, usize)> {
        self.conns.get(&conn).map(|conn| (conn.node(true), conn.node(false)))
    }

    /// Returns the time and destination of the next arrival under the current conditions.
    #[must_use]
    pub fn due(&self) -> Option<(u64, EndId)> {
        let mut first: Option<(u64, EndId)> = None;
        for (id, conn) in &self.conns {
            for dialled in [true, false] {
                let (from, to) = (conn.node(!dialled), conn.node(dialled));
                if !self.conditions.passes(from, to) {
                    continue;
                }
                let end = EndId { conn: *id, dialled };
                if let Some(at_ns) = conn.direction(dialled).due_ns()
                    && first.is_none_or(|(first_ns, _)| at_ns < first_ns)
                {
                    first = Some((at_ns, end));
                }
            }
        }
        first
    }

    /// Removes the arrival that [`Self::due`] announced, and returns it with the receiving node.
    /// Returns `None` if the end is closed.
    pub fn arrive(&mut self, end: EndId) -> Option<(usize, Arrival<M>)> {
        let conn = self.conns.get_mut(&end.conn)?;
        let node = conn.node(end.dialled);
        let arrival = conn.towards(end).take()?;
        if matches!(arrival, Arrival::Closed) {
            conn.towards(end).close();
            if conn.is_over() {
                self.conns.remove(&end.conn);
            }
        }
        Some((node, arrival))
    }

    fn put(&mut self, now_ns: u64, from: EndId, arrival: Arrival<M>) {
        let Some(conn) = self.conns.get_mut(&from.conn) else { return };
        if !conn.is_open(from.dialled) {
            return;
        }
        let (sender, receiver) = (conn.node(from.dialled), conn.node(!from.dialled));
        let at_ns = now_ns + self.conditions.delay(sender, receiver).draw(&mut self.rng);
        let direction: &mut Direction<M> = conn.towards(from.other());
        direction.put(at_ns, arrival);
    }
}
