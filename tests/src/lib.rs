//! Cross-crate tests: real clients, crashes, conformance.
//!
//! These modules support the tests in `tests/` and the binary `holdfast-verify`.

pub mod calm;
pub mod cgroup;
pub mod chaos;
mod cleanup;
pub mod cluster;
pub mod daemon;
pub mod device;
pub mod error;
pub mod faulty_server;
pub mod fixture;
pub mod injectors;
pub mod iscsi;
pub mod janitor;
pub mod loop_device;
pub mod machine;
pub mod nbd;
pub mod netns;
pub mod nvme;
pub mod operate;
pub mod power_cut_fs;
pub mod processes;
pub mod proxy;
mod released;
pub mod s3;
pub mod seaweedfs;
pub mod simulation;
pub mod small_disk;
pub mod tools;
pub mod vault;
pub mod verify;

pub use error::{Error, Result};
