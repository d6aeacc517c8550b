//! Adds and removes disks. The node that has a disk open does the work, so others forward the request.

mod add;
mod lists;
mod plan;
mod refusal;
mod remove;

pub(super) use add::add;
pub(crate) use add::add_for_peer;
pub(super) use remove::remove;
pub(crate) use remove::remove_for_peer;
