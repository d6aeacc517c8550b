//! What the catalogue says about ephemeral disks, which may lose their contents whenever their machine
//! stops (ADR 0135). All of it is kept in tags, so every release can store it.

use holdfast_meta::{Catalogue, Drive, LifecyclePhase, ReplicaMember, Tags, Volume};
use holdfast_types::DriveId;

/// The tag with which an operator declares a disk, or all disks of a node, ephemeral.
pub const EPHEMERAL_TAG: &str = "ephemeral";
/// The tag of a disk whose node has found its medium empty.
pub(super) const WIPED_TAG: &str = "disk-wiped";
/// The tag of a wiped disk until a new disk is in service with its settings.
pub(super) const AWAITING_TAG: &str = "disk-awaits-replacement";

/// Whether `tags` contain `tag`.
#[must_use]
pub fn has_tag(tags: &Tags, tag: &str) -> bool {
    tags.iter().any(|it| it.as_str() == tag)
}

/// Whether the disk or its node has the tag [`EPHEMERAL_TAG`].
#[must_use]
pub fn is_ephemeral(catalogue: &Catalogue, drive: DriveId) -> bool {
    has_tag(&catalogue.disk_tags(drive.first_part()), EPHEMERAL_TAG)
}

/// Whether the replicas that the catalogue lists on this disk no longer exist.
#[must_use]
pub fn is_wiped(catalogue: &Catalogue, drive: DriveId) -> bool {
    catalogue.drive(drive).is_some_and(|it| has_tag(&it.added_tags, WIPED_TAG))
}

/// Whether a new disk has replaced this wiped one, which only deleted volumes keep in the catalogue.
#[must_use]
pub fn is_superseded(catalogue: &Catalogue, drive: DriveId) -> bool {
    let is_deleted = |it: &Volume| it.is_retained() || it.phase == LifecyclePhase::Deleting;
    is_wiped(catalogue, drive)
        && !catalogue.drive(drive).is_some_and(awaits_replacement)
        && catalogue.volumes_on_drive(drive).all(is_deleted)
}

/// The fewest voters that any stripe of `volume` has on disks that are not wiped.
#[must_use]
pub fn voters_left(catalogue: &Catalogue, volume: &Volume) -> Option<u8> {
    let exists = |it: &&ReplicaMember| !is_wiped(catalogue, it.disk.drive());
    volume.stripes().map(|it| it.set.members.iter().filter(exists).count() as u8).min()
}

pub(super) fn awaits_replacement(drive: &Drive) -> bool {
    has_tag(&drive.added_tags, AWAITING_TAG)
}

/// Whether a stripe of `volume` has replicas, and none outside the `drives`.
pub fn depends_on(volume: &Volume, drives: impl Fn(DriveId) -> bool) -> bool {
    volume.stripes().any(|stripe| {
        !stripe.set.members.is_empty() && stripe.set.all().all(|it| drives(it.disk.drive()))
    })
}
