//! Snapshots and clones in the disk store (ADR 0052).

pub(crate) mod apply;
mod calls;
mod clone;
pub(crate) mod pending;
pub(crate) mod tasks;
