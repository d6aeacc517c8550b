//! Connections that carry the workload and check its answers.
//!
//! The client runs on one thread, in a `LocalSet`. Each connection has a task with `depth` workers,
//! and all share the history. When the server goes away, the workers end, and the tasks wait for a
//! new target.

mod operation;

use super::SECTOR_BYTES;
use super::history::{History, Tick};
use super::instant::PointInTime;
use super::report::Report;
use super::workload::{LEN_MAX, Operation, WorkloadLimits};
use crate::nbd::{Connection, Endpoint, wire};
use crate::{Error, Result};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The pause between attempts to connect to the current target.
const RECONNECT_PAUSE: Duration = Duration::from_millis(5);
/// The number of reads that a sweep keeps in flight.
const SWEEP_DEPTH: u64 = 4;

/// The parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Seed of data and operations.
    pub seed: u64,
    /// The number of concurrent connections.
    pub connections: usize,
    /// The number of operations in flight on each connection.
    pub depth: usize,
    /// Whether discards are sent: not every server zeroes what it discards.
    pub discard: bool,
    /// An operation that takes longer is an error.
    pub hang: Duration,
    /// The server may refuse a connection for a while, as a node does that does
    /// not serve the volume yet, or any more.
    pub moves: bool,
    /// Each connection is a client with an identity of its own, as a device is. Its abandoned writes
    /// must then be fenced on whichever node it reconnects. Only Holdfast understands this.
    pub identifies: bool,
    /// All operations lie within this many bytes from the start. Zero means the whole volume.
    pub area: u64,
    /// Only whole blocks of 4 KiB are written and read, one at a time.
    pub single_blocks: bool,
    /// A worker's pause between a reply and its next request.
    pub rest: Duration,
}

impl Default for Load {
    fn default() -> Load {
        Load {
            seed: 1,
            connections: 4,
            depth: 8,
            discard: true,
            hang: Duration::from_secs(30),
            moves: false,
            identifies: false,
            area: 0,
            single_blocks: false,
            rest: Duration::ZERO,
        }
    }
}

/// Where the server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The server's endpoints, over which the connections are spread.
    pub endpoints: Vec<Endpoint>,
    /// Export name.
    pub name: String,
}

/// The verifying client.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Rc<Shared>,
}

#[derive(Debug)]
struct Shared {
    load: Load,
    target: watch::Sender<Option<Target>>,
    /// Connections that are open or being opened.
    active: watch::Sender<usize>,
    state: RefCell<State>,
    next_op: Cell<u64>,
}

#[derive(Debug)]
struct State {
    /// The volume's limits and history, which the first connection initialises.
    volume: Option<(WorkloadLimits, History)>,
    rng: ChaCha8Rng,
    report: Report,
    down_since: Option<Instant>,
    /// The send time and the reply time of the last answered request. A pause clears them.
    answered: Option<(Instant, Instant)>,
    /// The time at which the target was last set.
    target_set_at: Instant,
    /// Whether `ENOSPC` is an acceptable reply.
    may_be_full: bool,
}

impl Client {
    /// Creates a client, which is idle until it is given a target.
    #[must_use]
    pub fn new(load: Load) -> Client {
        let state = State {
            volume: None,
            rng: ChaCha8Rng::seed_from_u64(load.seed),
            report: Report::default(),
            down_since: None,
            answered: None,
            target_set_at: Instant::now(),
            may_be_full: false,
        };
        let client = Client {
            shared: Rc::new(Shared {
                load,
                target: watch::Sender::new(None),
                active: watch::Sender::new(0),
                state: RefCell::new(state),
                next_op: Cell::new(1),
            }),
        };
        for index in 0..load.connections {
            tokio::task::spawn_local(keep_connected(Rc::clone(&client.shared), index));
        }
        client
    }

    /// Starts the load on `target`, or redirects it there.
    pub fn serve(&self, target: Target) {
        self.shared.state.borrow_mut().target_set_at = Instant::now();
        self.shared.target.send_replace(Some(target));
    }

    /// Pauses the load, and waits for the operations in flight.
    pub async fn pause(&self) {
        self.shared.target.send_replace(None);
        let mut active = self.shared.active.subscribe();
        // Fails only when the sender is gone, and `self` holds it.
        let _ = active.wait_for(|count| *count == 0).await;
        self.shared.state.borrow_mut().answered = None;
    }

    /// Prepares to leave a node that keeps running. Nothing fences the writes that a standard client
    /// abandons on one node when it continues on another (docs/nbd.md), so it waits for their
    /// replies. An identified client does not have to.
    pub async fn prepare_to_move(&self) {
        if !self.shared.load.identifies {
            self.pause().await;
        }
    }

