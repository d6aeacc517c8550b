//! Holds faults in a cluster that has default timers and no tenants. Nothing but the fault can pause
//! its clients, and the nodes must find the fault even if nobody uses the sick part.

use super::subject::{Attachment, Kind, PREFIX, Subject};
use super::truth::node_name;
use super::users::Load;
use super::{Trial, spelling};
use crate::operate::failure::Checked;
use crate::operate::model::now_ms;
use crate::operate::sickness::{Sickness, Variant};
use crate::operate::site::Site;
use crate::operate::volume::serial;
use crate::operate::world::World;
use crate::simulation::is_simulated;
use clap::ValueEnum as _;
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

const ROUNDS: usize = 4;
/// Reports are judged for a little longer than they may miss a fault.
const HOLD: Duration = Duration::from_secs(80);
/// The time in which the replicas apply their logs, and the nodes forget the load of the preparation.
const REST: Duration = Duration::from_secs(15);
const KINDS: [Kind; 5] =
    [Kind::ThreeReplicas, Kind::TwoReplicas, Kind::Striped, Kind::StripedPair, Kind::Encrypted];

impl World<'_> {
    pub(in crate::operate) async fn hold_quiet_faults(&self) -> Checked {
        self.start_first_cluster().await?;
        let site = &Site { user: PREFIX.to_owned(), ..self.sites[0].clone() };
        for kind in self.draw_quiet_faults(site.injector.campaign.secure) {
            let load =
                self.random.weighted(&[(1, Load::Idle), (1, Load::Reads), (3, Load::Writes)]);
            let trial = Trial::plan(self, site, kind, HOLD).await?.varied();
            let trial =
                Trial { has_writes: load == Load::Writes, is_exact: is_simulated(), ..trial };
            if !Box::pin(trial.run_quietly(load)).await? {
                break;
            }
        }
        Ok(())
    }

    fn draw_quiet_faults(&self, is_secure: bool) -> Vec<Sickness> {
        self.scenario.chosen_sicknesses().unwrap_or_else(|| {
            let mut all = Sickness::value_variants().to_vec();
            all.retain(|it| it.can_be_quiet(is_simulated()) && (is_secure || !it.is_of_keys()));
            // A node that runs halfway has the most special cases in the product.
            let weight = |it: Sickness| match it {
                Sickness::HungMetadata | Sickness::LostQuorum | Sickness::LostKeys => 3,
                _ => it.variants().len(),
            };
            let weights = Vec::from_iter(all.into_iter().map(|it| (weight(it), it)));
            let mut drawn = Vec::from_iter((0..ROUNDS).map(|_| self.random.weighted(&weights)));
            // The replacement of a sick disk ends the event.
            drawn.sort_by_key(|it| it.is_of_disk());
            drawn
        })
    }
}

impl Trial<'_> {
    /// Creates a volume whose only replica stays in sync, so that nothing but its waiting client shows
    /// the fault. Either its reads hang, or it is relayed across the sick network.
    async fn create_decoy(&self, load: Load) -> Checked<Option<(Subject, Load)>> {
        let part = self.part;
        let (home, load) = match part.kind {
            _ if load == Load::Idle || part.is_of_restricted() => return Ok(None),
            _ if part.variant == Variant::OnlyReads => (part.node, Load::Reads),
            Sickness::LostQuorum => (self.witness, Load::Writes),
            kind if kind.is_of_link() => (part.engine, load),
            _ => return Ok(None),
        };
        let name = format!("{PREFIX}{}-decoy", serial());
        let decoy = Subject::create(self.site, &name, Kind::OneReplica, home, "").await?;
        decoy.attach(Attachment::Direct, home).await?;
        if home != part.node {
            decoy.volume.must("relay_volume", json!({"node": node_name(part.node)})).await?;
        }
        Ok(Some((decoy, load)))
    }

    /// Returns whether the cluster has the same nodes and disks as before.
    async fn run_quietly(&self, load: Load) -> Checked<bool> {
        let Trial { world, site, .. } = *self;
        println!("  quiet fault: {self}, with the load {}", spelling(&load));
        let prepared_ms = now_ms();
        let subjects = self.create_subjects(&KINDS).await?;
        // A node creates its audit log with the first change that it is asked for.
        let marks = self.mark_logs().await?;
        let disk = self.prepare().await?;
        // An idle guest takes other paths than one with volumes.
        let has_guests = world.random.one_in(2) || self.part.is_of_restricted();
        let mut attachments = Attachment::value_variants().to_vec();
        attachments.retain(|it| has_guests || !it.is_of_guest());
        if self.part.is_of_restricted() {
            attachments.extend([Attachment::Restricted; 2]);
        }
        self.attach_in_turn(&subjects, &attachments).await?;
        let (decoy, decoy_load) = self.create_decoy(load).await?.unzip();
        site.wait_healthy().await?;
        sleep(REST).await;
        let before = self.observe("status", &[]).await?;
        let mut users = self.connect_users(&subjects, &before, load).await?;
        users.extend(
            self.connect_users(decoy.as_slice(), &before, decoy_load.unwrap_or(load)).await?,
        );

        site.journal.fault(None, &format!("east: {self} begins"));
        self.began.set(std::time::Instant::now());
        let has_upkeep = !world.random.one_in(6);
        // A node that is asked for a report looks for faults, which it must also find by itself.
        let asked = if world.random.one_in(3) { vec![self.witness] } else { self.running_nodes() };
        let (mut late_mark, mut has_restarted) = (None, false);
        let hold = async {
            let held = async {
                sleep(Duration::from_millis(world.random.within(500..2500))).await;
                let began_ms = now_ms();
                self.begin(&disk).await?;
                if self.part.is_of_audit() {
                    late_mark = Some(self.change_at(self.part.node).await?);
                }
                let untouched = Vec::from_iter(subjects.iter().map(|it| it.volume.name.as_str()));
                let watchers = asked.iter().map(|it| self.watch(*it, &before, &untouched));
                tokio::join!(join_all(watchers), self.compare_reports(&asked, &users));
                self.check_events(began_ms).await?;
                Box::pin(self.check_records(&marks)).await?;
                if !has_upkeep {
                    return Ok(true);
                }
                if let Some(decoy) = &decoy {
                    site.turn.set(self.witness);
                    site.delete_volume(&decoy.volume.name).await?;
                }
                let faults = site.journal.totals().faults;
                let is_whole = Box::pin(self.keep_up(&subjects)).await;
                has_restarted = site.journal.totals().faults > faults;
                is_whole
            };
            let held = Box::pin(held).await;
            self.repair(&disk).await.and(held)
        };
        let work = try_join_all(users.iter().map(|it| self.work(it, has_upkeep)));
        let (is_whole, worked) = tokio::join!(hold, work);
        let is_whole = worked.and(is_whole)?;

        site.turn.set(self.witness);
        // The entry waits in the node's memory.
        if let Some(mark) = late_mark.filter(|_| !has_restarted) {
            self.check_late_entry(&mark, prepared_ms).await?;
        }
        if is_whole {
            site.wait_healthy().await?;
            self.check_aftermath(prepared_ms).await?;
        }
        try_join_all(subjects.iter().map(Subject::audit)).await?;
        if is_whole {
            self.clean_up(disk).await?;
        }
        site.journal.count("quiet faults");
        Ok(is_whole)
    }
}
