//! Lets two lasting faults overlap, and restarts a node meanwhile. The repair of one fault may need the
//! part that the other has broken, and a start meets a fault in other code than a running node does.

use super::coverage;
use super::failure::{Checked, Failure, require};
use super::layout::MIB;
use super::model;
use super::sickness::{SickPart, Sickness, Variant};
use super::site::{NONE, Site};
use super::volume::{Volume, serial, write_at};
use super::world::World;
use crate::chaos::injector::blocking;
use crate::cluster::api::ApiError;
use crate::nbd::Connection;
use Sickness::{
    CleanStop, DeadNode, FailedDisk, FrozenFollower, FullDataDirectory, HungDisk, HungLink,
    HungMetadata, IsolatedNode, LargePackets, StalledLog,
};
use serde_json::json;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const ROUNDS: usize = 3;
/// The time from one fault to the next, in which the nodes notice the first.
const GAP: Duration = Duration::from_secs(20);
/// A write may wait for an election and then for a demotion.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// A start waits up to 10 s for a disk to answer, and 40 s for its log.
const START_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);
/// A healthy node passes all stages of its start within a few of these.
const START_PAUSE: Duration = Duration::from_millis(40);

/// The faults that leave a node's replicas working, and those that cost one.
const OF_CONTROL: [Sickness; 3] = [HungMetadata, FullDataDirectory, StalledLog];
const OF_REPLICA: [Sickness; 8] = [
    HungDisk,
    FailedDisk,
    DeadNode,
    CleanStop,
    FrozenFollower,
    IsolatedNode,
    HungLink,
    LargePackets,
];

fn keeps_vote(kind: Sickness) -> bool {
    kind == StalledLog || kind.is_of_disk()
}

/// The faults of the engine's node and of the other replica's that a volume must survive. They leave
/// the engine, one replica and a majority of the metadata group.
fn survivable(nodes: usize) -> Vec<[Sickness; 2]> {
    let pairs = OF_CONTROL.into_iter().flat_map(|a| OF_REPLICA.map(|b| [[a, b], [b, a]])).flatten();
    let keeps_engine = |it: &[Sickness; 2]| OF_CONTROL.contains(&it[0]) || it[0].is_of_disk();
    let keeps_majority =
        |it: &[Sickness; 2]| 2 * it.iter().filter(|it| !keeps_vote(**it)).count() < nodes;
    pairs.filter(keeps_engine).filter(keeps_majority).collect()
}

impl World<'_> {
    pub(super) async fn overlap_faults(&self) -> Checked {
        let (site, random) = (&self.sites[0], &self.random);
        let (nodes, mut pairs) = (site.nodes(), survivable(site.nodes()));
        pairs.retain(|pair| nodes >= 3 && !pair.iter().any(|it| it.follows_writes()));
        for [own, other] in (0..ROUNDS).filter_map(|_| random.pick(&pairs).copied()) {
            let engine = random.index(nodes);
            let mut parts = [(own, engine), (other, (engine + 1) % nodes)].map(|(kind, node)| {
                SickPart { kind, variant: Variant::Plain, node, engine, nodes }
            });
            // Mostly, the replica fails when the control plane is sick already.
            let is_reversed = random.one_in(4);
            parts.sort_by_key(|it| OF_CONTROL.contains(&it.kind) == is_reversed);
            Box::pin(self.overlap(site, parts)).await?;
            self.journal.count("overlapping faults");
        }
        Ok(())
    }

    async fn overlap(&self, site: &Site, parts: [SickPart; 2]) -> Checked {
        let what =
            parts.map(|it| format!("{:?} at {}", it.kind, site.node_name(it.node))).join(" and ");
        let (engine, name) = (parts[0].engine, format!("overlap{}", serial()));
        let what = format!("{what}, with {name} on {}", site.node_name(engine));
        println!("  overlapping faults: {what}");
        let mut prepared = Vec::new();
        for part in parts {
            prepared.push((
                part,
                Arc::new(blocking(&site.injector, move |it| part.prepare(it)).await?),
            ));
            site.must("tag_node", &[site.node_name(part.node)], json!({"add": [name]})).await?;
        }
        self.wait_healthy().await?;
        let create = json!({"name": name, "size_bytes": MIB, "replicas": 2, "min_replicas": 1, "tags": [name]});
        let volume = Volume::new(site, &site.must("create_volume", &[], create).await?);
        volume.must("attach_volume", json!({"node": site.node_name(engine)})).await?;
        self.wait_healthy().await?;
        let connection =
            Connection::open(&site.injector.cluster.target(engine).endpoints[0], &name).await?;

        let held = async {
            for (part, disk) in prepared.clone() {
                self.journal.fault(None, &format!("{:?} at {}", part.kind, site.path(part.node)));
                let bucket = self.bucket.clone();
                blocking(&site.injector, move |it| part.begin(it, &bucket, Option::as_ref(&disk)))
                    .await?;
                // A metadata store meets its fault at the next change.
                let (args, label) =
                    ([name.as_str()], json!({"labels": {"change": serial().to_string()}}));
                let change = site.call_at((engine + 2) % part.nodes, "label_volume", &args, label);
                tokio::join!(keep_writing(&connection, &what), change).0?;
            }
            let with_sick_disk = parts.iter().find(|it| it.kind.is_of_disk()).map(|it| it.node);
            restart(site, with_sick_disk.unwrap_or((engine + 2) % site.nodes()), &name, &what).await
        };
        let held = Box::pin(held).await;
        drop(connection);
        // The repairs follow a failure too, because a node on a frozen file system cannot be killed.
        // Each repair touches all disks, so a sick disk comes first.
        prepared.sort_by_key(|it| !it.0.kind.is_of_disk());
        for (part, disk) in prepared.clone() {
            let bucket = self.bucket.clone();
            blocking(&site.injector, move |it| part.repair(it, &bucket, Option::as_ref(&disk)))
                .await?;
        }
        held?;
        self.wait_healthy().await?;
        site.delete_volume(&name).await?;
        for (part, disk) in prepared {
            site.must("tag_node", &[site.node_name(part.node)], json!({"remove": [name]})).await?;
            blocking(&site.injector, move |it| part.restore(it, Option::as_ref(&disk))).await?;
        }
        blocking(&site.injector, |it| it.cluster.wait_formed()).await?;
        self.wait_healthy().await
    }
}

