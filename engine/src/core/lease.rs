//! Leases: reads are answered only while no other engine can have committed
//! anything. As long as a commit quorum of members that have promised this epoch owe
//! us a lease, none of them lets a later engine serve; and every later
//! engine has to ask one of them.

use super::{Command, MemberId, Members, Output, Quorums, member::Member};
use holdfast_types::Epoch;
use holdfast_types::mutant::{Mutant, active};

impl Members {
    pub(super) fn lease(&mut self, id: MemberId, until_ms: u64) {
        if let Some(member) = self.get_mut(id) {
            member.lease_until_ms = until_ms;
        }
    }

    /// The engine is done: whoever comes next need not wait for it.
    pub(super) fn release(&self, epoch: Epoch, out: &mut Output) {
        for member in self.iter().filter(|m| m.has_promised && m.is_reachable()) {
            out.push(Command::Release { member: member.id, epoch });
        }
    }

    /// Whether reads may be answered at `now_ms`. A lease until then is over. That of a suspect
    /// replica does not count: it may have lost a promise.
    pub(super) fn is_leased(&self, quorums: Quorums, now_ms: u64) -> bool {
        let owed = |m: &Member| m.has_promised && !m.suspect && now_ms < m.lease_until_ms;
        let owing = self.which(owed);
        quorums.commits(owing) || !owing.is_empty() && active(Mutant::LeaseFromOne)
    }
}
