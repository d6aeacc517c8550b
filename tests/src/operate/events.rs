//! The work on a whole cluster that follows the faults of a phase.

use super::availability::check_sharing;
use super::failure::{Checked, eventually, require};
use super::recovery::while_detaching_stranded;
use super::scenario::Event;
use super::site::{NONE, Site, items, text};
use super::tenant::Tenant;
use super::world::World;
use crate::Error;
use crate::chaos::injector::blocking;
use crate::cluster::VOLUME;
use crate::verify::maintenance::{MaintenanceTask, replace_disk};
use serde_json::json;

impl World<'_> {
    pub(super) async fn run_event(&self, event: Event, tenants: &mut [Tenant<'_>]) -> Checked {
        println!("  event: {event:?}");
        match event {
            Event::Overlap => Box::pin(self.overlap_faults()).await,
            Event::Lasting => Box::pin(self.hold_faults(tenants)).await,
            Event::Nothing => Ok(()),
            Event::Scarcity
            | Event::BootedImage
            | Event::QuietFaults
            | Event::RestoredImages
            | Event::Membership
            | Event::Interruptions
            | Event::DamagedDrives => {
                unreachable!("{event:?} has clusters of its own")
            }
            Event::RecoverEast => self.recover(&self.sites[0], tenants).await,
            Event::RecoverWest => self.recover(&self.sites[1], tenants).await,
            Event::Upkeep => self.operate_during(tenants, 0, self.upkeep()).await,
            Event::BorrowDisk => self.operate_during(tenants, 0, self.borrow_disk()).await,
            Event::LoseQuorum => self.lose_quorum().await,
            Event::RollBackDisk => self.roll_back(tenants, false).await,
            Event::RollBackNode => self.roll_back(tenants, true).await,
            Event::FullDisks => self.fill_disks(tenants).await,
            Event::SlowReplica => self.operate_during(tenants, 0, self.slow_replica()).await,
            Event::StuckDrain => self.stuck_drain().await,
            Event::Images => self.operate_during(tenants, 0, self.import_images()).await,
            Event::InterruptedClone => self.interrupt_clone().await,
            Event::Balance => self.keep_balance().await,
            Event::FileSystems => self.use_file_system().await,
            Event::ClockJumps => self.operate_during(tenants, 0, self.jump_clocks()).await,
            Event::LargeBackup => {
                self.operate_during(tenants, 0, self.back_up_large_volume()).await
            }
            Event::Upgrade => self.operate_during(tenants, 0, self.upgrade()).await,
        }
    }

    async fn upkeep(&self) -> Checked {
        let site = &self.sites[0];
        // Never pick the first node: it founds a secure cluster, so an empty node cannot replace
        // it.
        let node = 1 + self.random.index(site.nodes() - 1);
        let spare = site.nodes() - site.replicas();
        let task = self.random.weighted(&[
            (1, MaintenanceTask::ReplaceNode),
            (1, MaintenanceTask::ExchangeDisk),
            (spare, MaintenanceTask::Service),
        ]);
        site.must("attach_volume", &[VOLUME], json!({"node": site.node_name(0)})).await?;
        self.journal.fault(None, &format!("{task:?} on {}", site.path(node)));
        let work = blocking(&site.injector, move |injector| {
            task.begin(&injector.cluster, node)?;
            task.finish(&injector.cluster, node)
        });
        while_detaching_stranded(site, async { Ok(work.await?) }).await?;
        self.journal.count("nodes maintained");
        Ok(())
    }

    async fn borrow_disk(&self) -> Checked {
        let site = &self.sites[self.random.index(2)];
        let path = tempfile::tempdir_in(self.dir).map_err(Error::io("create a disk"))?.keep();
        self.journal.record(
            None,
            &format!("# {} moves its replicas to a new disk and back", site.path(site.node())),
        );
        let clones = self.orphaned_clones(site).await?;
        let new =
            site.must("add_disk", &[], json!({"path": path, "capacity_bytes": 1 << 30})).await?;
        let disks = site.get("list_disks", &[]).await?;
        for old in
            items(&disks).iter().filter(|it| it["node"] == new["node"] && it["id"] != new["id"])
        {
            site.must("drain_disk", &[text(&old["id"])], NONE).await?;
            tokio::time::sleep(std::time::Duration::from_secs(super::DAY_S)).await;
            site.must("cancel_disk_drain", &[text(&old["id"])], NONE).await?;
        }
        site.must("drain_disk", &[text(&new["id"])], NONE).await?;
        site.remove("remove_disk", &[text(&new["id"])]).await?;
        check_sharing(&clones).await
    }

    /// Replaces the disks of two nodes at once, and recovers the volumes that lose their quorum.
    /// The clients are idle and the replicas are in sync, so no data may be lost.
    async fn lose_quorum(&self) -> Checked {
        let site = &self.sites[0];
        let first = self.random.index(site.nodes());
        let nodes = [first, (first + 1) % site.nodes()];
        let (names, disks) =
            (nodes.map(|it| site.node_name(it)), site.get("list_disks", &[]).await?);
        self.journal.fault(None, &format!("east: {names:?} lose their disks"));
        blocking(&site.injector, move |injector| {
            nodes.iter().try_for_each(|node| injector.kill(*node))?;
            nodes.iter().try_for_each(|node| replace_disk(&injector.cluster, *node))?;
            injector.heal()
        })
        .await?;
        for lost in items(&disks).iter().filter(|it| names.contains(&text(&it["node"]))) {
            eventually(async || {
                for volume in items(&site.call("list_volumes", &[], NONE).await?) {
                    let name = text(&volume["name"]);
                    let state = site.call("show_recovery", &[name], NONE).await.unwrap_or_default();
                    if state["needed"] == true {
                        site.attempt(
                            "recover_volume",
                            &[name],
                            json!({"accept_data_loss": true, "from": state["best"]}),
                        )
                        .await;
                    }
                }
                Ok(site.call("remove_disk", &[text(&lost["id"])], NONE).await?)
            })
            .await?;
        }
        self.journal.count("losses of two disks");
        Ok(())
    }

    async fn upgrade(&self) -> Checked {
        let first = self.random.index(2);
        for site in [&self.sites[first], &self.sites[1 - first]] {
            for node in 0..site.nodes() {
                self.journal.fault(None, &format!("{} is upgraded", site.path(node)));
                blocking(&site.injector, move |injector| {
                    injector.stop(node)?;
                    injector.cluster.set_program(node, None);
                    injector.start(node, None)?;
                    injector.cluster.wait_formed()
                })
                .await?;
            }
            site.raise_level().await?;
        }
        self.is_upgraded.set(true);
        self.journal.count("upgrades");
        Ok(())
    }
}

impl Site {
    pub(super) async fn raise_level(&self) -> Checked {
        eventually(async || {
            let level = self.call("raise_level", &[], NONE).await?;
            require!(
                level["current"] == level["newest"],
                Progress,
                "the feature level does not rise: {level}"
            );
            Ok(())
        })
        .await
    }
}
