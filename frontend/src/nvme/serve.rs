//! The socket driver of an I/O controller: one task for all its queues, or for one I/O queue.

use super::{
    ConnectedQueue, Controller, ControllerEnd, ControllerSlot, VolumePath, registry::ArrivingQueue,
};
use crate::clients::ClientSocket;
use holdfast_io::{BufPool, net::Stream};
use std::{
    future::poll_fn,
    io::{self, IoSlice},
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// The number of read-submit-send iterations before the task yields to others on the shard.
const ITERATIONS_MAX: usize = 4;
/// The interval of [`Controller::tick`], which bounds the delay of a notice or a deferred claim.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// Serves a controller until it ends. The future must run on a `LocalSet` of the shard that owns
/// the device. Dropping it closes all queues immediately. Without a `slot`, it serves
/// one I/O queue apart from its admin queue.
pub async fn serve(
    stream: Stream,
    queue: ConnectedQueue,
    slot: Option<ControllerSlot>,
    path: VolumePath,
    pool: BufPool,
) -> ControllerEnd {
    let stream = Rc::new(stream);
    let (mut socket, now) = (ClientSocket::new(stream.clone()), Instant::now());
    let controller = match slot {
        Some(_) => Ok(Controller::new(&queue, path, stream, pool, now)),
        None => Controller::for_io_queue(&queue, path, stream, pool, now),
    };
    let Ok(controller) =
        controller.map_err(|refusal| socket.write(&[IoSlice::new(&refusal)], refusal.len()))
    else {
        return ControllerEnd::Disconnected;
    };
    let mut ticks = interval(TICK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let own = QueueSocket { id: queue.id, socket, _permit: None };
    let mut driver = Driver { controller, sockets: vec![own], slot, ticks };
    let end = poll_fn(|cx| driver.run(cx).err().map_or(Poll::Pending, Poll::Ready)).await;
    if !matches!(end, ControllerEnd::Disconnected | ControllerEnd::Stopped) {
        queue.shared.fail(end);
    }
    for socket in &mut driver.sockets {
        // A termination request is best effort, so do not wait for the socket.
        let _ = socket.send(&mut driver.controller);
    }
    end
}

struct QueueSocket {
    id: u16,
    socket: ClientSocket,
    _permit: Option<Box<dyn Send>>,
}

impl QueueSocket {
    /// Reads once if the socket is readable, and returns the number of bytes.
    fn read(&mut self, controller: &mut Controller, cx: &mut Context<'_>) -> io::Result<usize> {
        if !self.socket.poll_readable(cx)? {
            return Ok(0);
        }
        let bytes = self.socket.read(&mut controller.read_buffers(self.id))?;
        // This registers the waker if the read has drained the socket.
        self.socket.poll_readable(cx)?;
        bytes.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Sends queued output, and returns whether any was sent.
    fn send(&mut self, controller: &mut Controller) -> io::Result<bool> {
        let mut moved = false;
        while self.socket.writable && controller.has_output(self.id) {
            let (pieces, total) = controller.gather(self.id);
            let sent = self.socket.write(&pieces, total)?;
            drop(pieces);
            controller.sent(self.id, sent);
            moved |= sent > 0;
        }
        Ok(moved)
    }
}

struct Driver {
    controller: Controller,
    sockets: Vec<QueueSocket>,
    slot: Option<ControllerSlot>,
    ticks: Interval,
}

impl Driver {
    /// Performs the I/O that is possible without blocking, and arranges for the task to be woken.
    fn run(&mut self, cx: &mut Context<'_>) -> Result<(), ControllerEnd> {
        let now = Instant::now();
        while let Some(slot) = &mut self.slot
            && let Poll::Ready(Some(arriving)) = slot.arrivals.poll_recv(cx)
        {
            self.add_queue(arriving);
        }
        for iteration in 0..ITERATIONS_MAX {
            let mut is_busy = self.receive(cx, iteration == 0)?;
            // Reading first keeps a stall of this thread from counting as the host's silence.
            while iteration == 0 && self.ticks.poll_tick(cx).is_ready() {
                self.controller.tick(now)?;
            }
            self.controller.advance(cx, now)?;
            is_busy |= self.send(cx)?;
            self.sockets.retain(|socket| self.controller.has_queue(socket.id));
            if !is_busy && self.controller.poll_ready(cx).is_pending() {
                return Ok(());
            }
        }
        cx.waker().wake_by_ref();
        Ok(())
    }

    fn add_queue(&mut self, ArrivingQueue { socket, queue, permit }: ArrivingQueue) {
        let mut socket = match socket.attach() {
            Ok(stream) => ClientSocket::new(Rc::new(stream)),
            Err(error) => return tracing::warn!(%error, "cannot serve an NVMe queue"),
        };
        match self.controller.add_queue(&queue) {
            Ok(id) => self.sockets.push(QueueSocket { id, socket, _permit: Some(permit) }),
            Err(refusal) => drop(socket.write(&[IoSlice::new(&refusal)], refusal.len())),
        }
    }

    /// Reads from the queues, and returns whether any may have more. Readiness changes only between
    /// two runs of the task, so only the first iteration polls every socket.
    fn receive(&mut self, cx: &mut Context<'_>, poll_all: bool) -> Result<bool, ControllerEnd> {
        let mut has_more = false;
        for queue in &mut self.sockets {
            if (poll_all || queue.socket.readable) && self.controller.has_queue(queue.id) {
                match queue.read(&mut self.controller, cx) {
                    Ok(0) => {}
                    Ok(bytes) => self.controller.received(queue.id, bytes)?,
                    Err(_) => lose(&mut self.controller, queue.id)?,
                }
                has_more |= queue.socket.readable;
            }
        }
        Ok(has_more)
    }

    /// Writes to the queues, and returns whether that may have enabled further progress.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<bool, ControllerEnd> {
        let mut moved = false;
        for queue in &mut self.sockets {
            let sent = queue.send(&mut self.controller);
            match sent.and_then(|sent| Ok(queue.socket.poll_unblocked(cx)? || sent)) {
                Ok(progress) => moved |= progress,
                Err(_) => lose(&mut self.controller, queue.id)?,
            }
        }
        Ok(moved)
    }
}

/// Handles a closed connection. The admin queue outlives the others, because a host closes its I/O
/// queues before it shuts the controller down.
fn lose(controller: &mut Controller, queue: u16) -> Result<(), ControllerEnd> {
    if queue == controller.own_queue() {
        return Err(ControllerEnd::Disconnected);
    }
    controller.remove_queue(queue);
    Ok(())
}
