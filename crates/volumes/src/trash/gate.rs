//! Decides what the trash gives up on one drive, and for whom. This module performs no I/O.
//!
//! Nothing gives way without a [`Permit`], and a permit needs a [`Demand`]. Only this module makes
//! either. A demand comes from an operation that is waiting now. The level to which a drive is filled,
//! its growth, and the claims of changes that may yet be refused are not demands.

use holdfast_backup::Point;
use holdfast_cluster::{RoomRequests, peer::Room};
use holdfast_local::space::SpaceReport;
use holdfast_meta::{
    Catalogue, Concession, FillLimits, InflowStage, ReplicaState, RestorePoint, Volume, VolumeName,
    repair_controller::{
        shortfall_bytes,
        trash::{may_free_nothing, share},
    },
};
use holdfast_replica::{REPLICAS_PER_DISK_MAX, Shortage};
use holdfast_types::{DriveId, NodeId, ReplicaId, STRIPES_MAX, StripeId, VolumeId, size};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// A write counts once it has waited this long. By then its engine has withdrawn it if another
/// quorum has the space, or if the other replicas have refused it for good.
const WRITE_PATIENCE_MS: u64 = 500;
/// Each round of giving way stalls a writer for a second, so one round frees a hundredth of the drive
/// for the requests that follow, up to this size.
const WRITES_BYTES_MAX: u64 = 64 << 20;
/// What a catch-up needs for maps and for the slots that it replaces, beyond its missing data.
const CATCH_UP_MARGIN_BYTES: u64 = 2 << 20;
/// A disk counts as full for a snapshot from this utilisation on, even if its own limit is higher.
const FULL_PERCENT_MAX: u8 = 98;

/// The state of a drive, summed over its parts.
pub(super) struct Measurement {
    pub(super) space: SpaceReport<DriveId>,
    pub(super) limits: FillLimits,
    pub(super) shortages: Vec<Shortage>,
    /// The data of all replicas, on any node, of the stripes in `shortages`.
    pub(super) sizes: BTreeMap<ReplicaId, u64>,
    /// Whether `space` includes a claim for a change that may yet be refused.
    pub(super) has_claims: bool,
    pub(super) is_freeing: bool,
    /// Whether `space` is evidence. A file system that answers late is reported as full.
    pub(super) is_timely: bool,
}

/// The operation that waits for space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Writes,
    Restore,
    CatchUp,
    NewReplica,
    Reservation,
    Snapshot,
}

/// Says who needs how many bytes on which drive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Demand {
    /// `None` stands for the next volume on a drive that is at its limit on the number of replicas.
    who: Option<(Operation, VolumeName)>,
    drive: DriveId,
    bytes: u64,
    spared: Spared,
}

/// The volumes in the trash whose last copy does not give way to a demand.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Spared {
    These(BTreeSet<VolumeId>),
    All,
}

impl Spared {
    const NONE: Self = Self::These(BTreeSet::new());

    /// What an `operation` of `volume` must spare, whichever way it has asked for space.
    fn by(operation: Operation, volume: &Volume) -> Self {
        // Someone who undeletes several volumes in turn must not lose the later ones.
        if volume.regains_replicas()
            && matches!(operation, Operation::NewReplica | Operation::CatchUp)
        {
            Self::All
        // The work that a restore causes goes on after its last byte. Only the clients' writes are new.
        } else if volume.inflow().is_some() || operation != Operation::Writes {
            Self::These(volume.backups.spared.clone())
        } else {
            Self::NONE
        }
    }

    fn contains(&self, volume: VolumeId) -> bool {
        match self {
            Self::These(all) => all.contains(&volume),
            Self::All => true,
        }
    }
}

/// A volume in the trash that has a replica on the drive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate<'a> {
    pub(super) volume: &'a Volume,
    /// The estimated space that it would free.
    bytes: u64,
    /// Whether it holds no data of its own, or may hold it together with a snapshot or a clone.
    may_be_in_vain: bool,
    is_measured: bool,
}

/// The permission for one volume to give way to a demand.
#[derive(Debug)]
pub(super) struct Permit<'a> {
    volume: &'a Volume,
    concession: Concession,
    demand: &'a Demand,
}

