//! Lets nodes of all roles join, stop and leave, with the mistakes that people make with tokens, names and
//! data directories. A node that cannot start must say why, and its advice must work. No mistake may cost a
//! running node its volume, or an identity that the manual says is kept.

mod holders;
mod lost_trash;
mod machine;
mod newcomer;
mod restricted;
mod starting;

use super::failure::{Checked, Failure, eventually, require};
use super::layout::MIB;
use super::model::{self, BLOCK_BYTES};
use super::scenario::Random;
use super::site::{NONE, Site, items, text};
use super::volume::write_at;
use super::world::World;
use super::{guests, small_node};
use crate::Error;
use crate::chaos::Campaign;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::cluster::{Cluster, Setup};
use crate::nbd::Connection;
use crate::simulation::is_simulated;
use machine::{Machine, TRIAL};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The nodes' flags, with which they soon forget a compute node that has left.
pub(super) const FLAGS: [&str; 2] = ["--forget-after", "60s"];
const STEPS: usize = 10;
/// The nodes that join and leave the plain cluster.
const PLAIN_NEWCOMERS: usize = 3;
const VOTERS: usize = 3;
/// A write may wait for a failover.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// After a clean stop, a change takes less than an election, and a write less than a failover.
const AFTER_STOP_MAX: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// The group drops a learner that has not finished joining after two minutes of silence.
const ABANDONED: Duration = Duration::from_secs(140);
/// The restricted node's volume.
const VOLUME: &str = "guest";
/// A volume that the restricted node never gets.
const SECRET: &str = "payroll";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The restricted node restarts without its token, or with one for another role or name.
    WrongToken,
    /// It restarts with another name.
    WrongName,
    /// It restarts with a damaged file, which is then restored or deleted.
    DamagedFile,
    /// A second process with its name starts beside it.
    Duplicate,
    /// It is removed, and tries to return with its old key and token.
    Removal,
    /// It becomes a compute node and returns, with the other compute node as its seed.
    Conversion,
    /// The cluster's keys are rotated while it is down.
    MissedRotation,
    /// The compute node is forgotten, and returns as a storage node.
    ChangeOfRole,
    /// A storage node loses power while it joins, and never returns.
    AbandonedJoin,
    /// A node of any role joins despite obstacles, and leaves.
    Newcomer,
    /// Nodes of any role hold a volume or a snapshot that is to be deleted, or are to be removed.
    Holders,
    /// The leader, or the node of the restricted node's engine, stops cleanly.
    CleanStop,
    /// A storage node restarts with a new zone, which it cannot register without the others.
    LoneRestart,
}

/// Each step with its weight, and whether a storage node may be dead meanwhile.
const CHOICES: [(usize, (Step, bool)); 13] = [
    (2, (Step::WrongToken, true)),
    (1, (Step::WrongName, true)),
    (1, (Step::DamagedFile, true)),
    (3, (Step::Duplicate, true)),
    (2, (Step::Removal, true)),
    (2, (Step::Conversion, true)),
    (1, (Step::MissedRotation, false)),
    (2, (Step::ChangeOfRole, true)),
    (1, (Step::AbandonedJoin, true)),
    (5, (Step::Newcomer, false)),
    (6, (Step::Holders, false)),
    (2, (Step::CleanStop, false)),
    (1, (Step::LoneRestart, false)),
];

struct Members<'a> {
    site: &'a Site,
    random: &'a Random,
    compute: Machine<'a>,
    restricted: Machine<'a>,
    /// The last write that the restricted node's volume has acknowledged.
    written: Cell<u32>,
}

