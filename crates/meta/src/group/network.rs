//! Requests to other nodes over the [`Transport`].

use super::address_overrides::AddressOverrides;
use super::elections::LateVotes;
use super::message::{self, Discovery, Envelope, GroupRequest, GroupResponse, RefusalReason};
use super::peer_history::PeerHistory;
use super::silence::{LeaderContact, RecentResponders};
use super::{Incarnation, MetaConfig, Transport};
use holdfast_types::{ClusterId, NodeId};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinSet};

/// Why an isolated node neither sends nor accepts Raft's messages.
pub(super) const ISOLATED: &str = "a majority of the voters cannot reach the node";

/// The shared state for sending requests to other nodes.
pub(crate) struct NetworkContext {
    pub(crate) config: MetaConfig,
    pub(crate) transport: Arc<dyn Transport>,
    /// The stored cluster id.
    pub(crate) cluster: watch::Sender<Option<ClusterId>>,
    /// The stored incarnation.
    pub(crate) incarnation: watch::Sender<Incarnation>,
    /// A newer incarnation that this node has learned of.
    pub(crate) later: watch::Sender<Option<Incarnation>>,
    /// Whether a member said that this node was removed.
    pub(crate) removed: watch::Sender<bool>,
    /// A random id that distinguishes this process from one with a copy of its data.
    pub(crate) process: u128,
    /// The address of the duplicate instance to which this process has yielded.
    pub(crate) first: watch::Sender<Option<String>>,
    pub(crate) address_overrides: AddressOverrides,
    /// The log positions and votes that members have reported.
    pub(crate) peer_history: PeerHistory,
    /// Members that answer Raft's messages.
    pub(crate) responders: RecentResponders,
    /// The last contact with a leader. Raft alone is not enough, because a learner remembers its
    /// last leader indefinitely.
    pub(crate) leader_contact: LeaderContact,
    pub(crate) late_votes: LateVotes,
    /// See [`MetaGroup::set_isolated`](super::MetaGroup::set_isolated).
    isolated: AtomicBool,
}

/// A failed call: its description, and the peer's reason if it refused.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CallError(pub(crate) String, pub(crate) Option<RefusalReason>);

impl CallError {
    /// Whether the peer could not decode the request, which indicates an earlier release.
    pub(crate) fn is_not_understood(&self) -> bool {
        matches!(self.1, Some(RefusalReason::Malformed(_)))
    }
}

impl NetworkContext {
    pub(crate) fn new(
        config: MetaConfig,
        transport: Arc<dyn Transport>,
        cluster: Option<ClusterId>,
        incarnation: Incarnation,
    ) -> Self {
        Self {
            config,
            transport,
            cluster: watch::Sender::new(cluster),
            incarnation: watch::Sender::new(incarnation),
            later: watch::Sender::new(None),
            removed: watch::Sender::new(false),
            process: uuid::Uuid::new_v4().as_u128(),
            first: watch::Sender::new(None),
            address_overrides: AddressOverrides::default(),
            peer_history: PeerHistory::default(),
            responders: RecentResponders::default(),
            leader_contact: LeaderContact::default(),
            late_votes: LateVotes::default(),
            isolated: AtomicBool::new(false),
        }
    }

    pub(super) fn is_isolated(&self) -> bool {
        self.isolated.load(Ordering::Relaxed)
    }

    pub(super) fn set_isolated(&self, is_isolated: bool) {
        match (self.isolated.swap(is_isolated, Ordering::Relaxed), is_isolated) {
            (false, true) => tracing::warn!(
                "a majority of the voters cannot reach this node, so it neither leads nor votes; \
                 check its firewall and its MTU"
            ),
            (true, false) => tracing::info!("this node takes part in the metadata group again"),
            _ => {}
        }
    }

    /// Sends a request to node `to`, at its listed `address` or its override. Without `to`, any
    /// node at `address` may answer.
    pub(crate) async fn ask(
        &self,
        to: Option<NodeId>,
        address: &str,
        request: GroupRequest,
        within: Duration,
    ) -> Result<GroupResponse, CallError> {
        let cluster = *self.cluster.borrow();
        let needs = request.minimum_level();
        let envelope = Envelope { from: self.config.node, cluster, request };
        let address = match to {
            Some(node) => self.address_overrides.of(node, address),
            None => address.to_owned(),
        };
        let request = self.incarnation.borrow().prepend_to(message::encode(&envelope));
        let call = self.transport.call(to, &address, needs, request);
        let silence =
            || std::io::Error::other(format!("no answer within {} ms", within.as_millis()));
        let answered = tokio::time::timeout(within, call).await.unwrap_or_else(|_| Err(silence()));
        let bytes = answered.map_err(|cause| {
            if let Some(node) = to {
                self.address_overrides.lost(node, &address);
            }
            CallError(format!("{address}: {cause}"), None)
        })?;
        let heard = Incarnation::strip_from(&bytes);
        match heard.and_then(|(incarnation, answer)| Ok((incarnation, message::decode(answer)?))) {
            Ok((incarnation, GroupResponse::Discovered(found))) => {
                if cluster.is_some() && found.cluster == cluster {
                    self.observe_group(incarnation);
                }
                Ok(GroupResponse::Discovered(Discovery { incarnation, ..found }))
            }
            Ok((incarnation, GroupResponse::Refused(refused))) => {
                if refused == RefusalReason::Superseded {
                    self.observe_group(incarnation);
                }
                if refused == RefusalReason::Removed && !self.removed.send_replace(true) {
                    tracing::error!(
                        node = %self.config.node,
                        "this node was removed from the cluster; to rejoin, it needs a new data directory; keep the old one"
                    );
                }
                Err(CallError(format!("{address}: {refused}"), Some(refused)))
            }
            Ok((_, answer)) => Ok(answer),
            Err(refused) => Err(CallError(format!("{address}: {refused}"), None)),
        }
    }

    /// Like [`Self::ask`], for all `peers` at once. Dropping the result cancels the requests.
    pub(crate) fn ask_each<Id: Into<Option<NodeId>> + Copy + Send + 'static>(
        self: &Arc<Self>,
        peers: impl IntoIterator<Item = (Id, String)>,
        request: impl Fn() -> GroupRequest,
        within: Duration,
    ) -> JoinSet<(Id, String, Result<GroupResponse, CallError>)> {
        let ask = |(id, at): (Id, String)| {
            let (shared, request) = (self.clone(), request());
            async move { (id, at.clone(), shared.ask(id.into(), &at, request, within).await) }
        };
        peers.into_iter().map(ask).collect()
    }

    /// Records the incarnation of a peer in this cluster, if it is newer than any known one.
    pub(crate) fn observe_group(&self, incarnation: Incarnation) {
        let is_news = |later: &mut Option<Incarnation>| {
            let known = later.unwrap_or(*self.incarnation.borrow());
            let is_news = incarnation > known;
            *later = if is_news { Some(incarnation) } else { *later };
            is_news
        };
        if self.later.send_if_modified(is_news) {
            tracing::warn!(
                node = %self.config.node,
                %incarnation,
                "the metadata group was recovered on another node; this node is leaving the old \
                 group to join the new one"
            );
        }
    }

    /// Records that this node's store now belongs to `incarnation`.
    pub(crate) fn switch_group(&self, incarnation: Incarnation) {
        self.incarnation.send_replace(incarnation);
        self.later.send_replace(None);
    }
}
