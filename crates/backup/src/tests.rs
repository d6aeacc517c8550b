//! Tests against a real directory. The simulator's `backups` scenario covers concurrency and crashes.

mod bounds;
mod damage;
mod golden;
mod rig;