/// What the gate has decided about one demand.
#[derive(Debug, Default)]
pub(super) struct Verdict<'a> {
    pub(super) permits: Vec<Permit<'a>>,
    /// The volumes that would have had to give way, and that the demand must spare.
    pub(super) spared: Vec<&'a Volume>,
}

impl<'a> Permit<'a> {
    pub(super) fn volume(&self) -> &'a Volume {
        self.volume
    }

    pub(super) fn concession(&self) -> &Concession {
        &self.concession
    }

    pub(super) fn demand(&self) -> &'a Demand {
        self.demand
    }
}

impl Demand {
    pub(super) fn drive(&self) -> DriveId {
        self.drive
    }

    /// Whether both come from the same operation.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        (&self.who, self.drive) == (&earlier.who, earlier.drive)
    }

    fn is(&self, operation: Operation) -> bool {
        self.who.as_ref().is_some_and(|(it, _)| *it == operation)
    }

    /// Whether the operation has begun, which justifies even a step that may free nothing.
    fn is_urgent(&self) -> bool {
        [Operation::Writes, Operation::Restore, Operation::CatchUp].iter().any(|it| self.is(*it))
    }
}

/// The part of a sentence that follows "because", and that the drive's name completes.
impl fmt::Display for Demand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((operation, name)) = &self.who else {
            return write!(f, "there are too many replicas");
        };
        let bytes = size::show(self.bytes);
        match operation {
            Operation::Writes => write!(f, "writes need its space ({bytes} for {name})"),
            Operation::Restore => write!(f, "the restore of {name} needs its space ({bytes})"),
            Operation::CatchUp => write!(f, "the catch-up of {name} needs its space ({bytes})"),
            Operation::NewReplica => write!(f, "a new replica of {name} needs its space ({bytes})"),
            Operation::Reservation => {
                write!(f, "the reservation of {name} needs its space ({bytes})")
            }
            Operation::Snapshot => write!(f, "a snapshot of {name} needs its space"),
        }
    }
}

/// The demands on a drive, the most urgent first.
pub(super) fn demands(
    catalogue: &Catalogue,
    measured: &Measurement,
    requests: &RoomRequests,
) -> Vec<Demand> {
    let (drive, space) = (measured.space.disk, measured.space.space());
    let demand = |operation, name: &VolumeName, bytes| Demand {
        who: Some((operation, name.clone())),
        drive,
        bytes,
        spared: catalogue.by_name(name).map_or(Spared::NONE, |it| Spared::by(operation, it)),
    };
    let mut waiting = BTreeMap::<(bool, VolumeId), (&Volume, u64)>::new();
    for shortage in &measured.shortages {
        let (stripe, bytes) = match *shortage {
            Shortage::Write { waited_ms: ..WRITE_PATIENCE_MS, .. } => continue,
            Shortage::Write { stripe, bytes, .. } => (stripe, bytes),
            Shortage::CatchUp(stripe) => match missing_bytes(catalogue, measured, stripe) {
                Some(bytes) if measured.is_timely => (stripe, bytes),
                _ => continue,
            },
        };
        // A volume in the trash displaces nothing, least of all itself.
        let Some(stripe) = catalogue.stripe(stripe).filter(|it| !it.volume.is_in_trash()) else {
            continue;
        };
        let key = (matches!(shortage, Shortage::CatchUp(_)), stripe.volume.id);
        waiting.entry(key).or_insert((stripe.volume, 0)).1 += bytes;
    }
    let mut found = Vec::new();
    for ((is_catch_up, _), (volume, bytes)) in waiting {
        let unrestored = unrestored_bytes(volume, drive, &measured.sizes);
        let (operation, bytes) = if is_catch_up {
            (Operation::CatchUp, (bytes + CATCH_UP_MARGIN_BYTES).saturating_sub(space.free_bytes))
        } else if unrestored > bytes + space.free_bytes && measured.is_timely {
            (Operation::Restore, unrestored - space.free_bytes)
        } else {
            let round_bytes = space.used_bytes.saturating_add(space.free_bytes) / 100;
            (Operation::Writes, bytes.max(round_bytes.min(WRITES_BYTES_MAX)))
        };
        let spared = Spared::by(operation, volume);
        found.push(Demand { spared, ..demand(operation, &volume.name, bytes) });
    }
    let asked = drive.parts().filter_map(|part| requests.get(&part));
    let asked = asked.filter(|(room, name, _)| !is_abandoned(catalogue, room, name));
    found.extend(asked.filter(|_| measured.is_timely).map(|(room, name, _)| {
        let is_full = space.percent() >= measured.limits.full.min(FULL_PERCENT_MAX);
        let replica = |bytes| {
            demand(Operation::NewReplica, name, shortfall_bytes(space, measured.limits, bytes))
        };
        match room {
            Room::Replica(bytes) => replica(*bytes),
            Room::Restore(spared) => Demand { spared: Spared::These(spared.clone()), ..replica(0) },
            Room::Reservation(bytes) => demand(Operation::Reservation, name, *bytes),
            // A disk that is not full refuses a snapshot for a reason that no purge removes.
            Room::Snapshot(_) => demand(Operation::Snapshot, name, u64::from(is_full)),
        }
    }));
    found.retain(|it| it.bytes > 0);
    let is_crowded = |part| {
        catalogue.disk_totals(part).volumes + usize::from(STRIPES_MAX) > REPLICAS_PER_DISK_MAX
            && catalogue.stripes_on_disk(part).any(|it| {
                it.volume.trash_term().is_some() && !may_free_nothing(catalogue, it.volume.id)
            })
    };
    if drive.parts().any(is_crowded) {
        found.push(Demand { who: None, drive, bytes: 0, spared: Spared::NONE });
    }
    found
}

