//! Cron expressions, time zones and calendar retention for schedules (ADR 0067).
//!
//! Times are Unix times, and the caller reads the clock. Results depend on the release's zone
//! database, so the Raft state machine must not use this crate.

mod cron;
mod retention;
#[cfg(test)]
mod tests;
mod zone;

pub use cron::Cron;
pub use retention::Retention;
pub use zone::Zone;
