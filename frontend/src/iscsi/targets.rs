//! What initiators may ask for before they have a device.

use super::Credentials;
use crate::{Export, Exports};

/// Where a target can be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Portal {
    /// The portal's address as `HOST:PORT`.
    pub address: String,
    /// The portal group's tag: a number of its own for each node.
    pub group: u16,
}

/// A volume as initiators name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its iSCSI name, the same on all nodes.
    pub name: String,
    /// Where it is served: on the engine's node first.
    pub portals: Vec<Portal>,
}

/// The directory of targets, asked during logins and by discovery sessions. Answers come from memory,
/// but for [`Exports::decide`].
pub trait Targets: Exports {
    /// The tag of the portal group that the asking initiator is connected to.
    fn portal_group(&self) -> u16;

    /// All targets, also those that only other nodes serve.
    fn targets(&self) -> Vec<Target>;

    /// The export that the target of this name stands for, if it is served here.
    fn served(&self, target: &str) -> Option<Export>;

    /// Who may log in; `None`: everybody.
    ///
    /// # Errors
    /// That cannot be said now, and nobody may.
    fn credentials(&self) -> Result<Option<Credentials>, String>;
}
