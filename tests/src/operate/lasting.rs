//! Holds a fault for minutes, and judges each request and report meanwhile.
//! `docs/development/lasting-faults.md` describes the checks.

mod caller;
mod clients;
mod creations;
mod disks;
mod handovers;
mod interruptions;
mod judge;
mod pairs;
mod quiet;
mod records;
mod requests;
mod restarts;
mod subject;
mod truth;
mod upkeep;
mod users;
mod views;
mod watch;
mod wording;

pub use pairs::Pairs;

use super::coverage;
use super::failure::{Checked, Failure, eventually, require, without_deadlines};
use super::guests;
use super::layout::MIB;
use super::sickness::{SickPart, Sickness, Variant};
use super::site::{NONE, Site, items, text};
use super::tenant::Tenant;
use super::volume::{Volume, serial, write_at};
use super::world::{TARGET, World};
use crate::chaos::injector::blocking;
use crate::cluster::{VOLUME, api::ApiError};
use crate::small_disk::SmallDisk;
use caller::Caller;
use clap::ValueEnum as _;
use futures_util::future::{join_all, try_join_all};
use judge::{Answer, Verdict};
use pairs::spelling;
use requests::{Object, Request};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subject::{ARRIVING, Attachment, Kind, PREFIX, Subject};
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
            Box::pin(Trial::plan(self, site, *kind, HOLD).await?.run(tenants)).await?;
        }
        guests::leave(site).await
    }
}

/// The file system to which a node's files have moved for its fault, if any.
type MovedFiles = Arc<Option<SmallDisk>>;

/// One fault, from its preparation to the audit after its repair.
struct Trial<'a> {
    world: &'a World<'a>,
    site: &'a Site,
    part: SickPart,
    /// A healthy storage node, from which the test learns the state of the catalogue.
    witness: usize,
    leader: Cell<Option<usize>>,
    /// The witness's latest status.
    witnessed: RefCell<Value>,
    /// Whether clients write, which a slow disk needs to show.
    has_writes: bool,
    /// Whether only the fault can delay anything, as in a simulated cluster without tenants.
    is_exact: bool,
    /// The time for which requests start and reports are judged.
    hold: Duration,
    began: Cell<Instant>,
    repaired: Cell<Option<Instant>>,
    /// The verdicts so far, each with the operation or object that it concerns.
    verdicts: RefCell<BTreeSet<(Verdict, String)>>,
}

