//! Loads the checkpointed state: the superblock, the slot states, the volumes, and the interior
//! pages of their maps. Every page that is read is validated. Loading finds every page that a tree
//! refers to, so all other pages of the metadata slots are free.

use super::{
    PhysSlot, StoreError,
    block_pool::BlockPool,
    forest::{Retention, Volumes},
    frozen_pages::FrozenPages,
    log_location::LogFiles,
    page::{PAGE_BYTES, PageRef, SLOT_PAGES, TreeKind, check},
    pages::PagePool,
    slots::{SlotAllocator, SlotState},
    superblock::{SUPERBLOCK_BYTES, Superblock, SuperblockCopy, TreeRoot, choose},
    token,
    tree::PageTree,
    volume::StoredReplica,
};
use holdfast_io::{
    Buf, BufPool, Disk, DiskErrorKind, FileId, IoQueue, LOG_DISK_PREFIX, Op, OpResult, OpenMode,
};
use holdfast_types::{BlockNo, Lsn, SLOT_BYTES, SlotNo, StripeId};
use holdfast_wal::Ring;
use std::{collections::HashMap, io};

/// Name of the superblock's file.
pub(super) const SUPERBLOCK_FILE: &str = "superblock";
/// Name of the data file.
pub(super) const DATA_FILE: &str = "data";

/// The number of pages per read batch.
const READS: usize = 128;

/// An inconsistency in the stored state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Inconsistency {
    /// A metadata page is damaged, or not the one that its parent names.
    #[error("{0}")]
    Page(String),
    /// A page is named twice, or lies in no metadata slot.
    #[error("page {0} is named twice or lies in no metadata slot")]
    PagePlace(u64),
    /// The stored set of frozen pages differs from what the frozen maps name.
    #[error("page {0} is marked as frozen although no snapshot names it, or the reverse")]
    FrozenPage(u64),
    /// A map shares a slot that none of its ancestors owns.
    #[error("slot {} is shared with a snapshot, but no snapshot owns it", _0.0)]
    SlotOrphaned(PhysSlot),
    /// Two map records own the same slot.
    #[error("slot {} is named by two map records, one of volume {stripe}", phys.0)]
    SlotSharedTwice {
        /// The physical slot that both records name.
        phys: PhysSlot,
        /// The volume of the second map record.
        stripe: StripeId,
    },
    /// A map record names a slot that is not marked as data.
    #[error("a map record of volume {stripe} names slot {}, which is not marked as data", phys.0)]
    SlotNotData {
        /// The physical slot that the record names.
        phys: PhysSlot,
        /// The volume whose map contains the record.
        stripe: StripeId,
    },
    /// A slot is marked as data but no map record names it.
    #[error("slot {} is marked as data, but no map record names it", _0.0)]
    SlotLeaked(PhysSlot),
    /// A map record's LSN is above both the applied and the fetched LSN.
    #[error("slot {slot} of volume {stripe} is as of LSN {lsn}, above all applied or fetched")]
    SlotNewer {
        /// The volume whose map contains the record.
        stripe: StripeId,
        /// The slot of the volume.
        slot: SlotNo,
        /// The LSN in the map record.
        lsn: Lsn,
    },
    /// A WAL record names a slot that holds metadata.
    #[error("a WAL record names slot {}, which holds metadata or does not exist", _0.0)]
    ExternalNotFree(PhysSlot),
    /// A block does not match its checksum.
    #[error("block {block} of volume {stripe} does not match its checksum")]
    Block {
        /// The volume that contains the corrupt block.
        stripe: StripeId,
        /// The block's address in the volume.
        block: BlockNo,
    },
}

/// The open files of a store. On a raw device, they all refer to the device.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoreFiles {
    pub(super) superblock: FileId,
    /// The active WAL file, and any others that are open for a move.
    pub(super) logs: LogFiles,
    pub(super) data: FileId,
}

