//! The catalogue's limits. It is held in every node's memory and in every Raft snapshot, so each of
//! its lists and strings is bounded.

use super::{Catalogue, FillLimits, SnapshotChange};
use crate::{Access, Command, DiskSpec, FeatureLevel, NodeSpec, Rejected, Tags};

/// The maximum number of storage nodes, and separately of compute nodes.
pub(super) const NODES_MAX: usize = 1024;
/// The number of removed nodes that are remembered.
pub(super) const REMOVED_MAX: usize = NODES_MAX;
pub(super) const DISKS_MAX: usize = 16 * 1024;
/// The maximum number of stripes of all volumes, including those being deleted.
pub(super) const VOLUMES_MAX: usize = 64 * 1024;
/// The maximum volume size (64 TiB), which bounds the height of map trees.
const VOLUME_BYTES_MAX: u64 = 64 << 40;
/// The maximum number of voters in a replica set. A larger quorum is slower and no safer.
pub const MEMBERS_MAX: usize = 7;
/// The maximum number of voters and learners, which allows one replacement for each voter.
pub(crate) const COPIES_MAX: usize = 2 * MEMBERS_MAX;
/// The maximum number of dropped replicas whose deletion is unconfirmed.
const DROPPED_MAX: usize = VOLUMES_MAX;
/// The size to which users may grow the records. It is half of a Raft snapshot's limit.
/// The other half is for grants, cached results, and the changes that repair and failover need.
const STORED_BYTES_MAX: usize = crate::raft::snapshot::BODY_BYTES_MAX / 2;
/// A volume's size is a multiple of the block size.
const SIZE_UNIT: u64 = holdfast_types::BLOCK_BYTES as u64;
/// Longest host name, and so longest node name (RFC 1123 §2.1).
const HOST_BYTES_MAX: usize = 255;
/// Longest address: a host name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = HOST_BYTES_MAX + 6;
/// The maximum number of tags on a node, disk or volume, well above practical use.
const TAGS_MAX: usize = 32;
/// Longest path that the kernel takes (`PATH_MAX`).
const PATH_BYTES_MAX: usize = 4096;

impl Catalogue {
    fn stored_bytes(&self) -> usize {
        let volumes = self.volumes.by_id().stored_bytes() + self.snapshots.by_id().stored_bytes();
        self.nodes.stored_bytes() + self.drives.stored_bytes() + volumes
    }

    /// Whether the catalogue has used fifteen sixteenths of its room for volumes.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.stripe_count() > VOLUMES_MAX / 16 * 15
            || self.stored_bytes() > STORED_BYTES_MAX / 16 * 15
    }

    /// Refuses a user's `command` if its result, `next`, has grown beyond [`STORED_BYTES_MAX`].
    pub(super) fn check_growth(&self, command: &Command, next: &Self) -> Result<(), Rejected> {
        use crate::BackupChange::{CreateFrom, PutSchedule, SetSchedule};
        if let Command::If { command, .. } = command {
            return self.check_growth(command, next);
        }
        // A full catalogue still takes counts, limits and a lock, whose sizes are small and fixed.
        if let Command::ChangeSettings { patch, .. } = command {
            let mut rest = patch.clone();
            (rest.counts, rest.qos, rest.deletion_protection) = Default::default();
            (rest.keep_local, rest.cross_zone_reads) = Default::default();
            if rest == Box::default() {
                return Ok(());
            }
        }
        let can_be_refused = matches!(
            command,
            Command::PutDisk(_)
                | Command::CreateVolume(_)
                | Command::DeclareTags { .. }
                | Command::ChangeTags { .. }
                | Command::SetPlacementRules { .. }
                | Command::LabelVolume { .. }
                | Command::ChangeSettings { .. }
                | Command::Provisioning(_)
                | Command::Backup(CreateFrom { .. } | SetSchedule { .. } | PutSchedule { .. })
                | Command::Reserve { .. }
                | Command::ReserveIfUnchanged { .. }
                | Command::Relay { .. }
                | Command::Snapshot(
                    SnapshotChange::Begin { .. }
                        | SnapshotChange::Clone(_)
                        | SnapshotChange::SetSchedule { .. }
                )
                | Command::Attach {
                    access: Access::Shared { .. }
                        | Access::Reader
                        | Access::NvmePath
                        | Access::Restricted { shared: true, .. },
                    ..
                }
        );
        // Enforce the limit only from level 3 on. Older releases lack it, and all nodes must apply
        // a command identically.
        let applies = can_be_refused && self.cluster.stored_level >= FeatureLevel::V3;
        if applies && next.stored_bytes() > self.stored_bytes().max(STORED_BYTES_MAX) {
            let mib = STORED_BYTES_MAX >> 20;
            return Err(Rejected::Full(format!(
                "{mib} MiB of nodes, disks, volumes and snapshots"
            )));
        }
        Ok(())
    }
}

