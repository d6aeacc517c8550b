//! Keeps the persistent reservations of volumes, and their SCSI paths, in sync with the catalogue.
//!
//! The metadata group decides reservations. A change that revokes access completes only when the
//! engine's node confirms that it is enforced. That node first ends the I/O that is now forbidden,
//! disconnects the relays, which may not know of the change, and drains the requests in flight
//! ([ADR 0026](../../../docs/adr/0026-reservations-are-enforced-where-writes-are-ordered.md)).

use crate::{portals, shard_exports};
use futures_util::future::join_all;
use holdfast_block::{BlockDevice, ClientIdentity, Context, Op, Request};
use holdfast_cluster::{
    Cluster, PROPOSE_MAX, REPORT_MAX,
    peer::PeerQuery,
    runner::{self, Controller, Next, Schedule},
};
use holdfast_engine::runtime::ShardGone;
use holdfast_frontend::{
    nvme::{ConditionalChange, ConditionalRegistry, SharedReservations},
    scsi::{DecisionCallback, DecisionError, Path, ReservationRegistry, Unit},
};
use holdfast_meta::{Command, CommandOutcome, ProposeError, Rejected};
use holdfast_types::{
    Epoch, VolumeId,
    reservations::{InitiatorNexus, ReservationChange, Reservations},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    future::poll_fn,
    rc::{Rc, Weak},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::watch, task::spawn_local, time::timeout};

/// The timeout for an engine to enforce a change. It roughly matches initiators' command timeouts.
const ENFORCE_MAX: Duration = Duration::from_secs(45);
/// The delay before the engine's node retries its confirmation.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A volume's reservation state on the current shard.
#[derive(Default)]
struct VolumeReservations {
    table: Arc<Reservations>,
    /// The fence number that every shard of this node has applied.
    node_fence: u64,
    /// The logical unit, which is created when the first initiator logs in.
    unit: Weak<Unit>,
    nvme: Weak<SharedReservations>,
}

std::thread_local! {
    static VOLUME_RESERVATIONS: RefCell<BTreeMap<VolumeId, VolumeReservations>> = const { RefCell::new(BTreeMap::new()) };
}

/// Applies `f` to the calling shard's state of a volume, which it creates if necessary.
fn with_state<T>(volume: VolumeId, f: impl FnOnce(&mut VolumeReservations) -> T) -> T {
    VOLUME_RESERVATIONS.with_borrow_mut(|all| f(all.entry(volume).or_default()))
}

/// The fence number that a relay may claim, because no client on any shard can still violate it.
pub(crate) fn node_fence(volume: VolumeId) -> u64 {
    VOLUME_RESERVATIONS.with_borrow(|all| all.get(&volume).map_or(0, |known| known.node_fence))
}

/// Runs [`refresh`] and `then` in one turn of every shard with clients, and returns the lowest fence number.
async fn refresh_all(
    cluster: &Cluster,
    volume: VolumeId,
    then: fn(VolumeId),
) -> Result<u64, ShardGone> {
    let here = cluster.clone();
    let apply = move |_| async move {
        let fence = refresh(&here, volume);
        then(volume);
        fence
    };
    let fence =
        cluster.shard.each_with_clients(volume, apply).await?.into_iter().min().unwrap_or(0);
    let announce =
        move |_| async move { with_state(volume, |it| it.node_fence = it.node_fence.max(fence)) };
    cluster.shard.each_with_clients(volume, announce).await.map(|_| fence)
}

/// The fence number of the reservations that the calling shard has applied.
pub(crate) fn fence(volume: VolumeId) -> u64 {
    VOLUME_RESERVATIONS.with_borrow(|all| all.get(&volume).map_or(0, |known| known.table.fence))
}

/// Applies the catalogue's reservations and paths, and returns the fence number. This reads the
/// catalogue on the volume's shard, so an older state never overwrites a newer one.
pub(crate) fn refresh(cluster: &Cluster, volume: VolumeId) -> u64 {
    let catalogue = cluster.catalogue();
    let now = catalogue.reservations(volume);
    let (table, unit) = with_state(volume, |known| {
        if *known.table != *now {
            known.table = Arc::new(now.clone());
        }
        if let Some(nvme) = known.nvme.upgrade() {
            nvme.set(&known.table);
        }
        (known.table.clone(), known.unit.upgrade())
    });
    let fence = table.fence;
    if let Some(unit) = unit {
        unit.set_reservations(table);
        unit.set_paths(portals::paths(&catalogue, volume, cluster.me.id));
    }
    fence
}

