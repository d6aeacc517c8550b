//! Uploads one backup.
//!
//! The writer first registers itself in the root, which protects its packs and its parent's tree
//! from the collector. It then plans, reads, seals and uploads in a pipeline of bounded depth. A
//! checkpoint commits the tree so far, from which another node can resume. The last commit turns the
//! writer into a backup, and fails if the writer was closed meanwhile (I17).

mod builder;
mod inherit;
mod leftovers;
mod plan;
mod seal;

use crate::{
    Backup, Blocks, Error, Owner, Progress, Purpose, Repository, Result, Root, SLOT, Throttle,
    blocks::read_slots,
    check::trees::Inventory,
    pack::{Frames, Pack},
    repository::check_space_for_backup,
    root::{Contents, Writer},
    tree::Tree,
};
use builder::TreeBuilder;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, try_join},
    stream,
};
use holdfast_types::{BlockMask, SnapshotId};
use plan::Piece;
use seal::Sealed;
use std::{
    ops::Range,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};
use tokio::sync::mpsc;

/// The number of attempts to upload a pack before the backup falls back to its last checkpoint.
const UPLOAD_ATTEMPTS: u32 = 4;
/// The delay before the first checkpoint. The interval doubles up to the maximum, because each
/// checkpoint writes a new root.
const CHECKPOINT_FIRST_MS: u64 = 2_000;
const CHECKPOINT_MAX_MS: u64 = 300_000;

/// One page of changes: ascending runs of slots, and the slot at which the next page starts.
pub type ChangedSlots = (Vec<Range<u64>>, Option<u64>);

/// The snapshot that is backed up.
pub trait Source: Send + Sync {
    /// The snapshot's data.
    fn blocks(&self) -> &dyn Blocks;
    /// Whether [`Self::changes`] can compare with this snapshot.
    fn has_snapshot(&self, snapshot: SnapshotId) -> bool;
    /// Lists one page of the slots from `from` on that may differ from the snapshot `since`, or from
    /// an empty volume.
    fn changes(&self, since: Option<SnapshotId>, from: u64) -> BoxFuture<'_, Result<ChangedSlots>>;
    /// For each of `slots`, the blocks that may differ from the snapshot `since`. Naming every block
    /// is always correct, and creates no deltas.
    fn changed_blocks(
        &self,
        since: SnapshotId,
        slots: Vec<u64>,
    ) -> BoxFuture<'_, Result<Vec<BlockMask>>>;
    /// Updates the volume's stored settings. It is called when the backup is committed, so that a
    /// long upload does not undo a change that was stored meanwhile.
    fn update_settings(&self, stored: &mut serde_json::Value);
}

/// The parameters of a backup.
#[derive(Clone, Debug)]
pub struct NewBackup {
    /// The entry to add. Its completion time and contents are ignored.
    pub backup: Backup,
    /// The volume that writes the backup.
    pub owner: Owner,
    /// The epoch of the engine that the snapshot is read from. An engine with a higher epoch takes
    /// over the upload.
    pub epoch: u64,
    /// Whether to make a full backup, which shares no data with earlier backups.
    pub full: bool,
}

/// A step that must follow all earlier uploads.
enum Upload {
    Pack(Pack),
    Checkpoint(Contents, u64),
}

