//! Clients that identify their connections, and abandon them while writes are still in the network.

use super::super::{World, params::MS};
use crate::net::{ConnId as NetConn, EndId};
use std::ops::Range;

/// The tag of the request that identifies a client. Its other requests count from one.
pub(super) const TAG: u64 = 0;
/// The percentage of writes that are delayed and abandoned during the fault phase.
const ABANDONED_PERCENT: u32 = 3;
/// The delay of such a write, which is usually longer than its client takes to reconnect.
const DELAY_NS: Range<u64> = 100 * MS..1500 * MS;

impl World {
    /// Sends the client's identity. Connection ids only increase, so they serve as generations.
    pub(super) fn client_identifies(&mut self, index: usize, conn: NetConn) {
        let Some(nbd) = &mut self.clients[index].nbd else { return };
        let request = nbd.identify(TAG, index as u64, conn.0);
        self.send_bytes(index, conn, request);
    }

    /// Sometimes delays the write that the client is about to send, either on the way to its node
    /// or between that node and the engine, and makes the client give up on the connection.
    pub(super) fn maybe_abandon(&mut self, index: usize, conn: NetConn) {
        let now_ns = self.now_ns();
        let client = &mut self.clients[index];
        if !self.params.identified || !self.in_fault_phase || !client.rng.percent(ABANDONED_PERCENT)
        {
            return;
        }
        let process = self.machines[client.node].process.as_ref();
        let relayed = process.and_then(|it| it.relay_conn(self.volumes[client.volume].id));
        let conn = relayed.filter(|_| client.rng.percent(50)).unwrap_or(conn);
        self.net.hold(EndId { conn, dialled: true }, now_ns + client.rng.within(DELAY_NS));
        client.abandons = true;
        self.counters.writes_abandoned += 1;
    }
}
