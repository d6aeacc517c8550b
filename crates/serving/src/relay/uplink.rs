//! Watches a relay, and moves it to another route when the path to its engine fails (ADR 0107).

use holdfast_cluster::peer::Router;
use holdfast_frontend::Relay;
use holdfast_types::NodeId;
use std::{
    cell::Cell,
    future::poll_fn,
    rc::{Rc, Weak},
    task::Poll,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// A request of this age has its route tested. The test and a new connection must fit into the rest
/// of the 0.5 s that a sick link may cost.
const LATE: Duration = Duration::from_millis(100);
/// The interval at which a busy relay is checked for late requests.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which a relay on a detour asks whether it can return.
const DETOUR_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How a relay reaches its engine.
pub(super) struct Uplink {
    pub(super) router: Router,
    /// The node that runs the engine.
    pub(super) engine: Cell<NodeId>,
    /// The node that provides a tunnel to it, while the direct path fails.
    pub(super) via: Cell<Option<NodeId>>,
    /// The last time at which a test found the relay connected over a working route.
    pub(super) worked_at: Cell<Instant>,
}

impl Uplink {
    pub(super) fn new(router: Router, engine: NodeId) -> Rc<Self> {
        let worked_at = Cell::new(Instant::now());
        Rc::new(Self { router, engine: Cell::new(engine), via: Cell::new(None), worked_at })
    }

    /// Makes `relay` reconnect, if its engine was on another node.
    pub(super) fn redirect(&self, relay: &Relay, engine: NodeId) {
        if self.engine.replace(engine) != engine {
            self.via.set(None);
            relay.engine_moved();
        }
    }

    /// Runs as a task of its own, so that requests do not poll its timer. A strong reference to the
    /// relay would count as a user.
    pub(super) async fn watch(self: Rc<Self>, relay: Weak<Relay>) {
        let mut checked_at = Instant::now();
        loop {
            if self.via.get().is_none() {
                poll_fn(|cx| relay.upgrade().map_or(Poll::Ready(()), |it| it.poll_waiting(cx)))
                    .await;
            }
            sleep(WATCH_INTERVAL).await;
            let Some(is_late) = relay.upgrade().as_deref().map(is_late) else { return };
            let may_return =
                self.via.get().is_some() && checked_at.elapsed() >= DETOUR_CHECK_INTERVAL;
            if is_late || may_return {
                self.check(&relay).await;
                checked_at = Instant::now();
            }
        }
    }

    async fn check(&self, relay: &Weak<Relay>) {
        let engine = self.engine.get();
        let route = self.router.check(engine).await;
        let Some(relay) = relay.upgrade().filter(|_| self.engine.get() == engine) else { return };
        if route.is_broken {
            return;
        }
        if self.via.replace(route.via) != route.via {
            relay.engine_moved();
        } else if relay.is_connected() {
            self.worked_at.set(Instant::now());
        }
    }
}

fn is_late(relay: &Relay) -> bool {
    !relay.is_connected() || relay.core().borrow().longest_wait(Instant::now()) >= LATE
}
