//! All targets, one module each.

mod api;
mod backup;
mod bucket;
mod catalogue;
mod credentials;
mod gate;
mod iscsi;
mod nbd;
mod nvme;
mod scsi;
mod store;
mod trust_store;
mod wal;
mod wire;

use crate::Target;

/// Every target.
pub static TARGETS: [Target; 13] = [
    wire::TARGET,
    wal::TARGET,
    store::TARGET,
    catalogue::TARGET,
    api::TARGET,
    nbd::TARGET,
    scsi::TARGET,
    iscsi::TARGET,
    nvme::TARGET,
    gate::TARGET,
    credentials::TARGET,
    trust_store::TARGET,
    backup::TARGET,
];

/// Looks up a target.
///
/// # Panics
/// If no target has this name.
#[must_use]
pub fn by_name(name: &str) -> &'static Target {
    let target = TARGETS.iter().find(|target| target.name == name);
    let Some(target) = target else { panic!("there is no target {name}") };
    target
}
