//! Gives the backup code the cluster's clock as a witness beside the node's own, and its memory.

use futures_util::future::BoxFuture;
use holdfast_backup::{Host, Process, SystemHost, TransferMemory};
use holdfast_cluster::Cluster;
use holdfast_local::memory::MemoryBudget;
use std::time::Duration;

#[derive(Clone)]
pub(super) struct NodeHost {
    cluster: Cluster,
    started_ms: u64,
}

impl NodeHost {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, started_ms: SystemHost.now_ms() }
    }

    pub(super) fn this_process(&self) -> Process {
        Process { started_ms: self.started_ms, incarnation: self.cluster.last_gap().0 }
    }
}

#[deny(clippy::missing_trait_methods)]
impl Host for NodeHost {
    fn now_ms(&self) -> u64 {
        SystemHost.now_ms()
    }

    fn monotonic_ms(&self) -> u64 {
        SystemHost.monotonic_ms()
    }

    fn cluster_ms(&self) -> u64 {
        self.cluster.clock.read().now_s.saturating_mul(1000)
    }

    fn steady_ms(&self) -> u64 {
        self.cluster.clock.read().settled_s.saturating_mul(1000)
    }

    fn transfer_memory(&self) -> TransferMemory {
        MemoryBudget::of_this_process().transfers().each
    }

    fn process(&self) -> Option<Process> {
        Some(self.this_process())
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        SystemHost.sleep(time)
    }

    fn random(&self) -> [u8; 16] {
        SystemHost.random()
    }

    fn spawn(&self, work: Box<dyn FnOnce() + Send>) {
        SystemHost.spawn(work);
    }
}
