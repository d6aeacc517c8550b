//! Tests of whole groups in one process, on a network that can be partitioned. They wait for states
//! and never assert on durations, because the machine may be busy.

mod crash;
mod disk_full;
mod failing;
mod forming;
mod levels;
mod moving;
mod observers;
mod recovered;

use super::*;
use crate::catalogue::tests as fixtures;
use crate::{DiskSpec, NodeSpec, store::FreeSpaceGate};
use holdfast_testkit::Wait;
use holdfast_types::{DiskId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use tempfile::TempDir;

/// The timeout of every wait, with a wide margin for a loaded machine.
const LONG: Duration = Duration::from_secs(120);

/// The node at each address, and the network's faults.
#[derive(Default)]
struct TestCluster {
    at: Mutex<BTreeMap<String, (NodeId, MetaGroup)>>,
    /// The blocked directions, as (from, to).
    cut: Mutex<BTreeSet<(String, String)>>,
    /// The addresses that receive requests, but whose responses are dropped.
    deaf: Mutex<BTreeSet<String>>,
    /// Addresses whose hosts answer as a release of this level does.
    releases: Mutex<BTreeMap<String, FeatureLevel>>,
}

impl TestCluster {
    fn cut(&self, from: &Host, to: &Host) {
        self.cut.lock().insert((from.address.clone(), to.address.clone()));
    }

    /// Cuts both directions between `one` and each of `others`.
    fn isolate(&self, one: &Host, others: &[&Host]) {
        for other in others {
            self.cut(one, other);
            self.cut(other, one);
        }
    }

    fn heal(&self) {
        self.cut.lock().clear();
    }
}

/// One node's transport.
struct Link {
    world: Arc<TestCluster>,
    address: String,
}

impl Transport for Link {
    fn call(
        &self,
        to: Option<NodeId>,
        address: &str,
        _needs: FeatureLevel,
        request: Vec<u8>,
    ) -> BoxFuture<'static, std::io::Result<Vec<u8>>> {
        assert!(request.len() <= MESSAGE_BYTES_MAX);
        let (world, from, to_address) =
            (self.world.clone(), self.address.clone(), address.to_owned());
        let passes = move |world: &TestCluster, from: &str, to: &str| {
            !world.cut.lock().contains(&(from.to_owned(), to.to_owned()))
        };
        Box::pin(async move {
            if !passes(&world, &from, &to_address) {
                // A partition causes silence and not an error, as on a real network.
                tokio::time::sleep(LONG).await;
            }
            let there = world.at.lock().get(&to_address).cloned();
            let Some((id, group)) = there else {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            };
            if to.is_some_and(|to| to != id) {
                return Err(std::io::Error::other(format!("node {id} answers there")));
            }
            let level =
                |at: &str| world.releases.lock().get(at).copied().unwrap_or(FeatureLevel::NEWEST);
            if let Some(rejection) = levels::rejection(level(&to_address), &request) {
                return Ok(rejection);
            }
            let answer = group.handle(level(&from).max(FeatureLevel::V2), request).await;
            let deaf = world.deaf.lock().contains(&from);
            if deaf || !passes(&world, &to_address, &from) {
                tokio::time::sleep(LONG).await;
            }
            Ok(answer)
        })
    }
}

/// A machine: its address and data stay when its process ends.
struct Host {
    world: Arc<TestCluster>,
    address: String,
    dir: TempDir,
    id: NodeId,
    voters: Option<u8>,
    replace_after_ms: u64,
    seeds: Vec<String>,
    tuning: Tuning,
    level_policy: LevelPolicy,
    is_compute: bool,
    group: Option<MetaGroup>,
    waits: Option<WaitGuard>,
}

impl Host {
    fn new(world: &Arc<TestCluster>, number: u128) -> Self {
        Self {
            world: world.clone(),
            address: format!("h{number}:1"),
            dir: tempfile::tempdir().unwrap(),
            id: NodeId::from_u128(number),
            voters: Some(3),
            replace_after_ms: u64::MAX,
            seeds: Vec::new(),
            tuning: Tuning { awaits_registration: false, ..Tuning::default() },
            level_policy: LevelPolicy::Auto,
            is_compute: false,
            group: None,
            waits: None,
        }
    }