    /// Records that the server, signalled at `since`, is dead, so each operation in flight has
    /// either taken effect or never will. Returns when all connections have closed.
    pub async fn crashed(&self, since: Instant) {
        self.pause().await;
        let mut state = self.shared.state.borrow_mut();
        if let Some((_, history)) = &mut state.volume {
            history.crashed();
        }
        state.down_since.get_or_insert(since);
    }

    /// Waits for `operations` more replies, at least one of them to a request sent after this call.
    /// Returns false if they do not arrive within `limit`.
    pub async fn answers(&self, operations: u64, limit: Duration) -> bool {
        let from = Instant::now();
        let enough = self.report().operations() + operations;
        let done = || {
            let state = self.shared.state.borrow();
            let sent_since = state.answered.is_some_and(|(sent, _)| sent >= from);
            sent_since && state.report.operations() >= enough
        };
        while !done() {
            if from.elapsed() > limit {
                return false;
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
        true
    }

    /// Returns the time since the last reply or the last change of target, whichever is later.
    #[must_use]
    pub fn silence(&self) -> Duration {
        let state = self.shared.state.borrow();
        state.answered.map_or(state.target_set_at, |(_, at)| at.max(state.target_set_at)).elapsed()
    }

    /// Sets whether requests that need space may fail with `ENOSPC`.
    pub fn allow_full(&self, may_be_full: bool) {
        self.shared.state.borrow_mut().may_be_full = may_be_full;
    }

    /// Changes the report.
    pub fn note(&self, change: impl FnOnce(&mut Report)) {
        change(&mut self.shared.state.borrow_mut().report);
    }

    /// The report so far.
    #[must_use]
    pub fn report(&self) -> Report {
        self.shared.state.borrow().report.clone()
    }

    /// Runs `create`, and returns its result and what a snapshot that it takes may contain. The
    /// contents are unknown before the first connection.
    pub async fn point_in_time<T>(
        &self,
        create: impl Future<Output = T>,
    ) -> (T, Option<PointInTime>) {
        let (mut began, mut point) = (None, None);
        self.shared.history(|history| began = Some(history.begin_read()));
        let created = create.await;
        let seed = self.shared.load.seed;
        self.shared.history(|history| point = began.map(|at| history.end_point_in_time(at, seed)));
        (created, point)
    }

    /// Reads and checks the whole volume on a separate connection, concurrently with any load.
    /// Returns false if the server went away.
    pub async fn sweep(&self, target: &Target) -> bool {
        let Some(endpoint) = target.endpoints.first() else {
            unreachable!("a target has an endpoint");
        };
        match self.sweep_at(endpoint, &target.name).await {
            Ok(()) => {
                self.note(|report| report.sweeps += 1);
                true
            }
            Err(error) => {
                if !error.is_loss() {
                    self.note(|report| report.error(format_args!("sweep: {error}")));
                }
                false
            }
        }
    }

    async fn sweep_at(&self, endpoint: &Endpoint, name: &str) -> Result<()> {
        let connection = Rc::new(Connection::open(endpoint, name).await?);
        self.shared.learn(&connection);
        let bytes = connection.export().bytes;
        let mut readers = JoinSet::new();
        for lane in 0..SWEEP_DEPTH {
            let (shared, connection) = (Rc::clone(&self.shared), Rc::clone(&connection));
            readers.spawn_local(async move {
                for offset in (lane * LEN_MAX..bytes).step_by((SWEEP_DEPTH * LEN_MAX) as usize) {
                    let len = LEN_MAX.min(bytes - offset);
                    let operation = Operation { command: wire::CMD_READ, flags: 0, offset, len };
                    shared.perform(&connection, operation, None).await?;
                }
                Ok(())
            });
        }
        while let Some(outcome) = readers.join_next().await {
            outcome.map_err(|error| Error::Server(format!("sweep: {error}")))??;
        }
        Ok(())
    }
}

/// When a connection was opened, and by which client. Anonymous connections all count as client 0.
#[derive(Clone, Copy, Debug)]
struct ConnectionOrigin {
    at: Tick,
    client: u64,
}

async fn keep_connected(shared: Rc<Shared>, index: usize) {
    let mut target = shared.target.subscribe();
    let client = if shared.load.identifies { index as u64 + 1 } else { 0 };
    let mut generation = 0;
    loop {
        let Ok(current) = target.wait_for(Option::is_some).await.map(|target| target.clone())
        else {
            return;
        };
        let Some(current) = current else { continue };
        shared.active.send_modify(|count| *count += 1);
        let endpoint = &current.endpoints[index % current.endpoints.len()];
        let mut opened = ConnectionOrigin { at: 0, client };
        shared.history(|history| opened.at = history.connecting());
        generation += 1;
        let opening = tokio::time::timeout(shared.load.hang, async {
            let connection = Connection::open(endpoint, &current.name).await?;
            if shared.load.identifies {
                connection.identify(client, generation).await?;
            }
            Ok(connection)
        });
        let opening = async {
            tokio::select! {
                answer = opening => answer.unwrap_or_else(|_| Err(Error::Lost)),
                // A change of target cancels the wait for an unresponsive server.
                () = shared.moved(&current) => Err(Error::Lost),
            }
        };
        match opening.await {
            Ok(connection) => {
                shared.learn(&connection);
                let connection = Rc::new(connection);
                let mut workers = JoinSet::new();
                for _ in 0..shared.load.depth {
                    let (shared, connection) = (Rc::clone(&shared), Rc::clone(&connection));
                    let current = current.clone();
                    workers.spawn_local(
                        async move { shared.work(&connection, &current, opened).await },
                    );
                }
                while let Some(outcome) = workers.join_next().await {
                    if let Err(error) = outcome {
                        shared.state.borrow_mut().report.error(format_args!("worker: {error}"));
                    }
                }
                let moved = shared.target.borrow().as_ref().is_some_and(|now| *now != current);
                if !moved
                    && !connection.is_lost()
                    && let Some(connection) = Rc::into_inner(connection)
                {
                    // If the server does not close the connection in time, dropping the socket
                    // does.
                    let _ = tokio::time::timeout(shared.load.hang, connection.disconnect()).await;
                }
            }
            Err(error) if error.is_loss() => {}
            Err(Error::Refused { .. }) if shared.load.moves => {
                shared.state.borrow_mut().report.refused_connections += 1;
            }
            Err(error) => {
                shared.state.borrow_mut().report.error(format_args!("{endpoint}: {error}"));
            }
        }
        shared.active.send_modify(|count| *count -= 1);
        // The server has refused, or it is gone and the test will report that shortly. The pause
        // prevents a busy loop.
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

impl Shared {
    /// Takes the volume's size and capabilities from the first connection.
    fn learn(&self, connection: &Connection) {
        let export = connection.export();
        let mut state = self.state.borrow_mut();
        match &state.volume {
            None => {
                let has = |flag| export.flags & flag != 0;
                let area = if self.load.area == 0 { export.bytes } else { self.load.area };
                let limits = WorkloadLimits {
                    bytes: export.bytes,
                    area: area.min(export.bytes),
                    single_blocks: self.load.single_blocks,
                    unit: u64::from(export.block_bytes_min.max(SECTOR_BYTES as u32)),
                    discard: self.load.discard && has(wire::SENDS_TRIM),
                    zeroes: has(wire::SENDS_WRITE_ZEROES),
                    fua: has(wire::SENDS_FUA),
                };
                if self.load.connections > 1 && !has(wire::CAN_MULTI_CONN) {
                    state.report.error("the server does not allow several connections");
                }
                let history = History::new(export.bytes / SECTOR_BYTES as u64);
                state.volume = Some((limits, history));
            }
            Some((limits, _)) if limits.bytes != export.bytes => {
                let text = format!("the volume had {} bytes, now {}", limits.bytes, export.bytes);
                state.report.error(text);
            }
            Some(_) => {}
        }
    }

    /// Resolves when the target changes to another one than `serving`.
    async fn moved(&self, serving: &Target) {
        let mut target = self.target.subscribe();
        // Fails only when the sender is gone, and `self` holds it.
        let _ = target.wait_for(|now| now.as_ref().is_some_and(|now| now != serving)).await;
    }

    async fn work(&self, connection: &Connection, serving: &Target, opened: ConnectionOrigin) {
        while self.target.borrow().as_ref() == Some(serving) && !connection.is_lost() {
            let operation = {
                let State { volume, rng, .. } = &mut *self.state.borrow_mut();
                let Some((limits, _)) = volume else {
                    unreachable!("the first connection sets this")
                };
                limits.draw(rng)
            };
            let performed = tokio::select! {
                outcome = self.perform(connection, operation, Some(opened)) => outcome,
                () = self.moved(serving) => return,
            };
            match performed {
                Ok(()) if self.load.rest.is_zero() => {}
                Ok(()) => tokio::time::sleep(self.load.rest).await,
                Err(error) if error.is_loss() => {
                    // A change of target may cancel a send halfway and so lose the connection,
                    // which is not counted.
                    let leaves = |now: &Target| now != serving;
                    if !self.target.borrow().as_ref().is_some_and(leaves) {
                        self.state.borrow_mut().report.unanswered += 1;
                    }
                    return;
                }
                Err(error) => {
                    let text = format!("{operation:?}: {error}");
                    self.state.borrow_mut().report.error(text);
                    if !matches!(error, Error::Refused { .. }) {
                        return;
                    }
                }
            }
        }
    }

    fn history(&self, change: impl FnOnce(&mut History)) {
        if let Some((_, history)) = &mut self.state.borrow_mut().volume {
            change(history);
        }
    }
}
