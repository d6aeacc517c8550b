//! Damages, loses and moves drives under volumes of all kinds, and repairs them as the runbook says.
//!
//! Each round begins and ends with a healthy cluster that has one drive on each node.

mod harm;
mod judge;
mod model;
mod repair;
mod subject;

use super::failure::{Checked, eventually, require};
use super::scenario::{Random, Scenario};
use super::site::{NONE, Site, items, number, text};
use super::world::World;
use super::{SITES, small_node};
use crate::chaos::injector::{FaultInjector, blocking};
use crate::chaos::{self, Campaign};
use crate::cluster::Setup;
use crate::{Error, Result};
use model::{Damage, Harm, Incident, Prospect};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use subject::Subject;
use tokio::time::sleep;

const ROUNDS: usize = 6;
const VOLUMES: usize = 6;
const REPLICAS_MAX: usize = 3;
/// Long enough to read the reports before the cluster replaces a missing replica.
const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// After this time, every node knows of a dead node, and of files that have vanished.
const SETTLE: Duration = Duration::from_secs(12);

pub(super) fn prepare(
    dir: &Path,
    scenario: &Scenario,
    random: &Random,
) -> Result<Arc<FaultInjector>> {
    let drawn = scenario.campaign.clone();
    // The room for snapshots lets a file system hold a drive and its replacement.
    let (nodes, snapshots) = (drawn.nodes.max(3), true);
    let campaign = Campaign { nodes, snapshots, secure: false, shrink_after_ms: 5000, ..drawn };
    let parts = random.weighted(&[(1, 1), (4, 2), (2, 3)]);
    let setup = Setup { disk_shards: Some(parts), ..small_node() };
    let setup = setup.with(["--replace-after", &format!("{}s", REPLACE_AFTER.as_secs())]);
    std::fs::create_dir(dir).map_err(Error::io("create an event's directory"))?;
    chaos::prepare(&dir.join(SITES[0]), &campaign, setup).map(Arc::new)
}

pub(super) async fn run(world: &World<'_>) -> Checked {
    world.start_first_cluster().await?;
    let (site, random) = (&world.sites[0], &world.random);
    let mut admin = Admin { site, random, subjects: Vec::new(), damage: Damage::default() };
    for _ in 0..ROUNDS {
        Box::pin(admin.populate()).await?;
        Box::pin(admin.meet_damage()).await?;
        Box::pin(admin.repair()).await?;
        Box::pin(admin.audit()).await?;
    }
    Ok(())
}

/// The administrator, with the volumes and what is wrong with the drives.
struct Admin<'a> {
    site: &'a Site,
    random: &'a Random,
    subjects: Vec<Subject>,
    damage: Damage,
}