/// Uploads a backup, or resumes an earlier attempt at it, and returns its entry.
///
/// # Errors
/// The store or the source fails, the name is taken, or another volume owns the repository.
pub async fn back_up(
    repository: &Repository,
    new: &NewBackup,
    source: &dyn Source,
    throttle: &Throttle,
    progress: &Progress,
) -> Result<Backup> {
    let host = &repository.target.host;
    let (attempt, now_ms) = (host.random_id(), repository.target.latest_ms());
    // Remove the inventory from the root, so that if this attempt fails, the next attempt verifies
    // its tree.
    let register = |root: &mut Root| {
        // Keep the earlier attempt's packs while a root is lost, because that root may hold a later
        // checkpoint that refers to them.
        let earlier = root.writers.iter().find(|writer| writer.backup == new.backup.id);
        let earlier = earlier.filter(|_| repository.check_no_lost_root(root).is_ok()).cloned();
        let opened = open(root, new, source, attempt, now_ms)?;
        if opened.is_ok() {
            root.admit(new.backup.history, host.process())?;
        }
        Ok(opened.map(|writer| (writer, earlier, root.inventory.take(), root.damage.packs.clone())))
    };
    let (writer, earlier, known, bad_packs) = match repository.update(register).await? {
        Ok(registered) => registered,
        Err(complete) => return Ok(complete),
    };
    if let Some(Writer { attempt, contents, .. }) = earlier {
        leftovers::delete(repository, attempt, contents.packs_of(attempt)).await;
    }
    let inventory = Inventory::list(repository, &bad_packs).await?;
    let checkpointed_packs = &AtomicU32::new(0);
    let job =
        Job { repository, new, source, writer: &writer, inventory: &inventory, checkpointed_packs };
    let start = writer.contents.tree;
    let writer = job.checked_writer(known, progress).await?;
    let lost_tree = start.filter(|_| writer.contents.tree != start);
    let job = Job { writer: &writer, ..job };
    let (uploads, queue) = mpsc::channel(1);
    let built = try_join(job.build(uploads, throttle, progress), job.upload(queue)).await;
    // After a failure, delete the packs that no checkpoint needs. If the store is inaccessible,
    // leave that to the next attempt, so that the error is reported promptly.
    if !matches!(built, Ok(_) | Err(Error::Unreachable(..) | Error::Denied(..))) {
        leftovers::delete(repository, attempt, checkpointed_packs.load(Relaxed)).await;
    }
    let (contents, ()) = built?;
    let confirmed = job.confirm(contents).await?;
    let backup = Backup { contents, completed_ms: host.now_ms(), ..new.backup.clone() };
    let commit = |root: &mut Root| {
        // The retention must know of this damage before a check has confirmed it.
        lost_tree.into_iter().for_each(|tree| root.mark_damaged(tree));
        if root.stored(backup.id).is_none() {
            root.admit(backup.history, host.process())?;
            publish(root, new, attempt, &backup)?;
        }
        source.update_settings(&mut root.settings);
        root.inventory = confirmed;
        Ok(())
    };
    repository.update(commit).await.map(|()| backup)
}

/// Registers a writer, or returns the backup if an earlier attempt has completed it.
fn open(
    root: &mut Root,
    new: &NewBackup,
    source: &dyn Source,
    attempt: u64,
    now_ms: u64,
) -> Result<Result<Writer, Backup>> {
    let id = new.backup.id;
    if let Some(complete) = root.stored(id) {
        return Ok(Err(complete.clone()));
    }
    root.claim(new.owner)?;
    check_name_is_free(root, &new.backup.name)?;
    check_space_for_backup(root)?;
    let earlier = root.writers.iter().find(|writer| writer.backup == id).cloned();
    if earlier.as_ref().is_some_and(|writer| writer.epoch > new.epoch) {
        return Err(Error::Superseded);
    }
    root.close_writers(|writer| writer.backup == id);
    let resumed = earlier.filter(|it| it.since.is_none_or(|since| source.has_snapshot(since)));
    let start = resumed.unwrap_or_else(|| {
        let parents = || root.live().rev().filter(|_| !new.full);
        // The tree of a larger parent would leave its data beyond the end of this backup, where a
        // later backup would inherit it.
        let comparable = parents().find(|parent| {
            source.has_snapshot(parent.snapshot) && parent.size_bytes <= new.backup.size_bytes
        });
        let contents = comparable.map(|it| Contents { uploaded_bytes: 0, ..it.contents });
        Writer {
            backup: id,
            attempt,
            epoch: new.epoch,
            parent: comparable.or(parents().next()).and_then(|parent| parent.contents.tree),
            since: comparable.map(|parent| parent.snapshot),
            contents: contents.unwrap_or_default(),
            next_slot: 0,
            updated_ms: now_ms,
        }
    });
    let writer = Writer { attempt, epoch: new.epoch, updated_ms: now_ms, ..start };
    root.writers.push(writer.clone());
    Ok(Ok(writer))
}

/// Replaces the writer with its backup, and applies the retention of the backup's schedule.
fn publish(root: &mut Root, new: &NewBackup, attempt: u64, backup: &Backup) -> Result<()> {
    root.check_owner(new.owner)?;
    let at = root.writers.iter().position(|writer| writer.attempt == attempt);
    root.writers.remove(at.ok_or(Error::Superseded)?);
    check_name_is_free(root, &backup.name)?;
    root.insert(backup.clone());
    if let Purpose::Scheduled { schedule, keep } = &backup.purpose {
        root.keep_newest(schedule, *keep, backup.completed_ms);
    }
    Ok(())
}

fn check_name_is_free(root: &Root, name: &str) -> Result<()> {
    let is_taken = root.main_line().any(|backup| backup.name == name);
    if is_taken { Err(Error::NameTaken(name.to_owned())) } else { Ok(()) }
}

struct Job<'a> {
    repository: &'a Repository,
    new: &'a NewBackup,
    source: &'a dyn Source,
    writer: &'a Writer,
    /// The listing of the packs, taken after the writer registered.
    inventory: &'a Inventory,
    /// A committed checkpoint may refer to this attempt's packs below this number.
    checkpointed_packs: &'a AtomicU32,
}