impl StoreFiles {
    pub(super) fn ring(&self, superblock: &Superblock) -> Ring {
        let Some(file) = self.logs.get(superblock.log) else {
            unreachable!("the log that is in use is open")
        };
        Ring {
            file,
            base: superblock.wal_base,
            config: superblock.config,
            stream: superblock.stream,
            indexed: superblock.indexed,
        }
    }
}

/// The state loaded from the last checkpoint.
pub(super) struct CheckpointImage {
    pub(super) files: StoreFiles,
    pub(super) superblock: Superblock,
    pub(super) slots: SlotAllocator,
    pub(super) pages: PagePool,
    pub(super) blocks: BlockPool,
    pub(super) frozen_pages: FrozenPages,
    pub(super) volumes: Volumes,
    pub(super) faults: Vec<Inconsistency>,
}

/// A page to be read: level, index, reference.
pub(super) type PageToRead = (usize, u64, PageRef);

/// Reads both copies of the superblock.
pub(super) fn read_copies(
    disk: &mut dyn Disk,
    pool: &BufPool,
    file: FileId,
) -> Result<(SuperblockCopy, SuperblockCopy), StoreError> {
    let buf = pool.alloc(SUPERBLOCK_BYTES as usize);
    let page = match disk.run(Op::Read { file, offset: 0, buf })? {
        OpResult::Read(buf) => buf,
        other => unreachable!("a read ended as {other:?}"),
    };
    let (a, b) = page.split_at(PAGE_BYTES);
    Ok((Superblock::decode(a), Superblock::decode(b)))
}