impl<'a> Trial<'a> {
    async fn plan(
        world: &'a World<'a>,
        site: &'a Site,
        kind: Sickness,
        hold: Duration,
    ) -> Checked<Self> {
        let (nodes, random) = (site.nodes(), &world.random);
        let leader = node_index(text(&site.get("status", &[]).await?["cluster"]["leader"]));
        let guests = site.injector.cluster.guests();
        let node = match (kind, leader) {
            _ if kind.can_hit_guest() && random.one_in(if kind.is_of_link() { 2 } else { 3 }) => {
                guests.start + random.index(guests.len())
            }
            (Sickness::DeadLeader, Some(leader)) => leader,
            (Sickness::DeadNode, Some(leader)) => (leader + 1 + random.index(nodes - 1)) % nodes,
            (_, Some(leader)) if random.one_in(3) => leader,
            _ => random.index(nodes),
        };
        let may_serve = !kind.is_of_process() && !kind.is_of_link();
        let engine = match kind {
            _ if node >= nodes => {
                leader.filter(|_| random.one_in(2)).unwrap_or(random.index(nodes))
            }
            Sickness::LostQuorum => node,
            _ if may_serve && random.one_in(2) => node,
            _ => (node + nodes - 1) % nodes,
        };
        let part = SickPart { kind, variant: Variant::Plain, node, engine, nodes };
        Ok(Trial {
            world,
            site,
            part,
            witness: (0..nodes).find(|it| !part.touches(*it)).unwrap_or(engine),
            leader: leader.into(),
            witnessed: RefCell::default(),
            has_writes: true,
            is_exact: false,
            hold,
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
        let subjects = self.create_subjects(Kind::value_variants()).await?;
        let mut callers = Caller::of_all(self, &subjects).await?;
        let disk = self.prepare().await?;
        canary.must("attach_volume", json!({"node": node_name(part.engine)})).await?;
        self.attach_in_turn(&subjects, Attachment::value_variants()).await?;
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
        self.clean_up(disk).await?;
        site.journal.count("lasting faults");
        world.wait_healthy().await
    }

    async fn create_subjects(&self, kinds: &[Kind]) -> Checked<Vec<Subject>> {
        let (number, is_secure) = (serial(), self.site.injector.campaign.secure);
        let name = |kind: &Kind| format!("{PREFIX}{number}-{}", spelling(kind));
        let (origin, mut all) = (name(&Kind::ThreeReplicas), Vec::new());
        for kind in kinds.iter().filter(|it| is_secure || **it != Kind::Encrypted) {
            all.push(
                Subject::create(self.site, &name(kind), *kind, self.nearest(), &origin).await?,
            );
        }
        Ok(all)
    }

    async fn attach_in_turn(&self, subjects: &[Subject], ways: &[Attachment]) -> Checked {
        let ways = ways.iter().cycle().skip(self.world.random.index(ways.len()));
        for (subject, attachment) in subjects.iter().zip(ways) {
            subject.attach(*attachment, self.draw_node()).await?;
            // The sick link of a restricted node matters only if an engine is at its other end.
            if *attachment == Attachment::Restricted && self.part.is_of_restricted() {
                let to = json!({"node": node_name(self.part.engine)});
                subject.volume.must("move_volume", to).await?;
            }
        }
        Ok(())
    }

    /// The storage node that is closest to the fault.
    fn nearest(&self) -> usize {
        if self.part.is_of_guest() { self.part.engine } else { self.part.node }
    }

    /// Draws a storage node, and favours those that the fault touches.
    fn draw_node(&self) -> usize {
        let random = &self.world.random;
        random.weighted(&[
            (2, self.nearest()),
            (1, self.part.engine),
            (3, random.index(self.part.nodes)),
        ])
    }

    async fn prepare(&self) -> Checked<MovedFiles> {
        let (part, injector) = (self.part, &self.site.injector);
        let disk = Arc::new(blocking(injector, move |it| part.prepare(it)).await?);
        // The node that has restarted must be back, or its absence would be the fault.
        blocking(injector, |it| it.cluster.wait_formed()).await?;
        Ok(disk)
    }

    /// Undoes [`Self::create_subjects`] and [`Self::prepare`].
    async fn clean_up(&self, disk: MovedFiles) -> Checked {
        let (part, injector) = (self.part, &self.site.injector);
        subject::remove_all(self.site).await?;
        blocking(injector, move |it| part.restore(it, Option::as_ref(&disk))).await?;
        Ok(blocking(injector, |it| it.cluster.wait_formed()).await?)
    }

    async fn begin(&self, disk: &MovedFiles) -> Checked {
        let (part, bucket, disk) = (self.part, self.world.bucket.clone(), disk.clone());
        self.began.set(Instant::now());
        Ok(blocking(&self.site.injector, move |it| part.begin(it, &bucket, Option::as_ref(&disk)))
            .await?)
    }

    async fn repair(&self, disk: &MovedFiles) -> Checked {
        let (part, bucket, disk) = (self.part, self.world.bucket.clone(), disk.clone());
        self.site.journal.record(None, &format!("# east: {self} ends"));
        self.repaired.set(Some(Instant::now()));
        Ok(blocking(&self.site.injector, move |it| part.repair(it, &bucket, Option::as_ref(&disk)))
            .await?)
    }

    /// Injects the fault, runs the callers and the watchers, and repairs the fault.
    async fn hold(
        &self,
        canary: &Volume,
        callers: &mut [Caller<'_>],
        disk: &MovedFiles,
    ) -> Checked {
        let Trial { site, part, .. } = *self;
        let connection = eventually(async || self.connect(part.engine, &canary.name).await).await?;
        let filler = match part.kind {
            Sickness::FullDisk => Some(self.create_filler().await?),
            _ => None,
        };
        if part.kind.is_of_bucket() {
            self.begin_restore().await?;
        }
        let before = self.observe("status", &[]).await?;
        site.journal.fault(None, &format!("east: {self} begins"));
        if part.kind.follows_writes() {
            self.wear_disk_out(canary, &connection).await?;
        }
        self.began.set(Instant::now());
        let fault = async {
            self.begin(disk).await?;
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
            self.repair(disk).await?;
            held
        };
        let (held, longest) = tokio::join!(fault_and_repair, self.load(canary, &connection));
        let longest = held.and(longest)?;
        println!("    held for {:.0?}, longest write {longest:.1?}", self.age());
        Ok(())
    }

    /// Restores a volume, whose data the bucket holds back until the repair.
    async fn begin_restore(&self) -> Checked {
        let (site, name) = (self.site, format!("{PREFIX}{}", serial()));
        let origin = Volume::create(site, &name, MIB, site.replicas()).await?;
        // The bucket holds only large requests, so the data must not be compressible.
        let noise = Vec::from_iter(
            (0..MIB / 8).flat_map(|_| self.world.random.within(0..u64::MAX).to_le_bytes()),
        );
        origin.must("attach_volume", json!({"node": node_name(self.witness)})).await?;
        eventually(async || {
            Ok(self.connect(self.witness, &name).await?.call(write_at(0, &noise)).await?)
        })
        .await?;
        subject::back_up(site, &name).await?;
        self.world.bucket.set(|it| it.hold_from_bytes = Some(MIB / 16));
        let restore = Kind::Restored.restoration(&format!("{name}{ARRIVING}"), &name);
        site.must("restore_volume", &[TARGET], restore).await.map(drop)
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
        self.age() < self.hold
    }

    /// Draws one of the fault's variants.
    fn varied(self) -> Self {
        let variant = self.world.random.pick(self.part.kind.variants()).copied();
        let part = SickPart { variant: variant.unwrap_or(Variant::Plain), ..self.part };
        let witness = (0..part.nodes).find(|it| !part.touches(*it)).unwrap_or(part.engine);
        Self { part, witness, ..self }
    }

    fn running_nodes(&self) -> Vec<usize> {
        (0..self.site.injector.cluster.guests().end).filter(|it| self.part.runs(*it)).collect()
    }

    /// Sends the witness a read that has no dependencies.
    async fn observe(&self, id: &'static str, args: &[&str]) -> Checked<Value> {
        Ok(self.site.call_at(self.witness, id, args, NONE).await?)
    }

    /// Sends a request once, and judges its answer. `is_in_doubt` says that an earlier change of its
    /// volume may still be running.
    async fn request(&self, request: &Request, is_in_doubt: bool) -> Result<Value, ApiError> {
        let (Request { id, involved, body, .. }, sent) = (request, self.age());
        let args: Vec<_> = request.args.iter().map(String::as_str).collect();
        let outcome = self.site.call_at(involved.asked, id, &args, body.clone()).await;
        let (took, error) = (self.age().saturating_sub(sent), outcome.as_ref().err());
        // An operation on several objects lists its failures in its answer.
        let failure = outcome.iter().flat_map(items).find_map(|it| it["failure"].as_str());
        let failure = failure.filter(|_| *id == "rewrap").map(str::to_owned);
        let explanation = error.map(ApiError::explanation).or(failure);
        let is_blocked = match error {
            Some(it) if it.status == 404 => self.has_given_way(request).await,
            Some(it) => is_in_doubt && it.is("in-progress"),
            None => false,
        };
        let answer = Answer { sent, took, error: explanation.as_deref(), is_blocked };
        let promise = coverage::operation(id).promise;
        // A comparison tries every replica.
        let is_late = self.is_exact
            && *id != "verify_volume"
            && judge::waits_needlessly(self.part, promise, involved, took);
        if let Some(verdict) =
            judge::answer(self.part, promise, involved, answer).or(is_late.then_some(Verdict::Late))
        {
            let what = error.map(ToString::to_string).or(explanation).unwrap_or(args.join(" "));
            let (asked, volume) = (node_name(involved.asked), &involved.volume);
            self.convict(
                verdict,
                id,
                &format!("{asked} took {took:.1?} for {what}, given {body} and {volume}"),
            );
        }
        self.site.journal.count("requests judged");
        outcome
    }

    /// Whether the request's volume has left the trash, because writes waited for the space of its only
    /// replica.
    async fn has_given_way(&self, request: &Request) -> bool {
        let is_purge = |it: &Value| {
            text(&it["what"]).contains("from the trash early")
                && text(&it["what"]).contains(&request.args[0])
        };
        self.part.kind == Sickness::FullDisk
            && request.removes == Some(Object::Trashed)
            && request.involved.volume.voters.iter().all(|it| it.len() == 1)
            && self.observe("events", &[]).await.is_ok_and(|it| items(&it).iter().any(is_purge))
    }

    /// Fails the campaign without ending it. A repetition goes only to the journal's file.
    fn convict(&self, verdict: Verdict, about: &str, detail: &str) {
        let what = format!("{verdict:?} of {about} after {:.0?} of {self}: {detail}", self.age());
        if !self.verdicts.borrow_mut().insert((verdict, about.to_owned())) {
            return self.site.journal.trace(None, &format!("# again: {what}"));
        }
        let failure = match verdict {
            Verdict::Late | Verdict::NeedlessFailure | Verdict::Leftover => Failure::Progress(what),
            _ => Failure::Truth(what),
        };
        self.site.journal.fail(None, &failure);
    }
}

impl fmt::Display for Trial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.part.touched();
        let nodes = Vec::from_iter(nodes.map(node_name)).join(" and ");
        let variant = match self.part.variant {
            Variant::Plain => String::new(),
            other => format!(" ({other:?})"),
        };
        write!(
            f,
            "{}{variant}{}{nodes}",
            spelling(&self.part.kind),
            if nodes.is_empty() { "" } else { " at " }
        )
    }
}
