//! The controllers, which drive the node and the cluster towards the state in the catalogue. The
//! [runner](holdfast_cluster::runner) schedules their passes.

pub(crate) mod catalogue_backups;
pub(crate) mod data_dir_monitor;
pub(crate) mod dependency_probes;
pub(crate) mod disk_monitor;
pub(crate) mod voter_events;
pub(crate) mod wiped_disks;
