//! Nodes on file systems that are full or small, or that limit the file size.

mod availability;
mod btrfs;
mod capped;
mod client;
mod damaged;
mod divided;
mod limit;
mod log_return;
mod machines;
mod memory;
mod resized;
mod slow_links;
mod space_reclaim;
