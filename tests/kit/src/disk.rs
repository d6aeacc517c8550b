//! An in-memory disk for sans-IO tests. A power cut keeps, loses or tears (at 512 bytes) every
//! write that was not durable.

mod file;
mod image;
mod manual;
mod ops;

pub use holdfast_types::Rng;
pub use image::Image;
pub use manual::Cut;

use file::File;
use holdfast_io::{Completion, FileId, Op, Token};
use holdfast_types::BLOCK_BYTES;
use std::collections::BTreeSet;

/// When operations take effect and complete.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// Operations take effect on submission, and the next poll completes them all in order.
    InOrder,
    /// Operations take effect on submission, and complete in random order. Only this disk punches
    /// holes and can lose a file's length in a power cut.
    Shuffled,
    /// Operations take effect in random order, some time before they complete. Each page of a write
    /// survives a power cut independently.
    Delayed,
    /// Operations stay in flight until the test ends them, or waits for them.
    Manual,
    /// Like `InOrder`, but the disk has no cache and rejects invalid ranges.
    Checked,
}

/// The operations that fail with an I/O error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fail {
    /// Every write.
    Write,
    /// Writes to the file of this name.
    WriteTo(&'static str),
    /// Every sync.
    Sync,
    /// Everything except reads.
    AllButReads,
}

/// An operation that has not taken effect yet.
struct Flight {
    token: Token,
    op: Op,
    /// Reads already see a part of this write.
    begun: bool,
}

/// The disk. Its constructors differ in when operations take effect.
pub struct TestDisk {
    timing: Timing,
    device: bool,
    /// The contents of the files.
    pub image: Image,
    flights: Vec<Flight>,
    done: Vec<Completion>,
    /// The number of operations that succeed before the power fails.
    budget: Option<u64>,
    /// Decides the order of completions and the outcome of power cuts.
    pub rng: Rng,
    /// The number of operations submitted.
    pub ops: u64,
    /// The number of bytes that operations have read.
    pub bytes_read: u64,
    /// The number of writes and syncs that a [manual](Self::manual) disk completes before all
    /// further ones fail.
    pub fuse: Option<u32>,
    /// Free space in bytes.
    pub available: u64,
    /// Bytes of holes in files, which the next allocation fills.
    pub holes: u64,
    /// The discarded slots of the data file.
    pub punched: BTreeSet<u64>,
    /// The injected I/O error.
    pub fail: Option<Fail>,
    /// Every write to a [delayed](Self::delayed) disk fails for lack of space.
    pub lacks_space: bool,
    /// Non-durable writes to a [delayed](Self::delayed) disk stay in flight.
    pub hold_writes: bool,
}

impl TestDisk {
    /// A directory whose operations take effect at once and complete in random order.
    pub fn directory(available: u64) -> Self {
        Self {
            timing: Timing::Shuffled,
            device: false,
            image: Image::default(),
            fuse: None,
            bytes_read: 0,
            flights: Vec::new(),
            done: Vec::new(),
            budget: None,
            rng: Rng(7),
            ops: 0,
            available,
            holes: 0,
            punched: BTreeSet::new(),
            fail: None,
            lacks_space: false,
            hold_writes: false,
        }
    }

    /// Like [`Self::directory`], but a raw block device.
    pub fn device(bytes: u64) -> Self {
        Self { device: true, image: Image::of("device", bytes), ..Self::directory(0) }
    }

    /// A directory whose operations take effect at once and complete in order.
    pub fn in_order(available: u64) -> Self {
        Self { timing: Timing::InOrder, ..Self::directory(available) }
    }

    /// A directory whose operations take effect in random order while it is polled.
    pub fn delayed(seed: u64, available: u64) -> Self {
        Self { timing: Timing::Delayed, rng: Rng(seed), ..Self::directory(available) }
    }

    /// Copies the contents of an idle disk, without its injected faults.
    pub fn fork(&self, seed: u64) -> Self {
        assert!(self.done.is_empty() && self.flights.is_empty(), "cannot fork a busy disk");
        Self {
            timing: self.timing,
            device: self.device,
            image: self.image.clone(),
            rng: Rng(seed),
            holes: self.holes,
            punched: self.punched.clone(),
            ..Self::directory(self.available)
        }
    }

    /// Lets `ops` more operations succeed, and fails the rest until [`Self::power_cut`].
    pub fn cut_after(&mut self, ops: u64) {
        self.budget = Some(ops);
    }

    /// Cuts the power, if it is still on, and restores it.
    pub fn power_cut(&mut self) {
        self.done.clear();
        self.budget = None;
        for Flight { op, begun, .. } in std::mem::take(&mut self.flights) {
            if matches!(op, Op::Write { .. }) && (begun || self.rng.one_in(2)) {
                self.interrupt(&op);
            }
        }
        for file in &mut self.image.files {
            file.lose_power(&mut self.rng);
            if self.timing == Timing::Shuffled && self.rng.one_in(2) {
                if !self.device {
                    self.available += file.len.saturating_sub(file.durable_len);
                }
                file.len = file.durable_len;
            }
            file.durable_len = file.len;
        }
    }

    /// Kills the process: each operation in flight takes effect or not, and nothing else is lost.
    pub fn kill(&mut self) {
        for Flight { op, .. } in std::mem::take(&mut self.flights) {
            if self.rng.one_in(2) {
                let _ = self.execute(op);
            }
        }
    }

    /// Whether a non-durable write has taken effect in part.
    pub fn is_writing_in_place(&self) -> bool {
        self.flights.iter().any(|flight| flight.begun)
    }

    /// Creates a durable file.
    pub fn add_file(&mut self, name: &str, data: &[u8]) {
        let mut file = File::new(name, data.len() as u64);
        file.overwrite(0, data);
        self.image.files.push(file);
    }

    /// Changes bytes durably, bypassing the I/O queue and injected faults.
    pub fn overwrite(&mut self, file: FileId, offset: u64, data: &[u8]) {
        self.image.files[file.0 as usize].overwrite(offset, data);
    }

    /// Reads the current contents directly, bypassing the I/O queue and injected faults.
    pub fn look(&self, file: FileId, offset: u64, into: &mut [u8]) {
        self.image.files[file.0 as usize].live.read(offset, into);
    }

    /// Flips one bit on the medium.
    pub fn flip(&mut self, name: &str, byte: u64, bit: u32) {
        let (file, mut sector) = (self.named(name), [0; 512]);
        file.live.read(byte - byte % 512, &mut sector);
        sector[byte as usize % 512] ^= 1 << bit;
        file.overwrite(byte - byte % 512, &sector);
    }

    /// Flips a bit in every non-zero page that `found` selects, and returns their number.
    pub fn damage(&mut self, name: &str, found: impl Fn(&[u8]) -> bool) -> usize {
        let file = self.named(name);
        let pages = file.live.0.iter().filter(|(_, page)| found(&page[..]));
        let hits: Vec<_> = pages.map(|(number, page)| (*number, **page)).collect();
        for &(number, mut page) in &hits {
            page[100] ^= 4;
            file.overwrite(number * BLOCK_BYTES as u64, &page);
        }
        hits.len()
    }

    fn named(&mut self, name: &str) -> &mut File {
        let found = self.image.files.iter_mut().find(|file| self.device || file.name == name);
        found.unwrap_or_else(|| panic!("no file {name}"))
    }
}
