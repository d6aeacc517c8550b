//! Startup and shutdown of a node: binds the listeners and wires all other modules together.

mod controllers;
pub(crate) mod lifecycle;
pub(crate) mod listeners;
mod metadata;
mod new_drives;
pub(crate) mod preflight;
pub(crate) mod quick_start;
pub(crate) mod ready;
pub(crate) mod shards;
mod tasks;
