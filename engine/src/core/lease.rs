//! Read leases. The engine serves reads only while no other engine can have committed a write.
//!
//! That holds while it has unexpired leases from a commit quorum of members that promised its
//! epoch. Any later engine must fence at least one of them, learns of the lease from it, and waits
//! for the lease to expire before serving.

use super::{CommandBuffer, EngineCommand, MemberId, Members, Quorums, member::MemberProgress};
use holdfast_types::Epoch;
use holdfast_types::mutant::{Mutant, active};

impl Members {
    pub(super) fn lease(&mut self, id: MemberId, until_ms: u64) {
        if let Some(member) = self.get_mut(id) {
            member.lease_until_ms = until_ms;
        }
    }

    /// Releases the leases, so that the next engine need not wait for them to expire.
    pub(super) fn release(&self, epoch: Epoch, out: &mut CommandBuffer) {
        for member in self.iter().filter(|m| m.has_promised && m.is_reachable()) {
            out.push(EngineCommand::Release { member: member.id, epoch });
        }
    }

    /// Returns whether reads may be served at `now_ms`. A lease that ends exactly then has expired.
    /// A suspect replica's lease does not count, because the replica may have lost a promise.
    pub(super) fn is_leased(&self, quorums: Quorums, now_ms: u64) -> bool {
        let valid = |m: &MemberProgress| m.has_promised && !m.suspect && now_ms < m.lease_until_ms;
        let granters = self.which(valid);
        quorums.commits(granters) || !granters.is_empty() && active(Mutant::LeaseFromOne)
    }
}
