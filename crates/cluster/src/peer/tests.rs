//! Tests of the connection pool and the listener over real sockets.

use super::*;
use holdfast_engine::runtime::{ShardHandle, ShardParts};
use holdfast_io::{
    BufPool,
    net::{Address, Listener, Stream},
};
use holdfast_link::{
    gate::admission::{AdmissionReply, Applicant},
    greeting,
};
use holdfast_meta::{BoxFuture, OutdatedPeer, Transport};
use holdfast_trust::{Fingerprint, KeyStore};
use holdfast_types::StripeId;
use holdfast_wire::peer::{Hello, HelloPurpose, Welcome};
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};
use tokio::{sync::watch, task::JoinHandle};

const SOON: Duration = Duration::from_secs(10);

/// A handler that derives its responses from the requests, and counts them.
#[derive(Default)]
struct Echo {
    asked: AtomicUsize,
}

impl PeerHandler for Echo {
    fn check_peer(&self, _: NodeId, supported: FeatureLevel) -> Result<(), OutdatedPeer> {
        let level = FeatureLevel::V3;
        if supported >= level { Ok(()) } else { Err(OutdatedPeer { name: "old".into(), level }) }
    }

    fn meta(&self, _: FeatureLevel, request: bytes::Bytes) -> BoxFuture<'_, Vec<u8>> {
        let mut request = Vec::from(request);
        self.asked.fetch_add(1, Ordering::Relaxed);
        request.reverse();
        Box::pin(async { request })
    }

    fn ask(&self, question: PeerQuery) -> BoxFuture<'_, PeerResponse> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            match question {
                PeerQuery::Digest { count, .. } => PeerResponse::Corrupt(count),
                _ => PeerResponse::Failed("asked for it".to_owned()),
            }
        })
    }

    fn apply(
        &self,
        _: Fingerprint,
        _: Option<Box<Applicant>>,
        _: SocketAddr,
    ) -> BoxFuture<'_, AdmissionReply> {
        Box::pin(async { AdmissionReply::No(String::new()) })
    }

    fn admit_relay(&self, stream: Stream, _: RelayOrigin, _: StripeId) -> BoxFuture<'_, ()> {
        drop(stream);
        Box::pin(std::future::ready(()))
    }
}

/// A peer with a running listener.
struct Other {
    links: PeerPool,
    identity: NodeIdentity,
    address: String,
    echo: Arc<Echo>,
    stopping: watch::Sender<bool>,
    accepting: JoinHandle<()>,
}

async fn shard() -> ShardHandle {
    let (proposals, _) = tokio::sync::mpsc::channel(1);
    let build = move || {
        Ok::<_, !>(ShardParts {
            pool: BufPool::new(1 << 20),
            disks: Vec::new(),
            node: NodeId::from_u128(2),
            lease_ms: 1000,
            shrink_after_ms: 5000,
            poll_us: 50,
            proposals,
        })
    };
    ShardHandle::spawn(vec![build]).await.unwrap()
}

impl Other {
    async fn start(node: u128, cluster: Option<u128>, address: &str) -> Self {
        let identity = identity(node, cluster);
        let address: Address = address.parse().unwrap();
        let listener = Listener::bind(&address).await.unwrap();
        let address = listener.local_addr().to_string();
        let echo = Arc::new(Echo::default());
        let (stopping, stopped) = watch::channel(false);
        let links = PeerPool::new(identity.clone());
        let peers = PeerListener::new(links.clone(), shard().await, echo.clone(), stopped);
        let accepting = tokio::spawn(peers.accept(listener));
        Self { links, identity, address, echo, stopping, accepting }
    }

    async fn stop(self) {
        self.stopping.send(true).unwrap();
        self.accepting.await.unwrap();
    }
}

fn identity(node: u128, cluster: Option<u128>) -> NodeIdentity {
    let gate = PeerGate::new(KeyStore::generate().unwrap(), Vec::new(), false);
    let identity = NodeIdentity::new(NodeId::from_u128(node), gate);
    if let Some(cluster) = cluster {
        identity.set_cluster(ClusterId::from_u128(cluster));
    }
    identity
}

fn question(count: u64) -> PeerQuery {
    use holdfast_types::{Lsn, ReplicaId, SlotNo, StripeId};
    let (stripe, replica) = (StripeId::from_u128(1), ReplicaId::from_u128(2));
    PeerQuery::Digest { stripe, replica, at: Lsn::new(9), from: SlotNo::new(0), count }
}

