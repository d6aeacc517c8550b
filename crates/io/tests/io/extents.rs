//! The parts of one device, through power cuts, damage and growth.

use holdfast_io::{
    BufPool, Completion, DevicePart, Disk, DiskError, DiskErrorKind, EXTENT_BYTES, ExtentPool,
    FileId, IoQueue, Op, OpResult, OpenMode,
};
use holdfast_testkit::disk::TestDisk;
use holdfast_types::{DriveId, Rng};
use std::{cell::RefCell, collections::BTreeMap, io, os::fd::BorrowedFd, rc::Rc, sync::Arc};

const FILE: FileId = FileId(0);
const BLOCK: usize = 4096;
const SLOT: u64 = holdfast_types::SLOT_BYTES as u64;

/// One of several handles of a device. They take turns, one operation at a time.
#[derive(Clone)]
struct Handle(Rc<RefCell<TestDisk>>);

impl Disk for Handle {
    fn open(&mut self, name: &str, mode: OpenMode) -> io::Result<FileId> {
        self.0.borrow_mut().open(name, mode)
    }
    fn len(&mut self, file: FileId) -> io::Result<u64> {
        self.0.borrow_mut().len(file)
    }
    fn is_device(&self) -> bool {
        true
    }
    fn available(&mut self) -> io::Result<u64> {
        Ok(0)
    }
    fn submit(&mut self, queue: &mut IoQueue) {
        self.0.borrow_mut().submit(queue);
    }
    fn poll(&mut self, done: &mut Vec<Completion>) {
        self.0.borrow_mut().poll(done);
    }
    fn wait(&mut self, done: &mut Vec<Completion>) {
        self.0.borrow_mut().wait(done);
    }
    fn in_flight(&self) -> usize {
        self.0.borrow().in_flight()
    }
    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    fn describe(&self) -> String {
        String::new()
    }
}

impl Handle {
    /// The last extent is never used.
    fn new(extents: u64) -> Self {
        Self(Rc::new(TestDisk::device(extents * EXTENT_BYTES).into()))
    }

    fn parts(&mut self) -> io::Result<(Arc<ExtentPool>, Vec<DevicePart>)> {
        let drive = DriveId::from_u128(7 << 64).divided_into(3);
        let pool = Arc::new(ExtentPool::load(self, drive, &[])?);
        Ok((
            pool.clone(),
            drive
                .parts()
                .map(|part| DevicePart::new(Box::new(self.clone()), pool.clone(), part))
                .collect::<io::Result<_>>()?,
        ))
    }
}

fn write(part: &mut DevicePart, offset: u64, buffers: &[&[u8]]) -> Result<(), DiskError> {
    let filled = |fills: &&[u8]| {
        let mut buf = BufPool::new(0).alloc(fills.len() * BLOCK);
        buf.chunks_mut(BLOCK).zip(*fills).for_each(|(block, fill)| block.fill(*fill));
        buf.freeze()
    };
    part.run(Op::Write {
        file: FILE,
        offset,
        bufs: buffers.iter().map(filled).collect(),
        durable: true,
    })
    .map(drop)
}

fn read(part: &mut DevicePart, offset: u64, blocks: usize) -> Vec<u8> {
    let mut buf = BufPool::new(0).alloc(blocks * BLOCK);
    buf.fill(0xee);
    let Ok(OpResult::Read(buf)) = part.run(Op::Read { file: FILE, offset, buf }) else {
        panic!("a read has failed")
    };
    buf.iter().step_by(BLOCK).copied().collect()
}

fn discard(part: &mut DevicePart, offset: u64, len: u64) -> Result<(), DiskError> {
    part.run(Op::Discard { file: FILE, offset, len }).map(drop)
}

