//! Probes the paths to the other nodes with full-sized packets, in both directions (ADR 0107).

use super::{
    DiagnosticsQuery, PeerPool, PeerQuery, QueryError, encoding,
    paths::{Endpoint, Outcome, Probe, ReturnPath},
};
use futures_util::future::join_all;
use holdfast_io::net::{Stream, names};
use holdfast_meta::{FeatureLevel, MetaGroup};
use holdfast_types::NodeId;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The length of a round, and the timeout of its probes. It allows for two retransmissions.
const ROUND: Duration = Duration::from_secs(1);
/// The padding of a large probe and of its answer, which exceeds a jumbo frame.
const PADDING_BYTES: usize = 10 << 10;
/// The padding of a probe that fits one jumbo frame. Virtual links check the MTU only for such
/// packets, and pass larger ones because of segmentation offload.
const SINGLE_FRAME_BYTES: usize = 4 << 10;
/// The interval of the timer that shows whether the control plane runs late.
const TICK: Duration = Duration::from_millis(200);
/// A probe needs several turns of the control plane, so this delay in each can make it time out.
const LATE: Duration = Duration::from_millis(250);
/// The number of probes in a row that a path must lose to fail a test.
const TEST_ROUNDS: usize = 3;
/// An idle compute node checks the MTU of its path to the leader once in this many rounds.
const IDLE_CHECK_ROUNDS: usize = 10;

/// Keeps the pool's paths up to date, on the node that advertises `here`. Runs until it is dropped.
pub async fn probe_paths(links: PeerPool, meta: MetaGroup, here: String) {
    tokio::join!(watch_lateness(&links), run_rounds(&links, &meta, &here));
}

async fn watch_lateness(links: &PeerPool) {
    loop {
        let began = Instant::now();
        sleep(TICK).await;
        if began.elapsed() >= TICK + LATE {
            links.paths.lock().record_late(links.identity.node);
        }
    }
}

async fn run_rounds(links: &PeerPool, meta: &MetaGroup, here: &str) {
    for round in 1..usize::MAX {
        let (next_round, status) = (sleep(ROUND), meta.status());
        let needs_paths = status.leader.is_none() || links.paths.lock().has_suspicion();
        let peers = peers(links, meta, needs_paths);
        let is_check_due = peers.is_empty() && round.is_multiple_of(IDLE_CHECK_ROUNDS);
        announce_faults(links, meta, &peers);
        run_round(links, peers, status.voters).await;
        // Earlier releases probe a node that has moved at its former address, until it has registered
        // the new one. It needs Raft for that.
        let catalogue = meta.catalogue().borrow().clone();
        let has_moved = catalogue.node(links.identity.node).is_some_and(|me| me.peer != here);
        let is_isolated = !has_moved && links.paths.lock().is_isolated();
        meta.set_isolated(is_isolated);
        if is_check_due
            && let Some(leader) = leader_of_idle_node(links, meta)
            && Box::pin(loses_large_packets(links, &leader)).await
        {
            suspect_paths(links, meta);
        }
        next_round.await;
    }
}

/// Makes an idle compute node probe its paths for a while, like any other node.
pub(crate) fn suspect_paths(links: &PeerPool, meta: &MetaGroup) {
    let peers = peers(links, meta, true);
    links.paths.lock().suspect(peers);
}

/// The leader, if this is an idle compute node that may send probes.
fn leader_of_idle_node(links: &PeerPool, meta: &MetaGroup) -> Option<Endpoint> {
    let catalogue = meta.catalogue().borrow().clone();
    let (me, leader) =
        (catalogue.node(links.identity.node)?, catalogue.node(meta.status().leader?)?);
    let may_probe = catalogue.is_idle(me) && catalogue.feature_level() >= FeatureLevel::V8;
    may_probe.then(|| (leader.id, leader.peer.clone()))
}

/// Whether a large probe is lost between two small ones that pass. This only starts regular rounds,
/// which decide whether the path has a fault.
async fn loses_large_packets(links: &PeerPool, to: &Endpoint) -> bool {
    let small = links.for_small_probes();
    if echo(&small, to, 0).await.is_none() {
        return false;
    }
    let large_passes = echo(links, to, PADDING_BYTES).await.is_some()
        && echo(links, to, SINGLE_FRAME_BYTES).await.is_some();
    !large_passes && echo(&small, to, 0).await.is_some() && !is_either_late(links, to.0)
}

/// The nodes to probe. An idle compute node probes only while it `needs_paths`.
fn peers(links: &PeerPool, meta: &MetaGroup, needs_paths: bool) -> BTreeMap<NodeId, String> {
    let catalogue = meta.catalogue().borrow().clone();
    let Some(me) = catalogue.node(links.identity.node) else { return BTreeMap::new() };
    if (catalogue.is_idle(me) && !needs_paths) || catalogue.feature_level() < FeatureLevel::V8 {
        return BTreeMap::new();
    }
    // Two compute nodes exchange data only if one relays to the other.
    let shares_volume = |node: NodeId| {
        catalogue.volumes_on(me.id).any(|volume| volume.serving_nodes().any(|it| it == node))
    };
    // The group's membership has the new address of a node that has moved before the catalogue does.
    let mut members = meta.status().addresses;
    catalogue
        .active_nodes()
        .filter(|node| node.id != me.id && !node.peer.is_empty())
        .filter(|node| !(node.is_compute && me.is_compute) || shares_volume(node.id))
        .map(|node| (node.id, members.remove(&node.id).unwrap_or_else(|| node.peer.clone())))
        .collect()
}

