//! The controllers, which drive the node and the cluster towards the state in the catalogue. The
//! [runner](crate::cluster::runner) schedules their passes.

pub(crate) mod attachments;
pub(crate) mod backups;
pub(crate) mod catalogue_backups;
mod changes;
pub(crate) mod data_dir_monitor;
pub(crate) mod dependency_probes;
pub(crate) mod disk_monitor;
pub(crate) mod earlier_minimum;
pub(crate) mod handover;
pub(crate) mod reconcile;
pub(crate) mod registration;
pub(crate) mod repair;
pub(crate) mod reserved_space;
pub(crate) mod schedules;
pub(crate) mod scrub;
pub(crate) mod set_proposals;
pub(crate) mod snapshots;
pub(crate) mod trash;
pub(crate) mod voter_events;
