//! Tracks the client connections and the block device of each volume on a shard. Only
//! `SharedExport` leaves the shard's thread.
//!
//! The device can change while clients stay connected. It is the engine's device while the engine
//! is local, and otherwise a [`Relay`](holdfast_frontend::Relay) to the engine's node.

use crate::io_timeout::IoTimeoutDevice;
use holdfast_block::{BlockDevice, SharedWriters};
use holdfast_engine::runtime::{ShardGone, ShardHandle, ShardStatus};
use holdfast_frontend::{
    iscsi::{Sessions, TargetContext},
    nbd::{Connections, MemoryPool},
    scsi::{SharedUnit, Unit},
};
use holdfast_reconcile::AttachMode;
use holdfast_types::{AttachmentNo, NodeId, StripeId, VolumeId};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

std::thread_local! {
    static SHARD_EXPORTS: RefCell<ShardExports> = RefCell::default();
}

#[derive(Default)]
struct ShardExports {
    /// The memory budget for the requests of all clients.
    memory: MemoryPool,
    /// The time after which a waiting request fails.
    io_timeout: Option<Duration>,
    volumes: BTreeMap<VolumeId, ShardExport>,
}

struct ShardExport {
    /// The attachment under which clients are served, or zero if it is unnumbered.
    attachment: AttachmentNo,
    device: Rc<dyn BlockDevice>,
    clients: Connections,
    shared: SharedExport,
    /// The logical unit, which is created when the first initiator logs in.
    unit: Option<Rc<Unit>>,
    /// The device of each stripe, for relays. The list is empty unless the engines are on this node.
    stripes: Vec<Rc<dyn BlockDevice>>,
    /// The nodes that relay the volume, each with one connection for each stripe.
    nodes: BTreeMap<(NodeId, StripeId), Connections>,
}

/// What the clients of a volume on one shard must know of those on the others.
#[derive(Clone, Default)]
pub(crate) struct SharedExport {
    writers: SharedWriters,
    unit: Arc<SharedUnit>,
    sessions: Sessions,
}

/// The device that serves a new connection, and the registry that tracks the connection.
pub(crate) struct ConnectionTarget {
    pub(crate) device: Rc<dyn BlockDevice>,
    pub(crate) connections: Connections,
}

/// Applies `f` to a volume's export, if this shard has one.
fn read_export<T>(volume: VolumeId, f: impl FnOnce(&ShardExport) -> T) -> Option<T> {
    SHARD_EXPORTS.with_borrow(|all| all.volumes.get(&volume).map(f))
}

fn change_export<T>(volume: VolumeId, f: impl FnOnce(&mut ShardExport) -> T) -> Option<T> {
    SHARD_EXPORTS.with_borrow_mut(|all| all.volumes.get_mut(&volume).map(f))
}

/// Configures the current shard. This must be called before any volume is served.
pub(crate) fn init(memory: MemoryPool, io_timeout: Option<Duration>) {
    SHARD_EXPORTS.with_borrow_mut(|all| (all.memory, all.io_timeout) = (memory, io_timeout));
}

/// Maintains the memory pool and closes dead connections. This must be called every second.
pub(crate) fn check_clients(now: Instant) {
    let memory = SHARD_EXPORTS.with_borrow(|all| all.memory.clone());
    memory.turn();
    all_connections().iter().for_each(|connections| connections.close_lost(now));
}

/// The registries of all client and relay connections on this shard.
pub(crate) fn all_connections() -> Vec<Connections> {
    let of = |served: &ShardExport| {
        let nodes = served.nodes.values().cloned();
        nodes.chain([served.clients.clone()]).collect::<Vec<_>>()
    };
    SHARD_EXPORTS.with_borrow(|all| all.volumes.values().flat_map(of).collect())
}

/// Gives each stripe in `status` the connections of its whole volume, with one for each relay. An
/// engine knows only those that have sent a request to its stripe.
pub async fn with_connections(
    shards: &ShardHandle,
    mut status: ShardStatus,
) -> Result<ShardStatus, ShardGone> {
    let volumes = status.volumes.iter().map(|it| it.volume.volume());
    let striped: BTreeSet<VolumeId> = volumes.filter(|it| it.is_striped()).collect();
    if striped.is_empty() {
        return Ok(status);
    }
    let count = |volume: VolumeId| {
        read_export(volume, |served| {
            let relays = served.nodes.iter().filter(|((_, it), _)| *it == volume.first_stripe());
            (volume, served.clients.len() + relays.map(|(_, it)| it.len()).sum::<usize>())
        })
    };
    let on_shard = move |_| async move { Vec::from_iter(striped.into_iter().filter_map(count)) };
    let mut totals = BTreeMap::<VolumeId, usize>::new();
    for (volume, connections) in shards.each(on_shard).await?.into_iter().flatten() {
        *totals.entry(volume).or_default() += connections;
    }
    for stripe in &mut status.volumes {
        // Backups and restores have sessions without a connection.
        stripe.sessions = stripe.sessions.max(*totals.get(&stripe.volume.volume()).unwrap_or(&0));
    }
    Ok(status)
}

/// Creates an empty connection registry that uses the shard's memory budget.
pub(crate) fn connections() -> Connections {
    SHARD_EXPORTS.with_borrow(|all| Connections::sharing(&all.memory))
}

