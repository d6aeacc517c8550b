//! Chooses the kind of a device if the user names none.

use super::load_module;
use crate::{DeviceKind, DeviceSpec, netlink::Nbd, nvme};
use holdfast_types::VolumeId;

/// The oldest Linux whose ublk devices can grow.
const UBLK_KERNEL_MIN: (u32, u32) = (6, 16);

/// Loads the NBD module, and selects NBD if the kernel supports it and FUSE otherwise.
pub(super) fn best() -> DeviceKind {
    load_module("nbd");
    if Nbd::open().is_ok() { DeviceKind::Nbd } else { DeviceKind::Fuse }
}

pub(super) fn stripes(order: &DeviceSpec) -> u8 {
    order.volume_id.parse().map_or(1, |id: VolumeId| id.stripe().count)
}

/// The kind to try first for a striped volume. NBD and FUSE devices have only one queue (ADR 0100).
pub(super) fn with_several_queues(order: &DeviceSpec) -> Option<DeviceKind> {
    let has = |module, is_supported: fn() -> bool| {
        load_module(module);
        is_supported()
    };
    if order.kind.is_some() || stripes(order) == 1 {
        None
    } else if kernel_version() >= UBLK_KERNEL_MIN
        && has("ublk_drv", holdfast_io::ublk::is_supported)
    {
        Some(DeviceKind::Ublk)
    } else {
        (nvme::local_host(order).is_ok() && has("nvme-tcp", nvme::is_supported))
            .then_some(DeviceKind::Nvme)
    }
}

/// The major and minor version of the running kernel, or zeroes if they are unknown.
pub(super) fn kernel_version() -> (u32, u32) {
    version_of(&std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default())
}

fn version_of(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|it| it.parse().ok());
    numbers.next().zip(numbers.next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_release_is_compared_by_its_first_two_numbers() {
        let releases = ["6.12.48+deb13-amd64\n", "5.15.0-91-generic", "7.0-rc1", "", "6"];
        assert_eq!(releases.map(super::version_of), [(6, 12), (5, 15), (7, 0), (0, 0), (0, 0)]);
    }
}
