//! Tests the `holdfast` command line: errors, reports, hostile clients, a full disk and a long log.

mod abuse;
mod bench;
mod browsers;
mod by_hand;
mod commands;
mod concurrent_changes;
mod damage;
mod devices;
mod doctor;
mod environment;
mod first_day;
mod log_disk;
mod mounts;
mod old_data_dirs;
mod pasted;
mod plugin;
mod quick_start;
mod readme;
mod refusals;
mod reports;
mod settings;
mod sizes;
mod sockets;
mod space;
mod three_nodes;