#[tokio::test]
async fn queries_and_metadata_requests_reuse_pooled_connections() {
    let other = Other::start(2, Some(7), "127.0.0.1:0").await;
    let links = PeerPool::new(identity(1, Some(7)));
    let node = other.identity.node;
    for count in 0..20 {
        let answer = links.query(node, &other.address, &question(count), SOON).await;
        assert_eq!(answer, Ok(PeerResponse::Corrupt(count)));
        let meta =
            links.call(Some(node), &other.address, FeatureLevel::V1, vec![1, 2, count as u8]).await;
        assert_eq!(meta.unwrap(), [count as u8, 2, 1]);
    }
    assert_eq!(links.idle_connections(&other.address), 1, "sequential calls share one connection");
    let many = (0..10).map(|count| {
        let (links, address) = (links.clone(), other.address.clone());
        tokio::spawn(async move { links.query(node, &address, &question(count), SOON).await })
    });
    for (count, asked) in many.collect::<Vec<_>>().into_iter().enumerate() {
        assert_eq!(asked.await.unwrap(), Ok(PeerResponse::Corrupt(count as u64)));
    }
    assert!(
        links.idle_connections(&other.address) <= 4,
        "the pool must limit its idle connections"
    );
    assert_eq!(other.echo.asked.load(Ordering::Relaxed), 50);
    let refused = links.query(node, &other.address, &PeerQuery::Report, SOON).await;
    assert_eq!(refused, Err(QueryError::Failed("asked for it".to_owned())));
    other.stop().await;
}

#[tokio::test]
async fn the_pool_reconnects_to_a_restarted_node() {
    let other = Other::start(2, Some(7), "127.0.0.1:0").await;
    let (node, address) = (other.identity.node, other.address.clone());
    let links = PeerPool::new(identity(1, Some(7)));
    links.query(node, &address, &question(1), SOON).await.unwrap();
    other.stop().await;
    let gone = links.query(node, &address, &question(1), SOON).await;
    assert!(gone.is_err(), "{gone:?}");
    let again = Other::start(2, Some(7), &address).await;
    links.query(node, &address, &question(1), SOON).await.unwrap();
    again.stop().await;
    // The pool now holds a dead connection, which it must replace transparently.
    let again = Other::start(2, Some(7), &address).await;
    links.query(node, &address, &question(1), SOON).await.unwrap();
    again.stop().await;
}

#[tokio::test]
async fn a_connection_for_another_node_or_cluster_is_refused() {
    let other = Other::start(2, Some(7), "127.0.0.1:0").await;
    let address = &other.address;
    let foreign = PeerPool::new(identity(1, Some(8)));
    let refused =
        foreign.call(None, address, FeatureLevel::V1, vec![1]).await.unwrap_err().to_string();
    assert!(refused.contains("cluster"), "{refused}");
    let links = PeerPool::new(identity(1, Some(7)));
    let refused = links
        .call(Some(NodeId::from_u128(3)), address, FeatureLevel::V1, vec![1])
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("this is node"), "{refused}");
    // A node without a cluster may ask to join, but may not send queries.
    let newcomer = PeerPool::new(identity(3, None));
    assert_eq!(newcomer.call(None, address, FeatureLevel::V1, vec![1, 2]).await.unwrap(), [2, 1]);
    let node = other.identity.node;
    let refused = newcomer.query(node, address, &question(1), SOON).await.unwrap_err().to_string();
    assert!(refused.contains("must join the cluster first"), "{refused}");
    other.stop().await;
}

#[tokio::test]
async fn a_node_repeats_the_handshake_after_joining_a_cluster() {
    let other = Other::start(2, Some(7), "127.0.0.1:0").await;
    let (node, address) = (other.identity.node, &other.address);
    let me = identity(3, None);
    let links = PeerPool::new(me.clone());
    links.call(None, address, FeatureLevel::V1, vec![1]).await.unwrap();
    me.set_cluster(ClusterId::from_u128(7));
    links.query(node, address, &question(5), SOON).await.unwrap();
    assert_eq!(
        links.idle_connections(address),
        1,
        "the connection from before the cluster id was set is closed"
    );
    other.stop().await;
}

