//! Answers other nodes' requests, and this node's queries to itself.

mod reports;
mod reserved;
mod restricted;
mod snapshots;
mod state;

use crate::context::NodeContext;
use bytes::Bytes;
use holdfast_cluster::{
    peer::{PeerHandler, PeerQuery, PeerResponse, RelayOrigin},
    security::enrol,
};
use holdfast_io::net::Stream;
use holdfast_link::gate::admission::{AdmissionReply, Applicant};
use holdfast_meta::{BoxFuture, FeatureLevel, OutdatedPeer};
use holdfast_serving::{acceptor::Acceptor, relay};
use holdfast_trust::Fingerprint;
use holdfast_types::{NodeId, StripeId};
use std::net::SocketAddr;

pub(crate) struct NodePeerHandler {
    pub(crate) context: NodeContext,
    /// Serves restricted nodes.
    pub(crate) acceptor: Acceptor,
}

impl PeerHandler for NodePeerHandler {
    fn hides_replicas(&self) -> bool {
        self.context.cluster.hides_replicas()
    }

    fn check_peer(&self, node: NodeId, supported: FeatureLevel) -> Result<(), OutdatedPeer> {
        self.context.cluster.meta.check_peer(node, supported)
    }

    fn meta(&self, supported: FeatureLevel, request: Bytes) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(self.context.cluster.meta.handle(supported, request))
    }

    fn ask(&self, question: PeerQuery) -> BoxFuture<'_, PeerResponse> {
        Box::pin(reports::handle_query(&self.context, question))
    }

    fn apply(
        &self,
        key: Fingerprint,
        applicant: Option<Box<Applicant>>,
        from: SocketAddr,
    ) -> BoxFuture<'_, AdmissionReply> {
        Box::pin(enrol::answer(&self.context.security, key, applicant, from))
    }

    fn serve_restricted(
        &self,
        stream: Stream,
        sender: (Fingerprint, SocketAddr),
        request: Vec<u8>,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(error) = restricted::serve(self, stream, sender, request).await {
                tracing::debug!(peer = %sender.1, %error, "a restricted node's connection ended");
            }
        })
    }

    fn admit_relay(
        &self,
        stream: Stream,
        from: RelayOrigin,
        stripe: StripeId,
    ) -> BoxFuture<'_, ()> {
        Box::pin(relay::admit(&self.context.serving, stream, from, stripe))
    }
}
