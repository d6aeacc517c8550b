//! Random operations in a cluster whose disks have room. A model there predicts each answer, and what
//! the cluster must report once it has come to rest.

mod copies;
mod lifecycle;
mod limit;
mod meters;
mod model;
mod rest;
mod settings;
mod upkeep;

use crate::Error;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::chaos::{self, Campaign};
use crate::cluster::api::ApiError;
use crate::cluster::{Cluster, Setup};
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::layout::MIB;
use crate::operate::scenario::Random;
use crate::operate::site::{NONE, Site, items, text};
use crate::operate::world::World;
use crate::operate::{PACED_RAFT, SITES, small_node};
use model::{Disk, Model, State};
use serde_json::{Value, json};
use std::ops::Range;
use std::sync::Arc;

/// One more than the default number of replicas, so that most drains can finish.
const NODES: usize = 4;
/// The least capacity with which a disk has two shards.
const CAPACITY_BYTES: usize = 256 * MIB;
/// The number of short sequences of steps.
const STORIES: Range<u64> = 30..45;
/// The interval of scheduled scrubs, in the runs that have them.
const SCRUB_EVERY_S: u64 = 40;
/// It differs from the product's default.
const TRASH_S: u64 = 7200;
const DIRECTORY: &str = "plenty";

#[derive(Clone, Copy, Debug)]
enum Step {
    Create,
    /// A client writes, and may first attach the volume elsewhere.
    Write,
    Change,
    Resize,
    Snapshot,
    Revert,
    Clone,
    Delete,
    Undelete,
    Purge,
    BackUp,
    Restore,
    Scrub,
    Throttle,
    Drain,
    Rebalance,
    Outage,
    Compete,
}

struct Plenty<'a> {
    world: &'a World<'a>,
    site: &'a Site,
    random: &'a Random,
    model: Model,
    has_scheduled_scrubs: bool,
}

/// Runs the steps in a further cluster below the directory of `outer`.
pub(super) async fn run(outer: &World<'_>) -> Checked {
    let (dir, random) = (outer.dir.join(DIRECTORY), outer.random.fork());
    let has_scheduled_scrubs = random.one_in(3);
    let flags = format!(
        "{PACED_RAFT} --capacity {CAPACITY_BYTES} --rebalance {} --scrub-mib 1 --scrub-every {}",
        random.weighted(&[(1, "auto"), (2, "manual")]),
        if has_scheduled_scrubs { format!("{SCRUB_EVERY_S}s") } else { "never".to_owned() }
    );
    let campaign = Campaign { nodes: NODES, ..outer.sites[0].injector.campaign.clone() };
    let setup = Setup { nodes: NODES, disk_shards: Some(1 + random.index(2)), ..small_node() };
    let setup = setup.with(flags.split(' ')).with(["--backend", campaign.backend]);
    std::fs::create_dir_all(dir.join(SITES[0])).map_err(Error::io("create a directory"))?;
    let cluster = Cluster::prepare(&dir.join(SITES[0]), setup.in_namespaces())?;
    let east = Arc::new(FaultInjector::new(cluster, campaign, Vec::new()));
    let (journal, west) = (&outer.sites[0].journal, &outer.sites[1].injector);
    let mut world = World::new(&dir, outer.scenario, [&east, west], journal)?;
    world.sites[0].user.clone_from(&outer.sites[0].user);
    let site = &world.sites[0];
    site.record(&format!("cd {DIRECTORY}  # {flags}"));
    blocking(&east, |it| it.cluster.bootstrap(|node| it.start(node, None))).await?;
    world.set_up_first_cluster().await?;

    let model = Model::default();
    let mut run = Plenty { world: &world, site, random: &random, model, has_scheduled_scrubs };
    run.equip().await?;
    for _ in 0..random.within(STORIES) {
        run.take_all(run.draw(), None).await?;
    }
    for at in run.model.all(State::Live) {
        run.model.held[at].volume.audit().await?;
    }
    require!(chaos::events(&east.cluster)?["panics"] == 0, Truth, "a node panicked");
    site.record("cd ..");
    Ok(blocking(&east, |it| (0..NODES).try_for_each(|node| it.kill(node))).await?)
}

