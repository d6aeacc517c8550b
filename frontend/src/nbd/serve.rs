//! Runs the NBD transmission phase over a socket. Each connection is one future on the shard that
//! owns its volume.
//!
//! One task handles both directions. When it is polled, it queues the replies of completed
//! requests, sends them with one vectored write, reads from the client once, and submits the
//! requests to the device in arrival order. The device batches the requests that all of its
//! connections submit during one turn of the shard.
//!
//! This module does only socket I/O. The protocol logic is in [`Transmission`].

use super::{ConnectionEnd, Negotiated, Transmission};
use crate::clients::{ClientSocket, Connections};
use holdfast_block::BlockDevice;
use holdfast_io::{
    BufPool,
    net::{Hangup, Stream},
};
use std::{
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll},
    time::Instant,
};

/// Maximum iterations of the complete, send and receive loop before the task yields to the shard's
/// other tasks.
const ITERATIONS_MAX: usize = 4;

/// Serves one connection until it ends, and returns the reason.
///
/// The future must run on a `LocalSet` of the shard that owns `device`. The session is always
/// closed by the time it returns. Dropping the future closes the connection and its session
/// immediately.
pub async fn serve(
    stream: Stream,
    negotiated: Negotiated,
    device: Rc<dyn BlockDevice>,
    connections: &Connections,
    pool: BufPool,
) -> ConnectionEnd {
    let stream = Rc::new(stream);
    let transmission = Transmission::new(&negotiated, device, connections, stream.clone(), pool);
    let mut connection = NbdConnection { socket: ClientSocket::new(stream), transmission };
    poll_fn(|cx| connection.poll(cx)).await
}

/// Like [`serve`], but suspends the connection between two requests once `suspend` resolves.
///
/// It finishes receiving the current request and sends every outstanding reply. It then returns the
/// output of `suspend` and the bytes that were received but not parsed. Any holder of a duplicate
/// of the socket can resume the connection by passing those bytes as [`Negotiated::leftover`].
///
/// # Errors
/// The connection ended before it was suspended.
pub async fn serve_until<T>(
    stream: Stream,
    negotiated: Negotiated,
    device: Rc<dyn BlockDevice>,
    pool: BufPool,
    suspend: impl Future<Output = T>,
) -> Result<(T, Vec<u8>), ConnectionEnd> {
    let (stream, connections) = (Rc::new(stream), Connections::new());
    let transmission = Transmission::new(&negotiated, device, &connections, stream.clone(), pool);
    let mut connection = NbdConnection { socket: ClientSocket::new(stream), transmission };
    // The leftover may fill the whole receive buffer, so it is parsed before the first read.
    connection.transmission.take_requests(Instant::now())?;
    let cause = tokio::select! {
        biased;
        end = poll_fn(|cx| connection.poll(cx)) => return Err(end),
        cause = suspend => cause,
    };
    connection.transmission.suspend();
    let unparsed = poll_fn(|cx| match connection.poll(cx) {
        Poll::Ready(end) => Poll::Ready(Err(end)),
        Poll::Pending => match connection.transmission.suspended() {
            Some(unparsed) => Poll::Ready(Ok(unparsed.to_vec())),
            None => Poll::Pending,
        },
    });
    Ok((cause, unparsed.await?))
}

struct NbdConnection {
    socket: ClientSocket,
    transmission: Transmission,
}

impl NbdConnection {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionEnd> {
        match self.run_io_loop(cx) {
            Ok(true) => Poll::Pending,
            Ok(false) => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Err(end) => Poll::Ready(end),
        }
    }

    /// Runs the I/O loop. Returns `true` if no work remains and a waker is registered, `false` if
    /// the iteration limit was reached, and `Err` if the connection has ended.
    fn run_io_loop(&mut self, cx: &mut Context<'_>) -> Result<bool, ConnectionEnd> {
        let directive = self.transmission.membership().poll_directive(cx);
        self.transmission.steer(&directive);
        for _ in 0..ITERATIONS_MAX {
            if self.transmission.session().is_closed() {
                return Err(self.transmission.membership().close_reason().into());
            }
            let mut moved = self.transmission.complete();
            if moved {
                // A switch to another device may have been waiting for this last completion.
                self.transmission.steer(&directive);
            }
            moved |= self.send()?;
            moved |= self.receive()?;
            if let Some(end) = self.transmission.ended() {
                return Err(end);
            }
            // A reply that did not involve the device is sent in the next iteration.
            moved |= self.socket.writable && self.transmission.has_output();
            if !moved && self.wait(cx)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Registers the task's waker. Returns `false` if there is work to do immediately.
    fn wait(&mut self, cx: &mut Context<'_>) -> Result<bool, ConnectionEnd> {
        let transmission = &self.transmission;
        transmission.prepare_to_sleep();
        let mut idle = transmission.session().poll_ready(cx).is_pending();
        idle &= !(transmission.has_output() && self.socket.poll_unblocked(cx).map_err(lost)?);
        if transmission.leaving().is_some() {
            return Ok(idle);
        }
        if !transmission.is_full() {
            return Ok(!self.socket.poll_readable(cx).map_err(lost)? && idle);
        }
        idle &= transmission.poll_memory(cx).is_pending();
        if transmission.membership().writer().has_hung_up() {
            self.socket.readable = true;
            return Ok(idle);
        }
        match self.socket.poll_hangup(cx).map_err(lost)? {
            Hangup::No => {}
            Hangup::Half => transmission.hang_up(),
            Hangup::Full => return Err(ConnectionEnd::Lost),
        }
        Ok(idle)
    }

    /// Sends queued replies. Returns whether any bytes were sent.
    fn send(&mut self) -> Result<bool, ConnectionEnd> {
        let mut moved = false;
        while self.socket.writable && self.transmission.has_output() {
            let (pieces, total) = self.transmission.gather();
            let outcome = self.socket.write(&pieces, total);
            drop(pieces);
            let sent = match (outcome, self.transmission.leaving()) {
                (Ok(sent), _) => sent,
                // After `NBD_CMD_DISC` the requests still execute, but the replies may be dropped.
                (Err(_), Some(ConnectionEnd::Disconnected)) => total,
                (Err(_), _) => return Err(ConnectionEnd::Lost),
            };
            self.transmission.sent(sent);
            moved |= sent > 0;
        }
        Ok(moved)
    }

    /// Reads once from the socket, unless backpressure applies, and submits every complete request.
    /// Returns whether it submitted a request or reached the end of the stream.
    fn receive(&mut self) -> Result<bool, ConnectionEnd> {
        let mut moved = false;
        if self.transmission.is_full() {
            moved = self.transmission.take_requests(Instant::now())?;
        }
        if self.transmission.is_full()
            || self.transmission.leaving().is_some()
            || !self.socket.readable
        {
            return Ok(moved);
        }
        let received = self.socket.read(&mut self.transmission.read_buffers()).map_err(lost)?;
        let Some(received) = received else { return self.end_of_stream().map(|()| true) };
        self.transmission.received(received);
        Ok(self.transmission.take_requests(Instant::now())? || moved)
    }

    /// Handles end of file. After a half-close, the requests already received are still answered.
    fn end_of_stream(&mut self) -> Result<(), ConnectionEnd> {
        if self.socket.stream.hangup() == Hangup::Full {
            return Err(ConnectionEnd::Lost);
        }
        self.transmission.hang_up();
        self.transmission.leave(ConnectionEnd::Closed);
        Ok(())
    }
}

fn lost(_: std::io::Error) -> ConnectionEnd {
    ConnectionEnd::Lost
}
