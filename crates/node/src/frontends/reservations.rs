//! Keeps logical units as the catalogue has them: who may use them, and on which ways they are found.
//!
//! Persistent reservations are decided by the metadata group. What one takes away is gone when the
//! volume's engine says so: its node has ended what is not allowed any more, also the connections
//! of nodes that relay and may not know of it, and has waited until nothing of that is under way
//! ([ADR 0026](../../../docs/adr/0026-reservations-are-enforced-where-writes-are-ordered.md)).

use crate::{
    cluster::{Cluster, PROPOSE_MAX},
    frontends::{portals, shard_exports},
};
use holdfast_block::{BlockDevice, Context, Op, Request};
use holdfast_frontend::scsi::{DecisionCallback, DecisionError, ReservationRegistry, Unit};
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
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::spawn_local,
    time::{sleep, timeout},
};

/// Longest wait for an engine to enforce a change: as long as initiators wait for such a command, roughly.
const ENFORCE_MAX: Duration = Duration::from_secs(45);
/// Pause before an engine's node tries again to say what it enforces.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A volume on the shard whose thread this is.
#[derive(Default)]
struct VolumeReservations {
    table: Arc<Reservations>,
    /// Since the first initiator came.
    unit: Weak<Unit>,
}

std::thread_local! {
    static VOLUME_RESERVATIONS: RefCell<BTreeMap<VolumeId, VolumeReservations>> = const { RefCell::new(BTreeMap::new()) };
}

/// What this node knows of a volume's reservations. On the volume's shard.
pub(crate) fn fence(volume: VolumeId) -> u64 {
    VOLUME_RESERVATIONS.with_borrow(|all| all.get(&volume).map_or(0, |known| known.table.fence))
}

/// Takes over what the catalogue has. On the volume's shard, where it is read, so that what is older never comes later.
pub(crate) fn refresh(cluster: &Cluster, volume: VolumeId) -> u64 {
    let catalogue = cluster.catalogue();
    let now = catalogue.reservations(volume);
    let (table, unit) = VOLUME_RESERVATIONS.with_borrow_mut(|all| {
        let known = all.entry(volume).or_default();
        if *known.table != *now {
            known.table = Arc::new(now.clone());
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

/// The first initiator has come to a volume. On its shard.
pub(crate) fn open(cluster: &Cluster, control: Handle, volume: VolumeId, unit: &Rc<Unit>) {
    VOLUME_RESERVATIONS
        .with_borrow_mut(|all| all.entry(volume).or_default().unit = Rc::downgrade(unit));
    unit.set_registry(Rc::new(ReservationProposer { cluster: cluster.clone(), control, volume }));
    refresh(cluster, volume);
}

/// Passes initiators' questions on to the metadata group.
struct ReservationProposer {
    cluster: Cluster,
    /// Where the control plane runs.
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
        let decided = self.control.spawn(decide(self.cluster.clone(), self.volume, by, change));
        spawn_local(async move { done(decided.await.unwrap_or(Err(DecisionError::Unavailable))) });
    }
}

async fn decide(
    cluster: Cluster,
    volume: VolumeId,
    by: InitiatorNexus,
    change: Option<ReservationChange>,
) -> Result<(), DecisionError> {
    let fence = match change {
        Some(change) => reserve(&cluster, volume, by, change).await?,
        None => 0,
    };
    // As of now: this node may not have heard yet.
    cluster.meta.read_barrier(PROPOSE_MAX).await.map_err(|_| DecisionError::Unavailable)?;
    let mut catalogues = cluster.meta.catalogue();
    let enforced = catalogues.wait_for(|now| now.enforces(volume, fence));
    if timeout(ENFORCE_MAX, enforced).await.is_err() {
        tracing::warn!(%volume, "the volume's engine did not enforce a reservation in time");
        return Err(DecisionError::Unavailable);
    }
    let told = cluster.clone();
    let tell = cluster.shard.of_volume(volume).run(move |_| async move { refresh(&told, volume) });
    tell.await.map_err(|_| DecisionError::Unavailable)?;
    Ok(())
}

/// The fence of what was decided.
async fn reserve(
    cluster: &Cluster,
    volume: VolumeId,
    by: InitiatorNexus,
    change: ReservationChange,
) -> Result<u64, DecisionError> {
    match cluster.propose(Command::Reserve { volume, by, change }).await {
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

/// Returns when this node knows what was decided before that epoch was granted: an engine serves nobody
/// before that.
pub(crate) async fn sync_catalogue(cluster: &Cluster, volume: VolumeId, epoch: Epoch) {
    let knows = |held: &holdfast_meta::Volume| held.epoch >= epoch;
    // The sender lives as long as the group.
    let _ = cluster.meta.catalogue().wait_for(|now| now.volume(volume).is_none_or(knows)).await;
}

/// Follows the catalogue while a volume is served here. `engine` is the epoch of its engine, if that is here.
/// `touched` signals that the volume or a node has changed in the catalogue.
pub(crate) async fn follow(
    cluster: &Cluster,
    volume: VolumeId,
    engine: Option<Epoch>,
    mut touched: watch::Receiver<()>,
) {
    let (mut last, mut enforced) = (None, 0);
    loop {
        touched.mark_unchanged();
        let now = {
            let catalogue = cluster.catalogue();
            (
                catalogue.reservations(volume).clone(),
                portals::paths(&catalogue, volume, cluster.me.id),
            )
        };
        let fence = now.0.fence;
        if last.as_ref() != Some(&now) {
            let told = cluster.clone();
            let tell =
                cluster.shard.of_volume(volume).run(move |_| async move { refresh(&told, volume) });
            if tell.await.is_err() {
                return std::future::pending().await;
            }
            last = Some(now);
        }
        let behind = match engine {
            Some(epoch) if fence > enforced => match enforce(cluster, volume, epoch).await {
                Some(up_to) => {
                    enforced = up_to;
                    false
                }
                None => true,
            },
            _ => false,
        };
        tokio::select! {
            changed = touched.changed() => if changed.is_err() { return std::future::pending().await },
            () = sleep(RETRY_INTERVAL), if behind => {}
        }
    }
}

/// Ends what reservations do not allow any more, and says so; up to which fence.
async fn enforce(cluster: &Cluster, volume: VolumeId, epoch: Epoch) -> Option<u64> {
    let here = cluster.clone();
    let end = cluster.shard.of_volume(volume).run(move |_| async move {
        let fence = refresh(&here, volume);
        // Nodes that relay come back when they know as much.
        shard_exports::retain_relays(volume, &BTreeSet::new());
        let device = shard_exports::nbd_target(volume)?.device;
        drain_in_flight(&device).await.then_some(fence)
    });
    let fence = end.await.ok().flatten()?;
    match cluster.propose(Command::Enforce { volume, epoch, fence }).await {
        Ok(_) => Some(fence),
        // Another engine is in force, or about to be.
        Err(error) => {
            tracing::debug!(%volume, %epoch, %error, "cannot record the enforced reservation yet");
            None
        }
    }
}

/// Waits until everything that the device has begun with is committed. What belongs to sessions that were closed
/// and has not been begun with is dropped before it looks at this.
async fn drain_in_flight(device: &Rc<dyn BlockDevice>) -> bool {
    let session = device.open();
    let arrived = std::time::Instant::now();
    let context = Context { arrived, io_timeout: None };
    device.submit(&session, Request { tag: 0, context, op: Op::Flush });
    poll_fn(|cx| session.poll_ready(cx)).await;
    session.try_next().is_some_and(|flushed| flushed.result.is_ok())
}
