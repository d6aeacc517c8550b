//! A controller's right to write, which fences the host's other controllers (ADR 0076).
//!
//! The claim alone is not enough, because a late command on an abandoned controller triggers one
//! too. The host must also react to something that the controller sent after the claim succeeded.

use super::{admin::Admin, command::Fields as _, handshake::Host, shared::SharedController};
use holdfast_block::ClientIdentity;
use holdfast_types::mutant::{self, Mutant};
use sha2::{Digest as _, Sha256};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    None,
    /// The device is fencing the previous holder.
    Requested,
    /// The previous holder is fenced, but the host may have abandoned this controller. The value
    /// is the number of the confirmation that the claim waits for.
    Granted(u64),
    /// Writes may be submitted.
    Confirmed,
}

impl Claim {
    pub(super) fn is_granted(self) -> bool {
        !matches!(self, Self::None | Self::Requested)
    }

    pub(super) fn review(&mut self, shared: &SharedController) {
        if let Self::Granted(number) = *self
            && (shared.is_confirmed(number) || mutant::active(Mutant::ClaimUnconfirmed))
        {
            *self = Self::Confirmed;
        }
    }
}

/// Obtains the confirmations of all queues through the admin queue.
#[derive(Default)]
pub(super) struct Confirmer {
    /// The last request that the current stage covers.
    number: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Idle,
    /// Nothing has been sent since the request.
    Requested,
    /// A notice has been sent since the request, so the next event request confirms it.
    AwaitEventRequest,
    /// A Keep Alive has been answered since the request, so the next one confirms it.
    AwaitKeepAlive,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ClaimEvent {
    NoticeSent,
    EventRequest,
    /// A Keep Alive arrived from a host that has not enabled ANA notices.
    KeepAlive,
}

impl Confirmer {
    /// Prompts the host if there is a new request. A host that uses neither ANA notices nor keep-alive is not asked.
    pub(super) fn prompt(&mut self, shared: &SharedController, admin: &mut Admin) {
        let number = shared.requested();
        if number == self.number {
            return;
        }
        *self = Self { number, stage: Stage::Requested };
        admin.raise_ana_notice();
        if !admin.sends_ana_notices() && admin.keep_alive_ms == 0 {
            shared.confirm(number);
        }
    }

    pub(super) fn apply(&mut self, event: ClaimEvent, shared: &SharedController) {
        self.stage = match (self.stage, event) {
            (Stage::Requested | Stage::AwaitKeepAlive, ClaimEvent::NoticeSent) => {
                Stage::AwaitEventRequest
            }
            (Stage::Requested, ClaimEvent::KeepAlive) => Stage::AwaitKeepAlive,
            (Stage::AwaitEventRequest, ClaimEvent::EventRequest)
            | (Stage::AwaitKeepAlive, ClaimEvent::KeepAlive) => {
                shared.confirm(self.number);
                Stage::Idle
            }
            (stage, _) => stage,
        };
    }
}

/// Returns the identity that all controllers of `host` share. Nodes of different releases must
/// agree on it, so the derivation never changes.
pub(super) fn identity(host: &Host) -> ClientIdentity {
    let digest = Sha256::new().chain_update(host.id).chain_update(&host.nqn).finalize();
    ClientIdentity { client: digest[..].u64_at(0), generation: ClientIdentity::TAKEOVER }
}
