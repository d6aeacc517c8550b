//! Fails over the pods of a lost node within seconds.
//!
//! Kubernetes cannot tell whether an unreachable node is still writing, so it leaves the node's
//! pods and volumes in place. Holdfast can move them safely, because it rejects a node's I/O once
//! the node is fenced. A node is *lost* when no Holdfast node can reach it and its kubelet's lease
//! renewal is overdue. Either signal alone also occurs during an upgrade.
//!
//! The node's taints record the progress of a failover ([`plan`]), so another controller can resume
//! it at any point.

mod objects;
mod plan;
mod volumes;

pub use plan::EvictionMethod;

use crate::{Error, persist, watch_cache::WatchCache};
use holdfast_api::{client::Client, types::Expect};
use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::MicroTime};
use kube::Api;
use objects::{KubeNode, mark_of};
use plan::{FailoverStep, FailoverTaint, NodeLiveness, plan};
use std::{collections::BTreeSet, convert::Infallible, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// The interval between checks of the watch caches. A check sends no requests unless a node's lease
/// is overdue or it has the failover taint.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// An unreachable node that needs no further action is reconciled only once in this many checks.
const LOOK_AGAIN: u32 = 20;
/// A node whose lease has not changed for this long, but which is not lost, is checked less often.
/// After a power loss, both signals would have fired by then.
const AWAY: Duration = Duration::from_secs(60);

/// The settings of the pod failover controller.
#[derive(Clone, Debug)]
pub struct FailoverConfig {
    /// The Holdfast node that reports liveness and releases volumes.
    pub client: Client,
    /// How long the other Holdfast nodes must have had no contact with a node before it can be
    /// lost.
    pub gone_after: Duration,
    /// How pods are evicted from a lost node.
    pub means: EvictionMethod,
}

/// A kubelet's last lease renewal. The timestamp comes from another clock, so it is only used to
/// detect changes.
#[derive(Clone, PartialEq)]
struct Renewal {
    at: MicroTime,
    /// The kubelet renews after a quarter of the lease, with 4 % of jitter. It is late after a quarter
    /// more than that: 12.5 s by default.
    late_after: Duration,
}

fn renewal(lease: &Lease) -> Option<Renewal> {
    let spec = lease.spec.as_ref()?;
    let lasts = Duration::from_secs(spec.lease_duration_seconds?.try_into().ok()?);
    Some(Renewal { at: spec.renew_time.clone()?, late_after: lasts * 5 / 16 })
}

struct Watch<'a> {
    lost: FailoverConfig,
    kube: &'a kube::Client,
    leases: Api<Lease>,
    renewals: WatchCache<Renewal>,
    marks: WatchCache<FailoverTaint>,
}

impl FailoverConfig {
    pub(crate) async fn run(self, kube: &kube::Client) -> Infallible {
        let leases = Api::namespaced(kube.clone(), "kube-node-lease");
        let watch = Watch {
            lost: self,
            kube,
            leases,
            renewals: WatchCache::new(),
            marks: WatchCache::new(),
        };
        tokio::select! {
            never = watch.renewals.run(watch.leases.clone(), renewal) => never,
            never = watch.marks.run(Api::all(kube.clone()), mark_of) => never,
            never = watch.run() => never,
        }
    }

    /// Ends the attachments of a node, except those of pods that stay there.
    async fn fence(&self, node: &str, machine: &KubeNode) -> Result<(), Error> {
        let mut released = JoinSet::new();
        for volume in self.client.volumes().await? {
            if volume.attached.is_some_and(|attached| attached.users.contains_key(node))
                && !machine.keeps(&volume.name)
            {
                let client =
                    self.client.expecting(Expect { if_id: Some(volume.id), ..Expect::default() });
                let node = node.to_owned();
                released.spawn(async move {
                    client.release_volume(&volume.name, &node).await.map(drop)
                });
            }
        }
        Ok(released.join_all().await.into_iter().collect::<Result<(), _>>()?)
    }
}

impl Watch<'_> {
    async fn run(&self) -> Infallible {
        loop {
            let mut settled = BTreeSet::new();
            for _ in 0..LOOK_AGAIN {
                persist(LOOK_EVERY, async || self.look(&mut settled).await).await;
                sleep(LOOK_EVERY).await;
            }
        }
    }

    /// Reconciles each overdue or tainted node that is not `settled`. An error on one node does not
    /// block the others.
    async fn look(&self, settled: &mut BTreeSet<String>) -> Result<(), Error> {
        settled.retain(|node| self.is_late(node) == Some(true));
        let late =
            self.renewals.names().into_iter().filter(|node| self.is_late(node) == Some(true));
        let nodes: BTreeSet<String> = late.chain(self.marks.names()).collect();
        let mut outcome = Ok(());
        for node in &nodes - settled {
            match self.reconcile_node(&node).await {
                Ok(true) => drop(settled.insert(node)),
                Ok(false) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn is_late(&self, node: &str) -> Option<bool> {
        self.renewals.get(node).map(|(renewal, seen)| seen.elapsed() > renewal.late_after)
    }

    async fn life(&self, node: &str) -> Result<NodeLiveness, Error> {
        let client = &self.lost.client;
        let silence = client.silence_of(node).await?;
        // Read the lease directly, because the watch may have stalled unnoticed.
        let lease = self.leases.get_opt(node).await?;
        self.renewals.note(node.to_owned(), lease.as_ref().and_then(renewal));
        Ok(match (self.is_late(node), silence) {
            (Some(true), Some(silence)) if silence >= self.lost.gone_after => NodeLiveness::Lost,
            (Some(false), None)
                if client.nodes().await?.iter().any(|it| it.name == node && it.online) =>
            {
                NodeLiveness::Alive
            }
            // A lease that this process has only just read is not late, but proves nothing.
            (Some(false), _) if self.renewals.has_changed(node) => NodeLiveness::KubeletOnly,
            _ => NodeLiveness::Unsure,
        })
    }

    /// Executes the node's pending failover steps. Returns true if it can be checked less often
    /// now.
    async fn reconcile_node(&self, node: &str) -> Result<bool, Error> {
        let life = self.life(node).await?;
        if life != NodeLiveness::Lost && self.marks.get(node).is_none() {
            return Ok(self.renewals.get(node).is_some_and(|(_, seen)| seen.elapsed() > AWAY));
        }
        let force = self.lost.means == EvictionMethod::OutOfServiceAlways;
        while let Some(mut machine) = KubeNode::read(self.kube, node, force).await? {
            let steps = plan(&machine.observed_state(), life, self.lost.means);
            if steps.is_empty() {
                let pods = machine.staying_pods();
                if life == NodeLiveness::Lost && !pods.is_empty() {
                    tracing::warn!(
                        node,
                        ?pods,
                        "these pods stay on the lost node because Holdfast cannot fence all their \
                         volumes; if the node is off, taint it as out of service"
                    );
                }
                break;
            }
            for step in steps {
                match step {
                    FailoverStep::Mark(mark) => machine.mark(mark).await?,
                    FailoverStep::Fence => self.lost.fence(node, &machine).await?,
                    FailoverStep::OutOfService => machine.put_out_of_service().await?,
                    FailoverStep::DeletePods => machine.delete_pods().await?,
                    FailoverStep::Detach => machine.detach().await?,
                    FailoverStep::InService => machine.put_in_service().await?,
                    FailoverStep::Unmark => machine.unmark().await?,
                }
                tracing::warn!(node, "{}", step.done());
            }
        }
        Ok(life == NodeLiveness::Lost)
    }
}
