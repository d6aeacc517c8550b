//! Opens every outgoing TCP connection to a host name (ADR 0132).
//!
//! [`connect`] resolves the name ([`names`]), races its addresses, and reports a failure as a
//! [`DialError`] that names the failed [`Step`]. `holdfast-http` adds proxies and TLS on top.

mod error;
pub mod getent;
mod lookup;
pub mod names;
pub mod sources;
mod staggered;

pub use error::{CertificateFault, DialError, Step};
pub use staggered::Prepare;

use std::time::Duration;
use tokio::{net::TcpStream, time::timeout};

/// The time limits of a connection attempt.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The limit for the lookup of a name without known addresses.
    pub lookup: Duration,
    /// The limit for the steps after the lookup, which each have this long.
    pub connect: Duration,
}

impl Limits {
    /// Limits for a caller that ends the attempt by its own deadline.
    pub const OF_CALLER: Self = Self::connecting_within(Duration::MAX);

    /// Gives the lookup as long as the system's resolver may need.
    #[must_use]
    pub const fn connecting_within(connect: Duration) -> Self {
        Self { lookup: names::LOOKUP_MAX, connect }
    }
}

/// Connects to `HOST:PORT`, at the first of its addresses to answer. Dropping the future cancels the
/// attempt.
///
/// # Errors
/// The lookup has failed, or no address has accepted a connection in time.
pub async fn connect(address: &str, limits: Limits) -> Result<TcpStream, DialError> {
    connect_with(address, limits, |_| Ok(())).await
}

/// Like [`connect`], but passes each socket to `prepare` before its handshake.
///
/// # Errors
/// See [`connect`].
pub async fn connect_with(
    address: &str,
    limits: Limits,
    prepare: Prepare,
) -> Result<TcpStream, DialError> {
    let resolved = names::resolve_within(address, limits.lookup).await?;
    let stream = match timeout(limits.connect, staggered::connect(resolved, prepare)).await {
        Ok(raced) => raced.map_err(|cause| DialError::new(Step::Connect, address, cause))?,
        Err(_) => return Err(DialError::timed_out(Step::Connect, address, limits.connect)),
    };
    if let Ok(winner) = stream.peer_addr() {
        names::note_success(address, winner);
    }
    Ok(stream)
}
