//! Apply passes, which move committed records from the WAL to their slots.

pub(super) mod backlog;
pub(crate) mod batch;
pub(crate) mod carry_forward;
pub(crate) mod commit_note;
pub(crate) mod log_migration;
mod log_run;
pub(crate) mod merge;
pub(crate) mod pace;
pub(crate) mod pass;
pub(crate) mod readback;
pub(crate) mod slot;
pub(crate) mod throttle;
