//! Draws the steps, takes them, and records what each accepted one may need.

use super::ledger::is_restoring;
use super::losses::Need;
use super::{Backup, Kept, NODES, Scarcity};
use crate::chaos::injector::{FaultInjector, blocking};
use crate::operate::advice::{Command, Followed};
use crate::operate::failure::{Checked, require};
use crate::operate::inventory::is_in_trash;
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, items, number, text};
use crate::operate::volume::serial;
use crate::operate::world::TARGET;
use serde_json::{Value, json};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Few names, so that the trash and the bucket hold namesakes of live volumes.
const NAMES: [&str; 4] = ["db", "web", "mail", "logs"];
const SIZE_MIB: Range<u64> = 4..26;
/// A term that ends during the event.
const SHORT_TERM: Duration = Duration::from_secs(20);
/// A disk measures a change within this time, and a request for its space lapses.
pub(super) const SETTLE: Duration = Duration::from_secs(4);
/// The time in which the nodes notice that one has left or returned.
const NOTICE: Duration = Duration::from_secs(8);
/// How often a backup is polled, once a second. One that lacks a node may take much longer.
const BACKUP_POLLS: usize = 10;
const PROTECT: &str = "volume protect";
const SCHEDULE: &str = "backup schedule set";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Create,
    CreateReserved,
    Fill,
    Overwrite,
    /// The whole volume is written.
    Rewrite,
    Read,
    Resize,
    Reserve,
    Detach,
    Delete,
    Undelete,
    Purge,
    /// A snapshot is taken, and the volume returns to it after a write.
    Revert,
    /// All live volumes get a group snapshot, which is deleted again.
    Group,
    /// A clone is read, and deleted without the trash.
    Clone,
    /// A snapshot is taken that stays, also in the trash.
    Pin,
    /// A thin volume takes all space.
    Crowd,
    /// A thin volume makes a disk nearly full.
    Brim,
    /// The largest reservation that is reported is made.
    Compete,
    /// The volumes of the last three steps are deleted.
    Disperse,
    /// All nodes lose power.
    Reboot,
    BackUp,
    Automate,
    Restore,
    Limit,
    /// A node loses power, or the absent one returns.
    Toggle,
    Duplicate,
    Advice,
}

