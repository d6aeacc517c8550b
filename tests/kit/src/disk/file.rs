//! The contents of one file: what reads see, and what survives a power cut.

use super::Rng;
use holdfast_types::{BLOCK_BYTES, SECTOR_BYTES};
use std::{collections::BTreeMap, sync::Arc};

const PAGE: u64 = BLOCK_BYTES as u64;
const ZEROES: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// Sparse bytes: pages of zeroes are absent, and clones share their pages.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Pages(pub(super) BTreeMap<u64, Arc<[u8; BLOCK_BYTES]>>);

impl Pages {
    pub(super) fn page(&self, offset: u64) -> &[u8; BLOCK_BYTES] {
        self.0.get(&(offset / PAGE)).map_or(&ZEROES, |page| &**page)
    }

    pub(super) fn write(&mut self, mut offset: u64, mut data: &[u8]) {
        while !data.is_empty() {
            let (mut page, from) = (*self.page(offset), (offset % PAGE) as usize);
            let len = data.len().min(BLOCK_BYTES - from);
            page[from..from + len].copy_from_slice(&data[..len]);
            if page == ZEROES {
                self.0.remove(&(offset / PAGE));
            } else {
                self.0.insert(offset / PAGE, Arc::new(page));
            }
            (offset, data) = (offset + len as u64, &data[len..]);
        }
    }

    pub(super) fn read(&self, offset: u64, into: &mut [u8]) {
        let mut done = 0;
        while done < into.len() {
            let at = offset + done as u64;
            let rest = &self.page(at)[(at % PAGE) as usize..];
            let len = rest.len().min(into.len() - done);
            into[done..done + len].copy_from_slice(&rest[..len]);
            done += len;
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct File {
    pub(super) name: String,
    pub(super) live: Pages,
    pub(super) durable: Pages,
    /// The offsets and data of the writes since the last sync, in order.
    pub(super) unsynced: Vec<(u64, Vec<u8>)>,
    pub(super) len: u64,
    pub(super) durable_len: u64,
}

impl File {
    pub(super) fn new(name: &str, len: u64) -> Self {
        Self { name: name.to_owned(), len, durable_len: len, ..Self::default() }
    }

    pub(super) fn overwrite(&mut self, offset: u64, data: &[u8]) {
        self.live.write(offset, data);
        self.durable.write(offset, data);
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8], durable: bool) {
        let end = offset + data.len() as u64;
        self.len = self.len.max(end);
        if durable {
            // Drop the unsynced writes that this one covers, so that a later sync or power cut
            // cannot apply them over it.
            self.unsynced.retain(|(at, old)| *at < offset || at + old.len() as u64 > end);
            self.overwrite(offset, data);
            self.durable_len = self.len;
        } else {
            self.live.write(offset, data);
            self.unsynced.push((offset, data.to_vec()));
        }
    }

    pub(super) fn sync(&mut self) {
        for (offset, data) in std::mem::take(&mut self.unsynced) {
            self.durable.write(offset, &data);
        }
        self.durable_len = self.len;
    }

    /// Keeps, loses or tears each unsynced write.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) {
        for (offset, data) in std::mem::take(&mut self.unsynced) {
            match rng.below(3) {
                0 => self.durable.write(offset, &data),
                1 => {}
                _ => {
                    for (index, sector) in data.chunks_exact(SECTOR_BYTES).enumerate() {
                        if rng.one_in(2) {
                            self.durable.write(offset + (index * SECTOR_BYTES) as u64, sector);
                        }
                    }
                }
            }
        }
        self.live = self.durable.clone();
    }
}
