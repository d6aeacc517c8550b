//! Holds a fault for minutes, and judges each request and report meanwhile.
//! `docs/development/lasting-faults.md` describes the checks.

mod caller;
mod clients;
mod guests;
mod judge;
mod pairs;
mod requests;
mod subject;
mod truth;
mod watch;

pub use pairs::Pairs;

use super::failure::{Checked, Failure, eventually, require, without_deadlines};
use super::layout::MIB;
use super::sickness::{SickPart, Sickness};
use super::site::{NONE, Site, items, text};
use super::tenant::Tenant;
use super::volume::{Volume, serial};
use super::world::World;
use crate::chaos::injector::blocking;
use crate::cluster::VOLUME;
use crate::small_disk::SmallDisk;
use caller::Caller;
use clap::ValueEnum as _;
use futures_util::future::{join_all, try_join_all};
use judge::Verdict;
use pairs::spelling;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subject::{Attachment, Kind, PREFIX, Subject};
use tokio::time::sleep;
use truth::{node_index, node_name};

/// Requests start for this long, which is twice the longest deadline. The fault stays until the last
/// one has ended, so that the repair rescues none.
const HOLD: Duration = Duration::from_secs(180);
/// The tenants' pause between two steps, which leaves the machine to the judged requests.
const TENANT_PAUSE: Duration = Duration::from_secs(15);

impl World<'_> {
    /// Holds each of the scenario's faults in turn.
    pub(super) async fn hold_faults(&self, tenants: &mut [Tenant<'_>]) -> Checked {
        let site = &Site { user: PREFIX.to_owned(), ..self.sites[0].clone() };
        guests::join(site).await?;
        self.each(tenants, async |it| it.step().await).await?;
        for kind in &self.scenario.sicknesses {
            Box::pin(Trial::plan(self, site, *kind).await?.run(tenants)).await?;
        }
        guests::leave(site).await
    }
}

/// One fault, from its preparation to the audit after its repair.
struct Trial<'a> {
    world: &'a World<'a>,
    site: &'a Site,
    part: SickPart,
    /// A healthy storage node, from which the test learns the state of the catalogue.
    witness: usize,
    leader: Cell<Option<usize>>,
    began: Cell<Instant>,
    repaired: Cell<Option<Instant>>,
    /// The verdicts so far, each with the operation or object that it concerns.
    verdicts: RefCell<BTreeSet<(Verdict, String)>>,
}

impl<'a> Trial<'a> {
    async fn plan(world: &'a World<'a>, site: &'a Site, kind: Sickness) -> Checked<Self> {
        let (nodes, random) = (site.nodes(), &world.random);
        let leader = node_index(text(&site.get("status", &[]).await?["cluster"]["leader"]));
        let node = match (kind, leader) {
            (Sickness::DeadLeader, Some(leader)) => leader,
            (Sickness::DeadNode, Some(leader)) => (leader + 1 + random.index(nodes - 1)) % nodes,
            _ => random.index(nodes),
        };
        let may_serve = !kind.is_of_process() && !kind.is_of_link();
        let is_local = kind == Sickness::LostQuorum || (may_serve && random.one_in(2));
        let engine = if is_local { node } else { (node + nodes - 1) % nodes };
        let part = SickPart { kind, node, engine, nodes };
        Ok(Trial {
            world,
            site,
            part,
            witness: (0..nodes).find(|it| !part.touches(*it)).unwrap_or(engine),
            leader: leader.into(),
            began: Instant::now().into(),
            repaired: None.into(),
            verdicts: RefCell::default(),
        })
    }

