//! Begins a short fault while changes are in flight. Each change must happen whole or not at all, must
//! succeed when it is repeated, and must leave nothing behind that blocks the next one.

use super::caller::{Caller, is_refusal};
use super::clients::write_block;
use super::judge::{self, DETECTION_MAX, Verdict};
use super::requests::{Object, Request};
use super::subject::{Attachment, Kind, PREFIX, users};
use super::truth::{Placement, node_name};
use super::upkeep::SERVICE_MAX;
use super::{MovedFiles, Trial};
use crate::cluster::{VOLUME, api::ApiError};
use crate::nbd::Connection;
use crate::operate::coverage;
use crate::operate::failure::{Checked, eventually};
use crate::operate::layout::MIB;
use crate::operate::model::{History, now_ms};
use crate::operate::sickness::Sickness;
use crate::operate::site::{NONE, Site, items};
use crate::operate::volume::Volume;
use crate::operate::world::World;
use crate::simulation::is_simulated;
use clap::ValueEnum as _;
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until, timeout};

/// Each kind of fault gets new volumes, and begins several times.
const KINDS: usize = 2;
const ONSETS: usize = 5;
/// A change is sent up to `2^LEAD_BITS` ms before the fault. The quickest take 2 ms.
const LEAD_BITS: u64 = 8;
/// These lengths lie on both sides of an election, a failover and a request's timeout.
const LENGTHS_S: [u64; 6] = [0, 1, 3, 7, 15, 40];
const RETRY_PAUSE: Duration = Duration::from_millis(700);

/// What a caller does after an answer that leaves the outcome unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reaction {
    GivesUp,
    RepeatsLater,
    KeepsRepeating,
}

/// A change, and what its caller knows of it when the fault has ended.
struct Interrupted {
    request: Request,
    before: Value,
    reaction: Reaction,
    error: Option<ApiError>,
    /// The clients that neither the change nor the fault has a reason to disconnect, with their nodes.
    bystanders: Vec<(usize, Connection)>,
}

impl World<'_> {
    pub(in crate::operate) async fn interrupt_changes(&self) -> Checked {
        self.start_first_cluster().await?;
        let site = &Site { user: PREFIX.to_owned(), ..self.sites[0].clone() };
        // The caller of the cluster grants this volume to its clients.
        Volume::create(site, VOLUME, MIB, site.replicas()).await?;
        let mut kinds = Sickness::value_variants().to_vec();
        kinds.retain(|it| it.can_be_short(is_simulated()));
        // Only these faults let a proposal time out and take effect later.
        kinds.extend([Sickness::HungMetadata, Sickness::LostMetadataQuorum, Sickness::LostQuorum]);
        let drawn = (0..KINDS).filter_map(|_| self.random.pick(&kinds).copied()).collect();
        for kind in self.scenario.chosen_sicknesses().unwrap_or(drawn) {
            Box::pin(Trial::plan(self, site, kind, Duration::ZERO).await?.varied().interrupt())
                .await?;
        }
        Ok(())
    }
}

impl Trial<'_> {
    async fn interrupt(&self) -> Checked {
        let (site, prepared_ms) = (self.site, now_ms());
        println!("  short fault: {self}");
        let subjects = self.create_subjects(Kind::value_variants()).await?;
        let mut callers = Caller::of_all(self, &subjects).await?;
        let disk = self.prepare().await?;
        self.attach_in_turn(&subjects, Attachment::value_variants()).await?;
        for _ in 0..ONSETS {
            site.wait_healthy().await?;
            let onset = Instant::now() + Duration::from_millis(4 << LEAD_BITS);
            self.repaired.set(None);
            let changes = join_all(callers.iter().map(|it| it.send_before(onset)));
            let (changes, ended) = tokio::join!(changes, self.come_and_go(onset, &disk));
            sleep_until((ended? + DETECTION_MAX).into()).await;
            site.wait_healthy().await?;
            self.check_intents().await?;
            let changes = changes.into_iter().collect::<Checked<Vec<_>>>()?;
            try_join_all(callers.iter_mut().zip(changes).map(|(it, change)| it.resume(change)))
                .await?;
        }
        self.check_aftermath(prepared_ms).await?;
        try_join_all(callers.iter_mut().map(Caller::audit)).await?;
        self.clean_up(disk).await
    }

    /// A node abandons its failed snapshots at once. Those of a node that has stopped stay for 90 s.
    async fn check_intents(&self) -> Checked {
        let kind = self.part.kind;
        if kind == Sickness::FailedDisk || kind.is_of_process() && kind != Sickness::FrozenFollower
        {
            return Ok(());
        }
        let all = self.observe("list_snapshots", &[]).await?;
        for it in items(&all["snapshots"]).iter().filter(|it| it["state"] == "creating") {
            // A schedule may be taking a snapshot right now.
            sleep(DETECTION_MAX / 2).await;
            if items(&self.observe("list_snapshots", &[]).await?["snapshots"]).contains(it) {
                self.convict(Verdict::Leftover, "a snapshot", &format!("{it} stays unfinished"));
            }
        }
        self.site.journal.count("intents compared");
        Ok(())
    }

    /// Returns the time at which the repair was complete.
    async fn come_and_go(&self, onset: Instant, disk: &MovedFiles) -> Checked<Instant> {
        let length_s = LENGTHS_S[self.world.random.index(LENGTHS_S.len())];
        sleep_until(onset.into()).await;
        self.site.journal.fault(None, &format!("east: {self} begins, for {length_s} s"));
        let begun = self.begin(disk).await;
        sleep(Duration::from_secs(length_s)).await;
        self.repair(disk).await.and(begun).map(|()| Instant::now())
    }
}

