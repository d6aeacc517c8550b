//! Cron expressions, time zones and calendar retention for schedules (ADR 0067).
//!
//! Times are Unix times, and the caller reads the clock. Results depend on the release's zone
//! database, so the Raft state machine must not use this crate.

mod cron;
mod retention;
mod stored;
#[cfg(test)]
mod tests;
mod zone;

pub use cron::Cron;
pub use retention::Retention;
pub use stored::earlier_meaning;
pub use zone::Zone;

/// Why a schedule's times cannot be computed.
#[derive(Debug, thiserror::Error)]
pub enum CalendarError {
    /// The cron expression is malformed.
    #[error(
        "{0:?} is not a cron expression ({1}); write the minute, hour, day, month and weekday, \
         such as \"30 2 * * MON-FRI\""
    )]
    Cron(String, croner::CronError),
    /// The time zone is not in the database.
    #[error("{0:?} is not a time zone; write UTC or a name such as Europe/Berlin")]
    UnknownZone(String),
    /// The database's entry for the zone cannot be parsed.
    #[error(transparent)]
    ZoneData(#[from] jiff::Error),
    /// A time lies outside the supported years.
    #[error("the system time is outside the supported range of dates")]
    OutOfRange,
}
