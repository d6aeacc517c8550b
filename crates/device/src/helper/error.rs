//! The errors that end a helper process.

use crate::source::ConnectFailure;
use holdfast_types::advice;
use std::io;

/// The reason why a helper could not create or keep its device.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelperError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Launch(#[from] serde_json::Error),
    #[error(transparent)]
    Connect(#[from] ConnectFailure),
    #[error("cannot {0}: {1}")]
    System(&'static str, #[source] io::Error),
    #[error("the running helper did not hand over: {0}")]
    Handover(#[source] io::Error),
    #[error("another process already serves the device of volume {0}")]
    AlreadyServed(String),
    #[error(
        "volume {volume} cannot be reached ({why}); check its state with \
         `{show_volume}`",
        show_volume = advice::show_volume(.volume)
    )]
    Unreachable { volume: String, why: String },
    #[error("the {0} connection to the kernel failed: {1}")]
    Kernel(&'static str, #[source] io::Error),
    #[error("cannot keep /dev/nbd{0} connected: {1}")]
    NbdDisconnected(u32, #[source] io::Error),
    #[error("the ublk device to take over does not exist")]
    NoUblkDevice,
    #[error("this kernel has no ublk driver; choose another kind of device")]
    NoUblkDriver,
}

/// Returns a closure for `map_err` that reports the failure of the operation `what`.
pub(super) fn cannot(what: &'static str) -> impl Fn(io::Error) -> HelperError + Copy {
    move |source| HelperError::System(what, source)
}
