//! Snapshots and clones in the disk store (ADR 0052).

pub(crate) mod apply;
mod calls;
mod clone;
pub(crate) mod pending;
mod preview;
pub(crate) mod tasks;
