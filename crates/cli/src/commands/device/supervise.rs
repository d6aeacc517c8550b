//! `holdfast device attach --supervise`: runs a device as a service, from boot to shutdown.

use super::{AttachFailure, release_attachment, try_attach};
use crate::{args::DeviceAttachArgs, failure::Failure, print::remark, stop::StopSignals};
use holdfast_device::{DeviceKind, LinkState, attach, detach, find};
use rustix::process::{WaitOptions, wait};
use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
    process::{Command, ExitCode},
    thread,
    time::{Duration, Instant},
};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

/// The interval between retries, and between checks of the device.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The longest wait for pending writes at shutdown, when the other nodes may already be off.
const LAST_WRITES_MAX: Duration = Duration::from_secs(45);
/// A node drops the connections of a dead machine within this time, so any client that remains is a
/// live one.
const USED_MAX: Duration = Duration::from_secs(40);
/// `EX_TEMPFAIL` of sysexits.h: the device is broken, and the same command makes a new one.
const EXIT_RESTART: u8 = 75;

pub(super) async fn run(args: &DeviceAttachArgs) -> Result<ExitCode, Failure> {
    let name = args.name.as_str();
    let mut signals = StopSignals::new()?;
    let serve = async {
        wait_for(args).await?;
        notify("READY=1");
        watch(name).await
    };
    tokio::select! {
        ended = serve => return ended,
        () = signals.next() => {}
    }
    if is_machine_stopping() {
        // The volume stays attached to this machine for its next start.
        detach_or_force(name).await?;
    } else if let Some(gone) = detach(name, false)? {
        release_attachment(&gone, &args.api.token).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Attaches the device, and retries for as long as the nodes take to start.
async fn wait_for(args: &DeviceAttachArgs) -> Result<(), Failure> {
    let (mut reported, mut used_since) = (String::new(), None);
    loop {
        match try_attach(args).await {
            Ok(_) => return Ok(()),
            Err(AttachFailure::Fatal(failure)) => return Err(failure),
            Err(AttachFailure::InUse(why))
                if used_since.get_or_insert_with(Instant::now).elapsed() > USED_MAX =>
            {
                return Err(why);
            }
            Err(AttachFailure::Retry(why) | AttachFailure::InUse(why)) => {
                report_state(&mut reported, format!("waiting: {why}"))
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Monitors the device, and returns when it has failed or has been detached.
async fn watch(name: &str) -> Result<ExitCode, Failure> {
    let (mut reported, mut was_alive) = (String::new(), true);
    while let Some(device) = find(name) {
        // This reaps killed helpers, which are children of this process.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        let record = &device.record;
        match (&record.link, device.helper_lives, record.kind) {
            (LinkState::Over { why }, ..) => {
                return Err(format!("the device has failed: {why}").into());
            }
            (LinkState::Connected, true, _) => report_state(&mut reported, "connected".to_owned()),
            (LinkState::Waiting { why, .. }, true, _) => {
                report_state(&mut reported, format!("waiting: {why}"))
            }
            // `device detach` removes the record just after the helper exits, so this waits one
            // more interval.
            (_, false, _) if was_alive => {}
            (_, false, DeviceKind::Nbd | DeviceKind::Nvme | DeviceKind::Ublk) => {
                if let Err(why) = attach(&record.order) {
                    report_state(&mut reported, format!("waiting: {why}"));
                }
            }
            (_, false, DeviceKind::Fuse) => {
                remark("the device has failed: its process was killed");
                return Ok(ExitCode::from(EXIT_RESTART));
            }
        }
        was_alive = device.helper_lives;
        sleep(RETRY_INTERVAL).await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Detaches the device cleanly, or by force after a timeout.
async fn detach_or_force(name: &str) -> Result<(), Failure> {
    let (left, leaving) = oneshot::channel();
    let volume = name.to_owned();
    // A blocked unmount cannot be cancelled, so it runs on its own thread.
    thread::spawn(move || {
        while detach(&volume, false).is_err() {
            thread::sleep(RETRY_INTERVAL);
        }
        left.send(())
    });
    if timeout(LAST_WRITES_MAX, leaving).await.is_err() {
        remark(
            "the device is still in use or its volume is unavailable; forcing the detach, which discards unsynced writes",
        );
        detach(name, true)?;
    }
    Ok(())
}

fn is_machine_stopping() -> bool {
    let reported = holdfast_device::query(Command::new("systemctl").arg("is-system-running"));
    reported.is_ok_and(|reported| reported.lines().any(|line| line == "stopping"))
}

/// Reports `state` to the user and the service manager, unless it repeats the previous report.
fn report_state(reported: &mut String, state: String) {
    if *reported != state {
        remark(&state);
        notify(&format!("STATUS={}", state.replace('\n', " ")));
        *reported = state;
    }
}

/// Notifies the service manager, if there is one (sd_notify(3)).
fn notify(what: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let send = || -> io::Result<usize> {
        let address = match socket.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(&socket)?,
        };
        UnixDatagram::unbound()?.send_to_addr(what.as_bytes(), &address)
    };
    if let Err(error) = send() {
        remark(&format!("cannot send the device's state to the service manager: {error}"));
    }
}
