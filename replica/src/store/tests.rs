//! Tests of the store as a whole.

mod checkpoints;
mod damage;
mod formats;
mod golden;
mod overwrite;
mod reclaim;
mod rig;
mod spaces;

use holdfast_testkit::disk;
