//! The controllers of a node, by which an I/O queue finds the task that serves its admin queue.

use super::{ConnectedQueue, IO_QUEUES, Subsystem, handshake::Host, shared::SharedController};
use holdfast_io::net::{DetachedStream, Stream};
use holdfast_types::VolumeId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::mpsc;

/// The maximum number of controllers per volume on one node. Each node has a range of this many
/// controller ids.
pub const CONTROLLERS_MAX: u16 = 32;
/// The number of per-node id ranges that fit below the reserved controller ids. Ranges are numbered
/// from 1.
pub const ID_RANGES: u16 = 0xfff0 / CONTROLLERS_MAX - 1;
/// A host that returns after this many permanent refusals ignores them, as Linux does before 6.10.
/// A person who repeats a command stays below it.
const REFUSALS_MAX: u8 = 4;
/// The number of hosts and subsystems whose refusals are counted.
const REFUSED_MAX: usize = 4096;

/// An I/O queue that is being handed over to the shard.
pub(super) struct ArrivingQueue {
    pub(super) socket: DetachedStream,
    pub(super) queue: ConnectedQueue,
    pub(super) permit: Box<dyn Send>,
}

#[derive(Default)]
struct Entries {
    open: BTreeMap<(VolumeId, u16), (Host, ControllerHandle)>,
    /// The next id to try. Ids are allocated round-robin, because Linux rejects an id that it still
    /// uses for the node's previous address, and its retry must get a different id.
    next: u16,
    /// The permanent refusals, by the NQNs of the host and the subsystem.
    refusals: BTreeMap<(String, String), u8>,
}

/// The registry of a node's controllers. Clones share it.
#[derive(Clone, Default)]
pub struct Controllers(Arc<Mutex<Entries>>);

/// The registration of a controller. Dropping it frees the controller's id.
pub struct ControllerSlot {
    controllers: Controllers,
    volume: VolumeId,
    pub(super) id: u16,
    pub(super) shared: Arc<SharedController>,
    pub(super) arrivals: mpsc::Receiver<ArrivingQueue>,
}

/// A handle to the task that serves a controller.
#[derive(Clone)]
pub struct ControllerHandle {
    sender: mpsc::Sender<ArrivingQueue>,
    pub(super) shared: Arc<SharedController>,
}

impl Controllers {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a host's attempt to reach an ended subsystem, and returns whether refusing it is futile.
    #[must_use]
    pub fn ignores_refusals(&self, queue: &ConnectedQueue, subsystem: &Subsystem) -> bool {
        let refusals = &mut self.entries().refusals;
        if refusals.len() > REFUSED_MAX {
            refusals.clear();
        }
        let count = refusals.entry((queue.host.nqn.clone(), subsystem.nqn.clone())).or_default();
        *count = (*count + 1) % (REFUSALS_MAX + 1);
        *count == 0
    }

    /// Registers a controller, unless all ids of the range are taken.
    pub(super) fn create(
        &self,
        volume: VolumeId,
        host: &Host,
        range: u16,
    ) -> Option<ControllerSlot> {
        assert!((1..=ID_RANGES).contains(&range));
        let mut entries = self.entries();
        let turns = entries.next..entries.next + CONTROLLERS_MAX;
        let mut ids = turns.map(|turn| range * CONTROLLERS_MAX + turn % CONTROLLERS_MAX);
        let id = ids.find(|id| !entries.open.contains_key(&(volume, *id)))?;
        entries.next = (id + 1) % CONTROLLERS_MAX;
        let (sender, arrivals) = mpsc::channel(IO_QUEUES.into());
        let shared = Arc::new(SharedController::new());
        entries.open.insert(
            (volume, id),
            (host.clone(), ControllerHandle { sender, shared: shared.clone() }),
        );
        Some(ControllerSlot { controllers: self.clone(), volume, id, shared, arrivals })
    }

    /// Finds a controller that `host` has created.
    pub(super) fn find(&self, volume: VolumeId, host: &Host, id: u16) -> Option<ControllerHandle> {
        let entries = self.entries();
        let (owner, handle) = entries.open.get(&(volume, id))?;
        (owner == host).then(|| handle.clone())
    }
}

impl Drop for ControllerSlot {
    fn drop(&mut self) {
        self.controllers.entries().open.remove(&(self.volume, self.id));
    }
}

impl ControllerHandle {
    /// Passes an I/O queue to the controller, which holds `permit` until the queue closes. The
    /// queue is refused if the controller has ended.
    pub async fn add_queue(&self, stream: Stream, queue: ConnectedQueue, permit: Box<dyn Send>) {
        match self.sender.try_reserve() {
            Ok(sender) => sender.send(ArrivingQueue { socket: stream.detach(), queue, permit }),
            Err(_) => super::refuse_as_busy(stream, &queue).await,
        }
    }
}
