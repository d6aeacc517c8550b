//! Decides how a disk is added, taken over or removed. This module performs no I/O.

use super::refusal::Refusal;
use holdfast_api::types::AddDisk;
use holdfast_cluster::name_in;
use holdfast_engine::runtime::DiskStatus;
use holdfast_io::signature::{BadFingerprint, Fingerprint};
use holdfast_local::{DiskConfig, NodeError};
use holdfast_meta::{Catalogue, DiskClaim, DiskSpec, Drive, LifecyclePhase};
use holdfast_types::NodeId;

/// What decides whether this node may add a disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Host {
    pub(super) is_compute: bool,
    pub(super) is_tie_breaker: bool,
    /// The request comes from a peer of a plain cluster, which is not authenticated.
    pub(super) is_anonymous: bool,
}

/// A valid request to add a disk to this node.
#[derive(Debug)]
pub(super) struct Addition {
    pub(super) config: DiskConfig,
    /// The foreign data that may be destroyed.
    pub(super) overwrite: Vec<Fingerprint>,
    pub(super) take_over: bool,
}

pub(super) fn addition(add: AddDisk, host: Host) -> Result<Addition, Refusal> {
    if add.overwrite.is_some() && host.is_anonymous {
        return Err(Refusal::UnauthenticatedOverwrite);
    }
    if host.is_compute {
        return Err(Refusal::ComputeNode);
    }
    if host.is_tie_breaker {
        return Err(Refusal::TieBreaker);
    }
    if !add.path.starts_with('/') {
        return Err(Refusal::RelativePath(add.path));
    }
    // The list of disks cannot hold a line feed, even for a disk that is already formatted.
    if add.path.contains('\n') {
        let cause = NodeError::ControlCharacter { path: add.path.into() };
        return Err(Refusal::Malformed(cause.to_string()));
    }
    let overwrite: Result<_, BadFingerprint> = add.overwrite.iter().map(|it| it.parse()).collect();
    Ok(Addition {
        overwrite: overwrite.map_err(|error| Refusal::Malformed(error.to_string()))?,
        config: DiskConfig { path: add.path.into(), capacity_bytes: add.capacity_bytes },
        take_over: add.take_over,
    })
}

/// Whether the node that the catalogue lists for a disk has it open.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Owner {
    ThisNode,
    HasItOpen,
    LacksIt,
    Silent,
}

/// What the cluster knows of a disk that this node has opened.
#[derive(Clone, Copy)]
pub(super) enum Standing {
    Listed(NodeId, Owner),
    /// The claim follows from the disk's replicas. It is absent if the disk is no longer open.
    Unlisted(Option<DiskClaim>),
}

#[derive(Debug, PartialEq)]
pub(super) enum Takeover {
    /// The disk belongs to this node, or the reconciler decides about it.
    Unneeded,
    /// A removed disk is registered again with its replicas.
    Readmit,
    /// The disk and its replicas are reassigned to this node.
    From(NodeId),
}

/// Decides about the disk `here`. `is_allowed` says whether the request has `take_over`.
pub(super) fn takeover(
    catalogue: &Catalogue,
    here: &DiskSpec,
    standing: Standing,
    is_allowed: bool,
) -> Result<Takeover, Refusal> {
    let path = here.path.clone();
    match standing {
        Standing::Unlisted(Some(DiskClaim::Removed)) if is_allowed => Ok(Takeover::Readmit),
        Standing::Unlisted(_) | Standing::Listed(_, Owner::ThisNode) => Ok(Takeover::Unneeded),
        Standing::Listed(node, _) if !is_allowed => {
            Err(Refusal::Foreign { path, owner: name_in(catalogue, node) })
        }
        Standing::Listed(node, Owner::HasItOpen) => {
            Err(Refusal::Copy { path, owner: name_in(catalogue, node) })
        }
        Standing::Listed(node, Owner::LacksIt | Owner::Silent) => Ok(Takeover::From(node)),
    }
}

