//! Fails over the pods of a lost node within seconds.
//!
//! Kubernetes cannot tell whether an unreachable node is still writing, so it leaves the node's
//! pods and volumes in place. Holdfast can move them safely, because it rejects a node's I/O once
//! the node is fenced. A node is *lost* when no Holdfast node can reach it and its kubelet's lease
//! renewal is overdue. Either signal alone also occurs during an upgrade.
//!
//! The node's taints record the progress of a failover ([`plan`]), so another controller can resume
//! it at any point. If the Node object is deleted, that replaces the overdue lease as a signal, and
//! the remaining VolumeAttachments replace the taints as a record.

mod objects;
mod plan;
mod volumes;

pub(crate) use objects::{is_nodeless, set_nodeless};
pub use plan::EvictionMethod;

use crate::{Error, persist, watch_cache::WatchCache};
use holdfast_api::{client::Client, types::Expect};
use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::MicroTime};
use kube::Api;
use objects::{KubeNode, mark_of, node_of};
use plan::{FailoverStep, FailoverTaint, NodeLiveness, plan};
use std::{collections::BTreeSet, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// The interval between checks of the watch caches. A check sends no requests unless a node's lease
/// is overdue, it has the failover taint, or it was deleted with volumes attached.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An unreachable node that needs no further action is reconciled only once in this many checks.
const CHECKS_PER_RESYNC: u32 = 20;
/// A node whose lease has not changed for this long, but which is not lost, is checked less often.
/// After a power loss, both signals would have fired by then.
const BACK_OFF_AFTER: Duration = Duration::from_secs(60);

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
    config: FailoverConfig,
    kube: &'a kube::Client,
    leases: Api<Lease>,
    renewals: WatchCache<Renewal>,
    /// Every Node object, with its failover taint.
    marks: WatchCache<Option<FailoverTaint>>,
    /// The node of each VolumeAttachment.
    attachments: WatchCache<String>,
}

