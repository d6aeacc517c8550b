//! Several shards in one process, as nodes of a cluster: real disks, real sockets, a real
//! catalogue. A relay between any two of them can stall or cut their connections.
#![allow(clippy::unwrap_used, reason = "helpers of tests are not recognised as tests")]

#[path = "../common/client.rs"]
mod client;
mod encrypted;
mod fencing;
mod members;
mod relay;
mod rig;
mod sets;
mod writes;