/// Drops the calling shard's state of a volume that is no longer served, such as a backup's view.
/// The state stays if it holds a fence number, which must never fall, or if a session still uses it.
pub(crate) fn forget_if_unused(volume: VolumeId) {
    let is_unused = |known: &VolumeReservations| {
        known.table.fence == 0 && known.unit.strong_count() == 0 && known.nvme.strong_count() == 0
    };
    VOLUME_RESERVATIONS.with_borrow_mut(|all| {
        if all.get(&volume).is_some_and(is_unused) {
            all.remove(&volume);
        }
    });
}

/// Registers a volume's logical unit at the first login. Call it on the volume's shard.
pub(crate) fn open(cluster: &Cluster, control: Handle, volume: VolumeId, unit: &Rc<Unit>) {
    with_state(volume, |known| known.unit = Rc::downgrade(unit));
    unit.set_registry(Rc::new(ReservationProposer { cluster: cluster.clone(), control, volume }));
    refresh(cluster, volume);
}

/// Returns the reservations for an NVMe controller. Call it on the volume's shard.
pub(crate) fn for_nvme(
    cluster: &Cluster,
    control: Handle,
    volume: VolumeId,
) -> Rc<SharedReservations> {
    let proposer = Box::new(ReservationProposer { cluster: cluster.clone(), control, volume });
    let shared = with_state(volume, |VolumeReservations { nvme, .. }| {
        let shared = nvme.upgrade().unwrap_or_else(|| Rc::new(SharedReservations::new(proposer)));
        *nvme = Rc::downgrade(&shared);
        shared
    });
    refresh(cluster, volume);
    shared
}

/// Forwards initiators' reservation commands to the metadata group.
struct ReservationProposer {
    cluster: Cluster,
    /// The control plane's runtime.
    control: Handle,
    volume: VolumeId,
}

impl ReservationRegistry for ReservationProposer {
    fn decide(
        &self,
        by: InitiatorNexus,
        change: Option<ReservationChange>,
        done: DecisionCallback,
    ) {
        let volume = self.volume;
        self.propose(change.map(|change| Command::Reserve { volume, by, change }), done);
    }
}

impl ConditionalRegistry for ReservationProposer {
    fn decide(&self, change: Option<ConditionalChange>, done: DecisionCallback) {
        let command = change.map(|ConditionalChange { by, change, expected }| {
            Command::ReserveIfUnchanged { volume: self.volume, by, change, expected }
        });
        self.propose(command, done);
    }
}

impl ReservationProposer {
    fn propose(&self, command: Option<Command>, done: DecisionCallback) {
        let decided = self.control.spawn(commit(self.cluster.clone(), self.volume, command));
        spawn_local(async move { done(decided.await.unwrap_or(Err(DecisionError::Unavailable))) });
    }
}

/// Has the metadata group decide `command`, if there is one, and applies the result on this node.
async fn commit(
    cluster: Cluster,
    volume: VolumeId,
    command: Option<Command>,
) -> Result<(), DecisionError> {
    // This node could not apply the result, so the initiator should use another path.
    if cluster.is_store_hung() {
        return Err(DecisionError::Unavailable);
    }
    let Some(command) = command else { return catch_up(&cluster, volume, 0).await };
    let fence = reserve(&cluster, volume, command).await?;
    // The other paths should raise their unit attentions before the initiator has its answer. Fencing
    // does not depend on that, so a path that does not answer is left to catch up later.
    let paths = cluster.volume(volume).map(|it| portals::serving(&it, cluster.me.id));
    let others = paths.into_iter().flatten().filter(|node| *node != cluster.me.id);
    let tell = |node| cluster.query(node, PeerQuery::RefreshReservations { volume }, REPORT_MAX);
    tokio::join!(catch_up(&cluster, volume, fence), join_all(others.map(tell))).0
}

/// Applies the latest reservations on this node, once the engine enforces those up to `fence`.
pub async fn catch_up(
    cluster: &Cluster,
    volume: VolumeId,
    fence: u64,
) -> Result<(), DecisionError> {
    // The local catalogue may not have applied the latest change yet.
    cluster.meta.read_barrier(PROPOSE_MAX).await.map_err(|_| DecisionError::Unavailable)?;
    let mut catalogues = cluster.meta.catalogue();
    let enforced = catalogues.wait_for(|now| now.enforces(volume, fence));
    if timeout(ENFORCE_MAX, enforced).await.is_err() {
        tracing::warn!(%volume, "the volume's engine did not enforce a reservation in time");
        return Err(DecisionError::Unavailable);
    }
    refresh_all(cluster, volume, drop).await.map(drop).map_err(|_| DecisionError::Unavailable)
}