impl Scarcity<'_> {
    /// Draws a few steps for one volume. Single steps would rarely reach the states that matter.
    pub(super) fn draw(&self) -> &'static [Step] {
        use Step::*;
        let (live, trash) = (self.all(false).len(), self.all(true).len().min(2));
        self.random.weighted::<&[Step]>(&[
            (8_usize.saturating_sub(2 * live).max(1), &[Create, Fill]),
            (4 - trash, &[Create, Fill, Delete]),
            (live, &[Fill]),
            (live, &[Resize, Fill]),
            (live, &[Reserve]),
            (live, &[Overwrite, Detach]),
            (live, &[Fill, Revert, Read]),
            (live.min(1) * (1 + trash), &[Reserve, Group]),
            (live.min(1) * (1 + trash), &[Fill, Clone]),
            (live.min(1) * trash, &[Reserve, Limit, Clone]),
            (1, &[CreateReserved, Revert, Read]),
            (2, &[CreateReserved, Brim, Revert, Read, Disperse]),
            (1, &[CreateReserved, Crowd, Rewrite, Disperse]),
            (1, &[CreateReserved, Fill, Pin, Crowd, Reboot, Crowd, Rewrite, Disperse]),
            (live.min(2), &[Fill, Pin, Delete, Brim, Create, Disperse]),
            (trash, &[Brim, Create, Disperse]),
            (1 + trash, &[Compete, Disperse]),
            (2 * live, &[Delete]),
            (live.min(1), &[Automate, BackUp]),
            (live.min(1), &[BackUp, Overwrite]),
            (live.min(1), &[Automate, BackUp, Delete, Restore, Advice]),
            (3 * live.min(1), &[BackUp, Overwrite, Delete, Restore]),
            (2 * trash, &[Undelete, Read]),
            (trash, &[Undelete, Advice, Delete, Advice]),
            (trash / 2, &[Purge]),
            (self.backups.len().min(2), &[Restore, Read]),
            (1, &[Limit]),
            (if self.away.is_some() { 10 } else { 2 }, &[Toggle]),
            // The advice for a lost node's volume is followed after the volume has a new client.
            (
                if self.away.is_some() { 0 } else { live.min(2) },
                &[Overwrite, Toggle, Toggle, Detach, Overwrite, Advice, Advice],
            ),
            // A snapshot that cannot be taken must not cost the trash anything.
            (
                if self.away.is_some() { 0 } else { live.min(1) * 2 * trash },
                &[Fill, Reserve, Toggle, BackUp, Toggle],
            ),
            (usize::from(self.random.one_in(2)), &[Duplicate]),
            (4, &[Advice, Advice]),
        ])
    }

    /// Takes steps on the volume with the id `focus`, or on the one that the first step chooses.
    pub(super) async fn take_all(&mut self, steps: &[Step], mut focus: Option<String>) -> Checked {
        for step in steps {
            let awake = self.site.injector.responsive_nodes();
            self.site.turn.set(awake[self.random.index(awake.len())]);
            self.site.journal.trace(Some(&self.site.user), &format!("# step: {step:?}"));
            let began = Instant::now();
            self.note_doubt(*step);
            let subject = Box::pin(self.take(*step, focus.as_deref())).await?;
            if self.random.one_in(4) {
                sleep(SETTLE).await;
                self.site.get("status", &[]).await?;
            }
            self.account(began, subject.as_deref()).await?;
            focus = subject.or(focus);
        }
        Ok(())
    }

    /// While a node is away, a step or a schedule may claim space without it.
    fn note_doubt(&mut self, step: Step) {
        let may_claim =
            step != Step::Toggle || self.kept.iter().any(|it| !it.automation.is_empty());
        let has_reserves = self.before.live().any(|it| it["placement"]["reserve"] == true);
        self.may_lack_reserves =
            self.away.is_some() && may_claim || self.may_lack_reserves && has_reserves;
    }

    /// Returns the id of the volume that the step may have changed, which a refusal has none of.
    async fn take(&mut self, step: Step, focus: Option<&str>) -> Checked<Option<String>> {
        let (site, random) = (self.site, self.random);
        match step {
            Step::Create => return self.create(random.one_in(3)).await,
            Step::CreateReserved => return self.create(true).await,
            Step::Crowd | Step::Brim => self.crowd(step == Step::Crowd).await?,
            Step::Compete => self.compete().await?,
            Step::Disperse => self.disperse().await?,
            Step::Reboot => self.reboot().await?,
            Step::Restore => return self.restore(focus).await,
            Step::Advice => return self.follow_advice().await,
            Step::Group => self.snapshot_all().await?,
            Step::Toggle => self.toggle(focus).await?,
            Step::Duplicate => site.boot_duplicate(site.node()).await?,
            Step::Limit => {
                let percent = random.weighted(&[(2, 0), (1, 100), (1, 150)]);
                site.must("set_defaults", &[], json!({"overcommit_percent": percent})).await?;
            }
            _ => {
                let all = self.all(matches!(step, Step::Undelete | Step::Purge));
                let focused = all.iter().find(|at| Some(self.kept[**at].id.as_str()) == focus);
                if let Some(&at) = focused.or(random.pick(&all)) {
                    let id = self.kept[at].id.clone();
                    return Ok(self.change(step, at).await?.then_some(id));
                }
            }
        }
        Ok(None)
    }

    /// Returns whether the step may have changed the volume.
    async fn change(&mut self, step: Step, at: usize) -> Checked<bool> {
        let (random, status) = (self.random, self.status(at).clone());
        let (name, size_bytes) = (text(&status["name"]), number(&status["size_bytes"]));
        let written = self.kept[at].contents.regions();
        match step {
            Step::Fill => {
                let left = (size_bytes as usize / MIB).saturating_sub(written);
                let count = if random.one_in(3) { random.index(left) } else { left };
                self.write(at, written..written + count).await?;
            }
            Step::Overwrite => {
                let region = random.index(written);
                self.write(at, region..region + 1).await?;
            }
            Step::Rewrite => self.write(at, 0..size_bytes as usize / MIB).await?,
            // A read needs a quorum, and that of an unfinished restore also needs space.
            Step::Read if self.away.is_some() || is_restoring(&status) => {}
            Step::Read => self.read(at, name).await?,
            Step::Resize => {
                let larger = json!({"size_bytes": size_bytes + random.within(1..10) * MIB as u64});
                let is_small = size_bytes < 2 * SIZE_MIB.end * MIB as u64;
                return Ok(is_small && self.reserve(at, "resize_volume", larger).await);
            }
            Step::Reserve => {
                let other = json!({"reserve": status["placement"]["reserve"] != true});
                return Ok(self.reserve(at, "set_placement", other).await);
            }
            Step::Detach => self.site.remove("detach_volume", &[name]).await?,
            Step::Delete => self.delete(at, name).await?,
            Step::Undelete => self.undelete(at, name).await?,
            Step::Purge => {
                self.site.remove("purge_deleted_volume", &[&self.kept.remove(at).id]).await?;
            }
            Step::Revert => return self.revert(at, name).await,
            Step::Clone => return self.clone_volume(at, name).await,
            Step::Pin => return Ok(self.pin(at, name).await),
            Step::BackUp => return Ok(self.back_up(at, name).await),
            Step::Automate => return Ok(self.automate(at, name).await),
            _ => unreachable!("{step:?} concerns no existing volume"),
        }
        Ok(true)
    }

    /// Sends a request once. Returns `None` if it was refused, and null if its outcome is unknown.
    pub(super) async fn request(
        &self,
        id: &'static str,
        args: &[&str],
        body: Value,
    ) -> Option<Value> {
        self.request_at(self.site.node(), id, args, body).await
    }

    pub(super) async fn request_at(
        &self,
        node: usize,
        id: &'static str,
        args: &[&str],
        body: Value,
    ) -> Option<Value> {
        let error = match self.site.call_at(node, id, args, body.clone()).await {
            Ok(answer) => return Some(answer),
            Err(error) => error,
        };
        self.site.record(&format!("# {body} to {error}"));
        self.site.journal.count("refusals under scarcity");
        // A loss that the request has caused must fall into this step.
        sleep(SETTLE / 2).await;
        matches!(error.status, 0 | 504).then_some(NONE)
    }

    pub(super) fn needs(&mut self, at: usize, need: Need) {
        self.kept[at].needs.push((need, Instant::now() + SETTLE));
    }

    async fn reserve(&mut self, at: usize, id: &'static str, body: Value) -> bool {
        let answer = self.request(id, &[text(&self.status(at)["name"])], body).await;
        answer.inspect(|_| self.needs(at, Need::Reservation)).is_some()
    }

    /// A name that is free, unless all are taken.
    fn name(&self) -> &'static str {
        let free: Vec<_> = NAMES.into_iter().filter(|it| self.before.named(it).is_none()).collect();
        self.random.pick(&free).copied().unwrap_or(NAMES[0])
    }

    async fn create(&mut self, reserve: bool) -> Checked<Option<String>> {
        let (random, name) = (self.random, self.name());
        let replicas = random.weighted(&[(1, 1), (1, 2), (3, NODES)]);
        // Few reserved volumes have room for a snapshot, and a revert of their stripes needs one.
        let is_striped = replicas == NODES && !random.one_in(if reserve { 6 } else { 2 });
        let create = json!({
            "name": name, "size_bytes": random.within(SIZE_MIB) * MIB as u64, "replicas": replicas,
            "reserve": reserve, "stripes": 1 + u8::from(is_striped),
        });
        let is_accepted = self.request("create_volume", &[], create).await.is_some();
        self.admit(name, is_accepted, Kept::default()).await
    }

    /// Adds the volume `name` to the model if it is new.
    pub(super) async fn admit(
        &mut self,
        name: &str,
        is_accepted: bool,
        new: Kept,
    ) -> Checked<Option<String>> {
        let now = self.site.inventory().await?;
        let id = now.named(name).map(|it| text(&it["id"]).to_owned());
        let Some(id) = id.filter(|it| self.position(it).is_none()) else { return Ok(None) };
        require!(is_accepted, Truth, "a refused request has created volume {name}");
        self.kept.push(Kept { id: id.clone(), ..new });
        if now.get(&id)["placement"]["reserve"] == true {
            self.needs(self.kept.len() - 1, Need::Reservation);
        }
        Ok(Some(id))
    }

    async fn delete(&mut self, at: usize, name: &str) -> Checked {
        let (site, is_short) = (self.site, self.random.one_in(8));
        site.remove("detach_volume", &[name]).await?;
        let shown = site.get("show_volume", &[name]).await?;
        // A restore goes on writing, and an absent replica may have a longer log.
        let is_known = !is_restoring(&shown) && self.away.is_none();
        self.kept[at].holders = self.whole_copies(&shown);
        self.kept[at].copies = if is_known { self.kept[at].holders.len() } else { 0 };
        // The nodes count whole seconds.
        self.kept[at].expires =
            is_short.then(|| Instant::now() + SHORT_TERM - Duration::from_secs(1));
        let term = json!({"keep_s": is_short.then_some(SHORT_TERM.as_secs())});
        site.must("trash_volume", &[name, &format!("if_id={}", self.kept[at].id)], term).await?;
        if self.random.one_in(2) {
            // A script that repeats the deletion gets advice on the volumes of that name.
            site.run_command(&["volume", "delete", name, "--trash", "1d"]).await?;
        }
        Ok(())
    }

    /// Only a name that is taken may keep a volume in the trash.
    async fn undelete(&self, at: usize, name: &str) -> Checked {
        let id = &self.kept[at].id;
        let mut answer = self.request("undelete_volume", &[id], json!({})).await;
        if self.before.named(name).is_some() {
            let renamed = json!({"name": format!("back{}", serial())});
            answer = self.request("undelete_volume", &[id], renamed).await;
        }
        let is_left = answer.is_none() && is_in_trash(self.site.inventory().await?.get(id));
        require!(!is_left, Progress, "volume {name} ({id}) cannot be undeleted");
        Ok(())
    }

    async fn back_up(&mut self, at: usize, volume: &str) -> bool {
        let name = format!("b{}", serial());
        let create = json!({"sources": [volume], "name": name});
        if self.request("create_backup", &[TARGET], create).await.is_none() {
            return false;
        }
        self.needs(at, Need::Snapshot);
        let (path, mut is_complete) = (format!("{}@{name}", self.kept[at].id), false);
        for _ in 0..BACKUP_POLLS {
            sleep(Duration::from_secs(1)).await;
            let shown = self.site.call("show_backup", &[TARGET, &path], NONE).await;
            is_complete = shown.is_ok_and(|it| it["complete"] == true);
            if is_complete {
                break;
            }
        }
        let (source, kept) = (self.status(at).clone(), &self.kept[at]);
        let (contents, automation) = (kept.contents.clone(), kept.automation.clone());
        self.backups.push(Backup { name, source, contents, automation, is_complete });
        true
    }

    async fn automate(&mut self, at: usize, name: &str) -> bool {
        let weekly = json!({"name": "weekly", "interval_s": 604_800, "keep": 2, "target": TARGET});
        let (verb, id, body) = match self.random.one_in(2) {
            true => (PROTECT, "protect_volume", json!({"target": TARGET, "keep_s": 86_400})),
            false => (SCHEDULE, "set_backup_schedule", weekly),
        };
        let is_accepted = self.request(id, &[name], body).await.is_some();
        self.kept[at].automation.extend(is_accepted.then_some(verb));
        is_accepted
    }

    async fn restore(&mut self, focus: Option<&str>) -> Checked<Option<String>> {
        let complete: Vec<_> = self.backups.iter().filter(|it| it.is_complete).collect();
        let focused = complete.iter().rfind(|it| it.source["id"].as_str() == focus);
        let Some(&backup) = focused.or(self.random.pick(&complete)) else { return Ok(None) };
        let Backup { name: point, source, contents, automation, .. } = backup.clone();
        let own = text(&source["name"]);
        let name = if self.before.named(own).is_none() { own } else { self.name() };
        let accepts_loss = self.random.one_in(5);
        let is_spared = |at: &usize| {
            let is_related = self.kept[*at].id == source["id"] || self.status(*at)["name"] == name;
            is_related && !accepts_loss && self.has_later_changes(*at)
        };
        let spared = self.all(true).into_iter().filter(is_spared);
        let spares = spared.map(|at| self.kept[at].id.clone()).collect();
        let request = json!({
            "source": source["id"], "backup": point, "name": name, "accept_data_loss": accepts_loss,
        });
        let answer = self.request("restore_volume", &[TARGET], request).await;
        let needs = vec![(Need::Restore, Instant::now() + SETTLE)];
        let new = Kept { contents, spares, needs, ..Kept::default() };
        let id = self.admit(name, answer.is_some(), new).await?;
        let replaces_source = id.is_some() && self.before.get(text(&source["id"]))["name"] == name;
        if let Some(answer) = answer.filter(|it| replaces_source && !it.is_null()) {
            let advised = Command::all_in(text(&answer["notice"]));
            for verb in automation {
                let is_advised = advised.iter().any(|it| it.verb == verb);
                require!(is_advised, Truth, "{name} lacks its `{verb}`, but: {}", answer["notice"]);
                self.site.journal.count("missing settings advised");
            }
        }
        Ok(id)
    }

    /// Whether a volume certainly has a write that the bucket lacks.
    fn has_later_changes(&self, at: usize) -> bool {
        let Kept { contents, automation, .. } = &self.kept[at];
        automation.is_empty() && self.backups.iter().all(|it| contents.is_ahead_of(&it.contents))
    }

    async fn follow_advice(&mut self) -> Checked<Option<String>> {
        let may_run = |it: &Command| it.is_about_volume() || self.away.is_none();
        let followed = self.site.follow_advice(self.random, may_run).await?;
        let Some(Followed { verb, volume }) = followed else { return Ok(None) };
        let id = text(&volume["id"]);
        match (verb, self.position(id)) {
            ("volume purge", Some(at)) if is_in_trash(&volume) => drop(self.kept.remove(at)),
            (PROTECT | SCHEDULE, Some(at)) => self.kept[at].automation.extend([verb]),
            _ => {}
        }
        Ok(Some(id.to_owned()))
    }

    /// The node that loses power is the one that serves `focus`, if any does.
    async fn toggle(&mut self, focus: Option<&str>) -> Checked {
        let site = self.site;
        if let Some(node) = self.away.take() {
            site.record(&format!("# {} returns", site.path(node)));
            blocking(&site.injector, FaultInjector::heal).await?;
        } else {
            let engine = &self.before.get(focus.unwrap_or_default())["attached"]["node"];
            let engine = (0..NODES).find(|it| *engine == site.node_name(*it));
            let node = *self.away.insert(engine.unwrap_or(site.node()));
            site.journal.fault(None, &format!("{} loses power", site.path(node)));
            blocking(&site.injector, move |it| it.kill(node)).await?;
            // A maintenance engine demotes an absent replica, also in the trash.
            for kept in self.kept.iter_mut().filter(|it| it.holders.contains(&node)) {
                kept.copies = kept.copies.saturating_sub(1);
            }
        }
        sleep(NOTICE).await;
        let status = site.get("status", &[]).await?;
        let causes =
            Vec::from_iter(items(&status["conditions"]).iter().map(|it| text(&it["cause"])));
        site.record(&format!("# the conditions are {causes:?}"));
        Ok(())
    }
}
