//! A target on the shard that serves it.

use super::Sessions;
use crate::{clients::Connections, scsi::Unit};
use holdfast_block::BlockDevice;
use std::rc::Rc;

/// The state that all sessions of a target share.
#[derive(Clone)]
pub struct TargetContext {
    /// The volume as a logical unit.
    pub unit: Rc<Unit>,
    /// The device that executes the commands.
    pub device: Rc<dyn BlockDevice>,
    /// All connections to the device, of any protocol.
    pub connections: Connections,
    /// The target's iSCSI sessions.
    pub sessions: Sessions,
}