/// Proposes a reservation change, and returns its fence number.
async fn reserve(
    cluster: &Cluster,
    volume: VolumeId,
    command: Command,
) -> Result<u64, DecisionError> {
    match cluster.propose(command).await {
        Ok(CommandOutcome::Reserved { fence }) => Ok(fence),
        Err(ProposeError::Rejected(Rejected::Reservation(refused))) => {
            Err(DecisionError::Refused(refused))
        }
        Err(ProposeError::Level(blocked)) => {
            tracing::warn!(%volume, "cannot change reservations: {blocked}");
            Err(DecisionError::Unavailable)
        }
        other => {
            tracing::debug!(%volume, ?other, "cannot commit a reservation change");
            Err(DecisionError::Unavailable)
        }
    }
}

/// Follows the catalogue while a volume is served here. `engine` is the epoch of its engine, if that is here.
/// `touched` signals that the volume or a node has changed in the catalogue.
pub(crate) async fn follow(
    cluster: &Cluster,
    volume: VolumeId,
    engine: Option<Epoch>,
    touched: watch::Receiver<()>,
) {
    runner::run(Enforcer { cluster, volume, engine, touched, applied: None, enforced: 0 }).await;
    // The shards have stopped, which the volume's other tasks handle.
    std::future::pending().await
}

struct Enforcer<'a> {
    cluster: &'a Cluster,
    volume: VolumeId,
    engine: Option<Epoch>,
    touched: watch::Receiver<()>,
    /// The reservations and paths that the shards have, and the last fence that is confirmed.
    applied: Option<(Reservations, Vec<Path>)>,
    enforced: u64,
}

impl Controller for Enforcer<'_> {
    fn schedule(&self) -> Schedule {
        Schedule::on_change(self.touched.clone())
    }

    async fn pass(&mut self) -> Next {
        let Self { cluster, volume, .. } = *self;
        let now = {
            let catalogue = cluster.catalogue();
            let paths = portals::paths(&catalogue, volume, cluster.me.id);
            (catalogue.reservations(volume).clone(), paths)
        };
        let fence = now.0.fence;
        if self.applied.as_ref() != Some(&now) {
            if refresh_all(cluster, volume, drop).await.is_err() {
                return Next::Stop;
            }
            self.applied = Some(now);
        }
        if let Some(epoch) = self.engine.filter(|_| fence > self.enforced) {
            let Some(up_to) = enforce(cluster, volume, epoch).await else {
                return Next::Within(RETRY_INTERVAL);
            };
            self.enforced = up_to;
        }
        Next::Idle
    }
}

/// Ends the I/O that the reservations now forbid, and confirms that to the metadata group. Returns
/// the enforced fence number.
async fn enforce(cluster: &Cluster, volume: VolumeId, epoch: Epoch) -> Option<u64> {
    // Relays reconnect once they have applied the same reservations.
    let end_relays = |volume| shard_exports::retain_relays(volume, &BTreeSet::new());
    let fence = refresh_all(cluster, volume, end_relays).await.ok()?;
    let end = cluster.shard.of_volume(volume).run(move |_| async move {
        let device = shard_exports::nbd_target(volume)?.device;
        drain_in_flight(&device).await.then_some(fence)
    });
    let fence = end.await.ok().flatten()?;
    match cluster.propose(Command::Enforce { volume, epoch, fence }).await {
        Ok(_) => Some(fence),
        // Another engine may have replaced this one, or be about to.
        Err(error) => {
            tracing::debug!(%volume, %epoch, %error, "cannot record the enforced reservation yet");
            None
        }
    }
}

/// Waits until every request that the device has started is committed. The device drops the
/// unstarted requests of closed sessions before it handles an identification, which reaches every stripe.
async fn drain_in_flight(device: &Rc<dyn BlockDevice>) -> bool {
    let session = device.open();
    let (context, op) =
        (Context::new(Instant::now(), None), Op::Identify(ClientIdentity::random()));
    device.submit(&session, Request { tag: 0, context, op });
    poll_fn(|cx| session.poll_ready(cx)).await;
    let is_drained = session.try_next().is_some_and(|answer| answer.result.is_ok());
    session.close();
    is_drained
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_volume_is_forgotten_unless_it_has_a_fence() {
        for (fence, is_kept) in [(0, false), (1, true)] {
            let volume = VolumeId::from_u128(1);
            let table = Arc::new(Reservations { fence, ..Reservations::default() });
            VOLUME_RESERVATIONS.with_borrow_mut(|all| all.entry(volume).or_default().table = table);
            forget_if_unused(volume);
            assert_eq!(VOLUME_RESERVATIONS.with_borrow(|all| all.contains_key(&volume)), is_kept);
        }
    }
}
