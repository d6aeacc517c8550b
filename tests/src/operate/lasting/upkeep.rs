//! An administrator's work on replicas, disks and nodes while a fault lasts. Each piece of work must
//! end, or a condition must say what it waits for.

use super::Trial;
use super::clients::write_block;
use super::judge::Verdict;
use super::pairs::Factor;
use super::requests::Request;
use super::subject::{PREFIX, Subject, users};
use super::truth::{Involved, Placement, node_index, node_name};
use crate::Error;
use crate::chaos::injector::blocking;
use crate::cluster::api::ApiError;
use crate::operate::coverage;
use crate::operate::failure::{Checked, eventually};
use crate::operate::layout::MIB;
use crate::operate::overlap::restart;
use crate::operate::sickness::Sickness;
use crate::operate::site::{NONE, items, number, text};
use crate::operate::volume::serial;
use crate::simulation::{control, is_simulated};
use crate::small_disk::SmallDisk;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The time for work on a few blocks, which allows for one attempt at a sick part.
const WORK_MAX: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_secs(2);
const SPARE_BYTES: u64 = 256 << 20;
const CHORES: usize = 5;
/// A client waits at most this long for a failover.
pub(super) const SERVICE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Chore {
    Scrub,
    AddReplicas,
    BorrowDisk,
    RemoveHungDisk,
    DrainNode,
    DamageStore,
    RestartGuest,
    MoveEngines,
    ReplaceLeader,
}

/// Whether a status has a condition with this cause.
fn reports(status: &Value, cause: &str) -> bool {
    items(&status["conditions"]).iter().any(|it| it["cause"] == cause)
}

/// Whether a volume has a replica whose `field` is `value`.
fn has_replica(status: &Value, field: &str, value: &str) -> bool {
    items(&status["volumes"])
        .iter()
        .flat_map(|it| items(&it["replicas"]))
        .any(|it| it[field] == value)
}

