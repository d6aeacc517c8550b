//! Snapshots and clones in the disk store (ADR 0052).

pub(crate) mod apply;
pub(crate) mod clone;
pub(crate) mod preview;
pub(crate) mod tasks;
