//! The helper process, which owns a device. It is independent of its parent, the terminal and the
//! node, so the device survives when the node is killed or upgraded, or the engine moves.
//!
//! | signal | effect |
//! |---|---|
//! | `SIGTERM` | removes the device as soon as no process has it open |
//! | `SIGINT` | fails all pending and future requests |
//! | `SIGHUP` | reconnects, to learn whether the volume has grown |
//!
//! A running helper can also pass its device to a successor; see `handover`.

mod error;
mod fuse_backend;
mod handover;
mod kinds;
mod nbd_backend;
mod nvme_backend;
mod repoll;
mod ublk_backend;
mod ublk_queues;
pub(crate) mod uplink;

use self::uplink::UplinkOwner;
use crate::{
    DeviceKind, DeviceRecord, DeviceSpec, LinkState,
    registry::{self, Lock, name_of},
    source::{ConnectFailure, Source},
    udev,
};
use error::{HelperError, cannot};
use handover::{HandoverState, Offer, Ownership};
use holdfast_block::ClientIdentity;
use holdfast_frontend::nbd::{AgreedExport, Mode};
use holdfast_io::{net::Stream, reclaim};
use rustix::{
    mm::{MlockAllFlags, mlockall},
    process::setsid,
};
use serde::{Deserialize, Serialize};
use std::{
    cell::{Cell, RefCell},
    fs,
    io::{self, Write as _},
    os::{fd::BorrowedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::Duration,
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

/// The longest wait for the first connection to the volume.
const FIRST_CONNECT_MAX: Duration = Duration::from_secs(30);
/// The interval between connection attempts.
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// The number of attempts to take the helper's lock. Retries are needed because a process that
/// tests the lock holds it briefly.
const LOCK_TRIES: u32 = 20;
/// The reason why a device fails after `SIGINT`.
const FORCED_DETACH_REASON: &str = "the device was detached by force";

/// What a helper reads from its standard input.
#[derive(Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(crate) order: DeviceSpec,
    /// The supervisor that starts the helper.
    pub(crate) supervisor: Option<u64>,
    /// Whether the helper takes the device from a running predecessor.
    pub(crate) takes_over: bool,
}

/// Creates the device that standard input describes, prints `ready` or the error on standard
/// output, and serves the device until a signal ends it.
pub fn run() -> ExitCode {
    let Err(error) = start() else { return ExitCode::SUCCESS };
    println!("{error}");
    ExitCode::FAILURE
}

fn start() -> Result<(), HelperError> {
    let launch = io::read_to_string(io::stdin())?;
    let launch: Launch = serde_json::from_str(&launch)?;
    // The helper must not depend on its parent's session, terminal or working directory.
    let _ = setsid();
    let _ = std::env::set_current_dir("/");
    let volume = launch.order.source.volume.clone();
    protect();
    crate::freeze::watch();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime?.block_on(async {
        let (ownership, offer) = if launch.takes_over {
            let (ownership, offer) = Offer::request(&volume).map_err(HelperError::Handover)?;
            (ownership, Some(offer))
        } else {
            let ownership = Ownership::new(&volume, lock(&volume)?);
            (ownership.map_err(cannot("listen for successors"))?, None)
        };
        let mut helper = Helper::new(launch, ownership)?;
        if offer.is_none() && kinds::wants_several_queues(&helper.order) {
            let kind = std::mem::replace(&mut helper.kind, DeviceKind::Nvme);
            let no_nbd = helper.fallback.take().map(|why| why + ", and ").unwrap_or_default();
            let error = match helper.serve_device(None).await {
                Err(error) if helper.record.borrow().is_none() => error,
                ended => return ended,
            };
            tracing::warn!(%error, "cannot create a device with several queues");
            helper.kind = kind;
            helper.fallback =
                Some(format!("{no_nbd}all stripes share one queue, because Holdfast {error}"));
        }
        helper.serve_device(offer).await
    })
}

fn lock(volume: &str) -> Result<Lock, HelperError> {
    for _ in 0..LOCK_TRIES {
        match Lock::helper(volume)? {
            Some(lock) => return Ok(lock),
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    }
    Err(HelperError::AlreadyServed(volume.to_owned()))
}

/// Protects this process from memory pressure. Reclaim may depend on the writeback that the helper
/// performs, so the helper must not wait for reclaim, be paged out, or be chosen by the OOM killer.
fn protect() {
    let protected = reclaim::protect_helper();
    let locked = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    if protected.is_err() || locked.is_err() {
        tracing::warn!(
            "cannot protect the device's helper process from memory pressure: this machine denies \
             the required privileges"
        );
    }
}

/// The state that all device backends share.
struct Helper {
    order: DeviceSpec,
    /// The client identity of the latest direct connection. A relay starts from this identity.
    identity: Cell<ClientIdentity>,
    kind: DeviceKind,
    /// See [`DeviceRecord::fallback`].
    fallback: Option<String>,
    supervisor: Option<u64>,
    ownership: Ownership,
    record: RefCell<Option<DeviceRecord>>,
    /// Set after a handover, so that the first connection attempt is not reported as a lost
    /// connection.
    has_just_taken_over: Cell<bool>,
    /// Each signal with its meaning. Of several pending signals, the first is reported.
    signals: RefCell<[(Signal, HelperSignal); 3]>,
}

/// The meaning of a signal: `SIGTERM`, `SIGINT` and `SIGHUP`, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HelperSignal {
    Detach,
    FailIo,
    RefreshSize,
}

impl Helper {
    fn new(launch: Launch, ownership: Ownership) -> io::Result<Self> {
        let Launch { order, supervisor, takes_over } = launch;
        let inherited = takes_over.then(|| registry::record(&order.source.volume));
        let inherited = inherited.map(|it| it.ok_or(io::ErrorKind::NotFound)).transpose()?;
        let terminate = signal(SignalKind::terminate())?;
        let signals = [
            (signal(SignalKind::interrupt())?, HelperSignal::FailIo),
            (terminate, HelperSignal::Detach),
            (signal(SignalKind::hangup())?, HelperSignal::RefreshSize),
        ];
        // A device that is recovered or handed over keeps its reason.
        let recorded = registry::record(&order.source.volume).and_then(|record| record.fallback);
        let (kind, fallback) = match (&inherited, order.kind) {
            (Some(record), _) => (record.kind, recorded),
            (None, Some(DeviceKind::Nbd)) => {
                load_module("nbd");
                (DeviceKind::Nbd, recorded)
            }
            (None, Some(kind)) => (kind, recorded),
            (None, None) => kinds::best(),
        };
        let identity = registry::identity(&order.source.volume)?;
        Ok(Self {
            order,
            identity: Cell::new(identity),
            kind,
            fallback,
            supervisor,
            ownership,
            record: RefCell::new(inherited),
            has_just_taken_over: Cell::new(takes_over),
            signals: RefCell::new(signals),
        })
    }

    async fn serve_device(&self, offer: Option<Offer>) -> Result<(), HelperError> {
        let served = match self.kind {
            DeviceKind::Fuse => fuse_backend::serve_device(self, offer).await,
            DeviceKind::Nbd => nbd_backend::serve_device(self, offer).await,
            DeviceKind::Nvme => nvme_backend::serve_device(self, offer).await,
            DeviceKind::Ublk => ublk_backend::serve_device(self, offer).await,
        };
        // A creation that has failed must not leave the marks of its device behind.
        if served.is_err() && registry::record(&self.source().volume).is_none() {
            udev::forget(&self.source().volume);
        }
        served
    }

    fn source(&self) -> &Source {
        &self.order.source
    }

    /// Waits for the next signal. Cancel-safe, but only one task may wait at a time.
    async fn next_signal(&self) -> HelperSignal {
        std::future::poll_fn(|cx| {
            for (signal, told) in &mut *self.signals.borrow_mut() {
                if signal.poll_recv(cx).is_ready() {
                    return std::task::Poll::Ready(*told);
                }
            }
            std::task::Poll::Pending
        })
        .await
    }

    /// Makes the first connection, which must succeed before the device is created.
    async fn connect_first(&self, mode: Mode) -> Result<(Stream, AgreedExport), HelperError> {
        let until = Instant::now() + FIRST_CONNECT_MAX;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let why = match timeout(left, self.source().connect(mode)).await {
                Ok(Ok(connected)) => return Ok(connected),
                Ok(Err(ended @ ConnectFailure::AttachmentEnded(_))) => return Err(ended.into()),
                Ok(Err(ConnectFailure::Unavailable(why))) => why,
                Err(_) => "no answer".to_owned(),
            };
            if Instant::now() + CONNECT_INTERVAL >= until {
                return Err(HelperError::Unreachable { volume: self.source().volume.clone(), why });
            }
            sleep(CONNECT_INTERVAL).await;
        }
    }

    /// Publishes the device's name and record, and reports readiness to the parent process.
    fn publish_device(&self, device: PathBuf) -> Result<(), HelperError> {
        let record = DeviceRecord {
            order: self.order.clone(),
            helper: std::process::id(),
            supervisor: self.supervisor,
            kind: self.kind,
            device,
            link: LinkState::Connected,
            fallback: self.fallback.clone(),
        };
        udev::mark_existing(&record);
        let named = record.publish().and_then(|()| name(&self.source().volume, &record.device));
        named.map_err(cannot("name the device"))?;
        *self.record.borrow_mut() = Some(record);
        report_ready();
        Ok(())
    }

    /// Returns the device node in the record, which is the predecessor's during a handover.
    fn inherited_device(&self) -> io::Result<PathBuf> {
        let device = self.record.borrow().as_ref().map(|record| record.device.clone());
        Ok(device.ok_or(io::ErrorKind::NotFound)?)
    }

    /// Accepts a predecessor's offer. The backend must have finished every step that can fail.
    fn take_over(&self, offer: Offer) -> io::Result<()> {
        if let Some(record) = self.record.borrow_mut().as_mut() {
            (record.helper, record.supervisor) = (std::process::id(), self.supervisor);
            record.publish()?;
            udev::mark_existing(record);
        }
        offer.commit();
        report_ready();
        Ok(())
    }

    /// Offers the device, which has no request in flight, to a successor. Returns whether the
    /// successor has taken it, in which case this helper must exit without touching the device.
    fn hand_over(
        &self,
        successor: UnixStream,
        state: &HandoverState,
        backend: &[BorrowedFd<'_>],
    ) -> bool {
        let Err(error) = self.ownership.offer(successor, state, backend) else {
            tracing::info!("handed the device over to a new helper process");
            return true;
        };
        tracing::warn!(%error, "the new helper process did not take the device; resuming");
        // Restore the record, in which the successor may already have put its own process id.
        if let Some(Err(error)) = self.record.borrow().as_ref().map(DeviceRecord::publish) {
            tracing::warn!(%error, "cannot write the device's status file");
        }
        false
    }
}

impl UplinkOwner for Helper {
    fn order(&self) -> &DeviceSpec {
        &self.order
    }

    fn identity(&self) -> ClientIdentity {
        self.identity.get()
    }

    fn report_link(&self, link: LinkState) {
        let mut record = self.record.borrow_mut();
        let Some(record) = record.as_mut() else { return };
        let link = match (&record.link, link) {
            // A permanent failure keeps its first reason.
            (LinkState::Over { .. }, _) => return,
            // A continued wait keeps its start time.
            (LinkState::Waiting { since, .. }, LinkState::Waiting { why, .. }) => {
                LinkState::Waiting { since: *since, why }
            }
            (_, link) => link,
        };
        if link == record.link {
            return;
        }
        let volume = &self.source().volume;
        match &link {
            LinkState::Connected => tracing::info!(volume, "the device is connected to its volume"),
            LinkState::Waiting { why, .. } => {
                tracing::warn!(volume, why, "I/O is blocked until the volume is reachable")
            }
            LinkState::Over { why } => tracing::error!(
                volume,
                why,
                "the device has failed permanently; all further I/O returns errors"
            ),
        }
        record.link = link;
        if let Err(error) = record.publish() {
            tracing::warn!(%error, "cannot write the device's status file");
        }
    }

    fn lost(&self) {
        let connected =
            self.record.borrow().as_ref().is_some_and(|it| it.link == LinkState::Connected);
        if !self.has_just_taken_over.replace(false) && connected {
            self.report_waiting("the connection ended".to_owned());
        }
    }
}

/// Tells the process that started this one that the device works. It may have exited already.
fn report_ready() {
    let _ = writeln!(io::stdout(), "ready");
    let _ = io::stdout().flush();
}

/// Runs `work` on another thread, because it may wait for I/O that this thread serves.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, doing) = oneshot::channel();
    std::thread::spawn(move || done.send(work()));
    doing.await.map_err(io::Error::other).flatten()
}

/// Atomically points the symbolic link `/dev/holdfast/NAME` at the device.
fn name(volume: &str, device: &Path) -> io::Result<()> {
    let name = name_of(volume);
    if let Some(dir) = name.parent() {
        fs::create_dir_all(dir)?;
    }
    // The temporary name cannot collide, because no volume name begins with a dot.
    let new = name.with_file_name(format!(".{volume}"));
    let _ = fs::remove_file(&new);
    std::os::unix::fs::symlink(device, &new)?;
    fs::rename(new, name)
}

/// Returns what `modprobe` printed. Its failure is no error, because the module may be built in.
fn load_module(name: &str) -> String {
    crate::query(reclaim::exempt(&mut Command::new("modprobe")).arg(name))
        .unwrap_or_else(|error| format!("cannot run modprobe: {error}"))
}
