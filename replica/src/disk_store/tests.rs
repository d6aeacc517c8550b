//! Tests of the replica core as a whole.

/// Expands to a closure that picks the result of the call with `tag` from the events.
macro_rules! result_of {
    ($Event:ident, $tag:expr) => {
        holdfast_testkit::pick!(Event::$Event { tag, result } if *tag == $tag => result.clone())
    };
}

mod basics;
mod capped;
mod capped_rig;
mod catchup;
mod claims;
mod compaction;
mod compare;
mod cuts;
mod drive_rig;
mod failing;
mod fragments;
mod history;
mod layers;
mod log_home;
mod log_migration;
mod lost_map;
mod memory;
mod missed;
mod model;
mod out_of_space;
mod pace;
mod pair;
mod readback;
mod redirects;
mod rejoin;
mod replica_label;
mod reuse;
mod rig;
mod short;
mod snapshot_model;
mod snapshot_rig;
mod snapshots;
mod throttle;
mod usage;

use holdfast_testkit::disk;