    async fn run(&self, tenants: &mut [Tenant<'_>]) -> Checked {
        let Trial { world, site, part, .. } = *self;
        println!("  lasting fault: {self}, with the canary on {}", node_name(part.engine));
        // With a replica on every node, no replacement takes the load off the sick part.
        let canary = Volume::create(site, &format!("{PREFIX}-canary"), MIB, part.nodes).await?;
        let subjects = self.create_subjects().await?;
        let mut callers = Vec::new();
        for subject in subjects.iter().map(Some).chain([None]) {
            callers.push(Caller::new(self, subject).await?);
        }
        let disk = Arc::new(blocking(&site.injector, move |it| part.prepare(it)).await?);
        // The node that has restarted must be back, or its absence would be the fault.
        blocking(&site.injector, |it| it.cluster.wait_formed()).await?;
        canary.must("attach_volume", json!({"node": node_name(part.engine)})).await?;
        let attachments = Attachment::value_variants().iter().cycle();
        let attachments = attachments.skip(world.random.index(Attachment::value_variants().len()));
        for (subject, attachment) in subjects.iter().zip(attachments) {
            subject.attach(*attachment, self.draw_node()).await?;
        }
        world.wait_healthy().await?;

        let work = world.each(tenants, async |tenant| {
            while self.repaired.get().is_none() {
                tenant.step().await?;
                sleep(TENANT_PAUSE).await;
            }
            Ok(())
        });
        let hold = async {
            let held = Box::pin(self.hold(&canary, &mut callers, &disk)).await;
            self.repaired.set(Some(Instant::now()));
            held
        };
        // No failure may cancel the repair, because a node on a frozen file system cannot be killed.
        let (held, worked) = tokio::join!(hold, work);
        held.and(worked)?;

        world.wait_healthy().await?;
        self.wait_blameless().await?;
        try_join_all(callers.iter_mut().map(Caller::audit)).await?;
        canary.audit().await?;
        subject::remove_all(site).await?;
        blocking(&site.injector, move |it| part.restore(it, Option::as_ref(&disk))).await?;
        site.journal.count("lasting faults");
        world.wait_healthy().await
    }

    async fn create_subjects(&self) -> Checked<Vec<Subject>> {
        let (number, is_secure) = (serial(), self.site.injector.campaign.secure);
        let name = |kind: &Kind| format!("{PREFIX}{number}-{}", spelling(kind));
        let (origin, mut all) = (name(&Kind::ThreeReplicas), Vec::new());
        for kind in Kind::value_variants().iter().filter(|it| is_secure || **it != Kind::Encrypted)
        {
            all.push(
                Subject::create(self.site, &name(kind), *kind, self.part.node, &origin).await?,
            );
        }
        Ok(all)
    }

    /// Draws a storage node, and favours the sick one.
    fn draw_node(&self) -> usize {
        let random = &self.world.random;
        if random.one_in(4) { self.part.node } else { random.index(self.part.nodes) }
    }

    /// Injects the fault, runs the callers and the watchers, and repairs the fault.
    async fn hold(
        &self,
        canary: &Volume,
        callers: &mut [Caller<'_>],
        disk: &Arc<Option<SmallDisk>>,
    ) -> Checked {
        let Trial { world, site, part, .. } = *self;
        let connection = eventually(async || self.connect(part.engine, &canary.name).await).await?;
        let filler = match part.kind {
            Sickness::FullDisk => Some(self.create_filler().await?),
            _ => None,
        };
        let before = self.observe("status", &[]).await?;
        site.journal.fault(None, &format!("east: {self} begins"));
        if part.kind.follows_writes() {
            self.wear_disk_out(canary, &connection).await?;
        }
        self.began.set(Instant::now());
        let fault = async {
            let (bucket, moved) = (world.bucket.clone(), disk.clone());
            blocking(&site.injector, move |it| part.begin(it, &bucket, Option::as_ref(&moved)))
                .await?;
            if let Some(filler) = &filler {
                self.fill(filler).await;
            }
            self.began.set(Instant::now());
            let untouched = [canary.name.as_str(), VOLUME];
            let watchers =
                self.running_nodes().into_iter().map(|it| self.watch(it, &before, &untouched));
            let callers = try_join_all(callers.iter_mut().map(Caller::run));
            tokio::join!(callers, join_all(watchers)).0
        };
        let fault_and_repair = async {
            let held = without_deadlines(fault).await;
            site.journal.record(None, &format!("# east: {self} ends"));
            self.repaired.set(Some(Instant::now()));
            let (bucket, moved) = (world.bucket.clone(), disk.clone());
            blocking(&site.injector, move |it| part.repair(it, &bucket, Option::as_ref(&moved)))
                .await?;
            held
        };
        let (held, longest) = tokio::join!(fault_and_repair, self.load(canary, &connection));
        let longest = held.and(longest)?;
        println!("    held for {:.0?}, longest write {longest:.1?}", self.age());
        Ok(())
    }

    async fn wait_blameless(&self) -> Checked {
        eventually(async || {
            let all = self.site.call("status", &[], NONE).await?["conditions"].take();
            let blame = items(&all).iter().find(|it| judge::is_blame(it));
            require!(blame.is_none(), Progress, "{self} is over, but is blamed: {}", json!(blame));
            Ok(())
        })
        .await
    }

    fn age(&self) -> Duration {
        self.began.get().elapsed()
    }

    fn lasts(&self) -> bool {
        self.age() < HOLD
    }

    fn running_nodes(&self) -> Vec<usize> {
        (0..self.site.injector.cluster.guests().end).filter(|it| self.part.runs(*it)).collect()
    }

    /// Sends the witness a read that has no dependencies.
    async fn observe(&self, id: &'static str, args: &[&str]) -> Checked<Value> {
        Ok(self.site.call_at(self.witness, id, args, NONE).await?)
    }

    /// Fails the campaign without ending it. A repetition goes only to the journal's file.
    fn convict(&self, verdict: Verdict, about: &str, detail: &str) {
        let what = format!("{verdict:?} of {about} after {:.0?} of {self}: {detail}", self.age());
        if !self.verdicts.borrow_mut().insert((verdict, about.to_owned())) {
            return self.site.journal.trace(None, &format!("# again: {what}"));
        }
        let failure = match verdict {
            Verdict::Late | Verdict::NeedlessFailure => Failure::Progress(what),
            _ => Failure::Truth(what),
        };
        self.site.journal.fail(None, &failure);
    }
}

impl fmt::Display for Trial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = (0..self.part.nodes).filter(|it| self.part.touches(*it));
        let nodes = Vec::from_iter(nodes.map(node_name)).join(" and ");
        write!(
            f,
            "{}{}{nodes}",
            spelling(&self.part.kind),
            if nodes.is_empty() { "" } else { " at " }
        )
    }
}
