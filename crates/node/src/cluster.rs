//! The node as a cluster member: shared handles, status reports, events and proposals to the metadata group.

pub(crate) mod context;
pub(crate) mod desired_state;
pub(crate) mod events;
pub(crate) mod feature_gates;
pub(crate) mod portals;
pub(crate) mod readers;
pub(crate) mod reports;
pub(crate) mod set_proposals;
pub(crate) mod unavailability;
