//! The remedies of the runbook for a damaged drive, a lost node, and their volumes.

use super::harm::erase;
use super::model::{Harm, Incident, Prospect};
use super::{Admin, judge};
use crate::chaos::injector::blocking;
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::site::{NONE, items, text};
use crate::operate::volume::serial;
use crate::small_disk::SmallDisk;
use serde_json::json;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repair {
    /// The files, the drive or the node return.
    Restore,
    /// The drive returns at another path.
    NewPath,
    /// Another running node takes the drive over.
    OtherNode,
    /// A new drive or node takes its place.
    Replace,
}

fn new_path(incident: &Incident) -> PathBuf {
    incident.path.with_file_name(format!("disk{}", serial()))
}

impl Admin<'_> {
    pub(super) async fn repair(&mut self) -> Checked {
        let (mut late_advice, is_alone) = (Vec::new(), self.damage.0.len() == 1);
        let nodes = Vec::from_iter(self.damage.0.iter().map(|it| it.node));
        for mut incident in std::mem::take(&mut self.damage.0) {
            let can_move = usize::from(incident.harm == Harm::Missing && !incident.is_still_open);
            let can_go = usize::from(incident.harm != Harm::Hung && !incident.is_still_open);
            let repair = self.random.weighted(&[
                (2 * usize::from(!incident.has_spare), Repair::Restore),
                (2 * can_move, Repair::NewPath),
                (8 * can_move * usize::from(is_alone), Repair::OtherNode),
                (3 * can_go, Repair::Replace),
            ]);
            self.site.record(&format!("# the repair of {} is {repair:?}", incident.disk));
            match repair {
                Repair::Restore => {
                    late_advice.push(self.advised_removal(&incident).await?);
                    self.restore(&incident).await?;
                }
                Repair::NewPath => {
                    self.site.injector.cluster.exchange_disk(incident.node, incident.aside.clone());
                    self.restart(incident.node, || Ok(())).await?;
                }
                Repair::OtherNode => self.move_to_other_node(&incident).await?,
                Repair::Replace => {
                    self.add_spare(&mut incident).await?;
                    self.damage.0.push(incident);
                }
            }
        }
        self.judge_reports(self.any_node()).await?;
        for removal in late_advice {
            require!(!self.follow(&removal).await?, Truth, "`{removal}` acts after the repair");
            self.site.journal.count("late removals refused");
        }
        self.retire().await?;
        for node in nodes.into_iter().filter(|_| self.random.one_in(3)) {
            self.restart(node, || Ok(())).await?;
        }
        Ok(())
    }

    async fn restore(&self, incident: &Incident) -> Checked {
        let (injector, node) = (&self.site.injector, incident.node);
        match incident.harm {
            Harm::Hung => injector.with_disk(node, SmallDisk::thaw)?,
            Harm::NodeLost => blocking(injector, move |it| it.start(node, None)).await?,
            // A running node opens neither a single part nor a drive that it has taken out of service.
            _ if incident.harm == Harm::Part || incident.is_still_open => {
                self.restart(node, || incident.put_back()).await?;
            }
            _ => incident.put_back()?,
        }
        self.wait_ready().await
    }

    /// Gives the incident's node a new drive, or replaces a lost node by a new one of its name.
    async fn add_spare(&self, incident: &mut Incident) -> Checked {
        if !std::mem::replace(&mut incident.has_spare, true) {
            let is_vacant = matches!(incident.harm, Harm::Missing | Harm::Emptied);
            let reuses_path = is_vacant && self.random.one_in(2);
            let path = if reuses_path { incident.path.clone() } else { new_path(incident) };
            match incident.harm {
                Harm::NodeLost => self.start_new_node(incident.node, path).await?,
                _ => self.add_disk(incident.node, path).await?,
            }
        }
        Ok(())
    }

    async fn add_disk(&self, node: usize, path: PathBuf) -> Checked {
        let add = json!({"node": self.site.node_name(node), "path": path});
        self.site.injector.cluster.exchange_disk(node, path);
        self.site.must("add_disk", &[], add).await.map(drop)
    }

    async fn start_new_node(&self, node: usize, path: PathBuf) -> Checked {
        let cluster = &self.site.injector.cluster;
        self.site.record(&format!(
            "# {} is reinstalled with {}",
            self.site.path(node),
            path.display()
        ));
        erase(cluster.dir(node))?;
        cluster.exchange_disk(node, path);
        blocking(&self.site.injector, move |it| it.start(node, None)).await?;
        self.wait_ready().await
    }

    /// Erases a stopped node's data directory, and lets the new node take the old one's drive over.
    pub(super) async fn reinstall(&self, incident: &mut Incident) -> Checked {
        let (site, node) = (self.site, incident.node);
        // A new node does not start with a damaged drive.
        incident.has_spare = incident.harm == Harm::Part;
        let inherits = !incident.has_spare && self.random.one_in(2);
        if inherits {
            let tag = json!({"add": ["machine-reinstalled"]});
            site.must("tag_node", &[site.node_name(node)], tag).await?;
        }
        let path = if incident.has_spare { new_path(incident) } else { incident.path.clone() };
        self.start_new_node(node, path).await?;
        if !inherits {
            let add = json!({"path": incident.path, "take_over": true});
            eventually(async || Ok(site.call_at(node, "add_disk", &[], add.clone()).await?))
                .await?;
        }
        let old = eventually(async || {
            let status = site.ask(node, "status").await?;
            let mut disks = items(&status["disks"]).iter();
            let has_moved =
                disks.any(|it| it["id"] == incident.disk && it["node"] == site.node_name(node));
            let old =
                items(&status["nodes"]).iter().find(|it| text(&it["name"]).starts_with("lost-"));
            let old = old.filter(|_| has_moved).map(|it| text(&it["name"]).to_owned());
            old.ok_or_else(|| Failure::Progress(format!("a drive is not taken over: {status}")))
        })
        .await?;
        for subject in &self.subjects {
            if subject.show().await?["attached"]["node"] == old {
                subject.volume.detach().await?;
            }
        }
        site.journal.count("drives taken over by a new node");
        site.remove("remove_node", &[&old, "force=true"]).await
    }

    async fn move_to_other_node(&self, incident: &Incident) -> Checked {
        let (site, owner) = (self.site, self.site.node_name(incident.node));
        let other = (incident.node + 1 + self.random.index(site.nodes() - 1)) % site.nodes();
        let add = async |take_over: bool| {
            let add = json!({"path": incident.aside, "take_over": take_over});
            site.call_at(other, "add_disk", &[], add).await
        };
        let unasked = add(false).await;
        let names_owner = unasked.as_ref().is_err_and(|it| it.message().contains(owner));
        require!(names_owner, Truth, "the drive of {owner} is added elsewhere: {unasked:?}");
        if let Err(refusal) = add(true).await {
            // Two voters of a stripe must not share a node.
            let mut words = refusal.message().split(' ');
            let names_volume =
                words.any(|word| self.subjects.iter().any(|it| it.volume.name == word));
            require!(names_volume, Truth, "a takeover is refused without a reason: {refusal}");
            site.journal.count("takeovers refused");
            return self.restart(other, || incident.put_back()).await;
        }
        site.journal.count("drives taken over by another node");
        self.judge_reports(self.any_node()).await?;
        self.add_disk(incident.node, new_path(incident)).await?;
        site.must("drain_disk", &[&incident.disk], NONE).await?;
        site.remove("remove_disk", &[&incident.disk]).await?;
        Ok(erase(&incident.aside)?)
    }

    /// Recovers each volume that has lost its quorum, but has a copy of every stripe.
    pub(super) async fn recover(&self) -> Checked {
        for subject in &self.subjects {
            let name = subject.handle();
            eventually(async || {
                if self.damage.prospect(&subject.show().await?) != Prospect::Recoverable {
                    return Ok(());
                }
                let recovery = self.site.call("show_recovery", &[name], NONE).await?;
                let choice = json!({"accept_data_loss": true, "from": recovery["best"]});
                self.site.call("recover_volume", &[name], choice).await?;
                self.site.journal.count("stripes recovered from a surviving copy");
                Err(Failure::Progress(format!("{name} keeps needing a recovery: {recovery}")))
            })
            .await?;
        }
        Ok(())
    }

    /// Saves what can be saved from the drives that have been replaced, and removes them.
    async fn retire(&mut self) -> Checked {
        for incident in self.damage.0.iter().filter(|_| self.random.one_in(3)) {
            self.site.must("drain_disk", &[&incident.disk], NONE).await?;
        }
        self.recover().await?;
        self.wait_healed().await?;
        for subject in std::mem::take(&mut self.subjects) {
            if self.damage.prospect(&subject.show().await?) == Prospect::Lost {
                self.site.journal.count("volumes without a copy deleted");
                subject.delete().await?;
            } else {
                self.subjects.push(subject);
            }
        }
        for incident in std::mem::take(&mut self.damage.0) {
            let removal = self.advised_removal(&incident).await?;
            eventually(async || {
                require!(self.follow(&removal).await?, Progress, "`{removal}` keeps failing");
                Ok(())
            })
            .await?;
            self.site.journal.count("damaged drives removed");
            erase(&incident.aside)?;
            if self.site.injector.cluster.disk(incident.node).as_ref() != Some(&incident.path) {
                erase(&incident.path)?;
            }
        }
        Ok(())
    }

    /// The command with which the incident's condition says to remove its drive or its node.
    pub(super) async fn advised_removal(&self, incident: &Incident) -> Checked<String> {
        eventually(async || {
            let status = self.site.ask(self.any_node(), "status").await?;
            let remedy =
                judge::root_condition(incident, &status).map_or("", |it| text(&it["remedy"]));
            let mut commands = remedy.split('`').filter_map(|it| it.strip_prefix("holdfast "));
            let removal = commands.find(|it| it.contains(" remove ")).map(str::to_owned);
            removal.ok_or_else(|| Failure::Progress(format!("no removal is advised: {status}")))
        })
        .await
    }

    /// Runs an advised command, and returns whether it has succeeded.
    pub(super) async fn follow(&self, command: &str) -> Checked<bool> {
        Ok(self.site.run_command(&Vec::from_iter(command.split(' '))).await?.code == 0)
    }
}
