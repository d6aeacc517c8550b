//! Holds faults in a cluster that has default timers and no tenants. Nothing but the fault can pause
//! its clients, and the nodes must find the fault even if nobody uses the sick part.

use super::subject::{self, Attachment, Kind, PREFIX};
use super::users::Load;
use super::{Trial, spelling};
use crate::operate::failure::Checked;
use crate::operate::model::now_ms;
use crate::operate::sickness::Sickness;
use crate::operate::site::Site;
use crate::operate::world::World;
use crate::simulation::is_simulated;
use clap::ValueEnum as _;
use futures_util::future::{join_all, try_join_all};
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
    /// Returns whether the cluster has the same nodes and disks as before.
    async fn run_quietly(&self, load: Load) -> Checked<bool> {
        let Trial { world, site, .. } = *self;
        println!("  quiet fault: {self}, with the load {}", spelling(&load));
        let prepared_ms = now_ms();
        let subjects = self.create_subjects(&KINDS).await?;
        // A node creates its audit log with the first change that it is asked for.
        if self.part.is_of_audit() {
            self.change_at(self.part.node).await?;
        }
        let disk = self.prepare().await?;
        // An idle guest takes other paths than one with volumes.
        let has_guests = world.random.one_in(2) || self.part.is_of_restricted();
        let mut attachments = Attachment::value_variants().to_vec();
        attachments.retain(|it| has_guests || !it.is_of_guest());
        if self.part.is_of_restricted() {
            attachments.extend([Attachment::Restricted; 2]);
        }
        self.attach_in_turn(&subjects, &attachments).await?;
        site.wait_healthy().await?;
        sleep(REST).await;
        let before = self.observe("status", &[]).await?;
        let users = self.connect_users(&subjects, &before, load).await?;

        site.journal.fault(None, &format!("east: {self} begins"));
        self.began.set(std::time::Instant::now());
        let has_upkeep = !world.random.one_in(6);
        // A node that is asked for a report looks for faults, which it must also find by itself.
        let asked = if world.random.one_in(3) { vec![self.witness] } else { self.running_nodes() };
        let hold = async {
            let held = async {
                sleep(Duration::from_millis(world.random.within(500..2500))).await;
                let began_ms = now_ms();
                self.begin(&disk).await?;
                if self.part.is_of_audit() {
                    self.change_at(self.part.node).await?;
                }
                let untouched = Vec::from_iter(subjects.iter().map(|it| it.volume.name.as_str()));
                let watchers = asked.iter().map(|it| self.watch(*it, &before, &untouched));
                tokio::join!(join_all(watchers), self.compare_reports(&asked, &users));
                self.check_events(began_ms).await?;
                self.check_records().await?;
                if has_upkeep { Box::pin(self.keep_up(&subjects)).await } else { Ok(true) }
            };
            let held = Box::pin(held).await;
            self.repair(&disk).await.and(held)
        };
        let work = try_join_all(users.iter().map(|it| self.work(it, has_upkeep)));
        let (is_whole, worked) = tokio::join!(hold, work);
        let is_whole = worked.and(is_whole)?;

        site.turn.set(self.witness);
        if is_whole {
            site.wait_healthy().await?;
            self.check_aftermath(prepared_ms).await?;
        }
        try_join_all(subjects.iter().map(subject::Subject::audit)).await?;
        if is_whole {
            self.clean_up(disk).await?;
        }
        site.journal.count("quiet faults");
        Ok(is_whole)
    }
}
