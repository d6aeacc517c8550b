//! Local storage of a node: the data directory, its disks and the catalogue backups.

pub(crate) mod added_disks;
pub mod catalogue_backups;
pub(crate) mod data_dir;
pub(crate) mod disk_format;
pub(crate) mod disk_parts;
pub(crate) mod disks;
pub(crate) mod known_disks;
pub(crate) mod memory;
pub(crate) mod mounts;
pub(crate) mod space;
pub(crate) mod wal_size;
