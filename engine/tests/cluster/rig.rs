//! A test cluster. Each node is a shard with a listener, and all nodes share one catalogue.

use super::node::{MEMBER, Settings, scratch, spawn};
use super::relay::{Gate, relay};
use super::writes::work;
use holdfast_engine::Encryption;
use holdfast_engine::runtime::{
    AttachError, AttachVolume, MemberSpec, MemberState, ReplicaList, SetAnswer, SetProposal, Shard,
    ShardHandle, VolumeStatus,
};
use holdfast_io::net::{Address, Listener};
use holdfast_link::greeting;
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, DiskSpec, NodeSpec, Rejected, ReplicaMember,
};
use holdfast_replica::{NewVolume, SlotDigest};
use holdfast_testkit::Wait;
use holdfast_types::{ClusterId, DiskId, HistoryId, Lsn, NodeId, ReplicaId, SlotNo, StripeId};
use std::{
    future::Future,
    sync::{Arc, Mutex},
    time::Duration,
};
use tempfile::TempDir;
use tokio::{sync::mpsc, task::JoinHandle, time::timeout};

pub(crate) const VOLUME: StripeId = StripeId::from_u128(7);
pub(crate) const BLOCKS: u64 = 16384;
pub(crate) const NODES: usize = 3;
const CLUSTER: ClusterId = ClusterId::from_u128(1);
const HISTORY: HistoryId = HistoryId::from_u128(9);
/// A timeout that no step should reach, even on a busy machine.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(40);

pub(crate) fn node_id(n: usize) -> NodeId {
    NodeId::from_u128(100 + n as u128)
}

pub(crate) fn replica_id(n: usize) -> ReplicaId {
    ReplicaId::from_u128(200 + n as u128)
}

/// A running node.
pub(crate) struct Node {
    pub(crate) shard: ShardHandle,
    pub(crate) disk: DiskId,
    tasks: Vec<JoinHandle<()>>,
}

/// Nodes with one volume that has a replica on each.
pub(crate) struct Cluster {
    pub(crate) dirs: Vec<TempDir>,
    /// The encryption mode for the next attach.
    pub(crate) encryption: Encryption,
    /// The address of each node's relay, to which the other nodes connect.
    addresses: Vec<String>,
    /// Each node's own address, to which its relay connects.
    behind: Vec<Address>,
    pub(crate) gates: Vec<Arc<Gate>>,
    nodes: Vec<Option<Node>>,
    catalogue: Arc<Mutex<Catalogue>>,
    settings: Settings,
}

impl Cluster {
    /// Starts three nodes and creates the volume without attaching it.
    pub(crate) async fn start() -> Self {
        Self::new(MEMBER, Encryption::Plain).await
    }

    /// Starts a cluster whose first node serves the volume and has made `rounds` writes.
    pub(crate) async fn written(seed: u64, rounds: u64) -> Self {
        let cluster = Self::start().await;
        cluster.attach(0).await.unwrap();
        cluster.on(0, move |shard| work(shard, seed, rounds)).await;
        cluster
    }

    pub(crate) async fn new(settings: Settings, encryption: Encryption) -> Self {
        let mut cluster = Self {
            encryption,
            dirs: Vec::new(),
            addresses: Vec::new(),
            behind: Vec::new(),
            gates: Vec::new(),
            nodes: Vec::new(),
            catalogue: Arc::default(),
            settings,
        };
        for n in 0..NODES {
            cluster.dirs.push(scratch());
            let any: Address = "127.0.0.1:0".parse().unwrap();
            let front = Listener::bind(&any).await.unwrap();
            // The node uses this port for the whole test, and releases it only while it is down.
            let behind = Listener::bind(&any).await.unwrap().local_addr().clone();
            cluster.addresses.push(front.local_addr().to_string());
            let gate = Arc::new(Gate::default());
            tokio::spawn(relay(front, behind.clone(), gate.clone()));
            cluster.behind.push(behind);
            cluster.gates.push(gate);
            cluster.nodes.push(None);
            cluster.up(n).await;
        }
        cluster.create().await;
        cluster
    }

    /// Starts a node.
    pub(crate) async fn up(&mut self, n: usize) {
        let (proposals, asked) = mpsc::channel(16);
        let (shard, disk) = spawn(self.dirs[n].path(), node_id(n), self.settings, proposals).await;
        shard.set_cluster(CLUSTER).await.unwrap();
        shard.set_peers(self.peers()).await.unwrap();
        let listener = Listener::bind(&self.behind[n]).await.unwrap();
        let tasks = vec![
            tokio::spawn(accept(listener, shard.clone(), n)),
            tokio::spawn(answer(asked, self.catalogue.clone())),
        ];
        self.nodes[n] = Some(Node { shard, disk, tasks });
    }

