//! The life cycle of volumes. Each module has one feature: the operations that the API offers for it, and
//! the controllers that drive it. Both observe, plan and apply (ADR 0129).

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

pub mod attach;
pub mod capacity;
pub mod creation;
pub mod defaults;
pub mod earlier_minimum;
pub mod formation;
pub mod growth;
pub mod moves;
mod overcommit;
pub mod placement_rules;
pub mod provisioning;
pub mod reconcile;
pub mod recover;
pub mod registration;
pub mod repair;
pub mod reserved_space;
pub mod scrub;
pub mod set_proposals;
pub mod settings;
pub mod trash;
