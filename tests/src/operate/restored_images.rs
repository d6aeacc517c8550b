//! Returns machines, disks or metadata to older images. Random steps make up the *past* before the
//! images, the *lost future* after them, and the *present* in which a restored majority continues. No
//! volume may serve older data in silence, and the manual's steps must bring back either history.

mod bucket;
mod catalogues;
mod choice;
mod clones;
mod judge;
mod outdated;
mod plan;
mod steps;
mod tracked;

use super::failure::{Checked, eventually, require};
use super::scenario::Random;
use super::site::{NONE, Site, text};
use super::world::World;
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, FaultInjector, blocking};
use crate::cluster::image::Image;
use crate::simulation::is_simulated;
use crate::{Error, Result};
use bucket::Bucket;
use catalogues::{FUTURE, Marks, PRESENT};
use clones::{Cloned, Era};
use plan::{Loss, Part, Plan, shuffled};
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use steps::{Step, snapshots_of};
use tokio::time::sleep;
use tracked::{Place, Tracked};

/// The time in which a node stores its labels, or compares its replicas with the catalogue.
const SETTLE: Duration = Duration::from_secs(20);
/// The time in which a new engine compares the logs of its replicas.
const COMPARED: Duration = Duration::from_secs(8);
/// The time in which a node records its commits.
const RECORDED: Duration = Duration::from_secs(2);
/// Within this time, the nodes that have started form a majority without the next one.
const START_GAP: Duration = Duration::from_secs(10);
/// A simulated round takes about three CPU seconds, and a real one several minutes.
const SIMULATED_ROUNDS: usize = 5;
const VOLUMES: usize = 3;
/// The name of the schedule, with which the names of its snapshots begin.
const SCHEDULE: &str = "often";
const PAST_STEPS: Range<u64> = 0..8;
const FUTURE_STEPS: Range<u64> = 4..20;
/// Further steps after an image of the metadata, whose list of snapshots they make wrong.
const SNAPSHOT_STEPS: Range<u64> = 0..4;
const PRESENT_STEPS: Range<u64> = 0..16;
/// How long a step has been running when an image is taken.
const IN_FLIGHT_MS: Range<u64> = 0..6;

struct Rollback<'a> {
    site: &'a Site,
    random: &'a Random,
    plan: Plan,
    loss: Loss,
    all: Vec<Tracked>,
    clones: Vec<Cloned>,
    era: Era,
    bucket: Bucket<'a>,
    /// The storage nodes that take part in the running history.
    up: Vec<usize>,
    /// The compute node, while it takes part.
    compute_node: Option<usize>,
    added_disk: Option<PathBuf>,
    /// Whether the compute node gives back the record of the lost future before any volume is used.
    is_future_recorded: bool,
}

impl World<'_> {
    /// Each round draws a plan, and begins from images of the empty cluster that it needs.
    pub(super) async fn restore_images(&self) -> Checked {
        let mut empty: [Option<Arc<Vec<Image>>>; 2] = Default::default();
        for _ in 0..if is_simulated() { SIMULATED_ROUNDS } else { 1 } {
            let plan = Plan::draw(&self.random);
            let site = &self.sites[usize::from(plan.nodes == 1)];
            site.record(&format!("# {plan:?}"));
            let images = match &empty[site.index] {
                Some(images) => images.clone(),
                None => empty[site.index].insert(self.form_cluster(site).await?.into()).clone(),
            };
            blocking(&site.injector, move |it| {
                images.iter().try_for_each(Image::restore)?;
                everyone(it).try_for_each(|node| it.start(node, None))?;
                it.cluster.wait_formed()
            })
            .await?;
            site.wait_healthy().await?;
            let mut rollback = Rollback {
                site,
                random: &self.random,
                loss: plan.loss(false),
                all: Vec::new(),
                clones: Vec::new(),
                era: Era::Past,
                bucket: Bucket::new(self),
                up: (0..plan.nodes).collect(),
                compute_node: site.injector.cluster.guests().next(),
                added_disk: None,
                is_future_recorded: false,
                plan,
            };
            Box::pin(rollback.run()).await?;
            blocking(&site.injector, |it| everyone(it).try_for_each(|node| it.kill(node))).await?;
        }
        Ok(())
    }

    /// Forms a cluster, stops it, and returns its images.
    async fn form_cluster(&self, site: &Site) -> Checked<Vec<Image>> {
        match site.index {
            0 => self.start_first_cluster().await?,
            _ => self.start_single_node(site).await?,
        }
        let images = blocking(&site.injector, |it| {
            everyone(it).rev().try_for_each(|node| it.stop(node))?;
            everyone(it).map(|node| it.cluster.image(node, true)).collect()
        });
        Ok(images.await?)
    }
}

