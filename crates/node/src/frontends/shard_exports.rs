//! The volumes of a shard as clients have them: who is connected, and the device that answers. All of it is
//! confined to the shard's thread.
//!
//! The device may change while clients stay: it is the engine's while the engine is here, else a
//! [`Relay`](holdfast_frontend::Relay) to the node where it is.

use crate::frontends::io_timeout::IoTimeoutDevice;
use holdfast_block::BlockDevice;
use holdfast_frontend::{
    iscsi::{Sessions, TargetContext},
    nbd::{Connections, MemoryPool},
    scsi::Unit,
};
use holdfast_reconcile::AttachMode;
use holdfast_types::{AttachmentNo, NodeId, VolumeId};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::{Duration, Instant},
};

std::thread_local! {
    static SHARD_EXPORTS: RefCell<ShardExports> = RefCell::default();
}

#[derive(Default)]
struct ShardExports {
    /// What the requests of all clients share.
    memory: MemoryPool,
    /// Requests that wait longer are answered with an error.
    io_timeout: Option<Duration>,
    volumes: BTreeMap<VolumeId, ShardExport>,
}

struct ShardExport {
    /// By which clients are served; zero if that has no number.
    attachment: AttachmentNo,
    device: Option<Rc<dyn BlockDevice>>,
    clients: Connections,
    /// What iSCSI initiators see, since the first came.
    target: Option<(Rc<Unit>, Sessions)>,
    /// Nodes that pass on what their clients ask, each with one connection.
    nodes: BTreeMap<NodeId, Connections>,
}

/// What a connection needs.
pub(crate) struct ConnectionTarget {
    pub(crate) device: Rc<dyn BlockDevice>,
    pub(crate) connections: Connections,
}

/// Before anything is served.
pub(crate) fn init(memory: MemoryPool, io_timeout: Option<Duration>) {
    SHARD_EXPORTS.with_borrow_mut(|all| (all.memory, all.io_timeout) = (memory, io_timeout));
}

/// To be called every second: looks after memory, and clients that have vanished.
pub(crate) fn check_clients(now: Instant) {
    let memory = SHARD_EXPORTS.with_borrow(|all| all.memory.clone());
    memory.turn();
    all_connections().iter().for_each(|connections| connections.close_lost(now));
}

/// Every connection.
pub(crate) fn all_connections() -> Vec<Connections> {
    let of = |served: &ShardExport| {
        let nodes = served.nodes.values().cloned();
        nodes.chain([served.clients.clone()]).collect::<Vec<_>>()
    };
    SHARD_EXPORTS.with_borrow(|all| all.volumes.values().flat_map(of).collect())
}

/// A registry of connections for which there is none yet.
pub(crate) fn connections() -> Connections {
    SHARD_EXPORTS.with_borrow(|all| Connections::sharing(&all.memory))
}

