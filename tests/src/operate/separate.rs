//! Runs the events that need clusters and a bucket of their own, because they leave them unusable.

use super::failure::{Checked, require};
use super::journal::Journal;
use super::scenario::{EVENT_TENANT, Event, Scenario, Stream};
use super::world::{TARGET, World};
use super::{PACED_RAFT, SITES, damaged_drives, membership, scarcity, small_node};
use crate::chaos::injector::{FaultInjector, blocking};
use crate::chaos::{self, Campaign};
use crate::cluster::{Cluster, Setup};
use crate::{Error, Result};
use serde_json::Value;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// Runs the event of `phase` in a directory of its own below `dir`.
pub(super) async fn run(
    dir: &Path,
    scenario: &Scenario,
    journal: &Rc<Journal>,
    phase: u64,
) -> Checked {
    let (event, name) = (scenario.event(phase), format!("phase{phase}"));
    let (dir, random) = (dir.join(&name), scenario.random(Stream::Separate(phase)));
    let east = match event {
        Event::QuietFaults | Event::Interruptions | Event::RestoredImages | Event::Membership => {
            let secure = random.one_in(2) || scenario.sicknesses.iter().any(|it| it.is_of_keys());
            let drawn = &scenario.campaign;
            let (nodes, secure) = match event {
                Event::QuietFaults | Event::Interruptions => {
                    (drawn.nodes.max(3), secure || drawn.secure)
                }
                _ => (3, event == Event::Membership),
            };
            let campaign = Campaign { nodes, secure, shrink_after_ms: 5000, ..drawn.clone() };
            std::fs::create_dir(&dir).map_err(Error::io("create an event's directory"))?;
            let setup = Setup { disk_shards: Some(2), guests: true, ..small_node() };
            let setup =
                setup.with(membership::FLAGS.into_iter().filter(|_| event == Event::Membership));
            Arc::new(chaos::prepare(&dir.join(SITES[0]), &campaign, setup)?)
        }
        Event::DamagedDrives => damaged_drives::prepare(&dir, scenario, &random)?,
        Event::Scarcity => prepare(&dir.join(SITES[0]), scenario, scarcity::NODES)?,
        _ => prepare(&dir.join(SITES[0]), scenario, 1)?,
    };
    let west = prepare(&dir.join(SITES[1]), scenario, 1)?;
    let mut world = World::new(&dir, scenario, [&east, &west], journal)?;
    world.random = random;
    world.sites.iter_mut().for_each(|it| it.user.clone_from(&name));
    world.sites[0].record(&format!("cd {name}"));
    let outcome = match event {
        Event::Scarcity => Box::pin(scarcity::run(&world)).await,
        Event::QuietFaults => Box::pin(world.hold_quiet_faults()).await,
        Event::Interruptions => Box::pin(world.interrupt_changes()).await,
        Event::RestoredImages => Box::pin(world.restore_images()).await,
        Event::Membership => Box::pin(world.change_membership()).await,
        Event::DamagedDrives => Box::pin(damaged_drives::run(&world)).await,
        _ => Box::pin(world.boot_image()).await,
    };
    if let Err(failure) = outcome {
        journal.fail(Some((EVENT_TENANT, &name)), &failure);
    }
    for injector in [&east, &west].into_iter().filter(|it| it.cluster.pids().is_ok()) {
        require!(chaos::events(&injector.cluster)?["panics"] == 0, Truth, "a node panicked");
    }
    Ok(())
}

fn prepare(dir: &Path, scenario: &Scenario, nodes: usize) -> Result<Arc<FaultInjector>> {
    std::fs::create_dir_all(dir).map_err(Error::io("create a cluster's directory"))?;
    let campaign = Campaign { nodes, secure: false, ..scenario.campaign.clone() };
    let setup = Setup { nodes, disk_shards: Some(1), ..small_node() };
    let setup = setup.with(PACED_RAFT.split(' ')).with(["--backend", campaign.backend]);
    let cluster = Cluster::prepare(dir, setup.in_namespaces())?;
    Ok(Arc::new(FaultInjector::new(cluster, campaign, Vec::new())))
}

impl World<'_> {
    /// Starts the first cluster with its target and its guests.
    pub(super) async fn start_first_cluster(&self) -> Checked {
        let site = &self.sites[0];
        blocking(&site.injector, |it| it.cluster.bootstrap(|node| it.start(node, None))).await?;
        self.set_up_first_cluster().await?;
        super::guests::join(site).await
    }

    /// Brings the first cluster to the newest feature level, and gives it a target without a rate limit.
    pub(super) async fn set_up_first_cluster(&self) -> Checked {
        let (site, mut target) = (&self.sites[0], self.target(TARGET));
        let key = super::site::text(&target["key"]);
        std::fs::write(self.key_file(), key).map_err(Error::io("write a key"))?;
        target["rate_bytes"] = Value::Null;
        site.raise_level().await?;
        site.must("add_backup_target", &[], target).await.map(drop)
    }
}
