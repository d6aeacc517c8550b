//! Records the replies that clients receive, and checks that each error has a cause.

use super::{
    super::{
        World,
        nbd_client::ClientReply,
        packet::{ByteRange, ClientOp},
        params::MS,
    },
    ConnectionState, InFlightRequest,
};
use crate::{
    history::{BlockOp, Location},
    invariants::{
        Invariant::I9NoSilentCorruption, Violation, ensure, i6_reads_are_linearizable,
        i21_pages_never_tear, liveness,
    },
    model::WriteId,
};
use holdfast_frontend::nbd::proto::Errno;

/// The time within which nodes notice returned free space. A full disk checks every five seconds,
/// and must then notify its engines.
const FREE_SPACE_NOTICED_NS: u64 = 7000 * MS;

impl World {
    pub(super) fn client_answered(
        &mut self,
        index: usize,
        tag: u64,
        result: Result<ClientReply, u32>,
    ) -> Result<(), Violation> {
        let Some(pending) = self.clients[index].pending.remove(&tag) else { return Ok(()) };
        let ended = self.next_moment();
        let client = &mut self.clients[index];
        let (volume, unit) = (client.volume, client.unit);
        if pending.sent_in_quiescence && result.is_ok() {
            client.has_read |= matches!(pending.ask, ClientOp::Read(_));
            client.has_changed |= matches!(pending.ask, ClientOp::Write(..));
        }
        if let Some((_, late)) = client.decides.take_if(|(by, _)| *by == tag)
            && result.is_ok()
            && let Some(id) = pending.write()
        {
            client.lost.retain(|(_, ids)| !ids.iter().any(|id| late.contains(id)));
            let history = &mut self.volumes[volume].clients;
            let decided = history.decide_before(ended, id, |id| late.contains(&id));
            self.counters.late_writes_decided += decided;
        }
        let step = BlockOp { client: index as u64, begun: pending.begun, ended: Some(ended) };
        match (pending.ask, result) {
            (ClientOp::Read(span), Ok(ClientReply::Data(data))) => {
                self.counters.operations += 1;
                let mut found = Vec::new();
                for (location, bytes) in span.locations(unit).zip(data.chunks(unit as usize)) {
                    let id = read_as(location, bytes)?;
                    self.volumes[volume].clients.read(location, id, step);
                    found.push((span.offset + found.len() as u64 * unit, id));
                }
                i21_pages_never_tear::check_read(&found, &self.written)?;
            }
            (ClientOp::Status(span), Ok(ClientReply::Runs(runs))) => {
                self.counters.operations += 1;
                let mut offset = span.offset;
                for (len, hole) in runs {
                    let run = ByteRange { offset, len };
                    offset += len;
                    // A reported hole counts as a read of zeroes.
                    for location in run.locations(unit).filter(|_| hole) {
                        self.volumes[volume].clients.read(location, WriteId::ZEROES, step);
                    }
                }
            }
            (ask, Ok(_)) => {
                self.counters.operations += 1;
                let acked = u64::from(matches!(ask, ClientOp::Write(..)));
                self.counters.writes_acked += acked;
                self.volumes[volume].acked += acked;
                if let Some((id, span, _)) = ask.change() {
                    for location in span.locations(unit) {
                        self.volumes[volume].clients.write_ended(location, id, ended);
                    }
                }
            }
            (ask, Err(error)) => {
                self.counters.errors += 1;
                self.trace.note(&[72, index as u64, tag], || {
                    format!("client {index}: {ask:?} fails with error {error}")
                });
                if !self.may_fail(volume, &pending, error) {
                    let what = format!("client {index}: {ask:?} fails with error {error}");
                    return Err(liveness::refused(&what, pending.sent_in_quiescence));
                }
            }
        }
        Ok(())
    }

    /// Returns whether an injected fault explains this error.
    fn may_fail(&self, volume: usize, pending: &InFlightRequest, error: u32) -> bool {
        let nodes = || self.volumes[volume].replicas.keys().map(|(node, _)| &self.machines[*node]);
        // Damage on one node loses the data if no other replica has it.
        let hurt = nodes().any(|machine| machine.has_damage());
        if error == Errno::NoSpc as u32 {
            // ENOSPC is allowed until the nodes have noticed that the space was returned.
            let is_noticed = |returned_ns| pending.since_ns >= returned_ns + FREE_SPACE_NOTICED_NS;
            let may_be =
                !pending.sent_in_quiescence || !self.space_returned_ns.is_some_and(is_noticed);
            return may_be && nodes().any(|machine| machine.lacked_space());
        }
        error == Errno::Io as u32 && (hurt || self.has_every_voter_failed(volume, pending.since_ns))
    }

    /// Returns whether the disk of each voter has failed a read since `since_ns`. One broken disk does
    /// that to a set that has shrunk to one voter.
    fn has_every_voter_failed(&self, volume: usize, since_ns: u64) -> bool {
        let has_failed = |voter: &holdfast_meta::ReplicaMember| {
            self.site_of(voter.node, voter.disk).is_some_and(|(node, at)| {
                self.machines[node].drives[at].disk.has_failed_read(since_ns)
            })
        };
        let stripe = self.metadata.catalogue().stripe(self.volumes[volume].id);
        stripe.is_some_and(|it| it.set.members.iter().all(has_failed))
    }

    /// Returns whether every client has read, and every writer has written, since the faults ended.
    pub(in super::super) fn clients_are_served(&self) -> bool {
        let mut asking = self.clients.iter().filter(|client| !self.is_unrecoverable(client.volume));
        asking.all(|client| {
            matches!(client.way, ConnectionState::Open(_))
                && client.has_read
                && (client.has_changed || !client.writes)
        })
    }

    /// Checks that the client history of every volume is linearizable.
    pub(in super::super) fn check_clients(&self) -> Result<(), Violation> {
        for volume in &self.volumes {
            i6_reads_are_linearizable::check_history(volume.id, &volume.clients)?;
        }
        Ok(())
    }
}

/// The write that stored `bytes`.
fn read_as(location: Location, bytes: &[u8]) -> Result<WriteId, Violation> {
    let block = location.block;
    let (id, named) = match bytes.iter().all(|byte| *byte == 0) {
        true => (WriteId::ZEROES, block),
        false => WriteId::named_in(bytes),
    };
    let matches = match location.sector {
        Some(sector) => id.matches_sector(block, usize::from(sector), bytes),
        None => id.matches(block, bytes),
    };
    ensure(I9NoSilentCorruption, named == block && matches, || {
        format!("{location} reads as write {} of block {named}, or garbage", id.0)
    })?;
    Ok(id)
}
