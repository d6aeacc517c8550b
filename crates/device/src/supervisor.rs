//! Starts helpers for clients that run in a container, whose processes all end with it.
//!
//! Where a supervisor's socket exists, no other process starts or signals a helper. Clients and
//! supervisors may be of different releases, so requests only ever gain optional fields.
//!
//! Several supervisors run while a container is replaced. The leader (see `roster`) starts new
//! devices, and replaces the helpers of the others with its own, one device at a time. A supervisor
//! that is stopping stays until it has no helper left.

mod roster;

use crate::{
    DeviceRecord, DeviceSpec, Error,
    attach::{needs_root, recover_orphans, spawn},
    detach::signal,
    helper::Launch,
    registry::{self, Lock},
};
use roster::{LEGACY, leader, socket_of};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::{
    fs,
    io::{self, Read as _},
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    path::Path,
    sync::{Arc, PoisonError, RwLock},
    thread::{self, sleep},
    time::Duration,
};

/// The timeout of a request, which exceeds a helper's wait for its first connections.
const ANSWER_MAX: Duration = Duration::from_secs(90);
/// The size limit of a request, which is many times the size of a `DeviceSpec`.
const REQUEST_BYTES_MAX: u64 = 64 << 10;
/// The interval at which a supervisor looks for a new leader and for devices to take over.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    Start(DeviceSpec),
    Tell { volume: String, signal: i32 },
}

/// The message of a failed [`Request`]. Supervisors of every release send it as a JSON string.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Refusal(String);

/// Whether this machine has had a supervisor since it started.
#[must_use]
pub fn is_there() -> bool {
    roster::public_socket().symlink_metadata().is_ok()
}

pub(crate) fn ask(request: &Request) -> Result<(), Error> {
    ask_at(&roster::public_socket(), request)
}

fn ask_at(socket: &Path, request: &Request) -> Result<(), Error> {
    let answer = UnixStream::connect(socket).and_then(|stream| {
        stream.set_read_timeout(Some(ANSWER_MAX))?;
        serde_json::to_writer(&stream, request)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(serde_json::from_reader::<_, Result<(), Refusal>>(&stream)?)
    });
    answer
        .map_err(Error::system("contact the device supervisor"))?
        .map_err(|Refusal(why)| Error::Helper(why))
}

/// Checks that the leader runs every helper, so that the other supervisors can be killed.
///
/// # Errors
/// There is no leader, or the named volumes still depend on another supervisor.
pub fn check_handover() -> Result<(), Error> {
    let leader = leader().ok_or_else(|| Error::Helper("no device supervisor is running".into()))?;
    // A helper holds its lock before it has a record, so this includes those that are starting.
    let mut volumes = registry::names_with(".lock");
    volumes.retain(|name| !name.starts_with('.') && registry::lives(name));
    volumes.retain(|name| registry::record(name).and_then(|it| it.supervisor) != Some(leader));
    let volumes = volumes.join(", ");
    Err(Error::Helper(match roster::has_legacy() {
        _ if volumes.is_empty() => return Ok(()),
        false => format!("the devices of these volumes have not been handed over yet: {volumes}"),
        true => format!(
            "the previous device supervisor is of a release that cannot hand over, and must keep \
             running until these volumes are unmounted from this machine: {volumes}"
        ),
    }))
}

/// The records of the devices whose helpers are running.
fn running() -> impl Iterator<Item = DeviceRecord> {
    let volumes = registry::volumes().into_iter().filter(|volume| registry::lives(volume));
    volumes.filter_map(|volume| registry::record(&volume))
}

/// A running supervisor. Its threads end with the process.
#[derive(Debug)]
pub struct Supervisor {
    shared: Arc<Shared>,
    /// The lock that makes this supervisor eligible as the leader.
    candidacy: Lock,
}

#[derive(Debug)]
struct Shared {
    id: u64,
    /// Whether the supervisor is stopping. A read lock is held while a helper starts.
    is_stopping: RwLock<bool>,
}

impl Supervisor {
    /// Starts a supervisor, which becomes the leader.
    ///
    /// # Errors
    /// The process is not root, or cannot create its socket.
    pub fn start() -> Result<Self, Error> {
        needs_root()?;
        let (id, candidacy, listener) = roster::join()?;
        let shared = Arc::new(Shared { id, is_stopping: RwLock::new(false) });
        let (serving, leading) = (shared.clone(), shared.clone());
        thread::spawn(recover_orphans);
        thread::spawn(move || serving.serve(&listener));
        thread::spawn(move || leading.lead());
        Ok(Self { shared, candidacy })
    }