async fn keep_writing(connection: &Connection, what: &str) -> Checked {
    let began = Instant::now();
    while began.elapsed() < GAP {
        let data = model::encode(serial(), 0..1);
        let exchange = async {
            connection.call(write_at(0, &data)).await?;
            connection.read(0, data.len() as u32).await
        };
        let late = |_| Failure::Progress(format!("a client waits for {WRITE_MAX:?} under {what}"));
        let found = timeout(WRITE_MAX, exchange).await.map_err(late)??;
        require!(found == data, Bytes, "an acknowledged write is missing under {what}");
        sleep(PAUSE).await;
    }
    Ok(())
}

/// The node must return to the cluster, and never deny meanwhile that `volume` exists.
pub(super) async fn restart(site: &Site, node: usize, volume: &str, what: &str) -> Checked {
    let (began, path) = (Instant::now(), site.path(node));
    site.journal.fault(None, &format!("{path} restarts"));
    blocking(&site.injector, move |it| it.kill(node).and_then(|()| it.start(node, None))).await?;
    while !site.injector.cluster.log(node).contains("ready node") {
        require!(
            began.elapsed() < START_MAX,
            Progress,
            "a node does not start: {path}, under {what}"
        );
        probe_start(site, node, volume, what).await?;
        sleep(START_PAUSE.max(began.elapsed() / 8)).await;
    }
    Ok(())
}

/// A node admits changes exactly from when it is ready. Returns the error of a change that it has refused
/// before that.
pub(super) async fn probe_start(
    site: &Site,
    node: usize,
    volume: &str,
    what: &str,
) -> Checked<Option<ApiError>> {
    // These changes name an object that does not exist, so they are harmless.
    let changes = holdfast_api::operations::all()
        .filter(|it| !coverage::is_read(it) && it.route.path.contains('{'));
    let changes = Vec::from_iter(changes);
    let change = changes[serial() as usize % changes.len()];
    let args = vec!["absent"; coverage::parameters(change).count()];
    let ask = async |id, args: &[&str]| site.call_at(node, id, args, NONE).await.err();
    let was_ready = ask("readyz", &[]).await.is_none();
    let volume = [volume];
    let (denial, error) = tokio::join!(ask("show_volume", &volume), ask(change.id, &args));
    require!(
        denial.as_ref().is_none_or(|it| it.status != 404),
        Truth,
        "a starting node denies a volume under {what}: {denial:?}"
    );
    let is_consistent = match &error {
        Some(it) if it.status == 0 => return Ok(None),
        Some(it) if it.is("starting") => !was_ready,
        _ => !ask("readyz", &[]).await.is_some_and(|it| it.is("starting")),
    };
    require!(is_consistent, Truth, "readyz contradicts {} under {what}: {error:?}", change.id);
    site.journal.count("starts probed");
    Ok(error.filter(|it| it.is("starting")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_five_nodes_survive_the_loss_of_two_votes_and_none_that_of_the_engine() {
        let by_size = |pair: [Sickness; 2]| [3, 5].map(|nodes| survivable(nodes).contains(&pair));
        assert_eq!(by_size([HungMetadata, HungDisk]), [true, true]);
        assert_eq!(by_size([HungMetadata, DeadNode]), [false, true]);
        assert_eq!(by_size([DeadNode, StalledLog]), [false, false]);
    }
}