#[tokio::test]
async fn a_connection_that_opens_after_its_caller_timed_out_is_pooled() {
    let listener = Listener::bind(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
    let (address, links) = (listener.local_addr().to_string(), PeerPool::new(identity(1, None)));
    let (mut stream, _) = tokio::select! {
        early = links.call(None, &address, FeatureLevel::V1, Vec::new()) => panic!("{early:?}"),
        accepted = listener.accept() => accepted.unwrap(),
    };
    greeting::hello(&mut stream).await.unwrap();
    greeting::welcome(&mut stream, Welcome::Accepted { node: NodeId::from_u128(2) }).await.unwrap();
    let kept = async {
        while links.idle_connections(&address) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(SOON, kept).await.unwrap();
}

/// Greets as releases 0.1 and 0.2 do, and then closes no connection and answers no request.
async fn released_node() -> (String, JoinHandle<()>) {
    let listener = Listener::bind(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().to_string();
    let accepting = tokio::spawn(async move {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let welcome = match greeting::hello(&mut stream).await.unwrap().version {
                1 => Welcome::Accepted { node: NodeId::from_u128(2) },
                other => Welcome::Refused {
                    reason: format!(
                        "this node speaks version 1 of the protocol between nodes, not {other}; \
                         run the same release of holdfast on every node"
                    ),
                },
            };
            greeting::welcome(&mut stream, welcome).await.unwrap();
            open.push(stream);
        }
    });
    (address, accepting)
}

#[tokio::test]
async fn an_older_node_gets_no_newer_request_and_is_not_dialled_after_the_level_is_raised() {
    let (address, accepting) = released_node().await;
    let (me, node) = (identity(1, Some(7)), NodeId::from_u128(2));
    let links = PeerPool::new(me.clone());
    let unsent = links.query(node, &address, &PeerQuery::Clock, SOON).await;
    assert_eq!(unsent, Err(QueryError::Unsupported(FeatureLevel::V3)));
    me.gate.set_version_min(3);
    let refused = links.query(node, &address, &PeerQuery::Report, SOON).await.unwrap_err();
    assert!(refused.to_string().contains("the cluster is at feature level 3"), "{refused}");
    accepting.abort();
}

#[tokio::test]
async fn the_greeting_refuses_a_member_below_the_level_and_negotiates_with_a_newer_one() {
    let other = Other::start(2, Some(7), "127.0.0.1:0").await;
    let gate = identity(1, Some(7)).gate;
    let hello = |version, cluster| Hello {
        version,
        cluster,
        from: NodeId::from_u128(1),
        to: None,
        purpose: HelloPurpose::Meta,
    };
    let dial = async |hello: Hello| {
        let negotiated =
            gate.negotiate(&other.address, &hello, holdfast_io::net::Segments::Full).await;
        negotiated.map(|(_, _, version)| version).map_err(|error| error.to_string())
    };
    let member = Some(ClusterId::from_u128(7));
    let outdated = OutdatedPeer { name: "old".into(), level: FeatureLevel::V3 };
    assert_eq!(dial(hello(1, member)).await, Err(format!("refused: {outdated}")));
    assert_eq!(dial(hello(1, None)).await, Ok(1));
    assert_eq!(dial(hello(PROTOCOL_VERSION + 1, member)).await, Ok(PROTOCOL_VERSION));
    other.stop().await;
}

#[tokio::test]
async fn a_member_forwards_requests_while_the_direct_path_hangs() {
    let helper = Other::start(2, Some(7), "127.0.0.1:0").await;
    let target = Other::start(3, Some(7), "127.0.0.1:0").await;
    let (via, node) = ((helper.identity.node, helper.address.clone()), target.identity.node);
    prober::run_round(&helper.links, [(node, target.address.clone())].into(), Vec::new()).await;
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = mute.local_addr().unwrap().to_string();
    let links = PeerPool::new(identity(1, Some(7)));
    let find_detour = async {
        while links.path_faults().iter().all(|fault| fault.detour != Some(via.0)) {
            let peers = [via.clone(), (node, address.clone())];
            prober::run_round(&links, peers.into(), Vec::new()).await;
        }
    };
    tokio::time::timeout(SOON, find_detour).await.unwrap();
    assert_eq!(links.query(node, &address, &question(5), SOON).await, Ok(PeerResponse::Corrupt(5)));
    let meta = links.call(Some(node), &address, FeatureLevel::V1, vec![1, 2]).await;
    assert_eq!(meta.unwrap(), [2, 1]);

    let newcomer = PeerPool::new(identity(4, None));
    for (from, to) in [(&newcomer, node), (&links, NodeId::from_u128(9))] {
        let request = encoding::encode_query(&question(5));
        assert!(from.exchange_via(&via, to, FeatureLevel::V1, request).await.is_err());
    }
    assert_eq!([&helper, &target].map(|it| it.echo.asked.load(Ordering::Relaxed)), [0, 2]);
    helper.stop().await;
    target.stop().await;
}

#[tokio::test]
async fn a_connection_that_answers_after_its_caller_timed_out_is_pooled() {
    let other = Other::start(2, Some(7), "127.0.0.1:0").await;
    let links = PeerPool::new(identity(1, Some(7)));
    let call = |byte: u8| links.call(None, &other.address, FeatureLevel::V1, vec![byte]);
    call(1).await.unwrap();
    assert!(futures_util::FutureExt::now_or_never(call(2)).is_none());
    let kept = async {
        while links.idle_connections(&other.address) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(SOON, kept).await.unwrap();
    assert_eq!(call(3).await.unwrap(), [3], "the late answer reaches no other caller");
    other.stop().await;
}
