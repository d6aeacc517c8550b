//! A replica: its disk, its disk store, and the server in front of it.

use crate::{
    disk::{DiskOptions, SimDisk},
    invariants::{Violation, i2_log_matching, i5_nothing_acknowledged_is_lost},
    model::RecordId,
    scenario::disk_store::{MIB, await_volume, open},
    trace::Trace,
};
use holdfast_io::{BufPool, Disk, IoQueue};
use holdfast_replica::{
    DiskStore, FormatOptions, NewVolume, ReplicaServer, ServerOutput, SharedGranter, Tag,
    VolumeReport,
};
use holdfast_types::{NodeId, ReplicaId};

/// The limits on unapplied data and on the payload cache.
const LIMITS_BYTES: (u64, u64) = (MIB, MIB);
/// This scenario has no reads, so leases are irrelevant. They expire before the next engine serves.
const LEASE_MS: u64 = 1;

pub(super) struct Replica {
    pub(super) id: ReplicaId,
    pub(super) node: NodeId,
    pub(super) disk: SimDisk,
    pub(super) disk_store: DiskStore,
    pub(super) server: ReplicaServer,
}

impl Replica {
    pub(super) fn new(
        number: usize,
        seed: u64,
        pool: &BufPool,
        trace: &Trace,
    ) -> Result<Self, Violation> {
        let options = DiskOptions { device: false, capacity_bytes: 16 * MIB };
        let format =
            FormatOptions { segment_bytes: MIB as u32, segments: 4, capacity_bytes: Some(8 * MIB) };
        let mut disk = SimDisk::new(seed, options, trace.clone());
        let opens = |error| i5_nothing_acknowledged_is_lost::check_opens(&error);
        DiskStore::format(&mut disk, &format).map_err(opens)?;
        let mut disk_store = open(&mut disk, pool, LIMITS_BYTES)?;
        let id = ReplicaId::from_u128(0x300 + number as u128);
        let new = NewVolume {
            stripe: super::VOLUME,
            replica: id,
            history: super::HISTORY,
            blocks: super::BLOCKS,
            encrypted: false,
        };
        disk_store.create_volume(Tag(u64::MAX - 1), &new);
        await_volume(&mut disk_store, &mut disk)?;
        let node = NodeId::from_u128(0x100 + number as u128);
        let server = server(node, &disk_store, 0);
        Ok(Self { id, node, disk, disk_store, server })
    }

    /// Cuts the power, and restarts the replica immediately.
    pub(super) fn lose_power(
        &mut self,
        seed: u64,
        pool: &BufPool,
        now_ms: u64,
    ) -> Result<(), Violation> {
        self.disk = self.disk.power_cut(seed);
        self.disk_store = open(&mut self.disk, pool, LIMITS_BYTES)?;
        self.server = server(self.node, &self.disk_store, now_ms);
        Ok(())
    }

    /// Runs the disk store until it is idle, and collects the server's outputs.
    pub(super) fn settle(&mut self, now_ms: u64, outputs: &mut Vec<ServerOutput>) {
        let (mut queue, mut done, mut events) = (IoQueue::new(), Vec::new(), Vec::new());
        loop {
            // This scenario's time stands still here, so paced work does not wait.
            let due_ms = self.disk_store.background_due_ms();
            let mut moved = due_ms.is_some_and(|due_ms| self.disk_store.pace_background(due_ms));
            self.disk_store.flush(&mut queue);
            moved |= !queue.is_empty();
            self.disk.submit(&mut queue);
            if self.disk.in_flight() > 0 {
                self.disk.wait(&mut done);
            }
            for completion in done.drain(..) {
                self.disk_store.complete(completion);
                moved = true;
            }
            self.disk_store.drain_events(&mut events);
            for event in events.drain(..) {
                moved = true;
                // Events that the server does not consume are for a local engine, and there is
                // none.
                let _ = self.server.event(event, &mut self.disk_store, now_ms);
            }
            if !moved {
                break;
            }
        }
        self.server.take(outputs);
    }

    pub(super) fn report(&self) -> VolumeReport {
        let Some(report) = self.disk_store.volume_report(super::VOLUME) else {
            unreachable!("the volume is never deleted")
        };
        report
    }

    /// Returns the last durable record.
    pub(super) fn durable(&self) -> RecordId {
        let report = self.report();
        let lsn = report.durable_lsn;
        RecordId { lsn, epoch: i2_log_matching::epoch_at(&report.epochs, lsn) }
    }
}

fn server(node: NodeId, disk_store: &DiskStore, now_ms: u64) -> ReplicaServer {
    let mut server = ReplicaServer::new(node, SharedGranter::new(node, LEASE_MS, now_ms));
    server.adopt(disk_store, now_ms);
    server
}