#[test]
fn no_power_cut_loses_a_write_or_an_extent_or_gives_one_two_owners() {
    let (mut device, mut rng, mut model) = (Handle::new(1100), Rng(1), BTreeMap::new());
    for _ in 0..600 {
        let (pool, mut parts) = device.parts().unwrap();
        for (&(part, offset), fill) in &model {
            assert_eq!(read(&mut parts[..][part as usize], offset, 1), [*fill]);
        }
        let owned = |part: &mut DevicePart| {
            part.len(FILE).unwrap() / EXTENT_BYTES + 1 - part.holes(FILE).unwrap().len() as u64
        };
        assert_eq!(
            parts.iter_mut().map(owned).sum::<u64>() + pool.free_bytes() / EXTENT_BYTES,
            1097
        );
        device.0.borrow_mut().cut_after(rng.below(8));
        loop {
            // The positions lie in two pages, and in different sectors than their checksums.
            let (part, offset, fill) = (
                rng.below(3),
                [1, 500, 1001][rng.below(3) as usize] * EXTENT_BYTES,
                1 + rng.below(200) as u8,
            );
            model.remove(&(part, offset));
            let done = match rng.one_in(2) {
                true => discard(&mut parts[part as usize], offset, EXTENT_BYTES),
                false => write(&mut parts[part as usize], offset, &[&[fill]])
                    .map(|()| _ = model.insert((part, offset), fill)),
            };
            if done.is_err() {
                break;
            }
        }
        device.0.borrow_mut().power_cut();
    }
}

#[test]
fn no_power_cut_loses_a_single_slot_or_gives_one_two_owners() {
    let (mut device, mut rng, mut model) = (Handle::new(9), Rng(1), BTreeMap::new());
    for _ in 0..1000 {
        let (_, mut parts) = device.parts().unwrap();
        for (&(part, slot), fill) in &model {
            assert_eq!(read(&mut parts[..][part as usize], slot * SLOT, 1), [*fill]);
        }
        device.0.borrow_mut().cut_after(rng.below(40));
        loop {
            // Six positions compete for four extents.
            let (part, slot, fill) = (rng.below(3), 256 + rng.below(512), 1 + rng.below(200) as u8);
            let done = if rng.one_in(4) {
                let (slot, count) = match rng.one_in(10) {
                    true => (slot - slot % 256, 256),
                    false => (slot, 1 + rng.below(256 - slot % 256)),
                };
                model.retain(|it, _| !((part, slot)..(part, slot + count)).contains(it));
                discard(&mut parts[part as usize], slot * SLOT, count * SLOT)
            } else {
                model.remove(&(part, slot));
                write(&mut parts[part as usize], slot * SLOT, &[&[fill]])
                    .map(|()| _ = model.insert((part, slot), fill))
            };
            if done.is_err_and(|it| it.kind == DiskErrorKind::Io) {
                break;
            }
        }
        device.0.borrow_mut().power_cut();
    }
    let (pool, mut parts) = device.parts().unwrap();
    parts.iter_mut().for_each(|part| discard(part, EXTENT_BYTES, 2 * EXTENT_BYTES).unwrap());
    assert_eq!(pool.free_bytes(), 4 * EXTENT_BYTES);
}

#[test]
fn single_slots_serve_another_part_and_a_lost_list_frees_nothing() {
    for damaged in [&[0][..], &[1], &[0, 1]] {
        let mut device = Handle::new(8);
        let (_, mut parts) = device.parts().unwrap();
        parts[0].run(Op::Allocate { file: FILE, offset: 0, len: 4 * EXTENT_BYTES }).unwrap();
        write(&mut parts[0], 257 * SLOT, &[&[5]]).unwrap();
        (256..1024).step_by(2).for_each(|slot| discard(&mut parts[0], slot * SLOT, SLOT).unwrap());
        let fills = Vec::from_iter(1..50);
        write(&mut parts[1], EXTENT_BYTES, &[&fills]).unwrap();
        // The first discarded slot holds the list.
        for copy in damaged {
            device.0.borrow_mut().flip("", 4 * EXTENT_BYTES + copy * SLOT / 2 + 32, 0);
        }
        let drive = DriveId::from_u128(7 << 64).divided_into(3);
        let pool = Arc::new(ExtentPool::load(&mut device, drive, &[]).unwrap());
        let mut parts = drive
            .parts()
            .map(|it| DevicePart::new(Box::new(device.clone()), pool.clone(), it).ok());
        let found = parts.next().unwrap().map(|mut it| read(&mut it, 257 * SLOT - BLOCK as u64, 2));
        assert_eq!(found, (damaged.len() == 1).then(|| vec![0, 5]));
        assert_eq!(pool.free_bytes() > 0, found.is_some());
        assert_eq!(read(&mut parts.next().flatten().unwrap(), EXTENT_BYTES, fills.len()), fills);
    }
}

