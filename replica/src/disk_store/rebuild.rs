//! The source and sink sides of catch-up, and the comparison of replicas.

pub(crate) mod ancestry;
pub(crate) mod copy;
pub(crate) mod digest;
pub(crate) mod fill;
pub(crate) mod full;
pub(crate) mod jump;
pub(crate) mod origin;
pub(crate) mod pass;
pub(crate) mod patch;
pub(crate) mod plan;
pub(crate) mod slot_copy;
pub(crate) mod source;
pub(crate) mod tasks;
pub(crate) mod waiters;