impl Admin<'_> {
    async fn populate(&mut self) -> Checked {
        while self.subjects.len() < VOLUMES {
            let origin = self.random.pick(&self.subjects).and_then(|it| it.snapshot.as_ref());
            let subject = match origin.filter(|_| self.random.one_in(2)) {
                Some(snapshot) => Subject::clone_of(snapshot).await?,
                None => Subject::create(self.site, self.random, REPLICAS_MAX).await?,
            };
            self.subjects.push(subject);
        }
        for subject in &mut self.subjects {
            subject.prepare(self.random).await?;
        }
        self.wait_quiet().await
    }

    async fn meet_damage(&mut self) -> Checked {
        let (site, random) = (self.site, self.random);
        let (before, began) = (self.replica_ids(|_| true).await?, Instant::now());
        let since_ms = super::model::now_ms();
        self.inflict().await?;
        sleep(SETTLE).await;
        let new = &self.replica_ids(|_| true).await? - &before;
        if self.damage.0.iter().all(Incident::may_be_late) && began.elapsed() < REPLACE_AFTER {
            require!(new.is_empty(), Truth, "{new:?} are built before --replace-after");
            site.journal.count("waits for a late drive");
        }
        for node in self.running() {
            self.judge_reports(node).await?;
        }
        self.judge_explanations(since_ms).await?;
        self.try_to_give_up_copies().await?;
        self.use_volumes().await?;
        if random.one_in(2) {
            self.subjects.swap_remove(random.index(self.subjects.len())).delete().await?;
            let working = site.nodes() - self.damage.0.len();
            let subject = Subject::create(site, random, working.min(REPLICAS_MAX)).await?;
            let shown = subject.show().await?;
            require!(
                self.damage.is_whole(&shown),
                Truth,
                "a damaged drive gets a replica: {shown}"
            );
            subject.write(random).await?;
            self.subjects.push(subject);
        }
        if random.one_in(3) {
            self.recover().await?;
        }
        if random.one_in(2) {
            self.wait_healed().await?;
            self.judge_reports(self.any_node()).await?;
        }
        Ok(())
    }

    fn running(&self) -> Vec<usize> {
        self.site.injector.responsive_nodes()
    }

    fn any_node(&self) -> usize {
        let running = self.running();
        running[self.random.index(running.len())]
    }

    async fn wait_ready(&self) -> Checked {
        for node in self.running() {
            eventually(async || Ok(self.site.ask(node, "readyz").await?)).await?;
        }
        Ok(())
    }

    /// Stops a node, and starts it again after `meanwhile`.
    async fn restart(&self, node: usize, meanwhile: impl FnOnce() -> Result<()>) -> Checked {
        self.site.record(&format!("# {} restarts", self.site.path(node)));
        blocking(&self.site.injector, move |it| it.stop(node)).await?;
        meanwhile()?;
        blocking(&self.site.injector, move |it| it.start(node, None)).await?;
        self.wait_ready().await
    }

    async fn volumes(&self) -> Checked<Vec<Value>> {
        let mut all = Vec::new();
        for subject in &self.subjects {
            all.push(subject.show().await?);
        }
        Ok(all)
    }

    async fn replica_ids(&self, is_wanted: impl Fn(&Value) -> bool) -> Checked<BTreeSet<String>> {
        let volumes = self.volumes().await?;
        let replicas = volumes.iter().flat_map(|it| items(&it["replicas"]));
        Ok(replicas.filter(|it| is_wanted(it)).map(|it| text(&it["id"]).to_owned()).collect())
    }

    async fn judge_reports(&self, node: usize) -> Checked {
        let (site, damage) = (self.site, &self.damage);
        eventually(async || {
            let status = site.ask(node, "status").await?;
            judge::status(damage, &status)?;
            let summary = site.ask(node, "health_summary").await?;
            judge::conditions(damage, &status, &summary["conditions"])?;
            for subject in &self.subjects {
                let shown = site.call_at(node, "show_volume", &[subject.handle()], NONE).await?;
                judge::volume(damage, &status, &shown)?;
                let recovery =
                    site.call_at(node, "show_recovery", &[subject.handle()], NONE).await?;
                judge::recovery(damage, &shown, &recovery)?;
            }
            Ok(())
        })
        .await?;
        site.journal.count("reports of damaged drives judged");
        Ok(())
    }

    /// Checks that `explain`, `disk list`, the events and the dry run of a drain agree with each incident.
    async fn judge_explanations(&self, since_ms: u64) -> Checked {
        let (site, node) = (self.site, self.any_node());
        let subject = self.random.pick(&self.subjects);
        eventually(async || {
            let status = site.ask(node, "status").await?;
            let explained = site.ask(node, "explain_cluster").await?;
            judge::causes(&self.damage, &status, &explained["findings"])?;
            if let Some(subject) = subject {
                let explained = site.call("explain_volume", &[subject.handle()], NONE).await?;
                judge::explanation(
                    &self.damage,
                    &status,
                    &subject.show().await?,
                    &explained["findings"],
                )?;
            }
            let table = site.run_command(&["disk", "list"]).await?.out;
            let failed = self.damage.0.iter().filter(|it| it.harm != Harm::NodeLost).count();
            require!(table.matches("FAILED").count() == failed, Progress, "a wrong table: {table}");
            let events = site.call("events", &[&format!("since_ms={since_ms}")], NONE).await?;
            for incident in &self.damage.0 {
                judge::events(incident, site.node_name(incident.node), &events)?;
                let plan = site.call("preview_disk_drain", &[&incident.disk], NONE).await?;
                judge::drain(&self.damage, incident, &self.volumes().await?, &plan)?;
            }
            Ok(())
        })
        .await
    }

    /// Reads and writes what must still be served. Most detached volumes stay so, to heal by themselves.
    async fn use_volumes(&self) -> Checked {
        for subject in self.subjects.iter().filter(|it| it.is_live()) {
            let shown = subject.show().await?;
            let is_wanted = !shown["attached"].is_null() || self.random.one_in(4);
            if is_wanted && self.damage.prospect(&shown) == Prospect::Served {
                subject.volume.check().await?;
                subject.write(self.random).await?;
                self.site.journal.count("volumes used beside a damaged drive");
            } else if shown["state"] == "unreachable" {
                subject.volume.detach().await?;
            }
        }
        Ok(())
    }

    /// Sends the commands that would destroy what a damaged drive may still give back.
    async fn try_to_give_up_copies(&self) -> Checked {
        let (site, volumes) = (self.site, self.volumes().await?);
        let stuck =
            || volumes.iter().filter(|it| self.damage.prospect(it) >= Prospect::Recoverable);
        for incident in &self.damage.0 {
            if let Some(volume) = stuck().find(|it| incident.holds_voter(it)) {
                let removal = self.advised_removal(incident).await?;
                require!(!self.follow(&removal).await?, Truth, "`{removal}` gives up {volume}");
                site.journal.count("removals of needed drives refused");
            }
            if incident.has_damaged_part() && volumes.iter().any(|it| incident.holds_voter(it)) {
                let add = json!({"path": incident.path});
                let added = site.call_at(incident.node, "add_disk", &[], add).await;
                require!(added.is_err(), Truth, "a damaged drive is added as a new one: {added:?}");
                site.journal.count("formats of damaged drives refused");
            }
        }
        for (subject, shown) in self.subjects.iter().zip(&volumes) {
            let needs_recovery = self.damage.prospect(shown) >= Prospect::Recoverable;
            let is_wrong = |it: &&Value| !needs_recovery || !self.damage.is_readable(it);
            let Some(source) = items(&shown["replicas"]).iter().find(is_wrong) else { continue };
            let choice = json!({"accept_data_loss": true, "from": source["id"]});
            let answer = site.call("recover_volume", &[subject.handle()], choice).await;
            require!(answer.is_err(), Truth, "{shown} is recovered from {source}");
        }
        Ok(())
    }

    /// Waits for all replicas of each volume that has a quorum, and enough nodes with a working drive.
    async fn wait_healed(&self) -> Checked {
        // No engine starts for a replica whose files have vanished from a running node.
        if self.damage.0.iter().any(|it| it.is_still_open) {
            return Ok(());
        }
        let working = self.site.nodes() - self.damage.0.iter().filter(|it| !it.has_spare).count();
        for subject in &self.subjects {
            eventually(async || {
                let shown = subject.show().await?;
                let can_heal = self.damage.prospect(&shown) < Prospect::Recoverable
                    && number(&shown["replicas_wanted"]) as usize <= working;
                let is_healed =
                    self.damage.is_whole(&shown) && shown["health"]["state"] == "healthy";
                require!(is_healed || !can_heal, Progress, "a volume does not heal: {shown}");
                Ok(())
            })
            .await?;
        }
        self.site.journal.count("healings beside damaged drives");
        Ok(())
    }

    async fn wait_quiet(&self) -> Checked {
        eventually(async || {
            let status = self.site.ask(self.any_node(), "status").await?;
            let strays = self.site.call("list_strays", &[], NONE).await?;
            judge::quiet(&status, &self.volumes().await?, &strays)
        })
        .await
    }

    async fn audit(&mut self) -> Checked {
        self.wait_quiet().await?;
        for node in self.running() {
            self.judge_reports(node).await?;
        }
        for mut subject in std::mem::take(&mut self.subjects) {
            subject.audit().await?;
            match subject.is_live() && !self.random.one_in(4) {
                true => self.subjects.push(subject),
                false => subject.delete().await?,
            }
        }
        Ok(())
    }
}
