//! The sockets of the replica server: inbound streams and catch-up connections from other nodes,
//! and outbound catch-up connections of local replicas. Each connection's task only decodes frames
//! and passes them to the core.

use super::{StreamStatus, driver::ShardState};
use crate::shard::{ATTACHED_VOLUMES_MAX, ServerInput};
use holdfast_io::net::{DetachedStream, Stream};
use holdfast_link::{Link, greeting};
use holdfast_replica::{ConnId, PullId};
use holdfast_types::{IdMap, NodeId, ReplicaId, StripeId};
use holdfast_wire::{
    Frame, KindSet,
    catchup::CatchUpSource,
    peer::{Hello, HelloPurpose, Welcome},
};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
};
use tokio::task::{AbortHandle, spawn_local};

/// The maximum number of inbound connections: one stream and one catch-up connection for each
/// volume that a shard can hold. Each has a receive buffer.
pub const INBOUND_MAX: usize = 2 * ATTACHED_VOLUMES_MAX;

/// The open inbound connections and the outbound catch-up connections.
#[derive(Default)]
pub(super) struct ServerSockets {
    conns: RefCell<IdMap<ConnId, InboundConnection>>,
    pub(super) pulls: RefCell<IdMap<PullId, SourceConnection>>,
    last_conn: Cell<u64>,
}

/// An inbound connection from a remote engine, or from a replica that is catching up.
struct InboundConnection {
    link: Rc<Link>,
    /// The volume and the replica, if the connection is a replication stream.
    stream: Option<(StripeId, ReplicaId)>,
    from: NodeId,
}

/// An outbound connection to a catch-up source.
pub(super) struct SourceConnection {
    pub(super) link: Option<Rc<Link>>,
    pub(super) task: AbortHandle,
}

impl ServerSockets {
    /// Queues a frame, which is sent with the turn's other output.
    pub(super) fn send(&self, conn: ConnId, frame: &Frame) {
        self.with_link(conn, |link| link.push(frame));
    }

    pub(super) fn with_link(&self, conn: ConnId, what: impl FnOnce(&Rc<Link>)) {
        if let Some(conn) = self.conns.borrow().get(&conn) {
            what(&conn.link);
        }
    }

    pub(super) fn streams(&self) -> Vec<StreamStatus> {
        let conns = self.conns.borrow();
        let streams = conns.values().filter_map(|conn| {
            let (stripe, replica) = conn.stream?;
            let queued_bytes = conn.link.queued_bytes();
            Some(StreamStatus { stripe, replica, from: conn.from, queued_bytes })
        });
        streams.collect()
    }
}

impl ShardState {
    /// Serves a connection that another node opened, or refuses it.
    pub(super) async fn accept(self: &Rc<Self>, connection: DetachedStream, hello: Hello) {
        let stream = match connection.attach() {
            Ok(stream) => stream,
            Err(error) => return tracing::warn!(%error, "cannot serve another node"),
        };
        let from = hello.from;
        let refused = match hello.purpose {
            HelloPurpose::Meta | HelloPurpose::Volume { .. } | HelloPurpose::Reserved { .. } => {
                return;
            }
            HelloPurpose::Pair => return self.grant(stream, from).await,
            HelloPurpose::Stream { stripe, replica } => {
                self.open(stream, &hello, stripe, replica, KindSet::TO_REPLICA)
            }
            HelloPurpose::CatchUp { stripe, replica } => {
                self.open(stream, &hello, stripe, replica, KindSet::QUESTION)
            }
        };
        if let Err((mut stream, reason)) = refused {
            // Best effort: the peer may already have disconnected.
            let _ = greeting::welcome(&mut stream, Welcome::Refused { reason }).await;
        }
    }

    /// Registers an inbound connection with the core and spawns its task.
    fn open(
        self: &Rc<Self>,
        stream: Stream,
        &Hello { from, version, .. }: &Hello,
        stripe: StripeId,
        replica: ReplicaId,
        kinds: KindSet,
    ) -> Result<(), (Stream, String)> {
        let inbound = &self.inbound;
        if inbound.conns.borrow().len() >= INBOUND_MAX {
            return Err((stream, "this node has reached its connection limit".to_owned()));
        }
        let conn = ConnId(inbound.last_conn.replace(inbound.last_conn.get() + 1));
        let is_stream = kinds == KindSet::TO_REPLICA;
        let mut core = self.core.borrow_mut();
        let opened = match is_stream {
            true => core.open_stream(conn, stripe, replica, from),
            false => core.open_source(conn, stripe, replica, from, version),
        };
        if let Err(refusal) = opened {
            return Err((stream, refusal.to_string()));
        }
        let (pool, outgoing) = (self.pool.clone(), self.outgoing.clone());
        let link = Link::new(stream, pool, kinds, outgoing);
        link.push(&Frame::Welcome(Welcome::Accepted { node: self.node }));
        let stream = is_stream.then_some((stripe, replica));
        inbound
            .conns
            .borrow_mut()
            .insert(conn, InboundConnection { link: link.clone(), stream, from });
        let inner = self.clone();
        spawn_local(async move {
            let arrived = |arrival| inner.core.borrow_mut().arrived(arrival);
            let take = |frame| {
                arrived(match frame {
                    Frame::ToReplica(message) => ServerInput::Message(conn, message),
                    Frame::Question(question) => ServerInput::Question(conn, question),
                    _ => unreachable!("the link filters frame kinds"),
                });
                Ok::<_, !>(())
            };
            let unsent = |bytes| arrived(ServerInput::Unsent(conn, bytes as u64));
            let why = link.run_reporting(take, unsent).await;
            tracing::debug!(volume = %stripe, %replica, peer = %from, why, "a connection from another node ended");
            inner.inbound.conns.borrow_mut().remove(&conn);
            arrived(ServerInput::Closed(conn));
        });
        Ok(())
    }
}

/// Opens a connection to a source and hands its answers to the core.
pub(super) async fn fetch(
    inner: Rc<ShardState>,
    pull: PullId,
    stripe: StripeId,
    source: CatchUpSource,
) {
    let purpose = HelloPurpose::CatchUp { stripe, replica: source.replica };
    let why = match inner.connect(source.node, purpose).await {
        Err(error) => error.to_string(),
        Ok(stream) => {
            let (pool, outgoing) = (inner.pool.clone(), inner.outgoing.clone());
            let link = Link::new(stream, pool, KindSet::ANSWER, outgoing);
            if let Some(pull) = inner.inbound.pulls.borrow_mut().get_mut(&pull) {
                pull.link = Some(link.clone());
            }
            inner.core.borrow_mut().arrived(ServerInput::SourceUp(pull));
            link.run(|frame| {
                let Frame::Answer(answer) = frame else {
                    unreachable!("the link filters frame kinds");
                };
                inner.core.borrow_mut().arrived(ServerInput::Answer(pull, answer));
                Ok::<_, !>(())
            })
            .await
        }
    };
    inner.inbound.pulls.borrow_mut().remove(&pull);
    inner.core.borrow_mut().arrived(ServerInput::SourceDown(pull, why));
}