impl Caller<'_> {
    /// Draws a change and the node that gets it. A change with more dependencies has more steps to interrupt.
    fn draw_change(&self, shown: &Value) -> Request {
        let (part, mut all) = (self.trial.part, self.menu(shown));
        all.retain(|it| !coverage::is_read(coverage::operation(it.id)));
        let weight = |it: &Request| coverage::operation(it.id).promise.dependencies.len().pow(2);
        let weights = Vec::from_iter(all.iter().map(weight).zip(0..));
        let mut request = all.swap_remove(self.random.weighted(&weights));
        request.involved.asked = self
            .random
            .weighted(&[(1, part.node.min(part.nodes)), (2, self.random.index(part.nodes + 1))]);
        request
    }

    async fn send_before(&self, onset: Instant) -> Checked<Interrupted> {
        use Reaction::{GivesUp, KeepsRepeating, RepeatsLater};
        let (trial, random, before) = (self.trial, &self.random, self.look().await?);
        let mut request = self.draw_change(&before);
        let reaction = random.weighted(&[(1, GivesUp), (1, RepeatsLater), (1, KeepsRepeating)]);
        let bystanders = self.connect_bystanders(&request, &before).await?;
        let lead_us = random.within(0..1000 << random.within(1..LEAD_BITS + 1));
        sleep_until((onset - Duration::from_micros(lead_us)).into()).await;
        let mut error = self.send_judged(&request, false).await;
        trial.site.journal.count(match Instant::now() > onset {
            true => "changes interrupted",
            false => "changes just before a fault",
        });
        let is_over = || trial.repaired.get().is_some_and(|it| it.elapsed() > DETECTION_MAX / 2);
        let is_unknown = error.as_ref().is_some_and(|it| !is_refusal(it));
        while is_unknown && reaction == KeepsRepeating && error.is_some() && !is_over() {
            sleep(RETRY_PAUSE).await;
            request.involved.asked = random.index(trial.part.nodes + 1);
            // A refusal says nothing about the earlier attempts.
            error = self.send_judged(&request, true).await.and(error);
        }
        Ok(Interrupted { request, before, reaction, error, bystanders })
    }

    async fn connect_bystanders(
        &self,
        request: &Request,
        shown: &Value,
    ) -> Checked<Vec<(usize, Connection)>> {
        let (trial, mut all) = (self.trial, Vec::new());
        let may_end_use = ["attach_volume", "share_volume", "detach_volume", "release_volume"];
        let Some(subject) = self.subject.filter(|_| !may_end_use.contains(&request.id)) else {
            return Ok(all);
        };
        // An engine ends when its last quorum has failed, because no wait can bring that back.
        let volume = &Placement::of(shown);
        if trial.part.kind == Sickness::FailedDisk
            && !volume.engine.is_some_and(|it| trial.part.has_quorum(volume, it))
        {
            return Ok(all);
        }
        // The clients of a restricted node reconnect whenever the engine moves.
        let stays = |it: &usize| !trial.part.is_sick(*it) && *it <= trial.part.nodes;
        for user in users(shown).into_iter().filter(stays) {
            let connection = eventually(async || trial.connect(user, &subject.volume.name).await);
            all.push((user, connection.await?));
        }
        Ok(all)
    }

    /// Sends a change while the fault may last. Returns its error, unless it is known to have happened.
    async fn send_judged(&self, request: &Request, is_repeated: bool) -> Option<ApiError> {
        let (trial, sent) = (self.trial, Instant::now());
        let error = self.send(request).await.err();
        // No deadline runs for a frozen process.
        let is_frozen = trial.part.kind == Sickness::FrozenFollower
            && trial.part.is_sick(request.involved.asked);
        let thawed = trial.repaired.get().filter(|_| is_frozen).unwrap_or(sent);
        let (asked, took) = (node_name(request.involved.asked), sent.max(thawed).elapsed());
        let error = error.filter(|it| !(is_repeated && judge::shows_effect(request, it)));
        let what = error.as_ref().map_or(request.args.join(" "), ToString::to_string);
        let detail = format!("{asked} took {took:.1?} for {what}, given {}", request.body);
        if took >= coverage::operation(request.id).promise.deadline {
            trial.convict(Verdict::Late, request.id, &detail);
        } else if error
            .as_ref()
            .is_some_and(|it| judge::blames_request(trial.part, &request.involved, it))
        {
            trial.convict(Verdict::WrongStatus, request.id, &detail);
        }
        error
    }

    /// Continues in a cluster that is healthy again, where every change must succeed at once.
    async fn resume(&mut self, change: Interrupted) -> Checked {
        let Interrupted { request, before, reaction, mut error, bystanders } = change;
        if error.as_ref().is_some_and(|it| !is_refusal(it)) && reaction != Reaction::GivesUp {
            error = self.send_healthy(&request, true).await.and(error);
        }
        self.update_model(&request, &before, error.as_ref());
        self.is_in_doubt = false;
        sleep(RETRY_PAUSE).await;
        let shown = self.look().await?;
        self.check_settings(&shown);
        self.check_copy(&request, error.is_none()).await?;
        if let Some(subject) = self.subject {
            for (user, connection) in bystanders {
                let written =
                    timeout(SERVICE_MAX, write_block(&connection, subject.base[0], 0)).await;
                if !matches!(written, Ok(Ok(()))) {
                    let (id, user) = (request.id, node_name(user));
                    let detail = format!("{user} drops {} after {id}: {written:?}", shown["name"]);
                    self.trial.convict(Verdict::NeedlessFailure, "a client", &detail);
                }
                self.trial.site.journal.count("clients judged");
            }
            for user in users(&shown) {
                if !self.trial.is_served(subject, user, SERVICE_MAX).await? {
                    let detail =
                        format!("{} is not served after {}: {shown}", node_name(user), request.id);
                    self.trial.convict(Verdict::Leftover, "a client", &detail);
                }
            }
        }
        let next = self.draw_change(&shown);
        let error = self.send_healthy(&next, false).await;
        self.update_model(&next, &shown, error.as_ref());
        sleep(RETRY_PAUSE).await;
        Ok(())
    }

    async fn send_healthy(&self, request: &Request, is_repeated: bool) -> Option<ApiError> {
        self.trial.site.journal.count("changes judged after a fault");
        let error = self.send(request).await.err()?;
        if is_repeated && judge::shows_effect(request, &error) {
            return None;
        }
        let which = if is_repeated { "a repetition" } else { "the next change" };
        let detail = format!("{which} fails with {error}, given {}", request.body);
        self.trial.convict(Verdict::Leftover, request.id, &detail);
        Some(error)
    }

    /// A clone or a restored volume that exists must have all the data of its source.
    async fn check_copy(&self, request: &Request, must_exist: bool) -> Checked {
        let (Some(subject), Some((Object::Sibling, name))) = (self.subject, &request.creates)
        else {
            return Ok(());
        };
        let site = self.trial.site;
        let shown = match site.call_at(self.trial.witness, "show_volume", &[name], NONE).await {
            Err(error) if error.status == 404 && !must_exist => return Ok(()),
            answer => answer?,
        };
        if !request.body["source"].is_null() {
            let copy = Volume::new(site, &json!({"volume": shown}));
            let expected = match request.body["source"]["volume"].is_string() {
                true => subject.expected.borrow().clone(),
                false => History::of(subject.base.clone()),
            };
            copy.read(&format!("the copy {name}"), &expected).await?;
            copy.detach().await?;
        }
        Ok(())
    }
}
