//! The flags that name a point in time.

use clap::Args;
use holdfast_values::time::resolve;
pub(crate) use holdfast_values::time::{show, show_exact};
use jiff::tz::TimeZone;

/// A time to restore.
#[derive(Debug, Args)]
pub(crate) struct AtArgs {
    /// The state at this time, such as "2026-12-19 14:03:05 UTC", which needs `volume protect`. The
    /// zone can be UTC, Z, an offset such as +01:00, or a name such as [Europe/Berlin]. A time
    /// without one is read in this machine's zone.
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// The zone of --at: UTC, local, an offset, or a name such as Europe/Berlin.
    #[arg(long, value_name = "ZONE", requires = "at", allow_hyphen_values = true)]
    time_zone: Option<String>,
}

impl AtArgs {
    /// The time in milliseconds since the Unix epoch, and a sentence that says how it was read.
    pub(crate) fn resolve(&self) -> Result<Option<(u64, String)>, String> {
        let Some(text) = &self.at else { return Ok(None) };
        let machine = || TimeZone::try_system().ok().filter(|zone| !zone.is_unknown());
        resolve(text, self.time_zone.as_deref(), machine).map(Some)
    }
}