/// The storage nodes and the compute node.
fn everyone(injector: &FaultInjector) -> Range<usize> {
    0..injector.cluster.guests().end
}

impl Rollback<'_> {
    async fn run(&mut self) -> Checked {
        self.write_past().await?;
        let images = self.take_images().await?;
        self.era = Era::Future;
        self.write_future().await?;
        self.era = Era::Present;
        let marks = Box::pin(self.restore(images)).await?;
        if !self.check_catalogues(marks).await? {
            return Ok(());
        }
        Box::pin(self.judge_clones()).await?;
        for at in shuffled(self.random, 0..self.all.len()) {
            Box::pin(self.judge(at)).await?;
        }
        Box::pin(self.judge_clones()).await?;
        self.bucket.audit(self.site).await?;
        self.delete_all().await
    }

    fn name(&self, node: usize) -> &str {
        self.site.node_name(node)
    }

    async fn write_past(&mut self) -> Checked {
        for at in 0..VOLUMES {
            for step in [Step::Create, Step::Snapshot, Step::Write] {
                self.take(step, Some(at)).await?;
            }
        }
        // Each volume keeps all its replicas, so that any majority of the nodes can serve it.
        let mut menu = Step::menu(self.random);
        menu.retain(|it| !matches!(it.1, Step::Replace | Step::AddDisk | Step::Delete));
        self.take_steps(&menu, self.random.within(PAST_STEPS)).await?;
        if let Some(at) = self.subject_of(Step::Snapshot).filter(|_| self.random.one_in(2)) {
            self.all[at].has_schedule = true;
            self.schedule(1).await?;
        }
        for at in 0..self.all.len() {
            let is_detached = self.all[at].volume.node.get().is_none();
            match (self.all[at].now.place, self.plan.is_quiet) {
                (Place::Live, true) if is_detached => self.take(Step::Attach, Some(at)).await?,
                (Place::Live, false) if self.random.one_in(3) => {
                    self.take(Step::Detach, Some(at)).await?;
                }
                _ => {}
            }
        }
        self.site.wait_healthy().await?;
        sleep(SETTLE).await;
        Ok(())
    }

    async fn schedule(&self, keep: u64) -> Checked {
        for tracked in self.all.iter().filter(|it| it.has_schedule) {
            let schedule = json!({"name": SCHEDULE, "interval_s": 10, "keep": keep});
            tracked.volume.must("set_schedule", schedule).await?;
        }
        Ok(())
    }

    /// The names of the snapshots that the schedule of a volume has taken.
    async fn scheduled(&self, at: usize) -> Checked<BTreeSet<String>> {
        let all = snapshots_of(self.site, &self.all[at].volume.id).await?;
        let own = all.iter().filter(|it| text(&it["name"]).starts_with(SCHEDULE));
        Ok(own.map(|it| text(&it["name"]).to_owned()).collect())
    }

    async fn take_images(&mut self) -> Checked<Vec<Image>> {
        let (site, random, plan) = (self.site, self.random, self.plan.clone());
        let is_interrupted = plan.part == Part::Metadata && plan.is_live && !plan.is_quiet;
        let step =
            random.weighted(&[(4, Step::Revert), (1, Step::DeleteSnapshot), (1, Step::Grow)]);
        let subject = self.subject_of(step).filter(|_| is_interrupted);
        if let Some(at) = subject.filter(|_| step == Step::Revert) {
            self.take(Step::Detach, Some(at)).await?;
        }
        let images = async {
            sleep(Duration::from_millis(random.within(IN_FLIGHT_MS))).await;
            site.journal.fault(None, &format!("images of {:?} are taken", plan.restored));
            Ok(blocking(&site.injector, move |injector| take_images(injector, &plan)).await?)
        };
        let (images, ()) = tokio::try_join!(images, self.take(step, subject))?;
        self.up.retain(|it| Some(*it) != self.plan.lagging);
        let listed = site.inventory().await?;
        for tracked in &mut self.all {
            tracked.imaged = tracked.now.clone();
            let node = &listed.get(&tracked.volume.id)["attached"]["node"];
            let is_on_storage_node = (0..site.nodes()).any(|it| node == site.node_name(it));
            tracked.starts_by_itself =
                is_on_storage_node || tracked.has_schedule || tracked.now.is_protected;
        }
        Ok(images)
    }

    async fn write_future(&mut self) -> Checked {
        let site = self.site;
        self.mark(FUTURE).await?;
        self.schedule(100).await?;
        let mut earlier = Vec::new();
        for at in 0..self.all.len() {
            earlier.push(self.scheduled(at).await?);
        }
        // An engine that starts before another node skips epochs, so either history can have the higher ones.
        if !self.plan.is_quiet && self.random.one_in(2) {
            self.take(Step::Reboot, None).await?;
        }
        if self.plan.part == Part::Metadata {
            let menu = [(1, Step::Snapshot), (1, Step::DeleteSnapshot)];
            self.take_steps(&menu, self.random.within(SNAPSHOT_STEPS)).await?;
        }
        let mut menu = Step::menu(self.random);
        menu.retain(|it| it.1.is_quiet() || !self.plan.is_quiet);
        self.take_steps(&menu, self.random.within(FUTURE_STEPS)).await?;
        if self.plan.lagging.is_none() {
            site.wait_healthy().await?;
        }
        let mut taken = Vec::new();
        for (at, earlier) in earlier.iter().enumerate() {
            taken.push(&self.scheduled(at).await? - earlier);
        }
        sleep(SETTLE).await;
        for (at, taken) in taken.iter().enumerate() {
            // A snapshot that was still being taken may have failed.
            self.all[at].now.scheduled = &self.scheduled(at).await? & taken;
        }
        self.bucket.note_offers(site).await?;
        let listed = site.inventory().await?;
        for tracked in &mut self.all {
            tracked.lost = tracked.now.clone();
            tracked.is_witnessed =
                tracked.lost.exists() && self.plan.spares(listed.get(&tracked.volume.id));
        }
        let early = self.rollback_events().await?;
        require!(early.is_empty(), Truth, "nothing was restored yet, but {early:?}");
        Ok(())
    }

    /// Boots the images, and then the other nodes.
    async fn restore(&mut self, images: Vec<Image>) -> Checked<Marks> {
        let (site, random, plan) = (self.site, self.random, self.plan.clone());
        let all = Vec::from_iter(everyone(&site.injector));
        let keeps_running = self.loss != Loss::Both && random.one_in(3);
        let down = if keeps_running { plan.restored.clone() } else { all.clone() };
        self.shut_down(down, random.one_in(3)).await?;
        site.journal.fault(None, &format!("the images of {:?} are restored", plan.restored));
        blocking(&site.injector, move |_| images.iter().try_for_each(Image::restore)).await?;
        if self.loss == Loss::Both {
            self.all.iter_mut().for_each(|it| it.enter(it.imaged.clone()));
        }
        let witness = plan.witnesses().pop().filter(|it| !plan.restored.contains(it));
        let own_disk =
            witness.and_then(|it| site.injector.cluster.disk(it)).filter(|_| !keeps_running);
        let late_disk = self.added_disk.clone().or(own_disk).filter(|_| random.one_in(3));
        let rename = |from: &PathBuf, to: &PathBuf| {
            site.record(&format!("mv {} {}", from.display(), to.display()));
            std::fs::rename(from, to).map_err(Error::io("move a disk"))
        };
        late_disk.iter().try_for_each(|it| rename(it, &it.with_extension("away")))?;

        let mut marks = Marks::Either;
        self.is_future_recorded = self.loss == Loss::Both && plan.restored.len() == 3;
        if self.loss != Loss::Nothing && !random.one_in(6) {
            marks = if keeps_running { Marks::Either } else { Marks::Present };
            (self.up, self.compute_node) = (plan.outdated(), None);
            self.start(&self.up).await?;
            if keeps_running {
                let node = plan.restored[0];
                eventually(async || Ok(site.call_at(node, "version", &[], NONE).await?)).await?;
            } else {
                self.mark(PRESENT).await?;
            }
            if self.loss != Loss::Both {
                self.use_outdated().await?;
            } else if !self.is_future_recorded || random.one_in(2) {
                self.is_future_recorded = false;
                self.write_present().await?;
            }
            if !keeps_running && random.one_in(4) {
                sleep(SETTLE).await;
                self.shut_down(self.up.clone(), false).await?;
                self.all.iter_mut().for_each(|it| it.is_idle = false);
                marks = Marks::PresentOrReport;
            }
        }
        self.start(&shuffled(random, all)).await?;
        if let Some(disk) = &late_disk {
            sleep(SETTLE).await;
            rename(&disk.with_extension("away"), disk)?;
        }
        sleep(2 * SETTLE).await;
        self.up = (0..plan.nodes).collect();
        Ok(marks)
    }

    async fn write_present(&mut self) -> Checked {
        sleep(SETTLE).await;
        for at in 0..self.all.len() {
            if self.all[at].now.place == Place::Live && !self.random.one_in(3) {
                // The first epoch of a history must differ from the other's, whatever begins it.
                let steps = [(4, Step::Attach), (2, Step::Revert), (1, Step::Snapshot)];
                let first = self.random.weighted(&steps);
                self.take(first, Some(at)).await?;
                self.all[at].is_idle = first == Step::Attach && self.random.one_in(2);
            }
        }
        self.take_steps(&Step::menu(self.random), self.random.within(PRESENT_STEPS)).await?;
        sleep(COMPARED).await;
        Ok(())
    }

    async fn shut_down(&self, nodes: Vec<usize>, is_clean: bool) -> Checked {
        let what = if is_clean { "stop" } else { "lose power" };
        self.site.journal.fault(None, &format!("the nodes {nodes:?} {what}"));
        let end = if is_clean { FaultInjector::stop } else { FaultInjector::kill };
        let end_all = move |it: &FaultInjector| nodes.iter().try_for_each(|node| end(it, *node));
        Ok(blocking(&self.site.injector, end_all).await?)
    }

    /// Starts the nodes in this order, at once or with gaps.
    async fn start(&self, nodes: &[usize]) -> Checked {
        let has_gaps = !self.random.one_in(3);
        for (turn, &node) in nodes.iter().enumerate() {
            if has_gaps && turn > 0 {
                sleep(START_GAP).await;
            }
            self.site.record(&format!("# {} is running", self.site.path(node)));
            blocking(&self.site.injector, move |it| it.start(node, None)).await?;
        }
        Ok(())
    }
}

fn take_images(injector: &FaultInjector, plan: &Plan) -> Result<Vec<Image>> {
    let (cluster, nodes) = (&injector.cluster, &plan.restored);
    let fault = if plan.is_live { FaultKind::Pause } else { FaultKind::Kill };
    let apply = |edge| nodes.iter().try_for_each(|it| injector.apply_edge(&fault(*it), edge));
    plan.lagging.into_iter().try_for_each(|it| injector.kill(it))?;
    apply(FaultEdge::Begins)?;
    let images = nodes.iter().map(|it| match plan.part {
        Part::Metadata => Image::of([cluster.dir(*it).join("meta")]),
        part => cluster.image(*it, part == Part::Machine),
    });
    let images = images.collect();
    apply(FaultEdge::Ends).and(images)
}
