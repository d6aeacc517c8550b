//! Recovery when a disk is opened, and after damage or data loss.

pub(crate) mod history;
pub(crate) mod lost_map;
pub(crate) mod open;
pub(crate) mod rejoin;
pub(crate) mod replay;