#[derive(Debug, PartialEq)]
pub(super) enum Removal {
    /// This node takes its own disk out of the catalogue, and closes it.
    Here,
    /// No node is known to have the disk open, so only the catalogue changes.
    Unregister,
    /// A node that has the disk open must remove it itself, or it would register it again at once.
    ByOwner,
}

pub(super) fn removal(
    catalogue: &Catalogue,
    drive: &Drive,
    owner: Owner,
) -> Result<Removal, Refusal> {
    // A lost disk never confirms that it has deleted a replica, so deleted volumes do not count.
    let mut volumes = catalogue.volumes().filter(|it| it.phase == LifecyclePhase::Active);
    if let Some(volume) = volumes.find(|it| it.voters().any(|it| it.disk.drive() == drive.id)) {
        return Err(Refusal::HoldsVoter { volume: volume.described_name(), drive: drive.id });
    }
    match owner {
        Owner::HasItOpen => Ok(Removal::ByOwner),
        Owner::ThisNode => Ok(Removal::Here),
        Owner::LacksIt | Owner::Silent => Ok(Removal::Unregister),
    }
}

/// Refuses to close the `parts` of a drive that hangs or holds a replica, even a learner, whose space
/// would never be reclaimed. A failed part cannot delete anything, so only its listed replicas count.
pub(super) fn check_closable(
    catalogue: &Catalogue,
    parts: &[DiskStatus],
    is_hung: bool,
) -> Result<(), Refusal> {
    if is_hung && parts.iter().any(|it| it.failure.is_none()) {
        return Err(Refusal::Stalled);
    }
    for part in parts {
        for held in &part.replicas {
            let stripe = catalogue.stripe(held.stripe);
            let is_listed = stripe.is_some_and(|it| {
                it.volume.phase == LifecyclePhase::Active
                    && it.set.all().any(|copy| copy.disk == part.disk)
            });
            if part.failure.is_none() || is_listed {
                let name = stripe.map(|it| it.volume.described_name());
                let volume = name.unwrap_or_else(|| held.stripe.volume().to_string());
                return Err(Refusal::NotEmpty { volume });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, after, copy, node};
    use holdfast_replica::{DiskSpace, RecoveryReport, VolumeReport};
    use holdfast_types::{DiskId, Epoch, HistoryId, Lsn, ReplicaId, VolumeId};
    use holdfast_wire::Credits;

    fn report(volume: VolumeId) -> VolumeReport {
        VolumeReport {
            stripe: volume.first_stripe(),
            replica: ReplicaId::from_u128(3),
            history: HistoryId::from_u128(9),
            blocks: 1,
            promised: Epoch::ZERO,
            last_lsn: Lsn::ZERO,
            durable_lsn: Lsn::ZERO,
            commit_lsn: Lsn::ZERO,
            applied_lsn: Lsn::ZERO,
            fetched_lsn: Lsn::ZERO,
            epochs: Vec::new(),
            suspect: false,
            map_lost: false,
            floored: true,
            heard: Epoch::ZERO,
            replica_label: std::sync::Arc::default(),
            encrypted: false,
        }
    }

    #[test]
    fn a_disk_that_hangs_or_holds_a_non_voting_replica_is_not_closed() {
        let mut disk = DiskStatus {
            shard: 0,
            disk: DiskId::from_u128(2),
            label: "/d".to_owned(),
            backend: String::new(),
            credits: Credits::NONE,
            in_flight: 0,
            failure: None,
            recovery: RecoveryReport {
                records: 0,
                wal_bytes: 0,
                end: String::new(),
                suspect: false,
            },
            replicas: Vec::new(),
            space: DiskSpace::default(),
            background_rate: None,
            log: Default::default(),
            map_cache: Default::default(),
            work: Default::default(),
        };
        let catalogue = after(&[]).0;
        let check = |disk: &DiskStatus, is_hung| {
            check_closable(&catalogue, std::slice::from_ref(disk), is_hung)
        };
        assert_eq!([check(&disk, false), check(&disk, true)], [Ok(()), Err(Refusal::Stalled)]);
        disk.replicas.push(report(VOLUME));
        assert_eq!(check(&disk, false), Err(Refusal::NotEmpty { volume: "demo".into() }));
        disk.failure = Some(String::new());
        assert_eq!(check(&disk, true), Ok(()));
        disk.disk = copy(1).disk;
        assert_eq!(check(&disk, true), Err(Refusal::NotEmpty { volume: "demo".into() }));
    }

    #[test]
    fn a_disk_is_removed_by_the_node_that_has_it_open() {
        let (catalogue, id) = (after(&[]).0, DiskId::from_u128(7).drive());
        for (owner, draining, expected) in [
            (Owner::ThisNode, true, Ok(Removal::Here)),
            (Owner::HasItOpen, true, Ok(Removal::ByOwner)),
            (Owner::LacksIt, true, Ok(Removal::Unregister)),
            (Owner::Silent, false, Ok(Removal::Unregister)),
            (Owner::Silent, true, Ok(Removal::Unregister)),
        ] {
            let drive = Drive { id, node: node(2), draining, ..Drive::default() };
            assert_eq!(removal(&catalogue, &drive, owner), expected, "{owner:?}");
        }
        let used = catalogue.drive(copy(1).disk.drive()).unwrap();
        assert!(matches!(
            removal(&catalogue, used, Owner::Silent),
            Err(Refusal::HoldsVoter { .. })
        ));
    }

    #[test]
    fn a_disk_is_taken_over_only_on_request_and_not_from_a_node_that_uses_it() {
        let catalogue = after(&[]).0;
        let here =
            DiskSpec { id: copy(2).disk, node: node(1), path: "/d".into(), capacity_bytes: 1 };
        let (listed, removed) =
            (|it| Standing::Listed(node(2), it), Standing::Unlisted(Some(DiskClaim::Removed)));
        for (standing, is_allowed, expected) in [
            (listed(Owner::ThisNode), false, Ok(Takeover::Unneeded)),
            (listed(Owner::Silent), true, Ok(Takeover::From(node(2)))),
            (
                listed(Owner::Silent),
                false,
                Err(Refusal::Foreign { path: "/d".into(), owner: "n2".into() }),
            ),
            (
                listed(Owner::HasItOpen),
                true,
                Err(Refusal::Copy { path: "/d".into(), owner: "n2".into() }),
            ),
            (removed, true, Ok(Takeover::Readmit)),
            (removed, false, Ok(Takeover::Unneeded)),
            (Standing::Unlisted(Some(DiskClaim::Foreign)), true, Ok(Takeover::Unneeded)),
        ] {
            assert_eq!(takeover(&catalogue, &here, standing, is_allowed), expected);
        }
    }

    #[test]
    fn an_addition_needs_a_storage_node_and_an_absolute_path() {
        let refusal = |path: &str, overwrite: Option<&str>, host| {
            let (path, overwrite) = (path.to_owned(), overwrite.map(str::to_owned));
            let add =
                AddDisk { node: None, path, capacity_bytes: None, overwrite, take_over: false };
            addition(add, host).err()
        };
        let (storage, anonymous) =
            (Host::default(), Host { is_anonymous: true, ..Host::default() });
        assert_eq!(refusal("/d", None, anonymous), None);
        assert_eq!(refusal("/d", Some("x"), anonymous), Some(Refusal::UnauthenticatedOverwrite));
        assert_eq!(
            refusal("/d", None, Host { is_compute: true, ..storage }),
            Some(Refusal::ComputeNode)
        );
        let tie_breaker = Host { is_tie_breaker: true, ..storage };
        assert_eq!(refusal("/d", None, tie_breaker), Some(Refusal::TieBreaker));
        assert_eq!(refusal("d", None, storage), Some(Refusal::RelativePath("d".into())));
        assert!(matches!(refusal("/d\n", None, storage), Some(Refusal::Malformed(_))));
        assert!(matches!(refusal("/d", Some("x"), storage), Some(Refusal::Malformed(_))));
    }
}