    /// Makes later connections bypass the relays.
    pub(crate) async fn connect_directly(&mut self) {
        self.addresses = self.behind.iter().map(Address::to_string).collect();
        for n in 0..NODES {
            self.shard(n).set_peers(self.peers()).await.unwrap();
        }
    }

    fn peers(&self) -> Vec<(NodeId, String)> {
        let all = self.addresses.iter().enumerate();
        all.map(|(n, address)| (node_id(n), address.clone())).collect()
    }

    /// Stops a node without draining its logs or releasing its leases, like a crash.
    pub(crate) async fn crash(&mut self, n: usize) {
        let node = self.nodes[n].take().unwrap();
        node.tasks.iter().for_each(JoinHandle::abort);
        node.shard.stop().await.unwrap();
    }

    /// Shuts a node down gracefully.
    pub(crate) async fn down(&mut self, n: usize) {
        let node = self.nodes[n].take().unwrap();
        node.shard.shutdown().await.unwrap();
        node.tasks.iter().for_each(JoinHandle::abort);
    }

    /// Gives a node that is down a blank disk.
    pub(crate) fn replace_disk(&mut self, n: usize) {
        self.dirs[n] = scratch();
    }

    pub(crate) fn node(&self, n: usize) -> &Node {
        self.nodes[n].as_ref().unwrap()
    }

    pub(crate) fn shard(&self, n: usize) -> &ShardHandle {
        &self.node(n).shard
    }

    fn apply(&self, command: &Command) -> Result<CommandOutcome, Rejected> {
        self.catalogue.lock().unwrap().apply(command)
    }

    async fn create(&self) {
        self.apply(&Command::InitCluster { cluster: CLUSTER }).unwrap();
        let mut members = Vec::new();
        for n in 0..self.nodes.len() {
            let (node, disk) = (node_id(n), self.node(n).disk);
            self.apply(&Command::PutNode(NodeSpec {
                id: node,
                name: format!("node-{n}"),
                zone: String::new(),
                peer: self.addresses[n].clone(),
                api: "127.0.0.1:1".to_owned(),
                nbd: "127.0.0.1:2".to_owned(),
            }))
            .unwrap();
            let (path, capacity_bytes) = (format!("/disk{n}"), 1 << 40);
            self.apply(&Command::PutDisk(DiskSpec { id: disk, node, path, capacity_bytes }))
                .unwrap();
            members.push(ReplicaMember { replica: replica_id(n), node, disk, ready: false });
        }
        self.apply(&Command::create(holdfast_meta::NewVolume {
            id: VOLUME.volume(),
            name: "demo".parse().unwrap(),
            size_bytes: BLOCKS * 4096,
            logical_block_bytes: 512,
            history: HISTORY,
            replicas: members.len() as u8,
            members,
            min_replicas: self.settings.min_replicas,
        }))
        .unwrap();
        for n in 0..self.nodes.len() {
            self.shard(n).set_peers(self.peers()).await.unwrap();
            let (stripe, replica) = (VOLUME, replica_id(n));
            let new = NewVolume {
                stripe,
                replica,
                history: HISTORY,
                blocks: BLOCKS,
                encrypted: self.encryption != Encryption::Plain,
            };
            self.shard(n).create_replica(self.node(n).disk, new).await.unwrap();
            self.apply(&Command::ReplicaReady { stripe, replica }).unwrap();
        }
    }

    /// Grants a new epoch to node `n` and attaches the volume there.
    pub(crate) async fn attach(&self, n: usize) -> Result<(), AttachError> {
        let attaching = self.shard(n).attach(self.grant(n));
        tokio::pin!(attaching);
        match timeout(Duration::from_secs(15), &mut attaching).await {
            Ok(attached) => attached,
            Err(_) => panic!("not served: {:#?}", self.shard(n).status().await),
        }
    }

    /// Grants a new epoch to node `n`, and returns the parameters for the attach.
    pub(crate) fn grant(&self, n: usize) -> AttachVolume {
        let node = node_id(n);
        self.apply(&Command::attach(VOLUME.volume(), node)).unwrap();
        let expected = self.volume().epoch;
        self.apply(&Command::GrantEpoch { volume: VOLUME.volume(), node, expected }).unwrap();
        let volume = self.volume();
        let spec = |member: &ReplicaMember, voter| MemberSpec {
            replica: member.replica,
            node: member.node,
            disk: member.disk,
            voter,
            leaving: false,
        };
        let voters = volume.stripes[0].set.members.iter().map(|member| spec(member, true));
        let learners = volume.stripes[0].set.learners.iter().map(|member| spec(member, false));
        AttachVolume {
            stripe: VOLUME,
            history: HISTORY,
            epoch: volume.epoch,
            size_blocks: BLOCKS,
            logical_block_bytes: 512,
            encryption: self.encryption.clone(),
            read_only: false,
            bounds: holdfast_types::ProgressBounds::NONE,
            replicas: ReplicaList {
                generation: volume.stripes[0].set.generation,
                members: voters.chain(learners).collect(),
                wanted: 7,
                least: volume.stripes[0].min_replicas,
            },
        }
    }