/// Whether the volume that has asked for `room` has been deleted since. A request lasts for seconds,
/// and would no longer spare what that volume had to spare.
fn is_abandoned(catalogue: &Catalogue, room: &Room, name: &VolumeName) -> bool {
    match room {
        // These can come from a volume that does not exist yet.
        Room::Replica(0) | Room::Restore(_) | Room::Reservation(_) => false,
        Room::Replica(_) | Room::Snapshot(_) => {
            let is_kept = |it: &Volume| it.name == *name && it.keeps_only_snapshots();
            catalogue.by_name(name).is_none() && !catalogue.volumes().any(is_kept)
        }
    }
}

/// The data that the drive's replica of `stripe` lacks, if it is listed and a source has answered.
fn missing_bytes(catalogue: &Catalogue, measured: &Measurement, stripe: StripeId) -> Option<u64> {
    let set = &catalogue.stripe(stripe)?.get().set;
    let own = set.all().filter(|it| it.disk.drive() == measured.space.disk);
    let size = |replica| measured.sizes.get(replica).copied();
    let (own_bytes, own) = own.filter_map(|it| Some((size(&it.replica)?, it.replica))).min()?;
    let sources = set.members.iter().filter(|it| it.replica != own);
    Some(sources.filter_map(|it| size(&it.replica)).max()?.saturating_sub(own_bytes))
}

/// The data that all running restores have yet to write to `drive`, given the `sizes` of its replicas.
pub(crate) fn unrestored_on(
    catalogue: &Catalogue,
    drive: DriveId,
    sizes: &BTreeMap<ReplicaId, u64>,
) -> u64 {
    catalogue.volumes_with_backups().map(|it| unrestored_bytes(it, drive, sizes)).sum()
}

fn unrestored_bytes(volume: &Volume, drive: DriveId, sizes: &BTreeMap<ReplicaId, u64>) -> u64 {
    let Some(InflowStage::Restore { point: RestorePoint::Stored(point), .. }) =
        volume.inflow().map(|it| &it.stage)
    else {
        return 0;
    };
    let bytes = serde_json::from_str(point).map_or(0, |it: Point| it.data_bytes());
    let stripe_bytes = bytes / u64::from(volume.id.stripe_count());
    let here = volume.copies().filter(|it| it.disk.drive() == drive);
    here.filter_map(|it| Some(stripe_bytes.saturating_sub(*sizes.get(&it.replica)?))).sum()
}

