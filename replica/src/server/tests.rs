//! The server with a real disk store on a disk in memory.

mod credits;
mod fences;
mod input;
mod pulls;
mod reads;
mod replies;
pub(crate) mod rig;
mod sources;
