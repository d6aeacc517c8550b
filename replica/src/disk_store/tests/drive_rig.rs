//! The two parts of a divided raw device, with a common pool and a common power supply.

use super::{
    disk::{Image, TestDisk},
    rig::{MIB, TestStore},
};
use crate::{
    DiskStore, FormatOptions,
    store::{DriveShares, part_sizes},
};
use holdfast_io::{
    Completion, DevicePart, Disk, EXTENT_BYTES, ExtentPool, FileId, IoQueue, LOG_DISK_PREFIX,
    OpenMode, Token, signature::WipeConsent,
};
use holdfast_types::DriveId;
use slab::Slab;
use std::{cell::RefCell, io, os::fd::BorrowedFd, rc::Rc, sync::Arc};

struct Device {
    disk: TestDisk,
    /// The part and the token of each operation in flight.
    sent: Slab<(usize, Token)>,
    done: [Vec<Completion>; 2],
}

/// One part's handle. Polling it advances the operations of both parts.
struct Handle(Rc<RefCell<Device>>, usize);

impl Disk for Handle {
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        match name.starts_with(LOG_DISK_PREFIX) {
            true => self.0.borrow_mut().disk.open(name, mode),
            false => Ok(FileId(0)),
        }
    }
    fn len(&mut self, file: FileId) -> io::Result<u64> {
        self.0.borrow_mut().disk.len(file)
    }
    fn is_device(&self) -> bool {
        true
    }
    fn available(&mut self) -> io::Result<u64> {
        Ok(0)
    }
    fn submit(&mut self, queue: &mut IoQueue) {
        let (mut device, mut passed) = (self.0.borrow_mut(), IoQueue::new());
        for (token, op) in queue.drain() {
            passed.push(Token(device.sent.insert((self.1, token)) as u64), op);
        }
        device.disk.submit(&mut passed);
    }
    fn poll(&mut self, done: &mut Vec<Completion>) {
        let (mut device, mut ended) = (self.0.borrow_mut(), Vec::new());
        device.disk.poll(&mut ended);
        for completion in ended {
            let (part, token) = device.sent.remove(completion.token.0 as usize);
            device.done[part].push(Completion { token, ..completion });
        }
        done.append(&mut device.done[self.1]);
    }
    fn wait(&mut self, done: &mut Vec<Completion>) {
        self.poll(done);
    }
    fn in_flight(&self) -> usize {
        let device = self.0.borrow();
        device.sent.iter().filter(|(_, it)| it.0 == self.1).count() + device.done[self.1].len()
    }
    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    fn describe(&self) -> String {
        String::new()
    }
}

pub(super) struct TestDrive {
    device: Rc<RefCell<Device>>,
    pub(super) bytes: u64,
    pub(super) pool: Arc<ExtentPool>,
    pub(super) parts: Vec<TestStore>,
}

fn id() -> DriveId {
    DriveId::from_u128(7 << 64).divided_into(2)
}

fn open(device: &Rc<RefCell<Device>>, sizes: &[u64]) -> (Arc<ExtentPool>, Vec<DevicePart>) {
    let pool = Arc::new(ExtentPool::load(&mut Handle(device.clone(), 0), id(), sizes).unwrap());
    let parts = Vec::from_iter(id().parts().map(|part| {
        DevicePart::new(Box::new(Handle(device.clone(), part.part_index())), pool.clone(), part)
            .unwrap()
    }));
    (pool, parts)
}

impl TestDrive {
    /// The logs, the tables and the device's tail take four more extents.
    pub(super) fn new(seed: u64, data_extents: u64) -> Self {
        Self::with_log(seed, data_extents + 4, 4)
    }

    /// A device of `extents` whose logs have `segments` of 1 MiB, and a log disk.
    pub(super) fn with_log(seed: u64, extents: u64, segments: u32) -> Self {
        let mut disk = TestDisk::delayed(seed, 64 * MIB);
        disk.image = Image::of("device", extents * EXTENT_BYTES);
        let device =
            Rc::new(RefCell::new(Device { disk, sent: Slab::new(), done: Default::default() }));
        let format = FormatOptions { segment_bytes: MIB as u32, segments, capacity_bytes: None };
        let (pool, parts) = open(&device, &[]);
        for (mut part, id) in parts.into_iter().zip(id().parts()) {
            DiskStore::format_over(&mut part, id, &format, &WipeConsent::default()).unwrap();
        }
        let mut drive = Self { device, bytes: extents * EXTENT_BYTES, pool, parts: Vec::new() };
        drive.crash();
        drive
    }

    /// Cuts the power, opens both parts again, and runs the offline check on them.
    pub(super) fn crash(&mut self) {
        let mut device = self.device.borrow_mut();
        device.disk.power_cut();
        (device.sent, device.done) = Default::default();
        drop(device);
        let sizes = part_sizes(&mut Handle(self.device.clone(), 0), id()).unwrap();
        let (pool, parts) = open(&self.device, &sizes);
        let shares = Arc::new(DriveShares::new(2, u64::MAX, Some(pool.clone())));
        (self.pool, self.parts) = (pool, parts.into_iter().map(TestStore::on_part).collect());
        for rig in &mut self.parts {
            rig.check_store();
            rig.disk_store.join_drive(shares.clone());
            rig.disk_store.allow_redirects();
        }
    }

    pub(super) fn allow_fragments(&mut self) {
        self.parts.iter_mut().for_each(|rig| rig.disk_store.allow_fragments());
    }

    pub(super) fn usage(&self) -> String {
        let stores = self.parts.iter().map(|rig| &rig.disk_store.storage.store);
        let parts = Vec::from_iter(stores.map(|it| (it.slots(), it.taken_slots(), it.surplus(0))));
        format!(
            "{} bytes in the pool; owned, taken and surplus slots {parts:?}",
            self.pool.free_bytes()
        )
    }

    /// Lets one tick pass, and then runs some turns of both parts.
    pub(super) fn tick(&mut self, turns: u64) {
        for rig in &mut self.parts {
            rig.disk_store.tick(rig.disk_store.clock.now_ms() + 250);
        }
        (0..turns).for_each(|_| self.parts.iter_mut().for_each(TestStore::turn));
    }
}
