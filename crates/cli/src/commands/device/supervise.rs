//! `holdfast device attach --supervise`: a device as a service, from the machine's start to its end.

use super::{AttachFailure, free, have};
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

/// Between two attempts, and two looks at the device.
const AGAIN: Duration = Duration::from_millis(500);
/// A machine that stops waits so long for what is not written yet: the other nodes may be off already.
const LAST_WRITES_MAX: Duration = Duration::from_secs(45);
/// By then a node has dropped the connections of a machine that vanished: who is left is somebody else.
const USED_MAX: Duration = Duration::from_secs(40);
/// `EX_TEMPFAIL` of sysexits.h: the device is broken, and the same command makes a new one.
const START_AGAIN: u8 = 75;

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
        // The volume stays this machine's, for its next start.
        leave(name).await?;
    } else if let Some(gone) = detach(name, false)? {
        free(&gone.device, &args.api.token).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Has the device there, however long the nodes take to come up.
async fn wait_for(args: &DeviceAttachArgs) -> Result<(), Failure> {
    let (mut said, mut used_since) = (String::new(), None);
    loop {
        match have(args).await {
            Ok(_) => return Ok(()),
            Err(AttachFailure::Never(failure)) => return Err(failure),
            Err(AttachFailure::Used(why))
                if used_since.get_or_insert_with(Instant::now).elapsed() > USED_MAX =>
            {
                return Err(why);
            }
            Err(AttachFailure::NotYet(why) | AttachFailure::Used(why)) => {
                say(&mut said, format!("waiting: {why}"))
            }
        }
        sleep(AGAIN).await;
    }
}

/// Returns when the device is of no more use.
async fn watch(name: &str) -> Result<ExitCode, Failure> {
    let (mut said, mut lived) = (String::new(), true);
    while let Some(device) = find(name) {
        // Helpers that were killed are children of this process.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        let record = &device.record;
        match (&record.link, device.helper_lives, record.kind) {
            (LinkState::Over { why }, ..) => {
                return Err(format!("the device has failed: {why}").into());
            }
            (LinkState::Connected, true, _) => say(&mut said, "connected".to_owned()),
            (LinkState::Waiting { why, .. }, true, _) => say(&mut said, format!("waiting: {why}")),
            // `device detach` forgets a device just after its process has ended.
            (_, false, _) if lived => {}
            (_, false, DeviceKind::Nbd | DeviceKind::Ublk) => {
                if let Err(why) = attach(&record.order) {
                    say(&mut said, format!("waiting: {why}"));
                }
            }
            (_, false, DeviceKind::Fuse) => {
                remark("the device has failed: its process was killed");
                return Ok(ExitCode::from(START_AGAIN));
            }
        }
        lived = device.helper_lives;
        sleep(AGAIN).await;
    }
    Ok(ExitCode::SUCCESS)
}

/// Takes the device away in order, and by force when that takes too long.
async fn leave(name: &str) -> Result<(), Failure> {
    let (left, leaving) = oneshot::channel();
    let volume = name.to_owned();
    // An unmount that waits cannot be called off.
    thread::spawn(move || {
        while detach(&volume, false).is_err() {
            thread::sleep(AGAIN);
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
    let said = Command::new("systemctl").arg("is-system-running").output();
    said.is_ok_and(|said| said.stdout == b"stopping\n")
}

/// Tells how it is, unless that was `said` last.
fn say(said: &mut String, state: String) {
    if *said != state {
        remark(&state);
        notify(&format!("STATUS={}", state.replace('\n', " ")));
        *said = state;
    }
}

/// Tells the service manager, if there is one (sd_notify(3)).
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