impl Trial<'_> {
    /// Returns whether the cluster has the same nodes and disks as before.
    pub(super) async fn keep_up(&self, subjects: &[Subject]) -> Checked<bool> {
        use Chore::{
            AddReplicas, BorrowDisk, DamageStore, DrainNode, MoveEngines, RemoveHungDisk,
            ReplaceLeader, RestartGuest, Scrub,
        };
        let (random, part) = (&self.world.random, self.part);
        if !part.has_metadata(self.witness) || part.kind == Sickness::LostKeys {
            return Ok(true);
        }
        let mut chores = vec![
            Scrub,
            AddReplicas,
            BorrowDisk,
            RemoveHungDisk,
            DrainNode,
            DamageStore,
            RestartGuest,
            MoveEngines,
            ReplaceLeader,
        ];
        let mut is_whole = true;
        for _ in 0..CHORES {
            let (chore, subject) = (
                chores.remove(random.index(chores.len())),
                &subjects[random.index(subjects.len())],
            );
            self.site.record(&format!("# upkeep: {chore:?}"));
            match chore {
                Scrub => self.scrub(&subject.volume.name).await?,
                AddReplicas => {
                    self.add_replicas().await?;
                    for subject in subjects {
                        self.add_replica(&subject.volume.name).await?;
                    }
                }
                BorrowDisk => is_whole &= self.borrow_disk().await?,
                RemoveHungDisk => self.remove_hung_disk().await?,
                DrainNode => self.drain_healthy_node().await?,
                DamageStore => self.damage_store(&subject.volume.name).await?,
                MoveEngines => {
                    for subject in subjects {
                        self.move_engine(subject).await?;
                    }
                }
                ReplaceLeader => self.replace_leader(&subject.volume.name).await?,
                RestartGuest => self.restart_guest().await?,
            }
            self.site.journal.count("chores judged");
            if matches!(chore, DamageStore | RestartGuest | ReplaceLeader) {
                // The restart was a second fault, whose replicas must catch up first.
                sleep(SERVICE_MAX / 2).await;
            }
        }
        let has_spare = self.fit_nodes().len() > 3 && !part.is_of_guest();
        let is_kept = match part.kind {
            kind if has_spare && kind.is_of_disk() => self.retire_disk().await,
            kind if has_spare && kind.is_of_process() => self.retire_node().await,
            _ => Ok(true),
        };
        Ok(is_kept? && is_whole)
    }

    /// The storage nodes that the fault leaves alone.
    fn fit_nodes(&self) -> Vec<usize> {
        (0..self.part.nodes).filter(|it| !self.part.touches(*it)).collect()
    }

    /// Sends a judged request to the node that it names, or else to the witness.
    async fn ask(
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
    async fn await_end(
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

    /// Returns whether the disk has left again.
    async fn borrow_disk(&self) -> Checked<bool> {
        let (part, random) = (self.part, &self.world.random);
        let mut nodes = Vec::from_iter(0..part.nodes);
        nodes.retain(|it| part.has_metadata(*it) || part.kind == Sickness::FullDataDirectory);
        let named = Involved { named: random.pick(&nodes).copied(), ..Involved::default() };
        let path = tempfile::tempdir_in(self.world.dir).map_err(Error::io("create a disk"))?.keep();
        let add = json!({"path": path, "capacity_bytes": 64 * MIB});
        let Ok(disk) = self.ask("add_disk", &[], add, named.clone()).await else {
            let is_untouched = std::fs::read_dir(&path).is_ok_and(|mut it| it.next().is_none());
            if !is_untouched && part.kind == Sickness::FullDataDirectory {
                self.convict(Verdict::RefusalChanged, "add_disk", "the disk has been formatted");
            }
            return Ok(is_untouched);
        };
        // A replica may move to the new disk meanwhile.
        sleep(POLL * random.index(5) as u32).await;
        self.empty_disk(text(&disk["id"]), named).await
    }

    /// A spare disk hangs once it is empty. Its removal must end in time, and must work after the repair.
    async fn remove_hung_disk(&self) -> Checked {
        let (site, node) = (self.site, self.witness);
        if !is_simulated() || self.part.touches(node) {
            return Ok(());
        }
        let spare = SmallDisk::new(self.world.dir, &format!("spare{}", serial()), SPARE_BYTES)?;
        let add = json!({"path": spare.disk(), "capacity_bytes": SPARE_BYTES / 2});
        let named = Involved { named: Some(node), ..Involved::default() };
        let Ok(disk) = self.ask("add_disk", &[], add, named).await else { return Ok(()) };
        let id = text(&disk["id"]);
        site.turn.set(node);
        site.must("drain_disk", &[id], NONE).await?;
        site.journal.fault(None, &format!("the spare disk of {} hangs", site.path(node)));
        spare.hang()?;
        sleep(POLL * self.world.random.index(10) as u32).await;
        let began = Instant::now();
        let answer = site.call_at(node, "remove_disk", &[id], NONE).await;
        if began.elapsed() >= coverage::operation("remove_disk").promise.deadline {
            self.convict(Verdict::Late, "remove_disk", &format!("a hung disk gives {answer:?}"));
        }
        spare.thaw()?;
        site.turn.set(node);
        site.remove("remove_disk", &[id]).await
    }

    /// Drains a disk, and returns whether it could then be removed.
    async fn empty_disk(&self, id: &str, named: Involved) -> Checked<bool> {
        let is_empty = |it: &Value| !has_replica(it, "disk", id);
        if self.ask("drain_disk", &[id], NONE, named.clone()).await.is_ok() {
            let ended = self
                .await_end("a drain", None, |it| is_empty(it) || reports(it, "drain-stuck"))
                .await?;
            if ended.as_ref().is_some_and(is_empty) {
                // The disk's node deletes the replicas that the catalogue has dropped.
                sleep(5 * POLL).await;
                if self.ask("remove_disk", &[id], NONE, named).await.is_ok() {
                    return Ok(true);
                }
            }
        }
        self.site.attempt("cancel_disk_drain", &[id], NONE).await;
        Ok(false)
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

    /// Restarts a node with a damaged metadata store, if the other voters have a majority without it.
    async fn damage_store(&self, volume: &str) -> Checked {
        let part = self.part;
        let voters = (0..part.nodes).filter(|it| part.has_metadata(*it)).count();
        let node = self.fit_nodes().into_iter().find(|it| *it != self.witness);
        let Some(node) = node.filter(|_| 2 * (voters - 1) > part.nodes) else { return Ok(()) };
        self.site
            .journal
            .fault(None, &format!("the metadata store of {} is damaged", self.site.path(node)));
        blocking(&self.site.injector, move |injector| {
            injector.kill(node)?;
            let path = injector.cluster.dir(node).join("meta/meta.redb");
            let damage = |bytes: Vec<u8>| std::fs::write(&path, &bytes[..bytes.len() / 2]);
            std::fs::read(&path).and_then(damage).map_err(Error::io("damage a metadata store"))
        })
        .await?;
        restart(self.site, node, volume, &self.to_string()).await
    }

    /// A guest must find the cluster again, whichever of its seeds is sick.
    async fn restart_guest(&self) -> Checked {
        let guests = self.site.injector.cluster.guests();
        let guest = guests.start + self.world.random.index(guests.len());
        if !self.part.is_connected(guest) {
            return Ok(());
        }
        self.site.journal.fault(None, &format!("{} restarts", self.site.path(guest)));
        blocking(&self.site.injector, move |it| {
            it.kill(guest).and_then(|()| it.start(guest, None))
        })
        .await?;
        let began = Instant::now();
        while let Err(error) = self.site.call_at(guest, "readyz", &[], NONE).await {
            if began.elapsed() >= WORK_MAX {
                self.convict(Verdict::Stuck, "a guest's start", &error.to_string());
                break;
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Whether a new client gets a write through at `node` in time.
    pub(super) async fn is_served(
        &self,
        subject: &Subject,
        node: usize,
        within: Duration,
    ) -> Checked<bool> {
        let write = async || {
            write_block(&self.connect(node, &subject.volume.name).await?, subject.base[0], 0).await
        };
        Ok(timeout(within, eventually(write)).await.ok().transpose()?.is_some())
    }

    /// A move or a takeover may be refused, but must not stop a volume that is being served.
    async fn move_engine(&self, subject: &Subject) -> Checked {
        let (part, random, name) = (self.part, &self.world.random, subject.volume.name.as_str());
        let shown = self.observe("show_volume", &[name]).await?;
        let Some(&user) = users(&shown).first() else { return Ok(()) };
        if !part.is_connected(user) || !self.is_served(subject, user, POLL).await? {
            return Ok(());
        }
        // The engine of a restricted node runs only on a storage node.
        let candidates = if user > part.nodes { part.nodes } else { part.nodes + 1 };
        let to = random.weighted(&[(2, part.node), (1, part.nodes), (1, random.index(candidates))])
            % candidates;
        let is_absent = part.is_cut_off_restricted(part.node) && random.one_in(2);
        let to = if is_absent { part.node } else { to };
        let (volume, is_encrypted) = (Placement::of(&shown), shown["wrapped_by"].is_string());
        let what = format!(
            "{name} with {volume} is not served at {} after a move to {}",
            node_name(user),
            node_name(to)
        );
        let involved = Involved { named: Some(to), volume, is_encrypted, ..Involved::default() };
        // A takeover would disconnect the clients, unless it is refused.
        let is_takeover = is_absent || !part.has_metadata(to) && random.one_in(2);
        let id = if is_takeover { "attach_volume" } else { "move_volume" };
        let moved = self.ask(id, &[name], json!({"node": node_name(to)}), involved).await;
        if !self.is_served(subject, user, SERVICE_MAX).await? {
            self.convict(
                Verdict::NeedlessFailure,
                "a client",
                &format!("{what}, whose error was {:?}", moved.err()),
            );
        }
        Ok(())
    }

    /// Kills the leader while every voter needs about a second to store its vote.
    async fn replace_leader(&self, volume: &str) -> Checked {
        let (part, site) = (self.part, self.site);
        let leader = node_index(text(&self.observe("status", &[]).await?["cluster"]["leader"]));
        let can_spare = !part.kind.is_of_link() && (0..part.nodes).all(|it| part.has_metadata(it));
        let leader = leader.filter(|it| is_simulated() && can_spare && !part.touches(*it));
        let Some(leader) = leader else { return Ok(()) };
        let set_health =
            |health| control(&format!("drive {} {health}", site.injector.cluster.root().display()));
        site.journal.fault(
            None,
            &format!("the metadata stores are slow, and {} loses power", site.path(leader)),
        );
        set_health("slow")?;
        blocking(&site.injector, move |it| it.kill(leader)).await?;
        let (asked, began) = ((leader + 1) % part.nodes, Instant::now());
        loop {
            sleep(POLL).await;
            let cluster =
                site.call_at(asked, "status", &[], NONE).await.unwrap_or_default()["cluster"]
                    .take();
            if node_index(text(&cluster["leader"])).is_some_and(|it| it != leader)
                && cluster["stale"].is_null()
            {
                break;
            }
            if began.elapsed() >= WORK_MAX {
                self.convict(Verdict::Stuck, "an election", &cluster.to_string());
                break;
            }
        }
        set_health("working")?;
        restart(site, leader, volume, &self.to_string()).await
    }

    async fn retire_disk(&self) -> Checked<bool> {
        let (node, disks) = (node_name(self.part.node), self.observe("list_disks", &[]).await?);
        let Some(disk) = items(&disks).iter().find(|it| it["node"] == node) else {
            return Ok(true);
        };
        let named = Involved { named: Some(self.part.node), ..Involved::default() };
        Ok(!self.empty_disk(text(&disk["id"]), named).await?)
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
