//! Stray writes, which a disk acknowledges but does not store at their address. A *lost* write
//! never reaches the disk, and a *misdirected* write overwrites other data.
//!
//! No protocol can detect a lost write that no later write refers to. For example, a log whose last
//! frame was lost looks as if that frame had never been written. The disk therefore records its
//! stray writes, and the scenario calls [`SimDisk::undo_stray_writes`] on the undetectable ones
//! before they matter.

use super::{
    SimDisk,
    change::{Change, PageChange},
    image::{Image, PageData},
};

/// The number of attempts to find existing data for a misdirected write to overwrite.
const ATTEMPTS_MAX: u32 = 16;

/// The way in which a stray write fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrayWriteKind {
    /// The write is reported as complete but never reaches the disk.
    Lost,
    /// The write lands elsewhere in the same file.
    Misdirected,
}

/// The write that will go astray.
#[derive(Clone, Copy, Debug)]
pub(super) struct ArmedStrayWrite {
    file: usize,
    way: StrayWriteKind,
    /// The number of writes to the file that complete normally first.
    skip: u64,
}

/// The contents of consecutive pages before and after a write.
#[derive(Clone, Debug)]
struct PageDiff {
    first: u64,
    before: Vec<PageData>,
    after: Vec<PageData>,
}

/// A write that went astray.
#[derive(Clone, Debug)]
pub struct StrayWrite {
    file: usize,
    way: StrayWriteKind,
    /// The intended pages, with their old content and the content that they should have.
    intended: PageDiff,
    /// The pages that a misdirected write overwrote.
    hit: Option<PageDiff>,
}

impl StrayWrite {
    /// Returns whether the write was lost or misdirected.
    #[must_use]
    pub fn way(&self) -> StrayWriteKind {
        self.way
    }

    /// Returns the pages that the write was addressed to.
    #[must_use]
    pub fn pages(&self) -> std::ops::Range<u64> {
        self.intended.first..self.intended.first + self.intended.after.len() as u64
    }
}

impl SimDisk {
    /// Makes a write to the file `name` go astray, after `skip` others have completed. Returns
    /// `false` if the file does not exist.
    pub fn arm_stray_write(&mut self, name: &str, way: StrayWriteKind, skip: u64) -> bool {
        let Some(file) = self.named(name) else { return false };
        self.armed = Some(ArmedStrayWrite { file, way, skip });
        true
    }

    /// Disarms a pending stray write.
    pub fn disarm_stray_write(&mut self) {
        self.armed = None;
    }

    /// Returns the uncorrected stray writes of the file `name`.
    pub fn stray_writes(&self, name: &str) -> impl Iterator<Item = &StrayWrite> {
        let file = self.named(name);
        self.diverted.iter().filter(move |diverted| Some(diverted.file) == file)
    }

    /// Returns whether a stray write has happened or is armed.
    #[must_use]
    pub fn has_stray_writes(&self) -> bool {
        self.armed.is_some() || !self.diverted.is_empty()
    }

    /// Returns whether any page still lacks the data of a stray write.
    #[must_use]
    pub fn lacks_stray_data(&self) -> bool {
        self.diverted.iter().any(|StrayWrite { file, intended, .. }| {
            let (live, pages) =
                (&self.files[*file].live, intended.before.iter().zip(&intended.after));
            let mut pages = (intended.first..).zip(pages);
            pages.any(|(number, (before, after))| before != after && live.page(number) == *before)
        })
    }

    /// Forgets past stray writes, which makes their effects permanent.
    pub fn forget_stray_writes(&mut self) {
        self.diverted.clear();
    }

    /// Applies the stray writes of the file `name` at their intended addresses, and restores the
    /// pages that they overwrote. Pages that have been written since are left alone.
    pub fn undo_stray_writes(&mut self, name: &str) {
        let Some(file) = self.named(name) else { return };
        let (these, others) = std::mem::take(&mut self.diverted)
            .into_iter()
            .partition::<Vec<_>, _>(|diverted| diverted.file == file);
        self.diverted = others;
        for diverted in these {
            self.trace.note(&[8, file as u64, diverted.intended.first], || {
                format!("disk: a write of {name} page {} is applied late", diverted.intended.first)
            });
            let Some(file) = self.files.get_mut(file) else { continue };
            for image in [&mut file.live, &mut file.durable] {
                if let Some(hit) = &diverted.hit {
                    replace(image, hit.first, &hit.after, &hit.before);
                }
                let PageDiff { first, before, after } = &diverted.intended;
                replace(image, *first, before, after);
            }
        }
    }

    /// Loses or misdirects a completing write if it is the armed one, and returns whether it did.
    pub(super) fn divert_write(&mut self, file: usize, change: &Change, durable: bool) -> bool {
        let Some(armed) = self.armed.as_mut().filter(|armed| armed.file == file) else {
            return false;
        };
        if let Some(skip) = armed.skip.checked_sub(1) {
            armed.skip = skip;
            return false;
        }
        let way = armed.way;
        let to = match way {
            StrayWriteKind::Lost => None,
            StrayWriteKind::Misdirected => match self.pick_victim(file, change) {
                Some(to) => Some(to),
                // No data was found to overwrite. Complete this write normally and stay armed.
                None => return false,
            },
        };
        self.armed = None;
        let live = &self.files[file].live;
        let after: Vec<PageData> = change.pages.iter().map(content_of).collect();
        let before_at =
            |first: u64| (first..first + after.len() as u64).map(|page| live.page(page));
        let intended = PageDiff {
            first: change.first,
            before: before_at(change.first).collect(),
            after: after.clone(),
        };
        let hit = to.map(|to| PageDiff {
            first: to,
            before: before_at(to).collect(),
            after: after.clone(),
        });
        self.counts.writes_diverted += 1;
        self.trace.note(&[9, file as u64, change.first, to.unwrap_or(u64::MAX)], || {
            let name = &self.files[file].name;
            let pages = change.first..change.end();
            match to {
                Some(to) => format!("disk: a write of {name} pages {pages:?} lands at {to}"),
                None => format!("disk: a write of {name} pages {pages:?} is LOST"),
            }
        });
        self.diverted.push(StrayWrite { file, way, intended, hit });
        if let Some(to) = to {
            self.apply_change(file, Change::new(to, change.pages.clone()), durable);
        }
        true
    }

    /// Picks the first page at which a misdirected change lands.
    fn pick_victim(&mut self, file: usize, change: &Change) -> Option<u64> {
        let live = &self.files[file].live;
        let len = change.pages.len() as u64;
        let pages = live.bytes() / super::PAGE_BYTES as u64;
        let last = pages.checked_sub(len).filter(|last| *last > 0)?;
        let rng = &mut self.rng;
        let mut targets = (0..ATTEMPTS_MAX).map(|_| rng.within(0..last + 1));
        targets.find(|to| {
            let holds = (*to..to + len).any(|page| live.page(page).is_some());
            let all = (*to..to + len).all(|page| live.is_allocated(page));
            holds && all && !change.overlaps(*to, to + len)
        })
    }
}

fn content_of(page: &PageChange) -> PageData {
    match page {
        PageChange::Write(data) => data.clone(),
        PageChange::Nothing | PageChange::Punch | PageChange::Garble | PageChange::Allocate => None,
    }
}

/// Writes `new` to the pages that still hold `old`.
fn replace(image: &mut Image, first: u64, old: &[PageData], new: &[PageData]) {
    for (number, (old, new)) in (first..).zip(old.iter().zip(new)) {
        if image.page(number) == *old {
            image.set_page(number, new.clone());
        }
    }
}