impl Plenty<'_> {
    /// Gives some nodes the tag and a further disk, and turns the trash on.
    async fn equip(&mut self) -> Checked {
        let (site, random) = (self.site, self.random);
        let untagged = [random.index(NODES), random.index(NODES)];
        for (node, disk) in items(&site.get("list_disks", &[]).await?).iter().enumerate() {
            let is_tagged = !untagged.contains(&node);
            if is_tagged {
                site.must("tag_node", &[site.node_name(node)], json!({"add": [settings::TAG]}))
                    .await?;
            }
            let (id, name) = (text(&disk["id"]).to_owned(), text(&disk["node"]).to_owned());
            self.model.disks.push(Disk { id, node: name.clone(), is_tagged, is_added: false });
            if random.one_in(3) {
                self.add_disk(name, is_tagged || random.one_in(2)).await?;
            }
        }
        site.must("set_defaults", &[], json!({"trash_s": TRASH_S})).await.map(drop)
    }

    fn draw(&self) -> &'static [Step] {
        use Step::*;
        let [live, trash] = [State::Live, State::Trash].map(|it| self.model.all(it).len());
        let (any, free) = (live.min(1), model::NAMES.len() - live);
        let room = free.min(1);
        self.random.weighted::<&[Step]>(&[
            (2 * free, &[Create]),
            (2 * room, &[Create, BackUp, Delete]),
            (room, &[Create, Scrub]),
            (4 * any, &[Change, Change]),
            (any, &[Resize, Write]),
            (any, &[Snapshot, Resize, Write, Revert]),
            (3 * any * room, &[Write, Clone]),
            (2 * any * room, &[Snapshot, Write, Clone]),
            (2 * live, &[Delete]),
            (2 * any, &[Snapshot, BackUp, Delete, Undelete, Revert]),
            (3 * any, &[Change, BackUp, Change, Delete, Restore]),
            (2 * trash.min(2) * room, &[Undelete]),
            (trash, &[Purge]),
            (self.model.backups.len().min(3) * room, &[Restore]),
            (2 * any, &[Write, Scrub]),
            (3 * any, &[Throttle]),
            (4 * any, &[Drain]),
            (any, &[Rebalance]),
            (3 * any, &[Outage]),
            (2, &[Compete]),
        ])
    }

    /// Takes steps on the volume `focus`, or on the one that the first step chooses.
    async fn take_all(&mut self, steps: &[Step], mut focus: Option<usize>) -> Checked {
        for step in steps {
            self.site.turn.set(self.random.index(NODES));
            self.site.journal.trace(Some(&self.site.user), &format!("# step: {step:?}"));
            let state = match step {
                Step::Undelete | Step::Purge => State::Trash,
                _ => State::Live,
            };
            let all = self.model.all(state);
            let at = focus.filter(|it| all.contains(it)).or(self.random.pick(&all).copied());
            let count = self.model.held.len();
            Box::pin(self.take(*step, at, focus)).await?;
            focus = if self.model.held.len() > count { Some(count) } else { at };
            self.come_to_rest().await?;
        }
        Ok(())
    }

    async fn take(&mut self, step: Step, at: Option<usize>, focus: Option<usize>) -> Checked {
        match (step, at) {
            (Step::Create, _) => self.create().await,
            (Step::Restore, _) => self.restore(focus).await,
            (Step::Drain, _) => self.drain().await,
            (Step::Rebalance, _) => self.rebalance().await,
            (Step::Outage, _) => self.lose_node().await,
            (Step::Compete, _) => self.compete().await,
            (_, None) => Ok(()),
            (Step::Write, Some(at)) => self.write(at).await,
            (Step::Change, Some(at)) => self.change(at).await,
            (Step::Resize, Some(at)) => self.resize(at).await,
            (Step::Snapshot, Some(at)) => self.snapshot(at).await,
            (Step::Revert, Some(at)) => self.revert(at).await,
            (Step::Clone, Some(at)) => self.clone_volume(at).await,
            (Step::Delete, Some(at)) => self.delete(at).await,
            (Step::Undelete, Some(at)) => self.undelete(at).await,
            (Step::Purge, Some(at)) => self.purge(at).await,
            (Step::BackUp, Some(at)) => self.back_up(at).await,
            (Step::Scrub, Some(at)) => self.scrub(at).await,
            (Step::Throttle, Some(at)) => self.throttle(at).await,
        }
    }

    /// The current node, or another one if that is down.
    fn awake(&self) -> usize {
        let (node, awake) = (self.site.node(), self.site.injector.responsive_nodes());
        if awake.contains(&node) { node } else { awake[0] }
    }

    /// Sends a request to `node` until it is accepted or refused.
    async fn decide_at(
        &self,
        node: usize,
        (id, args, body): (&'static str, &[&str], &Value),
    ) -> Checked<Result<Value, ApiError>> {
        eventually(async || match self.site.call_at(node, id, args, body.clone()).await {
            Err(error) if matches!(error.status, 0 | 503 | 504) || error.is("in-progress") => {
                Err(error.into())
            }
            decided => Ok(decided),
        })
        .await
    }

    async fn accepted(&self, id: &'static str, args: &[&str], body: &Value) -> Checked<Value> {
        let answer = self.decide_at(self.awake(), (id, args, body)).await?;
        answer.map_err(|error| Failure::Truth(format!("{body} is valid, but: {error}")))
    }

    /// Like [`Self::accepted`], but a client sometimes repeats the request.
    async fn idempotent(&self, id: &'static str, args: &[&str], body: &Value) -> Checked<Value> {
        let first = self.accepted(id, args, body).await?;
        if self.random.one_in(3) {
            let again = self.accepted(id, args, body).await?;
            let is_same = first["volume"]["id"] == again["volume"]["id"];
            require!(is_same, Truth, "{id} {body} has returned {first}, and then {again}");
            self.site.journal.count("requests repeated");
        }
        Ok(first)
    }

    /// Returns the explanation. That nothing has changed shows when the cluster comes to rest.
    async fn refused(&self, id: &'static str, args: &[&str], body: &Value) -> Checked<String> {
        self.site.journal.count("refusals predicted");
        match self.decide_at(self.awake(), (id, args, body)).await? {
            Err(error) if error.status < 500 => Ok(error.explanation()),
            other => Err(Failure::Truth(format!("{id} {args:?} {body} is not refused: {other:?}"))),
        }
    }

    async fn come_to_rest(&self) -> Checked {
        eventually(async || self.model.check_rest(&self.site.call("status", &[], NONE).await?))
            .await?;
        self.site.journal.count("states at rest compared");
        Ok(())
    }
}