impl FailoverConfig {
    pub(crate) async fn run(self, kube: &kube::Client) -> ! {
        let leases = Api::namespaced(kube.clone(), "kube-node-lease");
        let watch = Watch {
            config: self,
            kube,
            leases,
            renewals: WatchCache::new(),
            marks: WatchCache::new(),
            attachments: WatchCache::new(),
        };
        tokio::select! {
            never = watch.renewals.run(watch.leases.clone(), renewal) => never,
            never = watch.marks.run(Api::all(kube.clone()), |it| Some(mark_of(it))) => never,
            never = watch.attachments.run(Api::all(kube.clone()), node_of) => never,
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
    async fn run(&self) -> ! {
        loop {
            let mut settled = BTreeSet::new();
            for _ in 0..CHECKS_PER_RESYNC {
                persist(CHECK_INTERVAL, async || self.reconcile_all(&mut settled).await).await;
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Reconciles each overdue, tainted or deleted node that is not `settled`. An error on one node
    /// does not block the others.
    async fn reconcile_all(&self, settled: &mut BTreeSet<String>) -> Result<(), Error> {
        let attached =
            self.attachments.names().into_iter().filter_map(|it| self.attachments.get(&it));
        let deleted: BTreeSet<String> =
            attached.map(|(node, _)| node).filter(|node| self.marks.get(node).is_none()).collect();
        settled.retain(|node| self.is_late(node) == Some(true) || deleted.contains(node));
        let late =
            self.renewals.names().into_iter().filter(|node| self.is_late(node) == Some(true));
        let marked = self.marks.names().into_iter().filter(|node| self.is_marked(node));
        let nodes: BTreeSet<String> = late.chain(marked).chain(deleted.clone()).collect();
        let mut outcome = Ok(());
        for node in &nodes - settled {
            let reconciled = match deleted.contains(&node) {
                true => self.reconcile_deleted(&node).await,
                false => self.reconcile_node(&node).await,
            };
            match reconciled {
                Ok(true) => drop(settled.insert(node)),
                Ok(false) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn is_marked(&self, node: &str) -> bool {
        self.marks.get(node).is_some_and(|(mark, _)| mark.is_some())
    }

    fn is_late(&self, node: &str) -> Option<bool> {
        self.renewals.get(node).map(|(renewal, seen)| seen.elapsed() > renewal.late_after)
    }

    async fn liveness(&self, node: &str) -> Result<NodeLiveness, Error> {
        let client = &self.config.client;
        let silence = client.unreachable_for(node).await?;
        // Read the lease directly, because the watch may have stalled unnoticed.
        let lease = self.leases.get_opt(node).await?;
        self.renewals.note(node.to_owned(), lease.as_ref().and_then(renewal));
        Ok(match (self.is_late(node), silence) {
            (Some(true), Some(silence)) if silence >= self.config.gone_after => NodeLiveness::Lost,
            (Some(false), None)
                if client.nodes().await?.iter().any(|it| it.name == node && it.online) =>
            {
                NodeLiveness::Alive
            }
            // Only an observed renewal proves that the kubelet is alive, because a lease that was
            // just read for the first time never looks overdue.
            (Some(false), _) if self.renewals.has_changed(node) => NodeLiveness::KubeletOnly,
            _ => NodeLiveness::Unsure,
        })
    }

    /// Fails over a node that has attachments but no Node object, once it is unreachable or has left
    /// the Holdfast cluster. Returns true if it can be checked less often now.
    ///
    /// Kubernetes remembers the volumes that a deleted node had in use, and would wait six minutes
    /// for them. It stops waiting when it finds their VolumeAttachments gone, which it checks once a
    /// minute.
    async fn reconcile_deleted(&self, node: &str) -> Result<bool, Error> {
        let is_gone = match self.config.client.unreachable_for(node).await? {
            Some(silence) => silence >= self.config.gone_after,
            None => self.config.client.nodes().await?.iter().all(|it| it.name != node),
        };
        if !is_gone {
            return Ok(false);
        }
        let force = self.config.means == EvictionMethod::OutOfServiceAlways;
        // The cache also lacks a node while its watch is starting or has stalled.
        let Some(machine) = KubeNode::read_deleted(self.kube, node, force).await? else {
            return self.reconcile_node(node).await;
        };
        if machine.observed_state().has_ours {
            self.config.fence(node, &machine).await?;
            machine.delete_pods().await?;
            // While the attachments exist, another controller resumes an interrupted failover.
            machine.delete_attachments().await?;
            tracing::warn!(node, "fenced the deleted node, and deleted its pods and attachments");
        }
        Ok(true)
    }

    /// Executes the node's pending failover steps. Returns true if it can be checked less often
    /// now.
    async fn reconcile_node(&self, node: &str) -> Result<bool, Error> {
        let liveness = self.liveness(node).await?;
        if liveness != NodeLiveness::Lost && !self.is_marked(node) {
            return Ok(self
                .renewals
                .get(node)
                .is_some_and(|(_, seen)| seen.elapsed() > BACK_OFF_AFTER));
        }
        let force = self.config.means == EvictionMethod::OutOfServiceAlways;
        while let Some(mut machine) = KubeNode::read(self.kube, node, force).await? {
            let steps = plan(&machine.observed_state(), liveness, self.config.means);
            if steps.is_empty() {
                let pods = machine.staying_pods();
                if liveness == NodeLiveness::Lost && !pods.is_empty() {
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
                    FailoverStep::Fence => self.config.fence(node, &machine).await?,
                    FailoverStep::OutOfService => machine.put_out_of_service().await?,
                    FailoverStep::DeletePods => machine.delete_pods().await?,
                    FailoverStep::Detach => machine.detach().await?,
                    FailoverStep::InService => machine.put_in_service().await?,
                    FailoverStep::Unmark => machine.unmark().await?,
                }
                tracing::warn!(node, "{}", step.done());
            }
        }
        Ok(liveness == NodeLiveness::Lost)
    }
}
