//! An administrator's work on replicas, disks and nodes while a fault lasts. Each piece of work must
//! end, or a condition must say what it waits for.

use super::Trial;
use super::caller::Caller;
use super::judge::Verdict;
use super::pairs::Factor;
use super::requests::Request;
use super::subject::{BASE, PREFIX, Subject, users};
use super::truth::{Involved, Placement, node_name};
use crate::cluster::api::ApiError;
use crate::operate::failure::Checked;
use crate::operate::layout::MIB;
use crate::operate::sickness::{SickPart, Sickness, Variant};
use crate::operate::site::{NONE, items, number, text};
use crate::operate::volume::serial;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The time for work on a few blocks, which allows for one attempt at a sick part.
pub(super) const WORK_MAX: Duration = Duration::from_secs(90);
pub(super) const POLL: Duration = Duration::from_secs(2);
const CHORES: usize = 7;
/// For this long, each volume gets the requests of a lasting fault.
const REQUESTS_FOR: Duration = Duration::from_secs(40);
/// A client waits at most this long for a failover.
pub(super) const SERVICE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chore {
    Scrub,
    AddReplicas,
    Clone,
    BorrowDisk,
    RemoveHungDisk,
    DrainNode,
    DamageStore,
    RestartGuest,
    RestartSickNode,
    StallStart,
    MakeVolumes,
    TemptLink,
    MoveEngines,
    InterruptMoves,
    MoveToIdleGuest,
    FailOver,
    ReplaceLeader,
}

/// The chores that a fault allows. Those in which the product must treat it specially weigh more.
fn chores(part: SickPart, has_metadata: bool) -> Vec<(usize, Chore)> {
    let kind = part.kind;
    match kind {
        _ if !has_metadata => return vec![(1, Chore::StallStart)],
        Sickness::LostKeys => return vec![(1, Chore::FailOver)],
        _ => {}
    }
    let is_storage = !part.is_of_guest();
    let can_restart =
        kind.is_of_disk() || kind.is_of_link() || part.variant == Variant::RefusingAudit;
    let mut all = vec![
        (2, Chore::Scrub),
        (if part.repels_replicas(part.node) { 6 } else { 2 }, Chore::AddReplicas),
        (if kind == Sickness::HungDisk { 6 } else { 1 }, Chore::Clone),
        (2, Chore::BorrowDisk),
        (2, Chore::RemoveHungDisk),
        (2, Chore::DrainNode),
        (2, Chore::DamageStore),
        (2, Chore::RestartGuest),
        (3 * usize::from(is_storage && can_restart), Chore::RestartSickNode),
        (3 * usize::from(is_storage && kind == Sickness::IsolatedNode), Chore::StallStart),
        (if kind.is_of_process() { 6 } else { 2 }, Chore::MakeVolumes),
        (12 * usize::from(part.splits_storage()), Chore::TemptLink),
        (6, Chore::MoveEngines),
        (6 * usize::from((0..part.nodes).all(|it| part.has_metadata(it))), Chore::InterruptMoves),
        (3 * usize::from(is_storage && !kind.is_of_network()), Chore::MoveToIdleGuest),
        (3, Chore::FailOver),
        (2, Chore::ReplaceLeader),
    ];
    all.retain(|it| it.0 > 0);
    all
}

/// Whether a status has a condition with this cause.
pub(super) fn reports(status: &Value, cause: &str) -> bool {
    items(&status["conditions"]).iter().any(|it| it["cause"] == cause)
}

/// Whether a volume has a replica whose `field` is `value`.
pub(super) fn has_replica(status: &Value, field: &str, value: &str) -> bool {
    items(&status["volumes"])
        .iter()
        .flat_map(|it| items(&it["replicas"]))
        .any(|it| it[field] == value)
}

