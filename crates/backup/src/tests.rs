//! Tests against a real directory. The simulation of whole nodes covers concurrency and crashes.

#![expect(clippy::single_range_in_vec_init, reason = "a timeline is a list of ranges")]

mod ageing;
mod atomic_pages;
mod bounds;
mod bucket;
mod checks;
mod clocks;
mod damage;
mod deltas;
mod drill;
mod golden;
mod lost_roots;
mod purge;
mod retention;
mod rig;
mod uploads;