/// Nobody probes or queries an idle compute node, so it tells its peers about its failing paths.
fn announce_faults(links: &PeerPool, meta: &MetaGroup, peers: &BTreeMap<NodeId, String>) {
    let catalogue = meta.catalogue().borrow().clone();
    let (from, faults) = (links.identity.node, links.path_faults());
    let is_idle = catalogue.node(from).is_some_and(|me| catalogue.is_idle(me));
    if !is_idle || !faults.iter().any(|it| it.is_lasting) {
        return;
    }
    let question = PeerQuery::Diagnostics(DiagnosticsQuery::AnnouncePathFaults { from, faults });
    for (node, address) in peers.clone() {
        let (links, question) = (links.for_small_probes(), question.clone());
        tokio::spawn(async move {
            // The next round repeats an announcement that is lost.
            let _ = links.query(node, &address, &question, ROUND).await;
        });
    }
}

pub(super) async fn run_round(
    links: &PeerPool,
    peers: BTreeMap<NodeId, String>,
    voters: Vec<NodeId>,
) {
    let probes = links.paths.lock().begin_round(peers, voters);
    join_all(probes.into_iter().map(|probe| run_probe(links, probe))).await;
}

async fn run_probe(links: &PeerPool, probe: Probe) {
    let node = probe.to.0;
    let small = async {
        match probe.is_thorough {
            true => echo(&links.for_small_probes(), &probe.to, 0).await,
            false => None,
        }
    };
    let detour = async {
        let via = probe.detour.as_ref()?.0;
        passes(links, node, Some(via)).await.then_some(via)
    };
    // A stateful firewall lets the pool's connections pass. TCP's handshake is enough to find it.
    let cannot_connect = async {
        probe.is_thorough && !matches!(timeout(ROUND, Stream::dial(&probe.to.1)).await, Ok(Ok(_)))
    };
    // The connection attempt shares this lookup.
    let cannot_resolve = async {
        probe.is_thorough && !matches!(timeout(ROUND, names::resolve(&probe.to.1)).await, Ok(Ok(_)))
    };
    let large = async {
        let (large, cannot_connect) =
            tokio::join!(echo(links, &probe.to, PADDING_BYTES), cannot_connect);
        let mut large = large.filter(|_| !cannot_connect);
        if large.is_some() && probe.is_thorough {
            large = echo(links, &probe.to, SINGLE_FRAME_BYTES).await;
        }
        // A recovery does not wait for the other two attempts.
        if large.is_some() {
            links.paths.lock().record(node, Outcome { large, ..Outcome::default() });
            // A firewall or one link of a bond can lose single connections while all probes pass.
            links.identity.gate.reset_backed_off(node);
        }
        (large, cannot_connect)
    };
    let ((large, cannot_connect), small, detour, cannot_resolve) =
        tokio::join!(large, small, detour, cannot_resolve);
    if large.is_none() {
        let outcome = Outcome { large, small, detour, cannot_connect, cannot_resolve };
        links.paths.lock().record(node, outcome);
    }
}

/// Whether full-sized packets reach `to` and return, directly or through the node `via`.
pub(super) async fn passes(links: &PeerPool, to: NodeId, via: Option<NodeId>) -> bool {
    let Some(next) = links.paths.lock().endpoint(via.unwrap_or(to)) else { return false };
    if via.is_none() {
        return echo(links, &next, PADDING_BYTES).await.is_some();
    }
    let request = encoding::encode_echo(PADDING_BYTES, false);
    answer(links.exchange_via(&next, to, FeatureLevel::V8, request)).await.is_some()
}

/// Whether `node` answers no full-sized probe for some rounds, in none of which either end is known
/// to run late. The path need not be one that this node probes regularly.
pub(crate) async fn fails_test(links: &PeerPool, node: NodeId, address: String) -> bool {
    let to = (node, address);
    for _ in 0..TEST_ROUNDS {
        let next_round = sleep(ROUND);
        if echo(links, &to, PADDING_BYTES).await.is_some() || is_either_late(links, node) {
            return false;
        }
        next_round.await;
    }
    true
}

fn is_either_late(links: &PeerPool, node: NodeId) -> bool {
    let paths = links.paths.lock();
    paths.is_late(links.identity.node) || paths.is_late(node)
}

async fn echo(links: &PeerPool, to: &Endpoint, padding_bytes: usize) -> Option<ReturnPath> {
    let is_late = links.paths.lock().is_late(links.identity.node);
    let request = encoding::encode_echo(padding_bytes, is_late);
    answer(links.exchange_directly(Some(to.0), &to.1, FeatureLevel::V8, request)).await
}

async fn answer(exchange: impl Future<Output = Result<Vec<u8>, QueryError>>) -> Option<ReturnPath> {
    let bytes = timeout(ROUND, exchange).await.ok()?.ok()?;
    encoding::decode_echo_answer(&bytes)
}