impl World<'_> {
    pub(super) async fn change_membership(&self) -> Checked {
        Box::pin(self.change_plain_cluster()).await?;
        let (site, random) = (&self.sites[0], &self.random);
        self.start_first_cluster().await?;
        let [compute, restricted] = [0, 1].map(|it| Machine::new(site, random, site.nodes() + it));
        let members = Members { site, random, compute, restricted, written: Cell::new(0) };
        for name in [VOLUME, SECRET] {
            site.must("create_volume", &[], json!({"name": name, "size_bytes": MIB})).await?;
        }
        members.attach().await?;
        for _ in 0..STEPS {
            let (step, allows_dead) = random.weighted(&CHOICES);
            let dead = (allows_dead && random.one_in(3)).then(|| random.index(site.nodes()));
            site.journal.fault(None, &format!("{step:?}, with the dead storage node {dead:?}"));
            blocking(&site.injector, move |it| dead.map_or(Ok(()), |node| it.kill(node))).await?;
            Box::pin(members.take(step)).await?;
            members.connect().await?;
            members.check_privacy(&[VOLUME]).await?;
            site.settle(site.nodes() + 2).await?;
        }
        Ok(())
    }

    /// A plain cluster admits a node to its group before it can reject it, and a small one makes it a
    /// voter. It takes the place of the second cluster, which this event does not start.
    async fn change_plain_cluster(&self) -> Checked {
        let (unused, nodes) = (&self.sites[1], 1 + self.random.index(VOTERS));
        let campaign = Campaign { nodes, secure: false, ..unused.injector.campaign.clone() };
        let setup = Setup { nodes, guests: true, disk_shards: Some(1), ..small_node() };
        let setup = setup.with(["--backend", campaign.backend]).in_namespaces();
        let cluster = Cluster::prepare(unused.injector.cluster.root(), setup)?;
        let injector = Arc::new(FaultInjector::new(cluster, campaign, Vec::new()));
        let site = &Site { injector, turn: Rc::default(), ..unused.clone() };
        if nodes > 1 {
            let first = Machine::new(site, &self.random, 0);
            blocking(&site.injector, |it| it.start(0, None)).await?;
            let missing = Machine::new(site, &self.random, 1).address();
            first
                .check_starting(starting::Stuck::New, &missing, || site.injector.cluster.log(0))
                .await?;
        }
        site.settle(nodes).await?;
        for _ in 0..PLAIN_NEWCOMERS {
            Box::pin(Machine::new(site, &self.random, nodes).come_and_go()).await?;
            site.settle(nodes).await?;
        }
        // A single storage node has no quorum once its second voter is lost.
        if nodes > 1 {
            Box::pin(Machine::new(site, &self.random, nodes).be_lost_with_trash()).await?;
            site.settle(nodes).await?;
        }
        for node in 0..nodes {
            Machine::new(site, &self.random, node).stop().await?;
        }
        Ok(())
    }
}

impl Site {
    /// Ends all faults. The first `count` machines must then be the only nodes, have all the voters that
    /// they can have, commit changes, and report no problem.
    async fn settle(&self, count: usize) -> Checked {
        blocking(&self.injector, FaultInjector::heal).await?;
        self.wait_healthy().await?;
        self.must("set_duty", &[self.node_name(0)], json!({"duty": "full"})).await?;
        let expected = BTreeSet::from_iter((0..count).map(|it| self.node_name(it)));
        eventually(async || {
            let status = self.call("status", &[], NONE).await?;
            let (listed, nodes) = (&status["nodes"], items(&status["nodes"]));
            let names = BTreeSet::from_iter(nodes.iter().map(|it| text(&it["name"])));
            require!(names == expected, Progress, "the nodes are not {expected:?}: {listed}");
            let stores = |node: &&Value| node["compute"] != true;
            let wanted = nodes.iter().filter(stores).count().min(VOTERS);
            let voters = Vec::from_iter(nodes.iter().filter(|it| machine::votes(it)));
            let is_complete = voters.len() == wanted && voters.iter().all(stores);
            require!(is_complete, Progress, "{wanted} storage nodes should vote: {listed}");
            let problem = items(&status["conditions"]).iter().find(|it| it["severity"] != "info");
            require!(
                problem.is_none(),
                Progress,
                "a condition remains: {}",
                problem.unwrap_or(&NONE)
            );
            Ok(())
        })
        .await?;
        self.journal.count("changes of membership compared");
        Ok(())
    }
}

