//! The threads that serve a ublk device, one for each of its queues (ADR 0100).
//!
//! Each queue is a client of its own to the node. The kernel reissues a request on the queue that had it,
//! so that queue's next connection fences the original.

use super::{
    Helper,
    uplink::{Uplink, UplinkOwner},
};
use crate::{DeviceSpec, LinkState, ublk::Server};
use holdfast_block::{BlockDevice as _, ClientIdentity, Geometry};
use holdfast_io::ublk::{Device, Queue};
use std::{cell::Cell, fs::File, io, thread};
use tokio::sync::{mpsc, oneshot, watch};

/// What the helper's main thread has to act on.
pub(super) enum QueueEvent {
    Link(u16, LinkState),
    /// A queue has found that the volume has grown to this size.
    Grown(u16, u64),
    /// The device was removed, or the queue has failed.
    Ended(io::Result<()>),
}

/// The main thread's handle to the queues.
pub(super) struct Queues {
    /// The reason why the device has failed permanently. A notification without one makes the queues reconnect.
    pub(super) failure: watch::Sender<Option<String>>,
    /// A queue reports a few events a second at most.
    pub(super) events: mpsc::UnboundedReceiver<QueueEvent>,
}

impl Queues {
    /// Starts the threads, and returns once the kernel has all queues.
    pub(super) async fn open(
        helper: &Helper,
        device: Device,
        geometry: Geometry,
        failure: Option<String>,
    ) -> io::Result<Self> {
        let (channel, failure, (report, events)) =
            (device.channel()?, watch::Sender::new(failure), mpsc::unbounded_channel());
        for index in 0..device.queues() {
            let first = helper.identity.get();
            let identity =
                ClientIdentity { client: first.client.wrapping_add(index.into()), ..first };
            let owner = QueueThread {
                index,
                identity,
                order: helper.order.clone(),
                report: report.clone(),
                is_connected: Cell::new(false),
            };
            let (channel, geometry, failure) =
                (channel.try_clone()?, geometry.clone(), failure.subscribe());
            let (runtime, (opened, opening)) = (
                tokio::runtime::Builder::new_current_thread().enable_all().build()?,
                oneshot::channel(),
            );
            let serve =
                move || runtime.block_on(owner.run((device, channel), geometry, failure, opened));
            thread::Builder::new().name(format!("queue-{index}")).spawn(serve)?;
            opening.await.map_err(io::Error::other)??;
        }
        Ok(Self { failure, events })
    }
}

struct QueueThread {
    index: u16,
    identity: ClientIdentity,
    order: DeviceSpec,
    report: mpsc::UnboundedSender<QueueEvent>,
    is_connected: Cell<bool>,
}

impl QueueThread {
    async fn run(
        self,
        (device, channel): (Device, File),
        geometry: Geometry,
        mut failure: watch::Receiver<Option<String>>,
        opened: oneshot::Sender<io::Result<()>>,
    ) {
        let queue = match Queue::open(device, channel, self.index) {
            Ok(queue) => queue,
            Err(error) => return drop(opened.send(Err(error))),
        };
        drop(opened.send(Ok(())));
        let uplink = Uplink::new(&self, geometry, None);
        failure.borrow_and_update().iter().for_each(|why| uplink.give_up(why.clone()));
        let mut server = Server::new(queue, uplink.clone(), uplink.pool.clone());
        let follow = async {
            loop {
                tokio::select! {
                    Ok(()) = failure.changed() => match failure.borrow().clone() {
                        Some(why) => uplink.give_up(why),
                        None => uplink.refresh_size(),
                    },
                    () = uplink.grown() => {
                        self.send(QueueEvent::Grown(self.index, uplink.geometry().size_bytes));
                    }
                }
            }
        };
        tokio::select! {
            biased;
            served = server.serve() => self.send(QueueEvent::Ended(served)),
            never = uplink.run(&self) => never,
            never = follow => never,
        }
    }

    fn send(&self, event: QueueEvent) {
        // The main thread stops listening when the helper exits.
        drop(self.report.send(event));
    }
}

impl Drop for QueueThread {
    /// Ends the helper if this thread panics, because only its exit lets another helper recover the queue.
    fn drop(&mut self) {
        self.send(QueueEvent::Ended(Err(io::Error::other("the thread of a queue has ended"))));
    }
}

impl UplinkOwner for QueueThread {
    fn order(&self) -> &DeviceSpec {
        &self.order
    }

    fn identity(&self) -> ClientIdentity {
        self.identity
    }

    fn report_link(&self, link: LinkState) {
        self.is_connected.set(link == LinkState::Connected);
        self.send(QueueEvent::Link(self.index, link));
    }

    fn lost(&self) {
        if self.is_connected.get() {
            self.report_waiting("the connection ended".to_owned());
        }
    }
}
