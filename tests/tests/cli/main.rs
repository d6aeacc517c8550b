//! What the program `holdfast` does for whoever types it: refusals, reports, abuse, a
//! full disk, a long log.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod abuse;
mod at_once;
mod browsers;
mod by_hand;
mod carried_over;
mod commands;
mod damage;
mod devices;
mod environment;
mod log_disk;
mod mounts;
mod pasted;
mod quick_start;
mod readme;
mod refusals;
mod reports;
mod settings;
mod sizes;
mod sockets;
mod space;
mod three_nodes;
