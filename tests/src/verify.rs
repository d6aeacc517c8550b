//! The verifying client. It writes self-identifying data, tracks the values that each sector may
//! hold, and checks every read against them, across any number of crashes.
//!
//! - [`pattern`]: sectors whose contents name the operation that wrote them;
//! - [`history`]: the values each sector may hold, and the rules that narrow them;
//! - [`instant`]: the contents that a snapshot may have;
//! - [`workload`]: random operations;
//! - [`client`]: connections that carry the workload and check its answers;
//! - [`rounds`]: starts a server, kills it, starts it again, many times;
//! - [`faults`]: injects single faults into a cluster;
//! - `maintenance`: replaces, drains and restarts nodes and disks;
//! - [`report`]: the counters and findings of a run.

pub mod client;
pub mod faults;
pub mod history;
pub mod instant;
pub(crate) mod maintenance;
pub mod pattern;
pub mod report;
pub mod rounds;
pub mod workload;

pub use client::{Client, Load};
pub use report::Report;
pub use rounds::{Plan, Server, run, run_blocking};

/// The unit of the history, bytes: the smallest write NBD clients make.
pub const SECTOR_BYTES: usize = 512;
