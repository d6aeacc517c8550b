//! The planner's refusal of a replica, with the names of the catalogue and the words for users.

use crate::{
    Catalogue, PlacementRules, Rejected, ZonePolicy,
    planner::{Blocked, PartAt, Refusal},
    repair_controller::Adapter,
    tag::listed,
};
use holdfast_types::{DriveId, size};
use std::fmt;

/// The maximum number of zones that a message lists.
const NAMED_MAX: usize = 5;

/// Why a stripe cannot have all its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The reason of each drive, beginning with the one that is nearest to taking the replica.
    pub drives: Vec<(DriveId, Refusal)>,
    wanted: usize,
    /// The zone of each replica that has a place.
    zones: Vec<String>,
    rules: PlacementRules,
    overcommit_percent: Option<u32>,
}

impl Obstacle {
    pub(crate) fn new(
        catalogue: &Catalogue,
        adapter: &Adapter<'_>,
        (replicas, rules): (u8, &PlacementRules),
        Blocked { places, refusals }: Blocked,
    ) -> Self {
        let drive = |drive| adapter.disk(PartAt { drive, part: 0 }).drive;
        let zone = |it: &PartAt| super::zone(catalogue, drive(it.drive).node).to_owned();
        let mut zones = Vec::from_iter(places.iter().map(zone));
        zones.sort_unstable();
        Self {
            drives: refusals.into_iter().map(|(index, it)| (drive(index).id, it)).collect(),
            wanted: replicas.into(),
            zones,
            rules: rules.clone(),
            overcommit_percent: catalogue.overcommit_percent(),
        }
    }

    /// The reason of the drive that passes the most rules.
    #[must_use]
    pub fn nearest(&self) -> Option<Refusal> {
        self.drives.first().map(|it| it.1)
    }

    /// What would let a disk take the replica, as the beginning of a sentence.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        let has = |refusal| self.drives.iter().any(|it| it.1 == refusal);
        match self.nearest() {
            Some(Refusal::Overcommitted { .. }) => {
                "Add a disk (`holdfast disk add`), delete volumes, or raise the limit on \
                 overcommitment (`holdfast cluster defaults`)"
            }
            Some(it) if it.is_lack_of_room() => {
                "Add a disk (`holdfast disk add`), or delete volumes or snapshots"
            }
            Some(Refusal::Unavailable) => {
                "Bring back the unavailable nodes and disks, or add a disk (`holdfast disk add`)"
            }
            _ if has(Refusal::Cordoned) || has(Refusal::Draining) => {
                "Add or uncordon a node, add a disk (`holdfast disk add`), or lower the number of \
                 replicas"
            }
            _ if has(Refusal::Tags) || has(Refusal::Zone) => {
                "Add a node or a disk (`holdfast disk add`), or relax the volume's placement rules"
            }
            _ => "Add a node with a disk, or lower the number of replicas",
        }
    }

    /// The refusal of a request for more nodes or zones than have a suitable disk.
    fn too_few(&self) -> Rejected {
        let (have, wanted) = (self.zones.len(), self.wanted);
        let tagged = match self.rules.tags.is_empty() {
            true => String::new(),
            false => format!(" that is tagged {}", listed(&self.rules.tags)),
        };
        if self.rules.zones == ZonePolicy::Hard {
            let named = self.zones.iter().map(|it| if it.is_empty() { "none" } else { it });
            let named = Vec::from_iter(named.take(NAMED_MAX)).join(", ");
            let more = if have > NAMED_MAX { " …" } else { "" };
            return Rejected::NoPlacement(format!(
                "{wanted} replicas in separate zones need {wanted} zones with a usable disk{tagged}, \
                 but the cluster has {have} ({named}{more}); start nodes in other zones (--zone), ask for fewer \
                 replicas, or use soft zones"
            ));
        }
        if tagged.is_empty() {
            return Rejected::TooFewNodes { have, wanted };
        }
        Rejected::NoPlacement(format!(
            "{wanted} replicas need {wanted} nodes with a usable disk{tagged}, but the cluster has {have} \
             such nodes; tag others (holdfast disk tag, holdfast node tag), or ask for fewer replicas or other \
             tags"
        ))
    }
}

/// The refusal of a request.
impl From<Obstacle> for Rejected {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle.nearest() {
            Some(it @ (Refusal::Reserved { .. } | Refusal::Overcommitted { .. })) => {
                Self::NoPlacement(format!("{it}; add a disk, or delete volumes"))
            }
            _ => obstacle.too_few(),
        }
    }
}

/// The cause and the remedy, for a volume that exists.
impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.nearest(), self.overcommit_percent) {
            (Some(Refusal::Overcommitted { needed_bytes, .. }), Some(percent)) => write!(
                f,
                "the limit on overcommitment of {percent} % lets no further disk take a replica of {}; \
                 add a disk, delete volumes, or raise the limit",
                size::show(needed_bytes.try_into().unwrap_or(u64::MAX))
            ),
            (Some(it), _) if it > Refusal::Full => write!(
                f,
                "no further disk has room for a replica, because on the best one {it}; add a disk, or \
                 delete volumes"
            ),
            _ => match self.drives.iter().filter(|it| it.1 == Refusal::Full).count() {
                0 => self.too_few().fmt(f),
                full => {
                    write!(f, "{}; {full} disks are too full for a new replica", self.too_few())
                }
            },
        }
    }
}
