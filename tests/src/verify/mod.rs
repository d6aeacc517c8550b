//! The verifying client: writes data that says where it came from, remembers
//! for every sector what a server may answer, and checks every read against it,
//! across any number of crashes.
//!
//! - [`pattern`]: sectors whose contents name the operation that wrote them;
//! - [`history`]: the values each sector may hold, and the rules that narrow them;
//! - [`instant`]: the contents that a snapshot may have;
//! - [`workload`]: random operations;
//! - [`client`]: connections that carry the workload and check its answers;
//! - [`rounds`]: starts a server, kills it, starts it again, many times;
//! - [`faults`]: what can happen to a cluster, done to one;
//! - `maintenance`: what people do to one over the years;
//! - [`report`]: what was done and what was found.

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
pub use rounds::{Plan, Server, run, run_alone};

/// The unit of the history, bytes: the smallest write NBD clients make.
pub const SECTOR_BYTES: usize = 512;
