//! The life cycle of a share's server on one machine.
//!
//! Each run of Ganesha has an attachment of its own. After any failure the server stops, releases the
//! volume, and competes for it again.

use crate::{
    Access, Error, FloatingAddress, Role, Share, cannot,
    claim::{self, Claim},
    ganesha,
    gate::Gate,
    presence,
    slot::Slot,
};
use holdfast_api::{client::Client, types::VolumeStatus};
use holdfast_device::{DeviceChoice, DeviceSpec, ListedDevice, Mount};
use holdfast_io::mountinfo;
use rustix::mount::{MountFlags, mount_remount};
use std::{fs::File, net::TcpListener, path::Path, pin::pin, time::Duration};
use tokio::{
    runtime::Handle,
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// This label has the volume's size as of the last expansion of its shared file system.
pub const SIZE_LABEL: &str = "share-size-bytes";

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The backoff after a failure, which lets other machines claim the volume first and prevents a
/// restart loop.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
/// The interval between syncs of the file system. Ganesha does not flush changes of attributes, so
/// a crash can lose those of this last interval.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which the volume is checked for growth and for a waiting successor.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait for a killed server, which can be stuck in I/O until its device is removed.
const EXIT_MAX: Duration = Duration::from_secs(2);

/// The settings that all shares of a machine have in common.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node on this machine.
    pub client: Client,
    /// The kind of the volume's device.
    pub devices: DeviceChoice,
    /// The NFS lease time, which is also the longest grace period.
    pub lease_s: u32,
    /// A server whose node has been unreachable for this long is replaced. It stops by itself after
    /// two thirds of that time.
    pub gone_after: Duration,
}

/// A share's server on this machine.
#[derive(Debug)]
pub struct Server {
    /// See [`Settings`].
    pub settings: Settings,
    /// The volume to export, with its file system settings.
    pub share: Share,
    /// Where clients connect.
    pub listener: TcpListener,
    /// The clients that are admitted. A change also ends the connections of removed clients.
    pub access: watch::Receiver<Access>,
    /// An address to hold while serving.
    pub address: Option<FloatingAddress>,
}

impl Server {
    /// Serves whenever `role` and the volume allow it, and returns after `stop`, when the volume has
    /// been released. The calling thread must outlive the future, because Ganesha ends with it.
    ///
    /// # Errors
    /// This machine lacks a program or a privilege, or the volume cannot be released.
    pub async fn run(
        self,
        role: impl AsyncFn() -> Result<Role, Error>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let Self { settings, share, listener, access, address } = self;
        holdfast_device::needs_root()?;
        ganesha::check_installed()?;
        if let Some(address) = &address {
            address.check().await?;
        }
        let gate = Gate::start(listener, access).await?;
        let running = Running { settings, share, gate, address };
        let Settings { client, gone_after, .. } = &running.settings;
        let (mut stop, mut claim, mut logged) = (pin!(stop), Claim::default(), String::new());
        loop {
            // An attempt is not cancelled, because its attachment must be recorded.
            let attempt = async {
                let slot = Slot::take(&running.share.volume)?;
                slot.release(client).await?;
                let volume = claim.attempt(client, &running.share, *gone_after, &role).await?;
                slot.record(&volume.id, volume.attachment)?;
                Ok::<_, Error>((slot, volume))
            };
            let pause = match attempt.await {
                Ok((slot, volume)) => {
                    logged.clear();
                    let Err(error) = running.serve(&slot, &volume, stop.as_mut()).await else {
                        return slot.release(client).await;
                    };
                    tracing::warn!(%error, "the NFS server has stopped");
                    // The next attempt tries again, and logs the cause.
                    drop(slot.release(client).await);
                    let error = error.to_string();
                    let report = claim::report(client, &volume, volume.attachment, &error);
                    drop(timeout(FAILURE_PAUSE, report).await);
                    FAILURE_PAUSE
                }
                Err(error) => {
                    let cause = error.to_string();
                    if cause != logged {
                        tracing::info!(cause, "waiting to serve the share");
                    }
                    logged = cause;
                    POLL_INTERVAL
                }
            };
            if timeout(pause, stop.as_mut()).await.is_ok() {
                return Ok(());
            }
        }
    }
}

struct Running {
    settings: Settings,
    share: Share,
    gate: Gate,
    address: Option<FloatingAddress>,
}

