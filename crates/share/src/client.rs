//! Mounts shares with the kernel's NFS client.

use crate::{Error, cannot};
use holdfast_io::mountinfo::{self, MountEntry};
use rustix::{
    io::Errno,
    mount::{FsOpenFlags, UnmountFlags, fsopen},
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::Path,
    process::Stdio,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout_at},
};

/// With `hard`, I/O waits for a missing server instead of failing. `timeo` and `retrans` make the
/// kernel drop a silent connection after 4 s instead of 3 min. Its next connection has a new source
/// port, so that connection tracking does not send it to the previous server.
const OPTIONS: &str = "vers=4.1,proto=tcp,hard,timeo=20,retrans=1,noresvport";
/// How long a mount is retried. A first server may have to format its volume. The kubelet waits for
/// two minutes.
const MOUNT_MAX: Duration = Duration::from_secs(90);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Mounts the share of `volume` on `dir`, unless it is there already. Later `options` win.
///
/// # Errors
/// The kernel has no NFS client, `dir` is in use, or the server did not admit this machine in time.
pub async fn mount(
    server: SocketAddr,
    volume: &str,
    dir: &Path,
    options: &[String],
) -> Result<(), Error> {
    match mountinfo::on(dir) {
        Some(there) if is_share(&there, volume) => return Ok(()),
        Some(there) => {
            Err(holdfast_device::Error::Taken { dir: dir.to_owned(), other: there.what })?
        }
        None => std::fs::create_dir_all(dir).map_err(cannot("create the mount point"))?,
    }
    let (source, family) = match server.ip() {
        IpAddr::V4(ip) => (format!("{ip}:/{volume}"), ""),
        IpAddr::V6(ip) => (format!("[{ip}]:/{volume}"), ",proto=tcp6"),
    };
    // The kernel needs `addr`, which mount.nfs would otherwise add.
    let own = format!("{OPTIONS}{family},addr={},port={}", server.ip(), server.port());
    let mut command = Command::new("mount");
    command.args(["-t", "nfs4", "-o", &[&[own], options].concat().join(","), &source]).arg(dir);
    retry_mount(&mut command, &source, MOUNT_MAX).await
}

async fn retry_mount(command: &mut Command, source: &str, limit: Duration) -> Result<(), Error> {
    command.stdin(Stdio::null()).kill_on_drop(true);
    let (until, mut cause) = (Instant::now() + limit, "the server did not answer".to_owned());
    while let Ok(output) = timeout_at(until, command.output()).await {
        let output = output.map_err(cannot("run mount"))?;
        if output.status.success() {
            return Ok(());
        }
        if fsopen("nfs4", FsOpenFlags::FSOPEN_CLOEXEC).is_err_and(|error| error == Errno::NODEV) {
            return Err(Error::Refused(
                "this node has no NFS client: the kernel modules nfs and nfsv4 cannot be loaded; \
                 install them, or keep this pod off the node"
                    .to_owned(),
            ));
        }
        let printed = String::from_utf8_lossy(&output.stderr);
        printed.lines().next().unwrap_or_default().clone_into(&mut cause);
        sleep(RETRY_INTERVAL).await;
    }
    Err(Error::Waiting(format!("cannot mount {source}: {cause}")))
}

/// Unmounts a share without waiting for its server. Closing a file has already flushed it.
///
/// # Errors
/// The kernel refuses.
pub fn unmount(dir: &Path) -> Result<(), Error> {
    rustix::mount::unmount(dir, UnmountFlags::DETACH).map_err(cannot("unmount the share"))
}

/// Whether a mount shows the share of `volume`, or a directory in it.
#[must_use]
pub fn is_share(mount: &MountEntry, volume: &str) -> bool {
    let path = mount.what.split_once(":/").map(|(_, path)| path);
    mount.kind.ends_with("nfs4") && path.and_then(|path| path.split('/').next()) == Some(volume)
}

/// Sends a request each second to the server of each NFS mount that `is_ours` selects.
///
/// An idle kernel renews its lease only after two thirds of it. The requests give a node nearly the
/// whole lease to outlast a network outage. They also make it reclaim its state as soon as the server
/// has moved, which ends the grace period early for all clients.
pub fn keep_alive(is_ours: impl Fn(&Path) -> bool) -> ! {
    // A request blocks while its server is away, so each has a thread.
    let mut pending = BTreeMap::<(u32, u32), JoinHandle<bool>>::new();
    loop {
        pending.retain(|_, ping| !ping.is_finished());
        for mount in mountinfo::all().unwrap_or_default() {
            if mount.kind == "nfs4" && is_ours(&mount.dir) {
                let ping = move || rustix::fs::statfs(&mount.dir).is_ok();
                pending.entry(mount.numbers).or_insert_with(|| thread::spawn(ping));
            }
        }
        thread::sleep(PING_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_mount_fails() {
        let hung = retry_mount(Command::new("sleep").arg("300"), "a", RETRY_INTERVAL).await;
        assert!(hung.unwrap_err().to_string().contains("did not answer"));
    }
}
