//! Which part of the node answers what.

use super::{Answer, Answers, Ask};
use crate::{admission::Connections, member::Member, relay, report, security::enrol};
use holdfast_io::net::Stream;
use holdfast_link::gate::opening::{Applicant, Reply};
use holdfast_meta::BoxFuture;
use holdfast_trust::Fingerprint;
use holdfast_types::VolumeId;
use std::net::SocketAddr;

/// What other nodes ask.
pub(crate) struct FromPeers {
    pub(crate) member: Member,
    /// Those of relays are among them.
    pub(crate) connections: Connections,
}

impl Answers for FromPeers {
    fn meta(&self, request: Vec<u8>) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(self.member.meta.handle(request))
    }

    fn ask(&self, question: Ask) -> BoxFuture<'_, Answer> {
        Box::pin(report::answer(&self.member, question))
    }

    fn apply(
        &self,
        key: Fingerprint,
        applicant: Option<Box<Applicant>>,
        from: SocketAddr,
    ) -> BoxFuture<'_, Reply> {
        Box::pin(enrol::answer(&self.member, key, applicant, from))
    }

    fn admit_relay(
        &self,
        stream: Stream,
        from: relay::Passer,
        volume: VolumeId,
    ) -> BoxFuture<'_, ()> {
        Box::pin(relay::admit(&self.member, &self.connections, stream, from, volume))
    }
}