impl Job<'_> {
    /// Produces the packs and checkpoints, and returns the finished tree.
    async fn build(
        &self,
        uploads: mpsc::Sender<Upload>,
        throttle: &Throttle,
        progress: &Progress,
    ) -> Result<Contents> {
        let Self { repository, writer, .. } = *self;
        let host = &*repository.target.host;
        plan::start_progress(self, progress).await?;
        let (start, parent) = (writer.contents.tree, writer.parent);
        let trees = [start, parent].map(|top| Tree::new(repository.clone(), top));
        let trees = [&trees[0], &trees[usize::from(start != parent)]];
        let mut builder = TreeBuilder::new(repository, writer, trees[0]).await?;
        let sealed = plan::pieces(self, trees).map_ok(|piece| self.seal(piece));
        let mut sealed = sealed.try_buffered(host.transfer_memory().sealed_pieces()).boxed();
        let (mut interval_ms, mut checkpoint_ms) = (CHECKPOINT_FIRST_MS, host.monotonic_ms());
        let uploads = &uploads;
        // Ignore a closed channel. The uploader only stops early with an error, which ends this
        // future too.
        let send = |upload| async move { drop(uploads.send(upload).await) };
        while let Some((piece, slots, frames)) = sealed.try_next().await? {
            throttle.charge(host, frames.bytes()).await;
            builder.add(&piece, slots, frames).await?;
            progress.add(piece.changed * SLOT);
            let is_due = piece.ends_leaf && host.monotonic_ms() >= checkpoint_ms + interval_ms;
            let checkpoint = is_due.then(|| builder.flush());
            if let Some(pack) = builder.take_pack(is_due) {
                send(Upload::Pack(pack)).await;
            }
            if let Some(contents) = checkpoint {
                send(Upload::Checkpoint(contents, piece.leaf.end_slot())).await;
                interval_ms = CHECKPOINT_MAX_MS.min(2 * interval_ms);
                checkpoint_ms = host.monotonic_ms();
            }
        }
        let contents = builder.flush();
        if let Some(pack) = builder.take_pack(true) {
            send(Upload::Pack(pack)).await;
        }
        Ok(contents)
    }

    async fn seal(&self, piece: Piece) -> Result<(Piece, Vec<Sealed>, Frames)> {
        let data = read_slots(self.source.blocks(), &piece.slots, self.new.backup.size_bytes);
        let changed = async {
            match self.writer.since {
                Some(since) => self.source.changed_blocks(since, piece.slots.clone()).await,
                None => Ok(vec![BlockMask::MAX; piece.slots.len()]),
            }
        };
        let (data, changed) = try_join(data, changed).await?;
        let target = &self.repository.target;
        let (key, cipher) = (target.key.clone(), self.repository.pack_cipher(self.writer.attempt));
        let seal = move || {
            let (slots, frames) = seal::seal(&piece.leaf, &data, &changed, &key, &cipher);
            (piece, slots, frames)
        };
        Ok(target.host.compute(seal).await)
    }

    /// Uploads packs concurrently, and commits each checkpoint after the packs before it.
    async fn upload(&self, mut queue: mpsc::Receiver<Upload>) -> Result<()> {
        let uploaded = stream::poll_fn(move |cx| queue.poll_recv(cx)).map(|upload| async move {
            match upload {
                Upload::Pack(pack) => self.put(pack).await.map(|()| None),
                Upload::Checkpoint(contents, next_slot) => Ok(Some((contents, next_slot))),
            }
        });
        let memory = self.repository.target.host.transfer_memory();
        let mut uploaded = uploaded.buffered(memory.uploads()).boxed();
        while let Some(step) = uploaded.try_next().await? {
            let Some((contents, next_slot)) = step else { continue };
            let updated_ms = self.repository.target.latest_ms();
            let checkpoint = |root: &mut Root| {
                root.check_owner(self.new.owner)?;
                let own = root.writers.iter_mut().find(|it| it.attempt == self.writer.attempt);
                *own.ok_or(Error::Superseded)? =
                    Writer { contents, next_slot, updated_ms, ..self.writer.clone() };
                Ok(())
            };
            self.checkpointed_packs.fetch_max(contents.packs_of(self.writer.attempt), Relaxed);
            self.repository.update(checkpoint).await?;
        }
        Ok(())
    }

    async fn put(&self, pack: Pack) -> Result<()> {
        let (target, name) = (&self.repository.target, self.repository.pack_name(pack.id));
        let mut attempts = 1;
        loop {
            // Only this attempt uses the name, so the write needs no condition.
            match target.overwrite(&name, pack.parts.clone()).await {
                Err(Error::Unreachable(..)) if attempts < UPLOAD_ATTEMPTS => attempts += 1,
                result => return result,
            }
            target.host.sleep(Duration::from_secs(1)).await;
        }
    }
}
