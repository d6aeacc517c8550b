//! Benchmarks of Holdfast beside its peers.
//!
//! The same fio job runs against one server and then another, round after round,
//! so that whatever the machine does meanwhile happens to all of them. What comes
//! out is figures; nothing here says whether they are good.
//!
//! - [`job`]: what fio is asked;
//! - [`subject`]: the servers, each on storage of its own;
//! - [`figures`]: one job on one server, measured; [`sampling`]: what its processes used;
//! - [`groups`]: which servers fit on the disk together; [`compare`]: the rounds; [`sustain`]: one job for long;
//! - [`ceph`]: Ceph as one of them; [`floor`]: what system calls alone would take;
//! - [`slices`]: ratios where the machine is not quiet;
//! - [`scale`]: how cost grows with volumes; [`snapshots`]: what snapshots and clones cost;
//! - [`backups`]: what backups, restores and protection cost;
//! - [`qos`]: how volumes share a disk, and how well limits hold;
//! - [`device`]: what applications get from a block device;
//! - [`shards`]: one shard against two, inside this process;
//! - [`outcome`]: all that a run found out, as JSON has it;
//! - [`report`]: what people read of it;
//! - [`machine`], [`work_dir`]: where it runs;
//! - [`install`]: programs that the bench runs and does not bring.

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