impl Running {
    /// Serves one attachment until `stop` or a failure, and leaves the volume mounted.
    async fn serve(
        &self,
        slot: &Slot,
        volume: &VolumeStatus,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        let Settings { client, lease_s, gone_after, .. } = &self.settings;
        let (root, attachment) = (slot.root(), volume.attachment);
        let device = self.mount(volume, &root).await?;
        let mut server =
            ganesha::start(&self.share, &root, *lease_s, attachment, &self.gate.network)?;
        self.gate.open();
        tracing::info!(attachment, "serving the share");
        let ended = tokio::select! {
            () = stop => Ok(()),
            status = server.wait() => Err(Error::Waiting(match status {
                Ok(status) => format!("NFS-Ganesha has exited ({status})"),
                Err(error) => format!("cannot wait for NFS-Ganesha: {error}"),
            })),
            () = presence::lost(client, device.top(), *gone_after * 2 / 3) => {
                Err(Error::Waiting("this machine has lost contact with the cluster".to_owned()))
            }
            error = watch_device(&self.share.volume) => Err(error),
            () = self.watch_volume(&device, &root, attachment) => {
                self.gate.drain().await;
                Err(Error::Waiting("another machine is taking over".to_owned()))
            }
            never = sync(&root) => never,
            Some(Err(error)) = async { Some(self.address.as_ref()?.hold().await) } => Err(error),
        };
        // Forward pending replies only on a clean stop. After a failure they could be I/O errors,
        // which must not reach the clients.
        if ended.is_ok() {
            self.gate.drain().await;
        }
        // Close the connections before removing the address, so that clients notice and reconnect
        // at once.
        let withdraw = async {
            self.gate.drain().await;
            if let Some(address) = &self.address {
                address.remove().await;
            }
        };
        // SIGKILL leaves the clients' recovery records as they are, and the unmount flushes the rest.
        tokio::join!(async { drop(timeout(EXIT_MAX, server.kill()).await) }, withdraw);
        ended
    }

    async fn mount(&self, volume: &VolumeStatus, root: &Path) -> Result<ListedDevice, Error> {
        let Settings { client, devices, .. } = &self.settings;
        let status = client.status().await?;
        let spec = DeviceSpec::of(client.target(), &status, volume, volume.attachment)?;
        let spec = spec.with(*devices);
        // NFS promises that a change of a directory is durable when it is acknowledged. Ganesha
        // flushes neither those changes nor its recovery records, so the file system has to.
        let options = [&self.share.mount_options[..], &["dirsync".to_owned()]].concat().join(",");
        let mount = Mount {
            dir: root.to_owned(),
            fs: self.share.fs,
            make_options: self.share.make_options.clone(),
            atomic_pages: false,
            options: Some(options),
            read_only: false,
        };
        let runtime = Handle::current();
        let mounted = spawn_blocking(move || {
            let device = holdfast_device::attach(&spec)?;
            runtime.block_on(holdfast_device::mount(&device, &mount)).map(|_| device)
        });
        let device = mounted.await.map_err(cannot("mount the volume"))??;
        if mountinfo::on(root).is_some_and(|mounted| mounted.kind == "btrfs") {
            return Err(Error::Refused("btrfs cannot be shared; use ext4 or XFS".to_owned()));
        }
        // Disable device files, setuid and symlinks, because clients control the contents. Linux
        // before 5.10 ignores `NOSYMFOLLOW`.
        let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOSYMFOLLOW;
        mount_remount(root, MountFlags::BIND | flags, "").map_err(cannot("restrict the mount"))?;
        Ok(device)
    }

    /// Grows the file system with the volume. Returns when a successor is waiting.
    async fn watch_volume(&self, device: &ListedDevice, root: &Path, attachment: u64) {
        let client = &self.settings.client;
        let mut failed_bytes = 0;
        loop {
            sleep(REFRESH_INTERVAL).await;
            let Ok(volume) = client.volume(&self.share.volume).await else { continue };
            if claim::must_yield(&volume) {
                return;
            }
            claim::report(client, &volume, attachment, "").await;
            let size_bytes = volume.size_bytes;
            let label = size_bytes.to_string();
            if volume.labels.get(SIZE_LABEL) == Some(&label) || size_bytes == failed_bytes {
                continue;
            }
            let (spec, root) =
                (DeviceSpec { size_bytes, ..device.record.order.clone() }, root.to_owned());
            let grow = move || holdfast_device::grow(&holdfast_device::attach(&spec)?, &root);
            if let Ok(Err(error)) = spawn_blocking(grow).await {
                tracing::warn!(%error, "the shared file system cannot grow until its server restarts");
                failed_bytes = size_bytes;
            } else {
                claim::label(client, &volume, SIZE_LABEL, label).await;
            }
        }
    }
}

/// Returns when the volume's device has failed.
async fn watch_device(volume: &str) -> Error {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(device) = holdfast_device::find(volume) else {
            return Error::Waiting("the device has been removed".to_owned());
        };
        if let Some(cause) = device.loss() {
            return Error::Waiting(format!("the device has failed: {cause}"));
        }
        // Without a supervisor, nothing else restarts the helper of an NBD or ublk device.
        if !device.helper_lives && !holdfast_device::supervisor::is_there() {
            let restart = move || holdfast_device::attach(&device.record.order);
            if let Ok(Err(error)) = spawn_blocking(restart).await {
                tracing::warn!(%error, "cannot restart the device's helper process yet");
            }
        }
    }
}

async fn sync(root: &Path) -> ! {
    loop {
        sleep(SYNC_INTERVAL).await;
        let root = root.to_owned();
        let flush = || std::io::Result::Ok(rustix::fs::syncfs(File::open(root)?)?);
        if let Ok(Err(error)) = spawn_blocking(flush).await {
            tracing::warn!(%error, "cannot flush the shared file system");
        }
    }
}
