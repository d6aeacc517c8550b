//! Starts helpers for those who cannot outlive them: whatever runs in a container ends with it.
//!
//! The supervisor runs in a container that is not replaced while volumes are in use. Where its socket is there, nobody
//! else starts or signals a helper. It is asked by later releases, so requests only ever gain optional fields.

use crate::{
    DeviceSpec, Error,
    attach::{needs_root, spawn, take_up},
    detach::signal,
    registry::{self, Lock},
};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    fs::{self, Permissions},
    io::{self, Read as _},
    net::Shutdown,
    os::unix::{
        fs::PermissionsExt as _,
        net::{UnixListener, UnixStream},
    },
    path::PathBuf,
    thread,
    time::Duration,
};

/// Of its files beside those of devices; no volume has that name.
const NAME: &str = ".keeper";
/// Longer than a helper waits for its first connections.
const ANSWER_MAX: Duration = Duration::from_secs(90);
/// Many times an order.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    Start(DeviceSpec),
    Tell { volume: String, signal: i32 },
}

fn socket() -> PathBuf {
    registry::file(NAME, "sock")
}

/// Whether this machine has had a supervisor since it started.
#[must_use]
pub fn is_there() -> bool {
    socket().exists()
}

pub(crate) fn ask(request: &Request) -> Result<(), Error> {
    let answer = UnixStream::connect(socket()).and_then(|stream| {
        stream.set_read_timeout(Some(ANSWER_MAX))?;
        serde_json::to_writer(&stream, request)?;
        stream.shutdown(Shutdown::Write)?;
        Ok(serde_json::from_reader::<_, Result<(), String>>(&stream)?)
    });
    answer.map_err(Error::system("contact the device supervisor"))?.map_err(Error::Helper)
}

/// Is the supervisor, until the process ends.
///
/// # Errors
/// Without root, or when there is another one.
pub fn run() -> Result<Infallible, Error> {
    needs_root()?;
    let cannot = || Error::system("keep devices");
    let lock = Lock::helper(NAME).map_err(cannot())?;
    let _lock = lock
        .ok_or_else(|| Error::Helper("another device supervisor is already running".to_owned()))?;
    let listener = listen().map_err(cannot())?;
    thread::spawn(take_up);
    loop {
        let (stream, _) = listener.accept().map_err(cannot())?;
        // Who asks has a volume's turn: there are no more of these than volumes.
        thread::spawn(move || {
            if let Err(error) = answer(&stream) {
                tracing::warn!(%error, "the device supervisor could not answer a request");
            }
        });
    }
}

/// In one step, so that nobody finds it missing.
fn listen() -> io::Result<UnixListener> {
    let new = registry::file(NAME, "new");
    let _ = fs::remove_file(&new);
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o600))?;
    fs::rename(new, socket())?;
    Ok(listener)
}

fn answer(stream: &UnixStream) -> io::Result<()> {
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    let done = match serde_json::from_reader(stream.take(REQUEST_BYTES_MAX))? {
        Request::Start(order) => spawn(&order).map_err(|error| error.to_string()),
        Request::Tell { volume, signal: number } => Signal::from_named_raw(number)
            .map(|told| signal(&volume, told))
            .ok_or_else(|| format!("invalid signal number {number}")),
    };
    Ok(serde_json::to_writer(stream, &done)?)
}