/// Prepares to serve a volume in the mode `access`: disconnects the clients of an earlier
/// attachment, and drops their unstarted requests. Returns whether the volume is still exported on
/// this shard.
pub(crate) fn switch_attachment(volume: VolumeId, access: AttachMode) -> bool {
    let before = read_export(volume, |served| served.attachment);
    let stays = |before| match access {
        // An unnumbered attachment may just have been assigned a number.
        AttachMode::Clients { attachment, .. } => {
            before == AttachmentNo::ZERO || before == attachment
        }
        AttachMode::Relay { attachment, .. } => before == attachment,
        AttachMode::Maintenance => false,
    };
    if before.is_some_and(|before| !stays(before)) {
        close(volume);
    }
    before.is_some_and(stays)
}

/// Whether a client of `attachment` may use the volume. Zero matches any attachment.
pub(crate) fn matches_attachment(volume: VolumeId, attachment: AttachmentNo) -> bool {
    attachment == AttachmentNo::ZERO
        || read_export(volume, |served| served.attachment) == Some(attachment)
}

/// The state that every shard must [`publish`] the volume with.
pub(crate) async fn shared(
    shards: &ShardHandle,
    volume: VolumeId,
) -> Result<SharedExport, ShardGone> {
    let find = move |_| async move { read_export(volume, |served| served.shared.clone()) };
    Ok(shards.of_volume(volume).run(find).await?.unwrap_or_default())
}

/// Makes `device` serve the volume, for both new and existing connections.
pub(crate) fn publish(
    volume: VolumeId,
    (device, stripes): (Rc<dyn BlockDevice>, Vec<Rc<dyn BlockDevice>>),
    attachment: AttachmentNo,
    shared: SharedExport,
) {
    let limited = |device| -> Rc<dyn BlockDevice> {
        match SHARD_EXPORTS.with_borrow(|all| all.io_timeout) {
            None => device,
            Some(timeout) => Rc::new(IoTimeoutDevice { device, timeout }),
        }
    };
    let (device, stripes) = (limited(device), stripes.into_iter().map(limited).collect());
    let clients = SHARD_EXPORTS.with_borrow_mut(|all| {
        let served = all.volumes.entry(volume).or_insert_with(|| ShardExport {
            attachment,
            device: device.clone(),
            clients: Connections::among(&all.memory, shared.writers.clone()),
            shared,
            unit: None,
            stripes: Vec::new(),
            nodes: BTreeMap::new(),
        });
        (served.attachment, served.device, served.stripes) = (attachment, device.clone(), stripes);
        served.clients.clone()
    });
    clients.resume_with(device);
}

/// Returns the target for an NBD client, if this shard serves the volume.
pub(crate) fn nbd_target(volume: VolumeId) -> Option<ConnectionTarget> {
    read_export(volume, |served| ConnectionTarget {
        device: served.device.clone(),
        connections: served.clients.clone(),
    })
}

/// Returns the target for an iSCSI initiator. `unit` creates the logical unit on first use.
pub(crate) fn iscsi_target(
    volume: VolumeId,
    unit: impl FnOnce(Arc<SharedUnit>) -> Rc<Unit>,
) -> Option<TargetContext> {
    change_export(volume, |served| {
        let unit = served.unit.get_or_insert_with(|| unit(served.shared.unit.clone())).clone();
        let (device, sessions) = (served.device.clone(), served.shared.sessions.clone());
        TargetContext { unit, device, connections: served.clients.clone(), sessions }
    })
}

/// Returns the device of a stripe whose engine is on this node.
pub(crate) fn stripe_device(stripe: StripeId) -> Option<Rc<dyn BlockDevice>> {
    let index = usize::from(stripe.place().index);
    read_export(stripe.volume(), |served| served.stripes.get(index).cloned())?
}

/// Returns the target for a relaying node. This closes that node's previous connection, so that its
/// stale requests cannot run after those of the new connection.
pub(crate) fn relay_target(stripe: StripeId, node: NodeId) -> Option<ConnectionTarget> {
    let (device, connections) = (stripe_device(stripe)?, connections());
    let replace = |it: &mut ShardExport| it.nodes.insert((node, stripe), connections.clone());
    if let Some(older) = change_export(stripe.volume(), replace).flatten() {
        older.close();
    }
    Some(ConnectionTarget { device, connections })
}

/// Closes the connections of all relays except `nodes`.
pub(crate) fn retain_relays(volume: VolumeId, nodes: &BTreeSet<NodeId>) {
    let gone = change_export(volume, |served| {
        Vec::from_iter(served.nodes.extract_if(.., |(node, _), _| !nodes.contains(node)))
    });
    gone.iter().flatten().for_each(|(_, connections)| connections.close());
}

/// Stops submitting requests to the device, and waits for those in flight to complete. Relays are
/// disconnected, and reconnect to the next engine.
pub(crate) async fn pause(volume: VolumeId) {
    let found = read_export(volume, |served| (served.clients.clone(), served.nodes.clone()));
    let Some((clients, nodes)) = found else { return };
    clients.pause();
    nodes.values().for_each(Connections::stop);
    clients.quiesced().await;
    for node in nodes.values() {
        node.idle().await;
    }
}

/// Undoes [`pause`], and keeps the same device.
pub(crate) fn resume(volume: VolumeId) {
    if let Some(ConnectionTarget { device, connections }) = nbd_target(volume) {
        connections.resume_with(device);
    }
}

/// Stops serving a volume on this shard, and closes all its connections.
pub(crate) fn close(volume: VolumeId) {
    let Some(served) = SHARD_EXPORTS.with_borrow_mut(|all| all.volumes.remove(&volume)) else {
        return;
    };
    served.clients.close();
    served.nodes.values().for_each(Connections::close);
}