/// The `volumes` that may give way to `demand`, in the same order. Each comes with whether its drive has
/// had the time to measure it. `space` lists all replicas of the drive.
///
/// There are none if the operation could not go ahead even without all of them. Only writes go ahead
/// with less than they ask for.
pub(super) fn candidates<'a>(
    catalogue: &'a Catalogue,
    demand: &Demand,
    volumes: &[(VolumeId, bool)],
    space: &SpaceReport<DriveId>,
) -> Vec<Candidate<'a>> {
    let held: BTreeMap<_, _> = space.replicas.iter().copied().collect();
    let all_bytes = held.values().sum();
    let candidate = |&(id, is_measured): &(VolumeId, bool)| {
        let volume = catalogue.volume(id).filter(|it| it.trash_term().is_some())?;
        let bytes = volume.copies().filter_map(|it| held.get(&it.replica)).sum();
        let is_empty = bytes == 0 && is_measured && demand.bytes > 0;
        Some(Candidate {
            volume,
            bytes: share(space.used_bytes, bytes, all_bytes),
            may_be_in_vain: is_empty || may_free_nothing(catalogue, id),
            is_measured,
        })
    };
    let mut found: Vec<_> = volumes.iter().filter_map(candidate).collect();
    found.retain(|it| demand.is_urgent() || !it.may_be_in_vain);
    found.sort_by_key(|it| it.may_be_in_vain);
    let is_enough = found.iter().map(|it| it.bytes).sum::<u64>() >= demand.bytes;
    if is_enough || demand.is(Operation::Writes) { found } else { Vec::new() }
}

/// The oldest `candidates` that meet `demand` together, and up to `more` further ones.
pub(super) fn shortlist<'a>(
    demand: &Demand,
    mut candidates: Vec<Candidate<'a>>,
    more: usize,
) -> Vec<Candidate<'a>> {
    let mut bytes = 0;
    let enough = candidates.iter().position(|it| {
        bytes += it.bytes;
        bytes >= demand.bytes
    });
    candidates.truncate(enough.map_or(usize::MAX, |at| at + 1 + more));
    candidates
}

/// Chooses the `candidates` that give way, given the `states` that their voters have just reported.
/// Spare copies go before any that may be a volume's last, and the oldest deletion goes first.
/// The `unheard` nodes have had no chance to show that the catalogue is older than their disks.
pub(super) fn decide<'a>(
    catalogue: &Catalogue,
    demand: &'a Demand,
    candidates: &[Candidate<'a>],
    states: &[ReplicaState],
    unheard: &BTreeSet<NodeId>,
) -> Verdict<'a> {
    let (mut offers, mut spared) = (Vec::new(), Vec::new());
    for it in candidates {
        let Some(concession) = catalogue.concession(it.volume, demand.drive, states) else {
            continue;
        };
        let is_loss = !matches!(concession, Concession::SpareCopy(_));
        // The voters may have been restored from before an undelete. A purge would then revert the head,
        // and pass that on to the returning replica before its label is read (ADR 0122).
        let may_be_live = concession == Concession::LastCopy
            && may_free_nothing(catalogue, it.volume.id)
            && it.volume.copies().any(|it| unheard.contains(&it.node));
        match may_be_live || is_loss && demand.spared.contains(it.volume.id) {
            true => spared.push(it.volume),
            false => offers.push(((it.may_be_in_vain, is_loss), it, concession)),
        }
    }
    offers.sort_by_key(|(order, ..)| *order);
    let is_enough = offers.iter().map(|(_, it, _)| it.bytes).sum::<u64>() >= demand.bytes;
    if offers.is_empty() || !is_enough && !demand.is(Operation::Writes) {
        return Verdict { permits: Vec::new(), spared };
    }
    let (mut permits, mut bytes) = (Vec::new(), 0);
    for ((may_be_in_vain, _), it, concession) in offers {
        // What the others free may be enough for the writes, which the next round shows.
        if may_be_in_vain && demand.is(Operation::Writes) && bytes > 0 {
            break;
        }
        permits.push(Permit { volume: it.volume, concession, demand });
        bytes += it.bytes;
        if bytes >= demand.bytes || !it.is_measured {
            break;
        }
    }
    Verdict { permits, spared: Vec::new() }
}
