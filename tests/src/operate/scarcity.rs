//! Random operations on small, unequal disks. Whatever the trash or the bucket holds must stay
//! recoverable unless a real demand explains its loss, and a refused operation must cost nothing.
//!
//! One step runs at a time, so that each loss has few possible causes. The event begins with [`plenty`].

mod client;
mod contents;
mod ending;
mod ledger;
mod losses;
mod plenty;
mod pressure;
mod snapshots;
mod steps;

use super::failure::Checked;
use super::inventory::{Inventory, is_in_trash};
use super::scenario::Random;
use super::site::{Site, items};
use super::world::World;
use crate::chaos::injector::blocking;
use contents::Contents;
use losses::Need;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

pub(super) const NODES: usize = 3;
/// A few writes fill such a disk, of which the store keeps a part for its metadata.
const CAPACITY_MIB: Range<u64> = 44..60;
/// The number of short sequences of steps.
const STORIES: Range<u64> = 15..40;

/// A volume that the cluster must have, either live or in the trash.
#[derive(Debug, Default)]
struct Kept {
    id: String,
    contents: Contents,
    /// The earliest time at which it may expire.
    expires: Option<Instant>,
    /// The whole copies that it had when it was deleted, less those that have given way or been away since.
    copies: usize,
    /// The nodes that were known to have all of its data when it was deleted, and have not given it up.
    holders: BTreeSet<usize>,
    /// It has given up a replica in the trash, and has not had all of its replicas since.
    is_reduced: bool,
    /// The volumes with later changes that were in the trash when it was restored.
    spares: BTreeSet<String>,
    /// The commands that would set its schedule and its protection.
    automation: BTreeSet<&'static str>,
    /// Its operations that may be waiting for space, each with the time at which that ends.
    needs: Vec<(Need, Instant)>,
}

/// A backup that was accepted.
#[derive(Clone, Debug)]
struct Backup {
    name: String,
    /// The status of its volume at that time.
    source: Value,
    contents: Contents,
    automation: BTreeSet<&'static str>,
    is_complete: bool,
}

struct Scarcity<'a> {
    world: &'a World<'a>,
    site: &'a Site,
    random: &'a Random,
    /// In the order of their creation, so that random ids do not affect the choices.
    kept: Vec<Kept>,
    backups: Vec<Backup>,
    /// The volumes and the disks before the current step.
    before: Inventory,
    disks: Value,
    away: Option<usize>,
    /// The snapshots that stay, by the id of their volume. They are deleted after its purge.
    pins: BTreeMap<String, String>,
    /// A disk may have missed a claim while its node was away, and a reserved volume has existed since.
    may_lack_reserves: bool,
    /// The lines of the nodes' logs whose losses have been judged.
    judged: BTreeSet<String>,
}

pub(super) async fn run(world: &World<'_>) -> Checked {
    Box::pin(plenty::run(world)).await?;
    let (site, random) = (&world.sites[0], &world.random);
    let least_mib = random.within(CAPACITY_MIB);
    let capacities = [(); NODES].map(|()| least_mib + random.weighted(&[(3, 0), (1, 8), (1, 48)]));
    site.record(&format!("# the disks have {capacities:?} MiB"));
    blocking(&site.injector, move |injector| {
        // A disk keeps the capacity of its first start.
        let cluster = &injector.cluster;
        let flag = |node: usize| format!("--capacity={}MiB", capacities[node]).into();
        cluster.bootstrap(|node| cluster.start_with(node, &[flag(node)]))?;
        (0..NODES).try_for_each(|node| cluster.kill(node))?;
        injector.heal()?;
        cluster.wait_formed()
    })
    .await?;
    world.set_up_first_cluster().await?;
    let (kept, backups, before, disks, away, pins, may_lack_reserves, judged) = Default::default();
    let mut run = Scarcity {
        world,
        site,
        random,
        kept,
        backups,
        before,
        disks,
        away,
        pins,
        may_lack_reserves,
        judged,
    };
    for _ in 0..random.within(STORIES) {
        run.take_all(run.draw(), None).await?;
    }
    run.end().await
}

impl Scarcity<'_> {
    /// The status of a kept volume before the current step.
    fn status(&self, at: usize) -> &Value {
        self.before.get(&self.kept[at].id)
    }

    /// The indices of the kept volumes that are in the trash, or of those that are not.
    fn all(&self, in_trash: bool) -> Vec<usize> {
        (0..self.kept.len()).filter(|at| is_in_trash(self.status(*at)) == in_trash).collect()
    }

    fn position(&self, id: &str) -> Option<usize> {
        self.kept.iter().position(|it| it.id == id)
    }

    /// The nodes that have the newest record of each stripe of a volume.
    fn whole_copies(&self, volume: &Value) -> BTreeSet<usize> {
        let replicas = items(&volume["replicas"]);
        let covers = |own: &Value, other: &Value| {
            is_in_sync(own)
                && own["stripe"] == other["stripe"]
                && own["last_lsn"].as_u64() >= other["last_lsn"].as_u64()
        };
        let is_whole = |node: &usize| {
            let own = || replicas.iter().filter(|it| it["node"] == self.site.node_name(*node));
            !replicas.is_empty() && replicas.iter().all(|other| own().any(|it| covers(it, other)))
        };
        (0..NODES).filter(is_whole).collect()
    }
}

fn is_in_sync(replica: &Value) -> bool {
    replica["voter"] == true && (replica["state"] == "streaming" || replica["state"] == "idle")
}