/// Before the volume is served as `access` says: whoever came by an earlier attachment leaves. What it sent and
/// has not been begun with is dropped. Returns whether the volume is still exported on this shard.
pub(crate) fn switch_attachment(volume: VolumeId, access: AttachMode) -> bool {
    let before =
        SHARD_EXPORTS.with_borrow(|all| all.volumes.get(&volume).map(|served| served.attachment));
    let stays = |before| match access {
        // One that had no number may have got its first.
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

/// Whether who came by this attachment may use the volume. One without a number may be any.
pub(crate) fn matches_attachment(volume: VolumeId, attachment: AttachmentNo) -> bool {
    attachment == AttachmentNo::ZERO
        || SHARD_EXPORTS.with_borrow(|all| {
            all.volumes.get(&volume).is_some_and(|served| served.attachment == attachment)
        })
}

/// From now on this device answers, also those who are connected.
pub(crate) fn publish(volume: VolumeId, device: Rc<dyn BlockDevice>, attachment: AttachmentNo) {
    let device: Rc<dyn BlockDevice> = match SHARD_EXPORTS.with_borrow(|all| all.io_timeout) {
        None => device,
        Some(most) => Rc::new(IoTimeoutDevice::new(device, most)),
    };
    let clients = SHARD_EXPORTS.with_borrow_mut(|all| {
        let (memory, nodes) = (&all.memory, BTreeMap::new());
        let clients = || Connections::sharing(memory);
        let new =
            || ShardExport { attachment, device: None, clients: clients(), target: None, nodes };
        let served = all.volumes.entry(volume).or_insert_with(new);
        (served.attachment, served.device) = (attachment, Some(device.clone()));
        served.clients.clone()
    });
    clients.resume_with(device);
}

/// A client's place.
pub(crate) fn nbd_target(volume: VolumeId) -> Option<ConnectionTarget> {
    SHARD_EXPORTS.with_borrow(|all| {
        let served = all.volumes.get(&volume)?;
        Some(ConnectionTarget {
            device: served.device.clone()?,
            connections: served.clients.clone(),
        })
    })
}

/// An initiator's place. `unit` makes the logical unit when there is none yet.
pub(crate) fn iscsi_target(
    volume: VolumeId,
    unit: impl FnOnce() -> Rc<Unit>,
) -> Option<TargetContext> {
    SHARD_EXPORTS.with_borrow_mut(|all| {
        let served = all.volumes.get_mut(&volume)?;
        let device = served.device.clone()?;
        let target = served.target.get_or_insert_with(|| (unit(), Sessions::default()));
        let (unit, sessions) = target.clone();
        Some(TargetContext { unit, device, connections: served.clients.clone(), sessions })
    })
}

/// The place of a node that relays. What is left of its last connection ends here, so that
/// nothing of it is carried out behind what comes on the new one.
pub(crate) fn relay_target(volume: VolumeId, node: NodeId) -> Option<ConnectionTarget> {
    let connections = connections();
    let (device, older) = SHARD_EXPORTS.with_borrow_mut(|all| {
        let served = all.volumes.get_mut(&volume)?;
        let device = served.device.clone()?;
        Some((device, served.nodes.insert(node, connections.clone())))
    })?;
    if let Some(older) = older {
        older.close();
    }
    Some(ConnectionTarget { device, connections })
}

/// Ends the connections of other nodes than these.
pub(crate) fn retain_relays(volume: VolumeId, nodes: &BTreeSet<NodeId>) {
    let gone: Vec<Connections> = SHARD_EXPORTS.with_borrow_mut(|all| {
        let Some(served) = all.volumes.get_mut(&volume) else { return Vec::new() };
        served.nodes.extract_if(.., |node, _| !nodes.contains(node)).map(|(_, gone)| gone).collect()
    });
    gone.iter().for_each(Connections::close);
}

/// Returns when every request that the device has got is answered; it gets no more of them. Nodes that relay
/// are sent away, and look for the next engine.
pub(crate) async fn pause(volume: VolumeId) {
    let found = SHARD_EXPORTS.with_borrow(|all| {
        let served = all.volumes.get(&volume)?;
        Some((served.clients.clone(), served.nodes.clone()))
    });
    let Some((clients, nodes)) = found else { return };
    clients.pause();
    nodes.values().for_each(Connections::stop);
    clients.quiesced().await;
    for node in nodes.values() {
        node.idle().await;
    }
}

/// After [`pause`]: the device goes on as before.
pub(crate) fn resume(volume: VolumeId) {
    if let Some(ConnectionTarget { device, connections }) = nbd_target(volume) {
        connections.resume_with(device);
    }
}

/// The volume is not served here any more: nobody stays connected.
pub(crate) fn close(volume: VolumeId) {
    let Some(served) = SHARD_EXPORTS.with_borrow_mut(|all| all.volumes.remove(&volume)) else {
        return;
    };
    served.clients.close();
    served.nodes.values().for_each(Connections::close);
}
