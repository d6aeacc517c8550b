//! Chooses how this node's relays reach another node: directly, or through a tunnel (ADR 0107).
//!
//! A client cannot wait for the periodic probes, so a late request starts a race between the routes.
//! A slow or stopped peer delays all routes alike, and the current one stays.

use super::{PeerPool, QueryError, prober::passes, tunnel};
use futures_util::{StreamExt as _, future::ready, stream::FuturesUnordered};
use holdfast_io::net::DetachedStream;
use holdfast_types::NodeId;
use holdfast_wire::peer::HelloPurpose;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

/// All relays to a node share the result of a race for this long, which bounds the probes.
const RESULT_AGE_MAX: Duration = Duration::from_millis(100);
/// The pause before each probe of another route. A healthy route has answered by then.
const HEAD_START: Duration = Duration::from_millis(50);
/// Another route must answer this many probes in a row before the current one answers any.
const WINS_NEEDED: usize = 3;
/// Another route must win before the probe of the current one times out. A peer that resumes after a
/// pause could otherwise answer only the rivals.
const CHALLENGE_MAX: Duration = Duration::from_millis(900);
/// The limit on other routes in one race, which keeps its cost independent of the cluster's size.
const RIVALS_MAX: usize = 3;
/// A working detour stays for this long, in which the periodic probes judge the direct path.
const DETOUR_MIN: Duration = Duration::from_secs(10);

/// The route to each node. Its lock is held during a race.
pub(super) type Routes = HashMap<NodeId, Arc<Mutex<Route>>>;

/// The route to one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Route {
    /// The node that provides the tunnel, or `None` for the direct path.
    pub via: Option<NodeId>,
    /// Whether no route answered in the last race.
    pub is_broken: bool,
    checked_at: Option<Instant>,
    changed_at: Option<Instant>,
}

/// Gives shards access to the routes. The work runs on the control plane, which owns the pool.
#[derive(Clone)]
pub struct Router {
    links: PeerPool,
    control_plane: Handle,
}

impl Router {
    /// Must be called on the control plane.
    pub(crate) fn new(links: PeerPool) -> Self {
        Self { links, control_plane: Handle::current() }
    }

    /// Tests the route to `to`, and replaces it if only another one works.
    pub async fn check(&self, to: NodeId) -> Route {
        self.control_plane.spawn(check(self.links.clone(), to)).await.unwrap_or_default()
    }

    /// Connects to the node `to` through the node `via`.
    pub async fn tunnel(
        &self,
        via: NodeId,
        to: NodeId,
        purpose: HelloPurpose,
    ) -> Result<DetachedStream, QueryError> {
        let connect = tunnel::connect(self.links.clone(), via, to, purpose);
        self.control_plane.spawn(connect).await.map_err(|_| QueryError::ShuttingDown)?
    }
}

impl PeerPool {
    /// Looks for a detour to `to` without waiting for the periodic probes, and returns whether
    /// requests take one now. A node that is known to be down is refused by the forwarders at once.
    pub(crate) async fn find_detour(&self, to: NodeId) -> bool {
        let forwarders = self.paths.lock().forwarders(to);
        let running = FuturesUnordered::new();
        for via in forwarders.into_iter().take(RIVALS_MAX) {
            running.push(async move { challenges(self, to, Some(via)).await.then_some(via) });
        }
        let mut winners = running.filter_map(ready);
        let winner: Option<NodeId> = tokio::select! {
            biased;
            true = defends(self, to, None) => None,
            winner = timeout(CHALLENGE_MAX, winners.next()) => winner.ok().flatten(),
        };
        let Some(via) = winner else { return false };
        self.paths.lock().adopt_detour(to, via);
        true
    }
}

async fn check(links: PeerPool, to: NodeId) -> Route {
    // The table has no path to this node itself, and none below feature level 8.
    if links.paths.lock().endpoint(to).is_none() {
        return Route::default();
    }
    let shared = links.routes.lock().entry(to).or_default().clone();
    let mut route = shared.lock().await;
    if route.checked_at.is_some_and(|at| at.elapsed() < RESULT_AGE_MAX) {
        return *route;
    }
    let is_repaired = route.changed_at.is_some_and(|at| at.elapsed() >= DETOUR_MIN)
        && links.paths.lock().works(to);
    let favourite = if is_repaired { None } else { route.via };
    let winner = race(&links, to, favourite).await;
    (route.is_broken, route.checked_at) = (winner.is_none(), Some(Instant::now()));
    if let Some(via) = winner.filter(|via| *via != route.via) {
        match via {
            Some(via) => tracing::info!(peer = %to, %via, "relays take a detour"),
            None => tracing::info!(peer = %to, "relays use the direct path again"),
        }
        (route.via, route.changed_at) = (via, route.checked_at);
    }
    *route
}

/// Returns the [`Route::via`] that wins, or `None` if no route works.
async fn race(links: &PeerPool, to: NodeId, favourite: Option<NodeId>) -> Option<Option<NodeId>> {
    let mut rivals = vec![None];
    rivals.extend(links.paths.lock().forwarders(to).into_iter().map(Some));
    rivals.retain(|via| *via != favourite);
    rivals.truncate(RIVALS_MAX);
    rivals.push(favourite);
    let running = FuturesUnordered::new();
    for via in rivals {
        running.push(async move {
            let wins = match via == favourite {
                true => defends(links, to, via).await,
                false => timeout(CHALLENGE_MAX, challenges(links, to, via)).await.unwrap_or(false),
            };
            wins.then_some(via)
        });
    }
    running.filter_map(ready).next().await
}

/// A probe that fails at once is repeated, because the peer may just be starting.
async fn defends(links: &PeerPool, to: NodeId, via: Option<NodeId>) -> bool {
    let until = Instant::now() + HEAD_START * WINS_NEEDED as u32;
    loop {
        if is_usable(links, to, via).await {
            return true;
        }
        if Instant::now() >= until {
            return false;
        }
        sleep(HEAD_START).await;
    }
}

async fn challenges(links: &PeerPool, to: NodeId, via: Option<NodeId>) -> bool {
    for _ in 0..WINS_NEEDED {
        sleep(HEAD_START).await;
        if !is_usable(links, to, via).await {
            return false;
        }
    }
    true
}

/// The probe may use an established connection, but a relay must be able to open a new one.
async fn is_usable(links: &PeerPool, to: NodeId, via: Option<NodeId>) -> bool {
    let is_blocked = links.paths.lock().blocks_new_connections(via.unwrap_or(to));
    !is_blocked && passes(links, to, via).await
}
