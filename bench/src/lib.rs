//! Benchmarks of Holdfast beside other block servers.
//!
//! A *measurement* is one command line: a `scenario` and its `options`. Every scenario records its
//! rounds in one [`report::Table`], from which all output is rendered. `publish` lists the
//! measurements of the manual, runs them, and rewrites its tables.
//!
//! Scenarios drive `fio`, `postgres` or `mariadb` against Holdfast's `nodes` or another `subject`, such as the
//! [`floor`]. They report figures and do not judge them.

mod busy;
mod ceph;
pub mod cli;
mod delay;
mod fio;
pub mod floor;
mod install;
mod logs;
mod machine;
mod mariadb;
mod nodes;
mod options;
mod postgres;
mod publish;
pub mod report;
mod sampling;
mod scenario;
mod subject;
mod syscalls;
mod work_dir;
