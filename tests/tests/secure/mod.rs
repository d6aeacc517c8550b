//! Tests access control with real processes and real clients, with and without credentials.

mod api;
mod audit;
mod cleanup_and_files;
mod clocks;
mod encrypted;
mod limits;
mod members;
mod monitoring;
mod nbd;
mod nodes;
mod restricted;
mod rig;
mod rolling;
mod secrets;
mod vault;
