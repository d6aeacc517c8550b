//! A target on the shard that serves it.

use super::Sessions;
use crate::{clients::Connections, scsi::Unit};
use holdfast_block::BlockDevice;
use std::rc::Rc;

/// What a session is opened with.
#[derive(Clone)]
pub struct TargetContext {
    /// The volume as a logical unit.
    pub unit: Rc<Unit>,
    /// The device that executes the commands.
    pub device: Rc<dyn BlockDevice>,
    /// Everyone who is connected to it, whatever they speak.
    pub connections: Connections,
    /// The initiators among them.
    pub sessions: Sessions,
}
