//! Benchmarks that compare Holdfast with other block servers.
//!
//! The same fio job runs on each server in turn, for several rounds, so that variations in the
//! machine's speed affect all of them. The benchmarks report figures and do not judge them.
//!
//! - [`job`]: the fio workloads;
//! - [`subject`]: the servers, each with its own storage;
//! - [`figures`]: one job's measurement on one server; [`sampling`]: process resource usage;
//! - [`groups`]: which servers fit on the disk together; [`compare`]: the rounds;
//! - [`sustain`]: long-running writes;
//! - [`ceph`]: a local Ceph cluster; [`floor`]: the cost of the system calls alone;
//! - [`slices`]: time-sliced comparisons for noisy machines;
//! - [`scale`]: how cost grows with volumes; [`snapshots`]: what snapshots and clones cost;
//! - [`backups`]: what backups, restores and protection cost;
//! - [`qos`]: how volumes share a disk, and how well limits hold;
//! - [`device`]: what applications get from a block device;
//! - [`shards`]: one shard against two, inside this process;
//! - [`outcome`]: the results, as stored in JSON;
//! - [`report`]: tables and plots;
//! - [`machine`], [`work_dir`]: the host's description and the data directory;
//! - [`install`]: the required external programs.

pub mod backups;
pub mod ceph;
mod client;
pub mod compare;
pub mod device;
pub mod figures;
pub mod floor;
pub mod groups;
pub mod heal;
pub mod install;
pub mod job;
pub mod machine;
pub mod outcome;
mod postgres;
pub mod qos;
pub mod report;
mod rig;
pub mod sampling;
pub mod scale;
pub mod shards;
pub mod slices;
pub mod snapshots;
pub mod subject;
pub mod sustain;
pub mod work_dir;
