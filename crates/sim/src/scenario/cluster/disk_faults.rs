//! Disk faults: slow, full and failing disks, bit flips, and lost or misdirected writes.
//!
//! Slow, full and failing disks lose no data, so these faults can hit any disk. A replica cannot
//! repair *damage* by itself, so a run damages only as many nodes as a quorum can spare
//! ([`World::may_damage`]). Damage that no protocol can survive is excluded: a lost durable write
//! that no later write refers to looks as if it had never been acknowledged. The simulator
//! therefore applies such a write before the node restarts ([`World::settle_stray_writes`]), and
//! undoes a bit flip in its data (`World::settle_flips`). All other damage stays.

use super::{
    SimEvent, World,
    lifecycle::ProcessEnd,
    machine::MachineState,
    params::{MS, SECOND},
};
use crate::{
    disk::{Faults, SimDisk, StrayWriteKind},
    rng::SimRng,
};
use holdfast_meta::ReplicaMember;
use holdfast_replica::DiskStore;
use std::ops::Range;

/// How long a disk is slow, and how much slower it is.
const SLOW_NS: Range<u64> = 300 * MS..6000 * MS;
const SLOWNESS: Range<u64> = 20..150;
/// How long a disk stays full.
const FULL_NS: Range<u64> = SECOND..10 * SECOND;
/// The percentage of full-disk faults that instead return space which other users have taken.
const SPACE_RETURNED_PERCENT: u32 = 40;
/// How long a disk fails operations, and its failures per million.
const FAILS_NS: Range<u64> = 5 * MS..500 * MS;
const FAILURES: Range<u64> = 20_000..1_000_000;
/// The delay before an operator restarts a node whose disk has failed.
const NOTICED_NS: Range<u64> = 100 * MS..3000 * MS;
/// The delay before a node retries a disk that failed during startup.
pub(super) const OPEN_RETRY_NS: u64 = 200 * MS;
/// The downtime of a restart.
const RESTART_NS: Range<u64> = 20 * MS..500 * MS;
/// The number of attempts to find a page that holds data.
const ATTEMPTS_MAX: u32 = 40;
/// Bits in a page.
const PAGE_BITS: u64 = 8 * 4096;
/// The number of writes that succeed before one is lost or misdirected.
const WRITES_BEFORE: Range<u64> = 0..24;

impl World {
    /// Draws the index of one of a node's disks.
    pub(super) fn any_drive(&self, rng: &mut SimRng) -> usize {
        rng.within(0..self.params.disks as u64) as usize
    }

    fn any_disk(&mut self, node: usize, rng: &mut SimRng) -> &mut SimDisk {
        let at = self.any_drive(rng);
        &mut self.machines[node].drives[at].disk
    }

    pub(super) fn slow_disk(&mut self, node: usize, rng: &mut SimRng) {
        let slowness = rng.within(SLOWNESS) as u32;
        let until_ns = self.now_ns() + rng.within(SLOW_NS);
        self.counters.slow_disks += 1;
        let faults = Faults { slowness, ..Faults::NONE };
        self.any_disk(node, rng).set_faults_until(faults, until_ns);
    }

    /// Fills a disk for a while, or sometimes returns the space that other users have taken.
    pub(super) fn fill_disk(&mut self, node: usize, rng: &mut SimRng) {
        let now_ns = self.now_ns();
        let disk = self.any_disk(node, rng);
        if disk.taken() > 0 && rng.percent(SPACE_RETURNED_PERCENT) {
            disk.set_taken(0);
            self.counters.space_returned += 1;
            return;
        }
        let faults = Faults { full: true, ..Faults::NONE };
        disk.set_faults_until(faults, now_ns + rng.within(FULL_NS));
        self.counters.full_disks += 1;
    }

    /// Makes some or all operations fail. A process that sees a failure stops using the disk until
    /// it restarts.
    pub(super) fn break_disk(&mut self, node: usize, rng: &mut SimRng) {
        let rate = rng.within(FAILURES) as u32;
        let faults = match rng.within(0..4) {
            0 => Faults { read_errors: rate, ..Faults::NONE },
            1 => Faults { sync_errors: rate, ..Faults::NONE },
            2 => Faults { write_errors: rate, ..Faults::NONE },
            _ => {
                Faults { read_errors: rate, write_errors: rate, sync_errors: rate, ..Faults::NONE }
            }
        };
        let until_ns = self.now_ns() + rng.within(FAILS_NS);
        self.any_disk(node, rng).set_faults_until(faults, until_ns);
        self.counters.broken_disks += 1;
    }

    /// Schedules the operator's restart of a node that has marked a disk as failed.
    pub(super) fn disk_failed(&mut self, node: usize) {
        self.counters.disks_failed += 1;
        let machine = &mut self.machines[node];
        let in_ns = machine.rng.within(NOTICED_NS);
        let event =
            SimEvent::Restart { node, process_no: machine.process_no, seed: machine.rng.bits() };
        self.sched.after(in_ns, event);
    }

    /// Restarts a node whose disk has failed.
    pub(super) fn restart(&mut self, node: usize, process_no: u64, seed: u64) {
        if self.machines[node].process_no == process_no && self.has_failed(node) {
            let rng = &mut SimRng::new(seed);
            self.take_down(node, ProcessEnd::Kill, RESTART_NS, rng);
        }
    }

    /// Returns whether the process on `node` has marked a disk as failed.
    pub(super) fn has_failed(&self, node: usize) -> bool {
        self.machines[node].process.as_ref().is_some_and(|process| process.has_failed())
    }

