//! Keeps a device's path valid while other programs use it. The kernel would otherwise give the number
//! of a device that is detached meanwhile to the next volume, which `mkfs` or `cryptsetup` would format.

use crate::{Error, ListedDevice, registry};
use std::fs::File;

/// An open device, whose number cannot be reused, and which `withdraw` leaves in place.
#[derive(Debug)]
pub(crate) struct Pin {
    _device: File,
    _use: registry::Lock,
}

impl Pin {
    /// Waits for the command that holds the pin. Fails unless the path still belongs to the device's volume.
    pub(crate) fn of(device: &ListedDevice) -> Result<Self, Error> {
        let volume = &device.record.order.source.volume;
        let cannot = || Error::system(format!("open the device of volume {volume}"));
        let in_use = registry::Lock::usage(volume)?;
        let opened = File::open(device.top());
        let is_same = |now: ListedDevice| {
            now.top() == device.top()
                && now.record.order.volume_id == device.record.order.volume_id
                && now.works()
        };
        if !registry::find(volume).is_some_and(is_same) {
            let why = format!("the device of volume {volume} was removed or lost meanwhile");
            return Err(Error::Helper(why));
        }
        Ok(Self { _device: opened.map_err(cannot())?, _use: in_use })
    }
}
