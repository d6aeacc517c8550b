//! A deterministic simulator that runs the production code under seeded faults.
//!
//! All randomness comes from a seed, so every failure can be replayed: run
//! `cargo run -p holdfast-sim -- --seeds 1000`, and then
//! `-- replica --replay SEED --trace`. Faults are planned before a run begins, so steps can be left
//! out, and a failing plan can be shrunk to a minimal one.
//!
//! - [`disk`]: a disk that fails, and that loses, keeps or tears volatile writes;
//! - [`model`]: reference models, which survive simulated crashes;
//! - [`invariants`]: the design's properties as checks, one file each;
//! - [`nbd`]: the client side of NBD;
//! - [`scenario`]: the systems under test, from a single replica to whole clusters;
//! - [`runs`]: execution of many seeds;
//! - [`counters`] and [`coverage_minima`]: event counts and their required minima;
//! - [`plan`] and [`shrink`]: the steps of a seed, and their minimisation;
//! - `mutants` (feature `mutants`): deliberate bugs, each caught by an invariant.

pub mod clock;
pub mod counters;
pub mod coverage_minima;
pub mod disk;
pub mod history;
pub mod invariants;
pub mod metadata;
pub mod model;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod nbd;
pub mod net;
pub mod plan;
pub mod rng;
pub mod runs;
pub mod scenario;
pub mod sched;
pub mod shrink;
pub mod trace;