    async fn start(&mut self) -> MetaGroup {
        self.try_start().await.unwrap()
    }

    async fn try_start(&mut self) -> Result<MetaGroup, MetaError> {
        let config = MetaConfig {
            only_joins: false,
            has_new_id: false,
            bootstrap_mode: crate::BootstrapMode::Together,
            level_policy: self.level_policy,
            is_compute: self.is_compute,
            forget_after_ms: u64::MAX,
            dir: self.dir.path().join("meta"),
            node: self.id,
            advertise: self.address.clone(),
            by_host_name: None,
            seeds: self.seeds.clone(),
            heartbeat_ms: 150,
            election_ms: (600, 1200),
            voters: self.voters,
            replace_after_ms: self.replace_after_ms,
        };
        let link = Link { world: self.world.clone(), address: self.address.clone() };
        let group = MetaGroup::open_tuned(config, self.tuning, Arc::new(link)).await?;
        self.world.at.lock().insert(self.address.clone(), (self.id, group.clone()));
        self.group = Some(group.clone());
        self.waits.replace(WaitGuard(group.inner.store.space_gate().clone()));
        Ok(group)
    }

    /// Copies this node's data to a new host at `address`. The node must be stopped.
    fn copy(&self, address: &str) -> Self {
        let mut copy = Self::new(&self.world, 0);
        (copy.id, copy.voters, copy.address) = (self.id, self.voters, address.to_owned());
        let meta = copy.dir.path().join("meta");
        std::fs::create_dir(&meta).unwrap();
        for file in std::fs::read_dir(self.dir.path().join("meta")).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), meta.join(file.file_name())).unwrap();
        }
        copy
    }

    /// Starts the node, and forms or joins a cluster in the background.
    async fn go(&mut self, seeds: &[String]) -> MetaGroup {
        let group = self.start().await;
        let (forming, seeds) = (group.clone(), seeds.to_vec());
        tokio::spawn(async move {
            if let Err(error) = forming.form_or_join(seeds).await {
                eprintln!("form_or_join: {error}");
            }
        });
        group
    }

    /// Starts the node, and waits until it is part of a cluster.
    async fn join(&mut self, seeds: &[String]) {
        self.go(seeds).await;
        part_of(self).await;
    }

    async fn restart(&mut self) {
        self.stop().await;
        self.join(&[]).await;
    }

    async fn stop(&mut self) {
        self.world.at.lock().remove(&self.address);
        if let Some(group) = self.group.take() {
            group.shutdown().await;
        }
    }

    /// Stops the node, and gives it an empty data directory and a new id.
    async fn wipe(&mut self, number: u128) {
        self.stop().await;
        self.dir = tempfile::tempdir().unwrap();
        self.id = NodeId::from_u128(number);
    }

    fn group(&self) -> &MetaGroup {
        self.group.as_ref().unwrap()
    }

    /// Returns the [`marks`] after a read barrier.
    async fn current_marks(&self) -> Vec<u128> {
        self.group().read_barrier(LONG).await.unwrap();
        marks(self.group())
    }

    fn status(&self) -> MetaStatus {
        self.group().status()
    }
}

/// Ends the waits of a store's writes when it is dropped. They would otherwise outlive the directory,
/// and keep a failed test from ending.
struct WaitGuard(FreeSpaceGate);

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.0.allow_waiting(false);
    }
}

fn new_hosts(world: &Arc<TestCluster>, count: u128) -> Vec<Host> {
    (1..=count).map(|number| Host::new(world, number)).collect()
}

async fn start_all(hosts: &mut [Host], seeds: &[String]) {
    for host in hosts {
        host.go(seeds).await;
    }
}

async fn stop_all(hosts: &mut [Host]) {
    for host in hosts {
        host.stop().await;
    }
}

async fn all_see_voters(hosts: &[Host], ids: &[u128]) {
    for host in hosts {
        until_voters(host, ids).await;
    }
}