impl CheckpointImage {
    /// Loads the state of the newest valid superblock. Problems below the superblock are recorded
    /// in `faults`, and the subtree of an unusable page is omitted.
    pub(super) fn load(
        disk: &mut dyn Disk,
        pool: &BufPool,
        mode: OpenMode,
    ) -> Result<Self, StoreError> {
        let file = match disk.open(SUPERBLOCK_FILE, mode) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(StoreError::NotFormatted);
            }
            Err(error) => return Err(StoreError::io("cannot open the superblock")(error)),
        };
        let (a, b) = read_copies(disk, pool, file)?;
        let superblock = choose(a, b).map_err(|error| match error {
            // A part can be opened only after its whole drive has been formatted.
            StoreError::NotFormatted if disk.is_thin() => {
                StoreError::Damaged("a part has lost both of its superblocks".to_owned())
            }
            other => other,
        })?;
        if superblock.device != disk.is_device() || superblock.is_thin() != disk.is_thin() {
            return Err(StoreError::Damaged(
                "it was formatted as a raw device and is opened as a directory, or the reverse"
                    .to_owned(),
            ));
        }
        let files = open_files(disk, mode, file, &superblock)?;
        let mut slots = SlotAllocator::new(SlotAllocator::empty_tree());
        slots.grow(superblock.slots);
        let mut image = Self {
            files,
            superblock,
            slots,
            pages: PagePool::default(),
            blocks: BlockPool::new(),
            frozen_pages: FrozenPages::new(),
            volumes: Volumes::new(),
            faults: Vec::new(),
        };
        image.load_slot_states(disk, pool)?;
        image.load_frozen_pages(disk, pool)?;
        image.load_block_pool(disk, pool)?;
        image.load_volumes(disk, pool)?;
        image.link_maps();
        image.claim_pages();
        Ok(image)
    }

    fn load_slot_states(&mut self, disk: &mut dyn Disk, pool: &BufPool) -> Result<(), StoreError> {
        let TreeRoot { child, height } = self.superblock.states;
        let mut tree = PageTree::with_root(TreeKind::SlotStates, [0; 16], child, height as usize);
        self.load_nodes(disk, pool, &mut tree)?;
        let leaves = tree.stored_leaves();
        self.read_pages(disk, pool, &tree, &leaves, |image, index, page| {
            let Ok(page) = (&**page).try_into() else { unreachable!("reads are whole pages") };
            if let Err(why) = image.slots.decode(index, page) {
                image.faults.push(Inconsistency::Page(why.to_string()));
            }
        })?;
        self.slots.tree = tree;
        for slot in self.slots.all(SlotState::Meta) {
            self.pages.add_slot(slot.0);
        }
        Ok(())
    }

    fn load_frozen_pages(&mut self, disk: &mut dyn Disk, pool: &BufPool) -> Result<(), StoreError> {
        let Some(snapshots) = self.superblock.snapshots else { return Ok(()) };
        let TreeRoot { child, height } = snapshots.frozen_pages;
        let mut tree = PageTree::with_root(TreeKind::FrozenPages, [0; 16], child, height as usize);
        self.load_nodes(disk, pool, &mut tree)?;
        let leaves = tree.stored_leaves();
        self.read_pages(disk, pool, &tree, &leaves, |image, index, page| {
            if !image.frozen_pages.decode(index, page, image.slots.count()) {
                image.faults.push(Inconsistency::Page(format!(
                    "frozen-pages page {index} lies beyond the disk"
                )));
            }
        })?;
        self.frozen_pages.tree = tree;
        Ok(())
    }

    fn load_block_pool(&mut self, disk: &mut dyn Disk, pool: &BufPool) -> Result<(), StoreError> {
        let Some(TreeRoot { child, height }) = self.superblock.block_pool else { return Ok(()) };
        let mut tree = PageTree::with_root(TreeKind::BlockPool, [0; 16], child, height as usize);
        self.load_nodes(disk, pool, &mut tree)?;
        let leaves = tree.stored_leaves();
        self.read_pages(disk, pool, &tree, &leaves, |image, index, page| {
            if !image.blocks.decode(index, page, |it| image.slots.get(it) == Some(SlotState::Data))
            {
                let why = format!("block-pool page {index} names a slot that holds no data");
                image.faults.push(Inconsistency::Page(why));
            }
        })?;
        self.blocks.tree = tree;
        Ok(())
    }

    /// Links each map to its parent, and unlists the snapshots of replicas that are gone.
    fn link_maps(&mut self) {
        let indexes: Vec<u32> = self.volumes.iter().map(|(index, _)| index).collect();
        for index in indexes.iter().copied() {
            let (parent_lsn, generation) = self.volumes.frozen_at(self.volumes.parent(index));
            let Some(entry) = self.volumes.get_mut(index) else { continue };
            // LSNs ascend from parent to child, which rules out cycles.
            let is_sound =
                generation > 0 && (entry.frozen.is_none() || parent_lsn < entry.state.applied);
            if !is_sound && entry.lineage.parent.take().is_some() {
                self.faults.push(Inconsistency::Page(format!("map {index} has no valid parent")));
            }
            entry.copy_upto = parent_lsn;

            self.volumes.link(index);
        }
        for index in indexes {
            let Some(state) = self.volumes.get(index).map(|entry| &entry.state) else { continue };
            if self
                .volumes
                .named(state.stripe)
                .is_none_or(|head| head.state.replica != state.replica)
            {
                self.volumes.unlist(index);
            } else if self.volumes.frozen(index).is_some_and(|it| it.retention == Retention::Listed)
            {
                // Register the map again, because a snapshot of an earlier replica may have taken
                // its entry in the name index.
                self.volumes.register(index);
            }
        }
    }

    fn load_volumes(&mut self, disk: &mut dyn Disk, pool: &BufPool) -> Result<(), StoreError> {
        let TreeRoot { child, height } = self.superblock.catalogue;
        let mut tree = PageTree::with_root(TreeKind::Catalogue, [0; 16], child, height as usize);
        self.load_nodes(disk, pool, &mut tree)?;
        let leaves = tree.stored_leaves();
        let mut found = Vec::new();
        self.read_pages(
            disk,
            pool,
            &tree,
            &leaves,
            |image, index, page| match StoredReplica::decode(page) {
                Ok(volume) => found.push((index, volume)),
                Err(why) => image.faults.push(Inconsistency::Page(why.to_string())),
            },
        )?;
        self.volumes.catalogue = tree;
        for (index, mut volume) in found {
            if volume.frozen.is_none() {
                self.load_nodes(disk, pool, &mut volume.map)?;
            }
            let id = volume.state.stripe;
            if !self.volumes.insert(index.try_into().unwrap_or(u32::MAX), volume) {
                self.faults
                    .push(Inconsistency::Page(format!("volume {id} is in the catalogue twice")));
            }
        }
        Ok(())
    }

    /// Reads the interior pages of `tree`.
    pub(super) fn load_nodes(
        &mut self,
        disk: &mut dyn Disk,
        pool: &BufPool,
        tree: &mut PageTree,
    ) -> Result<(), StoreError> {
        let mut wanted: Vec<PageToRead> = Vec::new();
        if !tree.root().is_none() {
            wanted.push((tree.height(), 0, tree.root()));
        }
        for level in (1..=tree.height()).rev() {
            // Neither a whole level nor a list of the leaves is kept, because either would make
            // opening a map take more memory than using it.
            for batch in std::mem::take(&mut wanted).chunks(READS) {
                let mut read = Vec::with_capacity(batch.len());
                self.read_pages(disk, pool, tree, batch, |_, index, page| {
                    read.push((index, page.clone()));
                })?;
                for (index, page) in read {
                    let children = tree.insert_node(level, index, &page);
                    let interior = children.into_iter().filter(|_| level > 1);
                    wanted.extend(interior.map(|(i, child)| (level - 1, i, child)));
                }
            }
        }
        Ok(())
    }

    /// Reads and validates pages of `tree` in batches. Valid pages go to `each` with their index,
    /// and the others are recorded as faults.
    pub(super) fn read_pages(
        &mut self,
        disk: &mut dyn Disk,
        pool: &BufPool,
        tree: &PageTree,
        wanted: &[PageToRead],
        mut each: impl FnMut(&mut Self, u64, &Buf),
    ) -> Result<(), StoreError> {
        // Report pages beyond the data area as faults without reading them. Computing their offsets
        // could overflow.
        let there = self.slots.count() * SLOT_PAGES;
        let (wanted, beyond): (Vec<PageToRead>, Vec<PageToRead>) =
            wanted.iter().partition(|(_, _, child)| child.page < there);
        self.faults.extend(beyond.iter().map(|(_, _, child)| Inconsistency::PagePlace(child.page)));
        for batch in wanted.chunks(READS) {
            let pages = self.read_batch(disk, pool, batch)?;
            for (at, (level, index, child)) in batch.iter().enumerate() {
                // Catalogue leaves are owned by the volume that they describe.
                let mut identity = tree.identity(*level, *index);
                let page = &pages[&(at as u64)];
                if identity.tree == TreeKind::Catalogue && *level == 0 {
                    identity.owner = super::codec::bytes_at(page, 16);
                }
                match check(page, &identity, *child) {
                    Ok(()) => each(self, *index, page),
                    Err(why) => self.faults.push(Inconsistency::Page(why.to_string())),
                }
            }
        }
        Ok(())
    }

    fn read_batch(
        &self,
        disk: &mut dyn Disk,
        pool: &BufPool,
        batch: &[PageToRead],
    ) -> Result<HashMap<u64, Buf>, StoreError> {
        assert_eq!(disk.in_flight(), 0, "the state is read with other operations in flight");
        let mut queue = IoQueue::new();
        for (at, (_, _, child)) in batch.iter().enumerate() {
            let read = Op::Read {
                file: self.files.data,
                offset: self.superblock.page_offset(child.page),
                buf: pool.alloc(PAGE_BYTES),
            };
            queue.push(token(super::StoreIoPurpose::Load, at as u64), read);
        }
        disk.submit(&mut queue);
        let mut pages = HashMap::with_capacity(batch.len());
        let mut done = Vec::new();
        let mut first_error = None;
        while disk.in_flight() > 0 {
            disk.wait(&mut done);
            for completion in done.drain(..) {
                let (_, at) = super::parse(completion.token);
                match completion.result {
                    Ok(result) => {
                        pages.insert(at, super::read_result(result).freeze());
                    }
                    Err(error) => first_error = Some(error),
                }
            }
        }
        match first_error {
            Some(error) => Err(error.into()),
            None => Ok(pages),
        }
    }

    fn claim_pages(&mut self) {
        let trees =
            [&self.slots.tree, &self.volumes.catalogue, &self.frozen_pages.tree, &self.blocks.tree];
        let mut named: Vec<u64> =
            trees.iter().flat_map(|tree| tree.pages()).flat_map(|(.., it)| it.pages()).collect();
        named.extend(self.frozen_pages.iter());
        named.retain(|page| !self.pages.claim(*page));
        let heads = self.volumes.iter().filter(|(_, entry)| entry.frozen.is_none());
        for index in heads.map(|(index, _)| index).collect::<Vec<_>>() {
            let Some(head) = self.volumes.get_mut(index) else { continue };
            for page in head.map.pages().flat_map(|(.., child)| child.pages()) {
                if self.frozen_pages.contains(page) {
                    head.shared_pages += 1;
                } else if !self.pages.claim(page) {
                    named.push(page);
                }
            }
        }
        self.faults.extend(named.into_iter().map(Inconsistency::PagePlace));
    }

    /// Adds the slots by which the data file grew after the last checkpoint, because WAL records
    /// may refer to them.
    pub(super) fn adopt_growth(&mut self, disk: &mut dyn Disk) -> Result<(), StoreError> {
        if self.superblock.has_fixed_size() {
            return Ok(());
        }
        let bytes =
            disk.len(self.files.data).map_err(StoreError::io("cannot size the data file"))?;
        let (old, slots) = (
            self.slots.count(),
            (bytes.saturating_sub(self.superblock.data_base) / SLOT_BYTES as u64)
                .min(self.superblock.slot_capacity),
        );
        if slots <= old {
            return Ok(());
        }
        // Allocate the range again, because the file's new length may have become durable without
        // its space being allocated.
        let allocate = Op::Allocate {
            file: self.files.data,
            offset: self.superblock.slot_offset(PhysSlot(old)),
            len: (slots - old) * SLOT_BYTES as u64,
        };
        match disk.run(allocate) {
            Ok(_) => {}
            Err(error) if error.kind == DiskErrorKind::NoSpace => {
                tracing::warn!("cannot preallocate the newest part of the data file: {error}");
            }
            Err(error) => return Err(error.into()),
        }
        self.slots.grow(slots);
        Ok(())
    }
}

