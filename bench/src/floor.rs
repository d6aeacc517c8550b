//! The floor: what a replicated durable write and a local read cost in system calls alone.
//!
//! Three processes move the same bytes over the same sockets and disks as a volume with three
//! replicas, with no logic at all between them: no checksums, no index, no apply, no failures.
//! What they reach is the limit for any design of this shape that sleeps between requests.
//!
//! ```text
//! client ──NBD, unix──▶ primary ──▶ log (O_DIRECT, RWF_DSYNC, io_uring)
//!                          │ └─TCP─▶ follower ──▶ log
//!                          └───TCP─▶ follower ──▶ log          reply at 2 of 3
//! ```
//!
//! [`run_node`] runs one process, as a `primary` or a `follower`. Like Holdfast, its `event_loop`
//! uses epoll for sockets and one io_uring for the disk.
//!
//! A [`Variant`] is a cheap way to try a transport change before making it in Holdfast.

mod event_loop;
mod follower;
mod inbox;
mod link;
mod log;
mod node;
mod primary;
mod start;

pub use node::{NodeArgs, run_node};
pub use start::{Floor, Variant, start};
