//! Stops and starts nodes while a fault lasts.

use super::Trial;
use super::judge::Verdict;
use super::truth::node_index;
use super::upkeep::{POLL, WORK_MAX};
use crate::chaos::injector::{FaultInjector, blocking};
use crate::operate::failure::Checked;
use crate::operate::overlap::{probe_start, restart};
use crate::operate::sickness::set_health;
use crate::operate::site::{NONE, text};
use crate::simulation::is_simulated;
use crate::{Error, Result};
use futures_util::future::try_join_all;
use std::time::Instant;
use tokio::time::sleep;

/// The number of changes that a node gets while its start is stuck.
const PROBES: usize = 6;

fn damage_store(injector: &FaultInjector, node: usize) -> Result<()> {
    injector.kill(node)?;
    let path = injector.cluster.dir(node).join("meta/meta.redb");
    let damage = |bytes: Vec<u8>| std::fs::write(&path, &bytes[..bytes.len() / 2]);
    std::fs::read(&path).and_then(damage).map_err(Error::io("damage a metadata store"))
}

impl Trial<'_> {
    /// Whether the metadata group keeps a majority if `node` stops too.
    pub(super) fn can_spare(&self, node: usize) -> bool {
        let part = self.part;
        let voters = (0..part.nodes).filter(|it| *it != node && part.has_metadata(*it)).count();
        // One end of a sick link may stop voting.
        let is_split = part.kind.is_of_link() && !part.is_of_guest() && !part.touches(node);
        2 * (voters - usize::from(is_split)) > part.nodes
    }

    /// Restarts a node with a damaged metadata store, if the other voters have a majority without it.
    pub(super) async fn damage_store(&self, volume: &str) -> Checked {
        let node = self.fit_nodes().into_iter().find(|it| *it != self.witness);
        let Some(node) = node.filter(|it| self.can_spare(*it)) else { return Ok(()) };
        self.site
            .journal
            .fault(None, &format!("the metadata store of {} is damaged", self.site.path(node)));
        blocking(&self.site.injector, move |it| damage_store(it, node)).await?;
        restart(self.site, node, volume, &self.to_string()).await
    }

    /// The sick part holds up neither a clean stop nor a start.
    pub(super) async fn restart_sick_node(&self, volume: &str) -> Checked {
        let node = self.part.node;
        if self.world.random.one_in(2) {
            self.site.journal.fault(None, &format!("{} stops", self.site.path(node)));
            blocking(&self.site.injector, move |it| it.stop(node)).await?;
        }
        restart(self.site, node, volume, &self.to_string()).await
    }

    /// Starts a node that needs the metadata group, to register its new zone, and cannot reach it.
    /// The node must refuse each change, and say what it waits for.
    pub(super) async fn stall_start(&self, volume: &str) -> Checked {
        let (site, what) = (self.site, self.to_string());
        let node = if self.part.runs(self.part.node) { self.part.node } else { self.witness };
        site.journal
            .fault(None, &format!("{} restarts, and cannot finish its start", site.path(node)));
        blocking(&site.injector, move |it| {
            it.kill(node)?;
            it.cluster.start_with(node, &["--zone".into(), "elsewhere".into()])
        })
        .await?;
        sleep(2 * POLL).await;
        let refusals =
            try_join_all((0..PROBES).map(|_| probe_start(site, node, volume, &what))).await;
        blocking(&site.injector, move |it| {
            it.cluster.kill(node).and_then(|()| it.start(node, None))
        })
        .await?;
        for refusal in refusals? {
            let words = refusal.map(|it| it.explanation()).unwrap_or_default();
            if !["voters", "majority", "leader"].iter().any(|it| words.contains(it)) {
                self.convict(Verdict::UnnamedFault, "a start", &format!("a change gets {words:?}"));
            }
        }
        sleep(2 * POLL).await;
        Ok(())
    }

    /// A guest must find the cluster again, whichever of its seeds is sick.
    pub(super) async fn restart_guest(&self) -> Checked {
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

    /// Kills the leader while every voter needs about a second to store its vote.
    pub(super) async fn replace_leader(&self, volume: &str) -> Checked {
        let (part, site) = (self.part, self.site);
        let leader = node_index(text(&self.observe("status", &[]).await?["cluster"]["leader"]));
        let can_spare = !part.kind.is_of_link() && (0..part.nodes).all(|it| part.has_metadata(it));
        let leader = leader.filter(|it| is_simulated() && can_spare && !part.touches(*it));
        let Some(leader) = leader else { return Ok(()) };
        let set_health = |health| set_health(site.injector.cluster.root(), health);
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
}