#[test]
fn one_part_can_use_all_space_and_a_long_discard_returns_only_whole_extents() {
    let (pool, mut parts) = Handle::new(8).parts().unwrap();
    let border = 2 * EXTENT_BYTES - 2 * BLOCK as u64;
    write(&mut parts[0], 2 * EXTENT_BYTES, &[&[9]]).unwrap();
    assert_eq!(read(&mut parts[0], border, 3), [0, 0, 9]);
    write(&mut parts[0], border, &[&[1], &[2, 3], &[4]]).unwrap();
    assert_eq!(read(&mut parts[0], border, 4), [1, 2, 3, 4]);
    parts[0].run(Op::Allocate { file: FILE, offset: 0, len: 4 * EXTENT_BYTES }).unwrap();
    assert_eq!(
        write(&mut parts[1], EXTENT_BYTES, &[&[5]]).unwrap_err().kind,
        DiskErrorKind::NoSpace
    );
    discard(&mut parts[0], border, 2 * EXTENT_BYTES).unwrap();
    assert_eq!(pool.free_bytes(), EXTENT_BYTES);
    write(&mut parts[1], EXTENT_BYTES, &[&[5]]).unwrap();
    assert_eq!(read(&mut parts[0], border, 4), [1, 2, 0, 0]);
}

#[test]
fn either_copy_of_a_table_suffices_and_the_loss_of_both_is_an_error() {
    for damaged in [&[0][..], &[1], &[0, 1]] {
        let mut device = Handle::new(8);
        write(&mut device.parts().unwrap().1[0], EXTENT_BYTES, &[&[5]]).unwrap();
        damaged
            .iter()
            .for_each(|copy| device.0.borrow_mut().flip("", (6 + copy) * EXTENT_BYTES / 2 + 32, 0));
        let found = device.parts().map(|(_, mut parts)| read(&mut parts[0], EXTENT_BYTES, 1));
        assert_eq!(found.ok(), (damaged.len() == 1).then(|| vec![5]));
    }
}

#[test]
fn a_zeroed_page_fails_its_part_and_frees_no_extent() {
    for (position, table_extent) in [(1, 3), (1001, 1000)] {
        let mut device = Handle::new(1100);
        for part in &mut device.parts().unwrap().1 {
            write(part, EXTENT_BYTES, &[&[5]]).unwrap();
            write(part, position * EXTENT_BYTES, &[&[5]]).unwrap();
        }
        for copy in 0..2 {
            let offset = (2 * table_extent + copy) * EXTENT_BYTES / 2;
            let bufs = vec![holdfast_io::Buf::zeroes(BLOCK)];
            device.run(Op::Write { file: FILE, offset, bufs, durable: true }).unwrap();
        }
        let drive = DriveId::from_u128(7 << 64).divided_into(3);
        let reached = [(position + 1) * EXTENT_BYTES; 3];
        let pool = Arc::new(ExtentPool::load(&mut device, drive, &reached).unwrap());
        let open = |part| DevicePart::new(Box::new(device.clone()), pool.clone(), part).ok();
        let found =
            drive.parts().map(|it| Some(read(&mut open(it)?, position * EXTENT_BYTES, 1)[0]));
        assert_eq!(Vec::from_iter(found), [None, Some(5), Some(5)]);
        assert_eq!(pool.free_bytes(), 0);
    }
}
