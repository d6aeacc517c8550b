//! Reads the replica labels on a stopped node's disks.

use super::{CatalogueSource, SearchPaths};
use holdfast_local::{
    DataDir,
    known_disks::{self, KnownDisks},
};
use holdfast_meta::{
    Catalogue, CatalogueExport, LabelReport, ReplicaLabel, StripeRef,
    recover::{self, FoundDisk},
};
use holdfast_replica::{
    Drive,
    inventory::{InventoriedReplica, left_on},
};
use holdfast_types::{NodeId, advice};
use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

/// The default disk inside the data directory, which is used if none is configured.
const OWN_DISK: &str = "disk";

/// A disk and the replicas that were found on it.
pub(super) struct ScannedDisk {
    pub(super) disk: FoundDisk,
    /// The replicas that may have lost acknowledged records, or were being rebuilt.
    suspect: Vec<InventoriedReplica>,
}

/// Scans the node's disks. Also returns a message for each disk that could not be read.
pub(super) fn read(
    data: &DataDir,
    search_paths: SearchPaths<'_>,
) -> (Vec<ScannedDisk>, Vec<String>) {
    let (mut found, mut unread) = (Vec::new(), Vec::new());
    let mut paths: BTreeSet<PathBuf> = match KnownDisks::load(data.join(known_disks::FILE)) {
        Ok(opened) => opened.paths().into_iter().collect(),
        Err(error) => {
            unread.push(format!("the node's disk list could not be read: {error}"));
            BTreeSet::new()
        }
    };
    let own = data.join(OWN_DISK);
    if own.join("superblock").exists() && !paths.iter().any(|path| is_same(path, &own)) {
        paths.insert(own);
    }
    for path in search_paths.disks {
        if !paths.iter().any(|known| is_same(known, path)) {
            paths.insert(path.clone());
        }
    }
    let read_parts = |path: PathBuf| {
        let read = |part: io::Result<Box<dyn holdfast_io::Disk>>| {
            left_on(&mut *part?).map_err(io::Error::other)
        };
        let parts = match Drive::at(&path, None) {
            Ok(drive) => drive.open_each(search_paths.log_disk).map(read).collect(),
            Err(error) => vec![Err(error)],
        };
        std::iter::repeat(path).zip(parts)
    };
    for (path, part) in paths.into_iter().flat_map(read_parts) {
        match part {
            Ok(left) => {
                let replicas = left.replicas.iter().map(label_report).collect();
                let disk =
                    FoundDisk { disk: left.disk, path: path.display().to_string(), replicas };
                let suspect = left.replicas.into_iter().filter(|held| held.doubtful).collect();
                found.push(ScannedDisk { disk, suspect });
            }
            Err(error) => {
                unread.push(format!("the disk {} could not be read: {error}", path.display()));
            }
        }
    }
    (found, unread)
}

fn is_same(one: &Path, other: &Path) -> bool {
    let whole = |path: &Path| path.canonicalize().ok();
    one == other || whole(one).is_some_and(|one| Some(one) == whole(other))
}

fn label_report(left: &InventoriedReplica) -> LabelReport {
    LabelReport {
        stripe: left.stripe,
        replica: left.replica,
        history: left.history,
        promised: left.promised,
        blocks: left.blocks,
        replica_label: ReplicaLabel::from_bytes(&left.replica_label),
    }
}

/// Reconstructs a catalogue from the replica labels, if there are any.
pub(super) fn catalogue_from_labels(
    node: NodeId,
    found: &[ScannedDisk],
) -> Option<CatalogueSource> {
    let disks: Vec<FoundDisk> = found.iter().map(|found| found.disk.clone()).collect();
    let location = "the labels of the replicas on the node's disks".to_owned();
    let found = match recover::catalogue_from_labels(node, &disks) {
        Ok(export) => Ok(export?),
        Err(error) => Err(error.into()),
    };
    Some(CatalogueSource { location, found })
}

/// Warns where the node's replicas are newer than the catalogue, or cannot confirm it.
pub(super) fn uncertain(export: &CatalogueExport, found: &[ScannedDisk]) -> Vec<String> {
    let catalogue = export.catalogue();
    let mut warnings = Vec::new();
    for held in found.iter().flat_map(|found| &found.disk.replicas) {
        match catalogue.stripe(held.stripe) {
            Some(stripe) => warnings.extend(compared(export, stripe, held)),
            None => {
                let name = held.replica_label.as_ref().map(|label| format!(" ({})", label.name));
                warnings.push(format!(
                    "this node has a replica of volume {}{}, which is not in the catalogue \
                     because it was created later or deleted; once the cluster is running, \
                     `holdfast volume adopt` restores it",
                    held.stripe.volume(),
                    name.unwrap_or_default()
                ));
            }
        }
    }
    for held in found.iter().flat_map(|found| &found.suspect) {
        warnings.push(format!(
            "the replica of volume {} on this node may lack acknowledged writes: its log is \
             damaged, or it was being rebuilt",
            name(catalogue, held)
        ));
    }
    // The stripes of a volume give the same warnings.
    let mut seen = BTreeSet::new();
    warnings.retain(|it| seen.insert(it.clone()));
    warnings
}

fn name(catalogue: &Catalogue, held: &InventoriedReplica) -> String {
    let known = catalogue.volume(held.stripe.volume());
    known.map_or_else(|| held.stripe.to_string(), |volume| volume.name.to_string())
}

fn compared(export: &CatalogueExport, stripe: StripeRef<'_>, held: &LabelReport) -> Option<String> {
    let name = stripe.volume.shown_name();
    let missing = stripe.volume.missing_stripes().count();
    if missing > 0 {
        return Some(format!(
            "volume {name}: no replica has been found for {missing} of its {} stripes; it is \
             served once the nodes or disks that held them are back",
            stripe.volume.id.stripe_count()
        ));
    }
    let is_open = stripe.unconfirmed.as_ref().is_some_and(|unconfirmed| unconfirmed.is_open);
    if is_open {
        return Some(format!(
            "volume {name}: its replica was written by an earlier release and does not record \
             the volume's name, logical block size (512 is assumed) or other replicas; when all \
             nodes are back, choose the replica to recover from ({recover})",
            recover = advice::recover(&name)
        ));
    }
    let known = (export.incarnation, stripe.set.generation);
    match &held.replica_label {
        Some(replica_label) if replica_label.rank() > known => Some(format!(
            "volume {name} has a newer replica set than the catalogue; the catalogue adopts it \
             from the replica on this node"
        )),
        _ if stripe.set.all().all(|copy| copy.replica != held.replica) => Some(format!(
            "volume {name}: the catalogue does not list the replica on this node, which may be outdated; it is kept \
             until the listed replicas are back, and `{recover}` offers it if they are lost",
            recover = advice::recover(&name)
        )),
        Some(label) if export.log_index == 0 => {
            let nodes = label.nodes.join(", ");
            Some(match stripe.set.members.len() {
                1 => format!(
                    "volume {name}: its only replica is on this node; if the volume was deleted \
                     while this node was down, it reappears and must be deleted again"
                ),
                of => format!(
                    "volume {name}: one of its {of} replicas is on this node; it is served once \
                     a majority of them is available, and if the other nodes do not have it, it \
                     was deleted (it was on {nodes})"
                ),
            })
        }
        None if held.promised > stripe.volume.epoch => Some(format!(
            "volume {name} was served under epoch {}, but the catalogue has epoch {}: its \
             replica set may have changed",
            held.promised, stripe.volume.epoch
        )),
        _ => None,
    }
}