    /// Returns the volume's catalogue entry.
    pub(crate) fn volume(&self) -> holdfast_meta::Volume {
        self.catalogue.lock().unwrap().volume(VOLUME.volume()).unwrap().clone()
    }

    /// Returns the status of the engine on node `n`.
    pub(crate) async fn engine(&self, n: usize) -> Option<VolumeStatus> {
        self.shard(n).status().await.unwrap().volumes.into_iter().next()
    }

    /// Waits until the status of the engine on node `n` satisfies `test`.
    pub(crate) async fn until(&self, n: usize, what: &str, test: impl Fn(&VolumeStatus) -> bool) {
        let attempt = async || {
            let status = self.engine(n).await;
            if status.as_ref().is_some_and(&test) { Ok(()) } else { Err(status) }
        };
        Wait::new(MAX_WAIT, 20).until_ok(what, attempt).await;
    }

    /// Waits until every member of the engine on node `n` is streaming and has all records.
    pub(crate) async fn until_level(&self, n: usize) {
        let streams = |status: &VolumeStatus| {
            let level = |member: &holdfast_engine::runtime::MemberStatus| {
                member.state == MemberState::Streaming && member.matched == status.last_lsn
            };
            status.members.iter().all(level)
        };
        self.until(n, "level", streams).await;
    }

    /// Runs a client on node `n`. On timeout, it panics with the shard's status.
    pub(crate) async fn on<F, Fut, T>(&self, n: usize, client: F) -> T
    where
        F: FnOnce(Shard) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        let working = self.shard(n).first().run(client);
        tokio::pin!(working);
        match timeout(MAX_WAIT, &mut working).await {
            Ok(done) => done.unwrap(),
            Err(_) => panic!("the client timed out: {:#?}", self.shard(n).status().await),
        }
    }

    /// Waits until the replicas of the engine on node `engine` are in sync, and compares them on
    /// their own disks at one LSN. Nothing may be written meanwhile.
    pub(crate) async fn assert_identical(&self, engine: usize) {
        self.until_level(engine).await;
        let mut all: Vec<(usize, Lsn, Vec<SlotDigest>)> = Vec::new();
        let common_end = async || {
            let mut ends = Vec::new();
            for n in 0..self.nodes.len() {
                let status = self.shard(n).status().await.unwrap();
                let report = &status.disks[0].replicas[0];
                ends.push((report.last_lsn, report.commit_lsn));
            }
            if ends == [(ends[0].0, ends[0].0); NODES] { Ok(ends[0].0) } else { Err(ends) }
        };
        let at = Wait::new(MAX_WAIT, 50).until_ok("equal logs", common_end).await;
        for n in 0..self.nodes.len() {
            let (shard, disk) = (self.shard(n), self.node(n).disk);
            let digest = shard.digest(disk, VOLUME, at, SlotNo::new(0), BLOCKS / 16).await;
            all.push((n, at, digest.unwrap().unwrap()));
        }
        for (n, at, digest) in &all[1..] {
            assert!(*digest == all[0].2, "replica {n} differs at {at}");
        }
        assert!(!all[0].2.is_empty(), "the digests must not be empty");
    }
}

/// Hands connections from other nodes to the shard, as the daemon does.
async fn accept(listener: Listener, shard: ShardHandle, n: usize) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let shard = shard.clone();
        tokio::spawn(async move {
            let Ok(hello) = greeting::hello(&mut stream).await else { return };
            greeting::check(&hello, node_id(n), Some(CLUSTER)).unwrap();
            let _ = shard.accept(stream.detach(), hello).await;
        });
    }
}

/// Applies replica set proposals to the catalogue and answers them, as the daemon does.
async fn answer(mut asked: mpsc::Receiver<SetProposal>, catalogue: Arc<Mutex<Catalogue>>) {
    while let Some(proposal) = asked.recv().await {
        let SetProposal { stripe, epoch, generation, members, answer } = proposal;
        let mut catalogue = catalogue.lock().unwrap();
        let change = Command::ChangeSet { stripe, epoch, generation, members };
        // A rejection leaves the set unchanged, which the answer reports.
        let _ = catalogue.apply(&change);
        let Some(held) = catalogue.volume(stripe.volume()) else { continue };
        let said = if held.epoch == epoch {
            SetAnswer::InForce {
                generation: held.stripes[0].set.generation,
                members: held.stripes[0].set.members.iter().map(|member| member.replica).collect(),
            }
        } else {
            SetAnswer::Fenced { epoch: held.epoch }
        };
        let _ = answer.send(said);
    }
}