fn seeds(hosts: &[Host]) -> Vec<String> {
    hosts.iter().map(|host| host.address.clone()).collect()
}

/// Hosts 1 to `count`, all of them voters of one cluster.
async fn cluster(world: &Arc<TestCluster>, count: u128, voters: u8) -> Vec<Host> {
    let mut hosts = new_hosts(world, count);
    let seeds = seeds(&hosts);
    for host in &mut hosts {
        host.voters = Some(voters);
        host.go(&seeds).await;
    }
    for host in &hosts {
        part_of(host).await;
    }
    hosts
}

/// Waits until `is` returns true.
async fn until(what: &str, is: impl Fn() -> bool) {
    Wait::new(LONG, 20).until_ok(what, async || is().then_some(()).ok_or("not yet")).await;
}

async fn part_of(host: &Host) {
    let joined = tokio::time::timeout(LONG, host.group().form_or_join(vec![host.address.clone()]));
    // Wait until the host's own task has bound it to a cluster, so that the seeds above are not
    // used.
    until("bound to a cluster", || host.group().cluster().is_some()).await;
    joined.await.expect("the node did not join the cluster in time").unwrap();
}

async fn until_voters(host: &Host, ids: &[u128]) {
    let ids: Vec<_> = ids.iter().copied().map(NodeId::from_u128).collect();
    let settled = |status: MetaStatus| status.voters == ids && !status.changing;
    until(&format!("voters {ids:?}"), || settled(host.status())).await;
}

/// Waits until all `hosts` agree on a leader, and returns it.
async fn leader_of<'a>(hosts: &[&'a Host]) -> &'a Host {
    let agreed = || {
        let leaders: BTreeSet<_> = hosts.iter().map(|host| host.status().leader).collect();
        match leaders.into_iter().collect::<Vec<_>>().as_slice() {
            [Some(leader)] => hosts.iter().find(|host| host.id == *leader).copied(),
            _ => None,
        }
    };
    until("all hosts to agree on a leader", || agreed().is_some()).await;
    agreed().unwrap()
}

fn put_node(number: u128) -> Command {
    Command::PutNode(NodeSpec { id: NodeId::from_u128(number), ..fixtures::node(number) })
}

/// A command that leaves a numbered marker in the catalogue, as a disk of node 1.
fn mark(number: u128) -> Command {
    Command::PutDisk(DiskSpec {
        id: DiskId::from_u128(number),
        node: NodeId::from_u128(1),
        path: "/d".to_owned(),
        capacity_bytes: 0,
    })
}

/// Creates volume 1 on the disk of [`mark`] 1.
fn first_volume() -> Command {
    let (replica, node, disk) =
        (ReplicaId::from_u128(1), NodeId::from_u128(1), DiskId::from_u128(1));
    fixtures::create("v", 1, vec![crate::ReplicaMember { replica, node, disk, ready: false }])
}

fn marks(group: &MetaGroup) -> Vec<u128> {
    let catalogue = group.catalogue().borrow().clone();
    catalogue.parts().map(|disk| u128::from_be_bytes(disk.id.to_bytes())).collect()
}

async fn propose(host: &Host, command: Command) -> Result<CommandOutcome, ProposeError> {
    host.group().propose(command, LONG).await
}

/// A cluster of `count` registered nodes, with [`mark`] 1 committed.
async fn marked(count: u128) -> (Arc<TestCluster>, Vec<Host>) {
    let (world, hosts) = registered(count, count).await;
    propose(&hosts[0], mark(1)).await.unwrap();
    (world, hosts)
}

/// A cluster of `count` hosts, of which the first `nodes` are in the catalogue.
async fn registered(count: u128, nodes: u128) -> (Arc<TestCluster>, Vec<Host>) {
    let world = Arc::new(TestCluster::default());
    let hosts = cluster(&world, count, 3).await;
    for number in 1..=nodes {
        propose(&hosts[0], put_node(number)).await.unwrap();
    }
    (world, hosts)
}