    /// Returns whether a quorum would remain if `node` were damaged in addition to those that
    /// already are.
    pub(super) fn may_damage(&self, node: usize) -> bool {
        let others = self.machines.iter().enumerate().filter(|(other, _)| *other != node);
        let hurt = others.filter(|(_, machine)| machine.has_damage()).count();
        let file = !self.params.disk.device;
        file && node < self.params.replicas && hurt < (self.params.replicas - 1) / 2
    }

    /// Flips a bit in a data slot or a map page.
    pub(super) fn flip_data(&mut self, node: usize, rng: &mut SimRng) {
        if !self.may_damage(node) {
            return;
        }
        let at = self.any_drive(rng);
        let drive = &mut self.machines[node].drives[at];
        let pages = drive.disk.file_bytes("data") / 4096;
        let page = (0..ATTEMPTS_MAX)
            .map(|_| rng.within(0..pages.max(1)))
            .find(|page| drive.disk.has_content("data", *page));
        let Some(page) = page else { return };
        let bit = rng.within(0..PAGE_BITS) as usize;
        if let Some(flip) = drive.disk.flip_bit("data", page, bit) {
            drive.store_damaged = true;
            drive.flip = Some(flip);
            self.counters.bit_flips += 1;
        }
    }

    /// Arms a lost or misdirected write.
    pub(super) fn inject_stray_write(&mut self, node: usize, rng: &mut SimRng) {
        if !self.may_damage(node) {
            return;
        }
        let at = self.any_drive(rng);
        let drive = &mut self.machines[node].drives[at];
        let name = match rng.within(0..10) {
            0..6 => "wal",
            6..9 => "data",
            _ => "superblock",
        };
        let way = if rng.percent(50) { StrayWriteKind::Lost } else { StrayWriteKind::Misdirected };
        if drive.disk.arm_stray_write(name, way, rng.within(WRITES_BEFORE)) {
            // Pages outside the log are verified by checksums stored elsewhere, so their damage
            // will be detected. Stray writes in the log are classified when the process ends.
            drive.store_damaged |= name != "wal";
            self.trace.note(&[86, node as u64], || format!("{node}: {way:?} write in {name}"));
        }
    }

    /// Classifies the stray writes of a process that has ended. Those that the next process will
    /// detect stay. Those that would silently lose acknowledged state are corrected.
    pub(super) fn settle_stray_writes(&mut self, node: usize, seed: u64) {
        assert_eq!(self.machines[node].state, MachineState::Down);
        for at in 0..self.params.disks {
            if !self.machines[node].drives[at].disk.has_stray_writes() {
                continue;
            }
            let found = self.try_to_open(node, at, seed);
            let unnoticed =
                found.as_ref().is_some_and(|disk_store| self.has_lost_state(node, disk_store));
            let drive = &mut self.machines[node].drives[at];
            drive.damaged |= found.is_none();
            if unnoticed {
                self.counters.faults_undone += 1;
                for name in ["wal", "data", "superblock"] {
                    drive.disk.undo_stray_writes(name);
                }
            } else {
                // A segment's index may hold the header of the lost frame. The missing payload is
                // then detected when it is applied, and the disk is marked as failed.
                drive.store_damaged |= drive.disk.lacks_stray_data();
                drive.disk.forget_stray_writes();
            }
        }
    }

    /// Undoes undetectable bit flips before a process starts. A flip in the data of the last
    /// records, which no durable mark covers, makes them look as if they had never been
    /// acknowledged.
    pub(super) fn settle_flips(&mut self, node: usize) {
        for at in 0..self.params.disks {
            if self.machines[node].drives[at].flip.is_none() {
                continue;
            }
            let found = self.try_to_open(node, at, self.now_ns());
            let unnoticed = found.is_some_and(|disk_store| self.has_lost_state(node, &disk_store));
            let drive = &mut self.machines[node].drives[at];
            if unnoticed && let Some(flip) = drive.flip.take() {
                self.counters.faults_undone += 1;
                drive.disk.take_back(&flip);
            }
        }
    }

    /// Opens a copy of a disk. Returns `None` if that fails or the log is suspect.
    fn try_to_open(&self, node: usize, at: usize, seed: u64) -> Option<DiskStore> {
        let mut trial = self.machines[node].drives[at].disk.killed(seed);
        trial.set_faults(Faults::NONE);
        let opened = DiskStore::open(&mut trial, self.pool.clone(), self.params.disk_store.clone());
        opened.ok().filter(|(_, report)| !report.suspect).map(|(disk_store, _)| disk_store)
    }

    /// Returns whether the disk store lacks a record, promise or replica that it has confirmed.
    fn has_lost_state(&self, node: usize, disk_store: &DiskStore) -> bool {
        let site = self.site_of(self.machines[node].id, disk_store.disk_id());
        disk_store.volumes().iter().any(|report| {
            let volume = self.volumes.iter().find(|volume| volume.id == report.stripe);
            let held = volume.and_then(|volume| volume.held.get(&site?));
            held.is_some_and(|held| {
                report.last_lsn < held.floor() || report.promised < held.promised
            })
        }) || self.lacks_replica(node, disk_store)
    }

    /// Returns whether the disk store lacks a replica that the catalogue lists as ready.
    pub(super) fn lacks_replica(&self, node: usize, disk_store: &DiskStore) -> bool {
        let id = self.machines[node].id;
        self.metadata.catalogue().stripes().any(|volume| {
            let on =
                |member: &&ReplicaMember| member.node == id && member.disk == disk_store.disk_id();
            // An old copy of the catalogue may list a replica that was deleted since.
            let made =
                |member: &&ReplicaMember| member.ready && !self.backups.deleted(member.replica);
            let mut here = volume.set.all().filter(on).filter(made);
            here.any(|member| {
                !disk_store.volumes().iter().any(|held| held.replica == member.replica)
            })
        })
    }
}