pub(super) fn check_size(size_bytes: u64) -> Result<(), Rejected> {
    let no = |cause: &str| Err(Rejected::Geometry(cause.to_owned()));
    if size_bytes == 0 || !size_bytes.is_multiple_of(SIZE_UNIT) {
        return no("a volume's size must be a multiple of 4096 bytes, and not zero");
    }
    if size_bytes > VOLUME_BYTES_MAX {
        return no("a volume's size must not exceed 64 TiB");
    }
    Ok(())
}

pub(super) fn check_block(logical_block_bytes: u32) -> Result<(), Rejected> {
    match logical_block_bytes {
        512 | 4096 => Ok(()),
        _ => Err(Rejected::Geometry("the logical block size must be 512 or 4096 bytes".to_owned())),
    }
}

pub(super) fn check_node(node: &NodeSpec) -> Result<(), Rejected> {
    let plain = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'-' | b'.' | b'_');
    let label = |text: &str| text.len() <= HOST_BYTES_MAX && text.bytes().all(plain);
    if node.name.is_empty() || !label(&node.name) {
        return Err(Rejected::Text(format!(
            "{:?} is not a valid node name: use 1 to 255 of a-z, A-Z, 0-9, '-', '_' and '.'",
            node.name
        )));
    }
    if !label(&node.zone) {
        return Err(Rejected::Text(format!(
            "{:?} is not a valid zone: use at most 255 of a-z, A-Z, 0-9, '-', '_' and '.'",
            node.zone
        )));
    }
    if [&node.peer, &node.api, &node.nbd].iter().any(|it| it.len() > ADDRESS_BYTES_MAX) {
        let cause = format!("an address must not exceed {ADDRESS_BYTES_MAX} bytes");
        return Err(Rejected::Text(cause));
    }
    Ok(())
}

pub(super) fn check_disk(disk: &DiskSpec) -> Result<(), Rejected> {
    if disk.path.len() > PATH_BYTES_MAX {
        return Err(Rejected::Text(format!("a path must not exceed {PATH_BYTES_MAX} bytes")));
    }
    Ok(())
}

pub(super) fn check_tags(tags: &Tags) -> Result<(), Rejected> {
    match tags.len() {
        ..=TAGS_MAX => Ok(()),
        many => Err(Rejected::Text(format!("{many} tags are too many; the limit is {TAGS_MAX}"))),
    }
}

pub(super) fn check_limits(limits: FillLimits) -> Result<(), Rejected> {
    let FillLimits { nearly_full, full } = limits;
    match 1 <= nearly_full && nearly_full <= full && full <= 100 {
        true => Ok(()),
        false => Err(Rejected::Text(format!(
            "the nearly-full and full thresholds must be 1 to 100 %, and full must not be below \
             nearly full; got {nearly_full} and {full}"
        ))),
    }
}

/// Checks that the catalogue can list one more dropped replica than `held`.
pub(super) fn check_dropped(held: usize) -> Result<(), Rejected> {
    check_capacity(held, DROPPED_MAX, "replicas whose deletion is unconfirmed")
}

pub(super) fn check_capacity(held: usize, most: usize, what: &str) -> Result<(), Rejected> {
    if held < most { Ok(()) } else { Err(Rejected::Full(format!("{most} {what}"))) }
}