fn open_files(
    disk: &mut dyn Disk,
    mode: OpenMode,
    superblock: FileId,
    layout: &Superblock,
) -> Result<StoreFiles, StoreError> {
    let indexes = if layout.indexed { layout.config.index_bytes() } else { 0 };
    let ring_bytes = layout.config.ring_bytes() + indexes * u64::from(layout.config.segments);
    let Some(wal_end) = layout.wal_base.checked_add(ring_bytes) else {
        return Err(StoreError::Damaged("superblock holds values out of range".to_owned()));
    };
    let Some(data_end) = layout
        .slots
        .checked_mul(SLOT_BYTES as u64)
        .and_then(|bytes| bytes.checked_add(layout.data_base))
    else {
        return Err(StoreError::Damaged("superblock holds values out of range".to_owned()));
    };
    let mut open = |name: &str, needed: u64| {
        let file = disk.open(name, mode).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if name.starts_with(LOG_DISK_PREFIX) => {
                StoreError::WalDiskMissing(name.to_owned())
            }
            io::ErrorKind::NotFound => StoreError::Damaged(format!("file {name} is missing")),
            _ => StoreError::io(format!("cannot open file {name}"))(error),
        })?;
        let len = disk.len(file).map_err(StoreError::io(format!("cannot size file {name}")))?;
        if len < needed {
            return Err(StoreError::Damaged(format!("{name} has {len} bytes of {needed}")));
        }
        Ok(file)
    };
    let log = open(&layout.log.name(layout.disk), wal_end)?;
    let logs = LogFiles::of(layout.log, log);
    // A thin device ends with its last extent, so it shrinks when the highest slots are returned.
    let data = open(DATA_FILE, if layout.is_thin() { 0 } else { data_end })?;
    Ok(StoreFiles { superblock, logs, data })
}