    /// Resigns, and blocks until each of its devices has been taken over or detached.
    pub fn hand_over(self) {
        let Self { shared, candidacy } = self;
        drop(candidacy);
        *shared.is_stopping.write().unwrap_or_else(PoisonError::into_inner) = true;
        let mut reported = 0;
        loop {
            let devices = running().filter(|it| it.supervisor == Some(shared.id)).count();
            if devices == 0 {
                break;
            }
            if std::mem::replace(&mut reported, devices) == 0 {
                tracing::info!(devices, "waiting for a successor to take over the devices");
            }
            direct_clients(shared.id);
            sleep(POLL_INTERVAL);
        }
        // Clients are redirected only now, because a legacy supervisor would look for this one's
        // helpers in its own PID namespace.
        direct_clients(if roster::has_legacy() { LEGACY } else { shared.id });
    }
}

fn direct_clients(fallback: u64) {
    if let Err(error) = roster::direct_clients(fallback) {
        tracing::warn!(%error, "clients may not reach the leading device supervisor");
    }
}

impl Shared {
    fn lead(&self) -> ! {
        let is_foreign = |it: &DeviceRecord| it.supervisor.is_some_and(|id| id != self.id);
        loop {
            let mut foreign = (leader() == Some(self.id)).then(|| {
                direct_clients(self.id);
                running().filter(is_foreign)
            });
            for record in foreign.iter_mut().flatten() {
                let volume = &record.order.source.volume;
                // The lock keeps commands from signalling a helper that is about to exit.
                let taken = Lock::turn(volume).and_then(|_turn| {
                    let is_due = registry::lives(volume) && leader() == Some(self.id);
                    let record = registry::record(volume).filter(|it| is_due && is_foreign(it));
                    record.map(|it| self.spawn(it.order, true)).transpose()
                });
                match taken {
                    Ok(Some(())) => tracing::info!(volume, "took over the volume's device"),
                    Ok(None) => {}
                    Err(error) => tracing::warn!(volume, %error, "cannot take over the device yet"),
                }
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn spawn(&self, order: DeviceSpec, takes_over: bool) -> Result<(), Error> {
        let is_stopping = self.is_stopping.read().unwrap_or_else(PoisonError::into_inner);
        if *is_stopping {
            let why = "the device supervisor is stopping, and its successor has not started yet";
            return Err(Error::Helper(why.to_owned()));
        }
        spawn(&Launch { order, supervisor: Some(self.id), takes_over })
    }

    fn serve(self: Arc<Self>, listener: &UnixListener) {
        for stream in listener.incoming() {
            let this = self.clone();
            // Each client holds a volume's lock, so there are no more threads than volumes. Errors
            // are only logged, because exiting would end every device.
            let answering = stream.and_then(|stream| {
                thread::Builder::new().spawn(move || match this.answer(&stream) {
                    // A new supervisor connects only to see whether this one is running.
                    Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                        tracing::warn!(%error, "the device supervisor could not answer a request");
                    }
                    _ => {}
                })
            });
            if let Err(error) = answering {
                tracing::warn!(%error, "the device supervisor could not accept a request");
                sleep(POLL_INTERVAL);
            }
        }
    }

    fn answer(&self, stream: &UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(ANSWER_MAX))?;
        let request = serde_json::from_reader(stream.take(REQUEST_BYTES_MAX))?;
        let done = match &request {
            Request::Start(order) => match leader().or(roster::has_legacy().then_some(LEGACY)) {
                Some(other) if other != self.id => ask_at(&socket_of(other), &request),
                _ => self.spawn(order.clone(), false),
            },
            Request::Tell { volume, signal } => self.tell(volume, *signal, &request),
        };
        Ok(serde_json::to_writer(stream, &done.map_err(|error| Refusal(error.to_string())))?)
    }

    /// Signals a helper. Its process id is valid only in the namespace of its own supervisor.
    fn tell(&self, volume: &str, number: i32, request: &Request) -> Result<(), Error> {
        let told = Signal::from_named_raw(number)
            .ok_or_else(|| Error::Helper(format!("invalid signal number {number}")))?;
        let Some(record) = registry::record(volume) else { return Ok(()) };
        let owner = record.supervisor.unwrap_or(LEGACY);
        if owner != self.id {
            let forwarded = ask_at(&socket_of(owner), request);
            // If forwarding failed, signal the helper directly, provided that its process id is
            // valid here. Outside containers, a helper can run without a supervisor.
            let command = fs::read(format!("/proc/{}/cmdline", record.helper)).unwrap_or_default();
            if forwarded.is_ok() || !command.ends_with(format!("\0serve\0{volume}\0").as_bytes()) {
                return forwarded;
            }
        }
        signal(volume, told);
        Ok(())
    }
}
