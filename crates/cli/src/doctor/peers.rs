//! Checks that the other nodes are reachable, and that their clocks agree with this host's.
//!
//! It contacts only the addresses that the settings, the flags or the node's catalogue name.

use super::{Finding, Severity, Verdict};
use holdfast_api::{client::Client, types::NodeClock};
use holdfast_dial::{Limits, names};
use holdfast_local::{Config, catalogue_backups};
use holdfast_meta::CatalogueExport;
use holdfast_trust::{SKEW_MAX_S, now_s};
use jiff::fmt::rfc2822::DateTimeParser;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    task::JoinSet,
    time::timeout,
};

/// The longest wait for one peer. It allows for one retransmitted SYN.
const PROBE_MAX: Duration = Duration::from_secs(3);
/// The most bytes of an HTTP response that are searched for its date.
const HEADER_BYTES_MAX: u64 = 8192;
/// Clocks are read in whole seconds and with some delay, so a smaller skew may not be real.
const SKEW_WARNING_S: u64 = 5;

/// What is known of a peer before it is probed.
#[derive(Default)]
struct Peer {
    /// The address of the peer's management API, if that can be reached from here.
    api: Option<String>,
    /// The local node's view of this peer, if a local node is running.
    seen: Option<NodeClock>,
}

pub(super) async fn check(config: &Config, apis: &[String]) -> Vec<Finding> {
    let mut peers = members(&config.data_dir);
    for seed in &config.seeds {
        peers.entry(seed.clone()).or_default();
    }
    let local = timeout(PROBE_MAX, Client::of_dir(&config.data_dir).clocks()).await;
    for clock in local.ok().and_then(Result::ok).unwrap_or_default() {
        let peer = peers.entry(clock.peer.clone()).or_default();
        peer.seen = Some(clock);
    }
    peers.retain(|address, _| Some(address) != config.advertise.as_ref());
    let mut probes = JoinSet::new();
    for (address, peer) in peers {
        probes.spawn(probe(address, peer, config.listen));
    }
    for api in apis.iter().cloned() {
        probes.spawn(async move {
            let verdict = http_offset_s(&api).await.map(skew).unwrap_or_else(|error| {
                let remedy = "give the address at which a running node has its --api";
                Verdict::warning(format!("its clock cannot be read: {error}"), remedy)
            });
            vec![verdict.about("clock", api)]
        });
    }
    let mut findings: Vec<Finding> = probes.join_all().await.into_iter().flatten().collect();
    findings.sort_by(|a, b| (b.check, &a.subject).cmp(&(a.check, &b.subject)));
    if !findings.iter().any(|finding| finding.check == "clock") {
        let remedy =
            "repeat this while the nodes are running, or name a node's API with --peer-api";
        let verdict = Verdict::note("no other node's clock could be read", remedy);
        findings.push(verdict.about("clock", "this host"));
    }
    findings
}

/// The other nodes in the node's latest copy of the catalogue, by peer address.
fn members(data_dir: &Path) -> BTreeMap<String, Peer> {
    let latest = catalogue_backups::latest(data_dir);
    let export =
        std::fs::read_to_string(latest).ok().and_then(|it| CatalogueExport::from_text(&it).ok());
    let Some(export) = export else { return BTreeMap::new() };
    let is_local = |address: &str| match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback() || address.ip().is_unspecified(),
        Err(_) => address.starts_with("localhost:"),
    };
    let others =
        export.catalogue().nodes().filter(|node| node.id != export.node && !node.peer.is_empty());
    let peers = others.map(|node| {
        // Ignore a remote node's loopback API address, which would lead to this machine.
        let is_reachable = !node.api.is_empty() && (is_local(&node.peer) || !is_local(&node.api));
        (node.peer.clone(), Peer { api: is_reachable.then(|| node.api.clone()), seen: None })
    });
    peers.collect()
}

/// Returns nothing if `address` turns out to be this node's own.
async fn probe(address: String, peer: Peer, own: Option<SocketAddr>) -> Vec<Finding> {
    let connect = async {
        if names::resolve(&address).await?.iter().any(|it| Some(*it) == own) {
            return Ok(None);
        }
        let start = Instant::now();
        holdfast_dial::connect(&address, Limits::OF_CALLER).await?;
        Ok(Some(start.elapsed()))
    };
    let verdict = match (within(connect).await, peer.seen.as_ref().and_then(|it| it.error.as_ref()))
    {
        (Ok(None), _) => return Vec::new(),
        (Ok(Some(took)), None) => Verdict::ok(format!("it accepted a connection in {took:.1?}")),
        (Ok(Some(_)), Some(error)) => Verdict::warning(
            format!("it accepts connections, but the node on this host cannot query it: {error}"),
            "read the logs of both nodes, and compare their clocks and releases",
        ),
        (Err(error), _) if error.kind() == io::ErrorKind::ConnectionRefused => Verdict::warning(
            "it refuses connections, which is normal only until its node is started",
            "start that node, and check its --listen address and its firewall",
        ),
        (Err(error), _) => Verdict::failure(
            format!("it is unreachable: {error}"),
            "check the address, the route and any firewall between the two hosts",
        ),
    };
    let offset_s = match (peer.seen.and_then(|seen| seen.offset_s), peer.api) {
        (None, Some(api)) => http_offset_s(&api).await.ok(),
        (offset_s, _) => offset_s,
    };
    let clock = offset_s.map(|offset_s| skew(offset_s).about("clock", &address));
    [verdict.about("peer", &address)].into_iter().chain(clock).collect()
}

/// Reads a node's clock from the `Date` header of its liveness check, which needs no token.
async fn http_offset_s(api: &str) -> io::Result<i64> {
    within(async {
        let mut stream = holdfast_dial::connect(api, Limits::OF_CALLER).await?;
        let request = format!("GET /healthz HTTP/1.1\r\nHost: {api}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut lines = BufReader::new(stream.take(HEADER_BYTES_MAX)).lines();
        while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
            let Some((name, date)) = line.split_once(':') else { continue };
            if name.eq_ignore_ascii_case("date") {
                let at =
                    DateTimeParser::new().parse_timestamp(date.trim()).map_err(io::Error::other)?;
                return Ok(at.as_second().saturating_sub_unsigned(now_s()));
            }
        }
        Err(io::Error::other("the response has no Date header"))
    })
    .await
}

async fn within<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::other(format!("there was no response within {PROBE_MAX:?}"));
    timeout(PROBE_MAX, work).await.map_err(late)?
}

fn skew(offset_s: i64) -> Verdict {
    let (skew_s, side) =
        (offset_s.unsigned_abs(), if offset_s < 0 { "behind" } else { "ahead of" });
    let (severity, result) = match skew_s {
        ..SKEW_WARNING_S => {
            return Verdict::ok(format!("its clock is within {SKEW_WARNING_S} s of this host's"));
        }
        SKEW_WARNING_S..SKEW_MAX_S => {
            (Severity::Warning, "which shifts events, schedules and expiry dates")
        }
        _ => (Severity::Failure, "so the nodes of a secure cluster refuse each other"),
    };
    let remedy = "synchronise both clocks, for example with `timedatectl set-ntp true`";
    Verdict::new(severity, format!("its clock is {skew_s} s {side} this host's, {result}"), remedy)
}