impl Members<'_> {
    async fn take(&self, step: Step) -> Checked {
        let before = self.restricted.listed().await?;
        match step {
            Step::WrongToken => self.use_wrong_token().await?,
            Step::WrongName => self.use_wrong_name().await?,
            Step::DamagedFile => self.damage_file().await?,
            Step::Duplicate => self.duplicate().await?,
            Step::Removal => return self.remove().await,
            Step::Conversion => return self.convert().await,
            Step::MissedRotation => self.miss_rotation().await?,
            Step::ChangeOfRole => self.change_role().await?,
            Step::AbandonedJoin => self.abandon_join().await?,
            Step::Newcomer => self.admit_newcomer().await?,
            Step::Holders => self.hold().await?,
            Step::CleanStop => self.stop_storage_node().await?,
            Step::LoneRestart => self.restart_alone().await?,
        }
        guests::start(self.site, self.restricted.index).await?;
        let now = self.restricted.listed().await?;
        require!(now["id"] == before["id"], Truth, "{step:?} has turned {before} into {now}");
        Ok(())
    }

    fn machine(&self, index: usize) -> Machine<'_> {
        Machine::new(self.site, self.random, index)
    }

    async fn attach(&self) -> Checked {
        let node = json!({"node": self.restricted.name()});
        self.site.must("attach_volume", &[VOLUME], node).await?;
        self.connect().await.map(drop)
    }

    async fn open(&self) -> Checked<Connection> {
        let target = self.site.injector.cluster.target(self.restricted.index);
        let opened = timeout(WRITE_MAX, Connection::open(&target.endpoints[0], VOLUME)).await;
        Ok(opened.map_err(|_| Failure::Progress("a client cannot connect".to_owned()))??)
    }

    /// Waits until the restricted node serves its volume.
    async fn connect(&self) -> Checked<Connection> {
        eventually(async || {
            let connection = self.open().await?;
            self.write(&connection).await.map(|()| connection)
        })
        .await
    }

    /// Reads the last acknowledged write, and makes another. Two blocks take turns, so that a write
    /// with an unknown outcome harms nothing.
    async fn write(&self, connection: &Connection) -> Checked {
        let at = |write: u32| {
            let block = write as usize % 2;
            (block, model::encode(write, block..block + 1))
        };
        let last = self.written.get();
        let exchange = async {
            let (block, data) = at(last);
            let found = connection.read((block * BLOCK_BYTES) as u64, BLOCK_BYTES as u32).await?;
            require!(last == 0 || found == data, Bytes, "the volume lacks write {last}");
            let (block, data) = at(last + 1);
            connection.call(write_at(block * BLOCK_BYTES, &data)).await?;
            self.written.set(last + 1);
            Ok(())
        };
        let late = |_| Failure::Progress(format!("a client waits for {WRITE_MAX:?}"));
        timeout(WRITE_MAX, exchange).await.map_err(late)?
    }

    async fn miss_rotation(&self) -> Checked {
        self.restricted.stop().await?;
        // After the sixth, the node must take the cluster's authority from its new token.
        for _ in 0..[1, 2, 3, 7][self.random.index(4)] {
            self.site.must("rotate_keys", &[], NONE).await?;
        }
        // The rotation does not replace the tokens that it has outdated.
        guests::give_token(self.site, self.compute.index).await?;
        guests::give_token(self.site, self.restricted.index).await
    }

    async fn forget_compute_node(&self) -> Checked {
        self.compute.stop().await?;
        eventually(async || {
            let found = self.compute.listed().await?;
            require!(found.is_null(), Progress, "an idle compute node is not forgotten: {found}");
            Ok(())
        })
        .await
    }

    /// Removes the node that has the compute node's name, if any, and lets a new compute node take it.
    async fn replace_compute_node(&self) -> Checked {
        self.site.remove("remove_node", &[self.compute.name(), "force=true"]).await?;
        self.compute.erase()?;
        guests::give_token(self.site, self.compute.index).await?;
        guests::start(self.site, self.compute.index).await
    }

    async fn change_role(&self) -> Checked {
        match self.random.one_in(2) {
            true => self.forget_compute_node().await?,
            false => self.compute.stop().await?,
        }
        let daemon = self.compute.spawn(&[("--role", "storage".into())])?;
        let mut outcome = self.compute.wait_joined(&daemon, "storage").await;
        if outcome.is_ok() && self.random.one_in(2) {
            outcome = self.compute.remove_through(self.compute.index).await;
        }
        self.compute.end(daemon).await.and(outcome)?;
        self.replace_compute_node().await
    }

    async fn abandon_join(&self) -> Checked {
        let (site, random) = (self.site, self.random);
        self.forget_compute_node().await?;
        self.compute.erase()?;
        std::fs::create_dir(self.compute.dir()).map_err(Error::io("create a directory"))?;
        let daemon = self.compute.spawn(&[("--role", "storage".into())])?;
        let range_ms = 4 << random.index(9);
        sleep(Duration::from_millis(random.within(range_ms / 2..range_ms))).await;
        self.compute.end(daemon).await?;
        // Its last request may still be committed.
        sleep(TRIAL).await;
        if random.one_in(2) && self.compute.listed().await?.is_null() {
            // Nothing can remove a node that is not listed, so it must leave no trace.
            sleep(ABANDONED).await;
            blocking(&site.injector, FaultInjector::heal).await?;
            site.wait_healthy().await?;
            site.must("rotate_keys", &[], NONE).await?;
        }
        self.replace_compute_node().await
    }

    async fn admit_newcomer(&self) -> Checked {
        let name = self.compute.name();
        let early = self.site.call("forget_node", &[name], NONE).await;
        require!(early.is_err(), Truth, "the running node {name} was forgotten");
        self.compute.stop().await?;
        self.site.remove("forget_node", &[name]).await?;
        self.compute.erase()?;
        Box::pin(self.compute.come_and_go()).await?;
        self.replace_compute_node().await
    }

    /// The node must hand its leadership and its engine over first.
    async fn stop_storage_node(&self) -> Checked {
        let site = self.site;
        let name = match self.random.one_in(2) {
            true => site.get("status", &[]).await?["cluster"]["leader"].take(),
            false => site.get("show_volume", &[VOLUME]).await?["attached"]["node"].take(),
        };
        let node = (0..site.nodes()).find(|it| name == site.node_name(*it)).unwrap_or(0);
        self.machine(node).stop_cleanly().await?;
        let stopped = Instant::now();
        site.turn.set(node + 1);
        site.must("set_duty", &[site.node_name(0)], json!({"duty": "full"})).await?;
        let changed = stopped.elapsed();
        self.connect().await?;
        let took = [changed, stopped.elapsed()];
        let is_prompt = took.iter().zip(AFTER_STOP_MAX).all(|(took, max)| *took <= max);
        require!(
            is_prompt || !is_simulated(),
            Truth,
            "after a clean stop of {name}, a change and a write take {took:?}"
        );
        site.journal.count("clean stops without an election or a failover");
        Ok(())
    }

    async fn restart_alone(&self) -> Checked {
        for node in 0..self.site.nodes() {
            blocking(&self.site.injector, move |it| it.kill(node)).await?;
        }
        let alone = self.machine(self.random.index(self.site.nodes()));
        let daemon = alone.spawn(&[("--zone", "new".into())])?;
        let outcome =
            alone.check_starting(starting::Stuck::Member, "majority", || daemon.log()).await;
        alone.terminate(daemon).await.and(outcome)?;
        self.site.journal.count("restarts without a quorum");
        Ok(blocking(&self.site.injector, FaultInjector::heal).await?)
    }
}
