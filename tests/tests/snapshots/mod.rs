//! Snapshots, clones, images and backups on clusters of real processes. The tests that need block
//! devices are in `tests/tests/device/`.

mod backups;
mod commands;
mod contents;
mod giving_way;
mod healing;
mod images;
mod reserved;
mod rig;
mod space;
mod trash;
mod usage;
