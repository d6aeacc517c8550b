//! Chooses the kind of a device if the user names none.

use super::load_module;
use crate::{DeviceKind, DeviceSpec, netlink::Nbd};
use holdfast_types::VolumeId;

/// Selects NBD if the kernel supports it, and otherwise FUSE, with the reason.
pub(super) fn best() -> (DeviceKind, Option<String>) {
    let printed = load_module("nbd");
    let Err(error) = Nbd::open() else { return (DeviceKind::Nbd, None) };
    let cause = printed.lines().next_back().map_or_else(|| error.to_string(), str::to_owned);
    (DeviceKind::Fuse, Some(format!("the kernel module nbd is unavailable ({cause})")))
}

pub(super) fn stripes(order: &DeviceSpec) -> u8 {
    order.volume_id.parse().map_or(1, |id: VolumeId| id.stripe_count())
}

/// Whether to try NVMe first. NBD and FUSE devices have only one queue (ADR 0100).
pub(super) fn wants_several_queues(order: &DeviceSpec) -> bool {
    order.kind.is_none() && stripes(order) > 1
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
