//! The simulator's scenarios. `docs/development/mutants.md` explains what each of them adds to [`cluster`].

pub mod cluster;
mod disk_store;
mod engine;
pub mod epochs;
pub mod forgery;
pub mod nvme;
mod observe;
pub mod replica;
pub mod stripes;
