//! What a node reports about itself and its cluster: views, conditions, explanations and metrics.

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

pub mod clocks;
mod context;
pub mod diagnostics;
pub mod events;
mod faults;
pub mod metrics;
mod survey;
pub mod view;

pub use context::HealthContext;