impl Trial<'_> {
    /// Returns whether the cluster has the same nodes and disks as before.
    pub(super) async fn keep_up(&self, subjects: &[Subject]) -> Checked<bool> {
        let disks = self.observe("list_disks", &[]).await?;
        tokio::select! {
            biased;
            never = self.watch_placement(items(&disks)) => never,
            is_whole = Box::pin(self.do_chores(subjects)) => is_whole,
        }
    }

    async fn do_chores(&self, subjects: &[Subject]) -> Checked<bool> {
        let (random, part) = (&self.world.random, self.part);
        let (mut left, mut is_whole) = (chores(part, part.has_metadata(self.witness)), true);
        let is_limited = left.len() == 1;
        for _ in 0..CHORES.min(left.len()) {
            let chore = random.weighted(&left);
            left.retain(|it| it.1 != chore);
            self.site.record(&format!("# upkeep: {chore:?}"));
            let name = &subjects[random.index(subjects.len())].volume.name;
            let faults = self.site.journal.totals().faults;
            let before = self.observe("list_volumes", &[]).await?;
            match chore {
                Chore::Scrub => self.scrub(name).await?,
                Chore::AddReplicas => {
                    self.add_replicas().await?;
                    for subject in subjects {
                        self.add_replica(&subject.volume.name).await?;
                    }
                }
                Chore::Clone => self.clone_snapshot(&subjects[0].volume.name).await?,
                Chore::BorrowDisk => is_whole &= self.borrow_disk().await?,
                Chore::RemoveHungDisk => self.remove_hung_disk().await?,
                Chore::DrainNode => self.drain_healthy_node().await?,
                Chore::DamageStore => self.damage_store(name).await?,
                Chore::RestartGuest => self.restart_guest().await?,
                Chore::RestartSickNode => self.restart_sick_node(name).await?,
                Chore::StallStart => self.stall_start(name).await?,
                Chore::MoveEngines => {
                    for subject in subjects {
                        self.move_engine(subject).await?;
                    }
                }
                Chore::InterruptMoves => {
                    for subject in subjects {
                        self.interrupt_move(subject).await?;
                    }
                }
                Chore::MakeVolumes => self.make_volumes(&subjects[0].volume.name).await?,
                Chore::TemptLink => self.tempt_link().await?,
                Chore::MoveToIdleGuest => self.move_to_idle_guest(&subjects[0]).await?,
                Chore::FailOver => self.fail_over(subjects).await?,
                Chore::ReplaceLeader => self.replace_leader(name).await?,
            }
            self.site.journal.count("chores judged");
            if self.site.journal.totals().faults > faults {
                // The chore had a second fault, whose replicas must catch up first.
                sleep(SERVICE_MAX / 2).await;
            } else {
                self.check_engines(&before).await?;
            }
        }
        if random.one_in(2) {
            self.site.record("# upkeep: requests");
            let until = self.age() + REQUESTS_FOR;
            let mut callers =
                Vec::from_iter(subjects.iter().map(|it| Caller::without_objects(self, Some(it))));
            try_join_all(callers.iter_mut().map(|it| it.run_until(until))).await?;
        }
        let has_spare = self.fit_nodes().len() > 3 && !part.is_of_guest();
        let is_kept = match part.kind {
            _ if is_limited => Ok(true),
            kind if kind.is_of_disk() && random.one_in(2) => {
                self.replace_disk().await.map(|()| false)
            }
            kind if has_spare && kind.is_of_process() => self.retire_node().await,
            _ => Ok(true),
        };
        Ok(is_kept? && is_whole)
    }

    /// The storage nodes that the fault leaves alone.
    pub(super) fn fit_nodes(&self) -> Vec<usize> {
        (0..self.part.nodes).filter(|it| !self.part.touches(*it)).collect()
    }

    /// Sends a judged request to the node that it names, or else to the witness.
    pub(super) async fn ask(
        &self,
        id: &'static str,
        args: &[&str],
        body: Value,
        involved: Involved,
    ) -> Result<Value, ApiError> {
        let asked = involved.named.filter(|_| id == "add_disk").unwrap_or(self.witness);
        self.site.journal.pairs().add(&[Factor::Fault(self.part.kind), Factor::Operation(id)]);
        self.request(&Request::new(id, args, body, Involved { asked, ..involved }), false).await
    }

    /// Polls a volume, or else the status, until `has_ended` holds. Returns that answer.
    pub(super) async fn await_end(
        &self,
        work: &str,
        volume: Option<&str>,
        has_ended: impl Fn(&Value) -> bool,
    ) -> Checked<Option<Value>> {
        let began = Instant::now();
        loop {
            sleep(POLL).await;
            let shown =
                self.observe(volume.map_or("status", |_| "show_volume"), volume.as_slice()).await?;
            if has_ended(&shown) {
                return Ok(Some(shown));
            }
            if began.elapsed() >= WORK_MAX {
                let summaries = items(&shown["conditions"]).iter().map(|it| text(&it["summary"]));
                self.convict(
                    Verdict::Stuck,
                    work,
                    &format!("the conditions are {:?}", Vec::from_iter(summaries)),
                );
                self.site.journal.trace(None, &format!("# {shown}"));
                return Ok(None);
            }
        }
    }

    async fn scrub(&self, name: &str) -> Checked {
        let volume = Placement::of(&self.observe("show_volume", &[name]).await?);
        let is_served = volume.engine.is_some_and(|it| self.part.has_quorum(&volume, it));
        let began = Instant::now();
        if is_served
            && self
                .ask("scrub_volume", &[name], NONE, Involved { volume, ..Involved::default() })
                .await
                .is_ok()
        {
            let is_recent = |age_s| Duration::from_secs(age_s) <= began.elapsed();
            // A scrub that lacks a replica says so in an event, and resumes later.
            let notice = format!("volume {name}: scrub did not finish");
            loop {
                sleep(POLL).await;
                let scrub = self.observe("show_volume", &[name]).await?["scrub"].take();
                let events = self.observe("events", &[]).await?;
                if scrub["percent"].is_null() && scrub["age_s"].as_u64().is_some_and(is_recent)
                    || items(&events).iter().any(|it| text(&it["what"]).starts_with(&notice))
                {
                    break;
                }
                if began.elapsed() >= WORK_MAX {
                    self.convict(Verdict::Stuck, "a scrub", &format!("{name} has {scrub}"));
                    break;
                }
            }
        }
        Ok(())
    }

    /// Grows a new volume to as many replicas as there are healthy nodes, so that each choice of a sick one shows.
    async fn add_replicas(&self) -> Checked {
        let (name, count) = (format!("{PREFIX}-{}", serial()), self.fit_nodes().len());
        let needing = |new_replicas| Involved { new_replicas, ..Involved::default() };
        let create = json!({"name": name, "size_bytes": MIB, "replicas": 1});
        if self.ask("create_volume", &[], create, needing(1)).await.is_ok()
            && self
                .ask("set_replicas", &[&name], json!({"replicas": count}), needing(count))
                .await
                .is_ok()
        {
            self.await_end("a rebuild", Some(&name), |it| {
                Placement::of(it).voters[0].len() >= count
            })
            .await?;
            // Only a sick node could take one more.
            for replicas in [count + 1, count].into_iter().filter(|_| count < self.part.nodes) {
                let _ = self
                    .ask("set_replicas", &[&name], json!({"replicas": replicas}), needing(replicas))
                    .await;
                sleep(4 * POLL).await;
            }
        }
        Ok(())
    }

    /// A clone with fewer replicas than its source leaves a hung one out, even on the node that it prefers.
    async fn clone_snapshot(&self, source: &str) -> Checked {
        let (part, name) = (self.part, format!("{PREFIX}-{}", serial()));
        let volume = Placement {
            engine: None,
            ..Placement::of(&self.observe("show_volume", &[source]).await?)
        };
        let has_choice = volume.voters[0].iter().filter(|it| !part.touches(**it)).count() >= 2;
        let (snapshot, involved) = (
            format!("{source}@{BASE}"),
            Involved { volume, new_replicas: 2, ..Involved::default() },
        );
        let _ = self
            .ask(
                "preview_snapshot_deletion",
                &[&format!("snapshots={snapshot}")],
                NONE,
                involved.clone(),
            )
            .await;
        let near = node_name(self.nearest());
        let create = json!({"name": name, "size_bytes": 0, "replicas": 2, "near": near, "source": {"snapshot": snapshot}});
        if let Ok(clone) = self.ask("create_volume", &[], create, involved).await
            && has_choice
            && part.repels_replicas(part.node)
            && has_replica(&json!({"volumes": [clone["volume"]]}), "node", &node_name(part.node))
        {
            self.convict(Verdict::Misplaced, "a clone", &clone.to_string());
        }
        Ok(())
    }

    /// Gives a detached volume one more replica, if its healthy voters have a quorum and a node is free.
    async fn add_replica(&self, name: &str) -> Checked {
        let (shown, fit) = (self.observe("show_volume", &[name]).await?, self.fit_nodes());
        let (volume, wanted) = (Placement::of(&shown), number(&shown["replicas_wanted"]) as usize);
        let healthy = |it: &Placement| it.voters[0].iter().filter(|it| fit.contains(it)).count();
        let (before, is_plain) = (healthy(&volume), volume.voters.len() == 1);
        if volume.engine.is_some() || !is_plain || 2 * before <= wanted || fit.len() <= wanted {
            return Ok(());
        }
        let involved = Involved { new_replicas: wanted + 1, ..Involved::default() };
        if self
            .ask("set_replicas", &[name], json!({"replicas": wanted + 1}), involved)
            .await
            .is_ok()
        {
            self.await_end("a rebuild", Some(name), |it| healthy(&Placement::of(it)) > before)
                .await?;
        }
        Ok(())
    }

    /// Drains a node, and returns whether it has become empty.
    async fn empty_node(&self, node: &str) -> Checked<bool> {
        let is_empty = |it: &Value| !has_replica(it, "node", node);
        if self
            .ask("set_duty", &[node], json!({"duty": "draining"}), Involved::default())
            .await
            .is_err()
        {
            return Ok(false);
        }
        let ended = self
            .await_end("a drain", None, |it| is_empty(it) || reports(it, "drain-stuck"))
            .await?;
        Ok(ended.as_ref().is_some_and(is_empty))
    }

    async fn drain_healthy_node(&self) -> Checked {
        let node =
            node_name(self.world.random.pick(&self.fit_nodes()).copied().unwrap_or(self.witness));
        self.empty_node(&node).await?;
        self.site.turn.set(self.witness);
        self.site.must("set_duty", &[&node], json!({"duty": "full"})).await.map(drop)
    }

    /// Takes the runbook's steps for a node that will not return.
    async fn retire_node(&self) -> Checked<bool> {
        let (part, node) = (self.part, node_name(self.part.node));
        for volume in items(&self.observe("list_volumes", &[]).await?) {
            if users(volume).contains(&part.node) || Placement::of(volume).engine == Some(part.node)
            {
                let _ = self
                    .ask("detach_volume", &[text(&volume["name"])], NONE, Involved::default())
                    .await;
            }
        }
        // A frozen process could wake up at any time, and the others could not tell.
        let is_removed = self.empty_node(&node).await?
            && part.kind != Sickness::FrozenFollower
            && self
                .ask("remove_node", &[&node, "force=true"], NONE, Involved::default())
                .await
                .is_ok();
        if !is_removed {
            self.site.turn.set(self.witness);
            self.site.must("set_duty", &[&node], json!({"duty": "full"})).await?;
        }
        Ok(!is_removed)
    }
}
