//! Compares what a repository needs with what its store holds, and records the difference in the root.
//!
//! A check reads the root before it lists, so every object that the root names was complete before
//! the listing. The collector may delete objects meanwhile, but only after a commit. The check
//! therefore drops its findings about whatever the root no longer has at its end.

mod log;
pub(crate) mod trees;

use crate::{
    Error, Repository, Result, Root, Timeline,
    damage::{Damage, Fault, PROBLEMS_MAX, unless_unusable},
    pack::PackId,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
};
use trees::{Inventory, Walk};

/// The number of checks with [`Reading::Sample`] that it takes to read every object once. A small
/// budget makes the rotation longer.
pub const READ_PERIOD_CHECKS: u64 = 30;
/// The maximum number of passes in one check. A pass is repeated if a concurrent backup or check
/// has made its findings outdated.
const PASSES_MAX: usize = 4;

/// The objects whose data a check downloads and authenticates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reading {
    /// Only objects that a reader failed on, or that were damaged before.
    #[default]
    Suspects,
    /// The suspect objects, plus the next sample of a rotation through all objects.
    Sample {
        /// The [`Checked::cursor`] of the previous sample, or 0.
        cursor: u64,
        /// The number of objects that a sample may have on average.
        budget: u64,
    },
    /// Every needed object.
    All,
}

/// The parameters of a check.
#[derive(Clone, Debug, Default)]
pub struct Check {
    /// What is read, besides the listings and the indexes.
    pub reading: Reading,
    /// The names of objects that a reader has failed on.
    pub suspects: BTreeSet<String>,
    /// Whether to report damage without recording it in the root.
    pub read_only: bool,
    /// Deletes the damaged backups, and accepts lost roots and log objects as permanently lost.
    pub accept_loss: bool,
}

/// The result of a check.
pub struct Checked {
    /// The repository with the damage that was found, even if the root could not record it.
    pub timeline: Timeline,
    /// The number of the newest root, by which results can be ordered.
    pub root: u64,
    /// The number of data bytes that were read and found intact.
    pub data_bytes: u64,
    /// The start of the next sample, or 0 after the last one.
    pub cursor: u64,
}

/// The objects that one pass reads.
#[derive(Default)]
pub(crate) struct Selection {
    /// The range of object hashes to read. Sampling uses hash order, because a cursor in the order
    /// of their names would never reach the end of a growing log.
    hashes: Option<RangeInclusive<u64>>,
    names: BTreeSet<String>,
    /// The first [`Error::Unreadable`] among the reads.
    unreadable: OnceLock<Error>,
}

impl Selection {
    /// Separates the fault of an object from a failure of the store.
    fn judge<T>(&self, read: Result<T>) -> Result<Result<T, Fault>> {
        if let Err(error @ Error::Unreadable(..)) = &read
            && self.unreadable.set(error.clone()).is_ok()
        {
            tracing::warn!(%error, "an unreadable object counts as damaged");
        }
        unless_unusable(read)
    }

    fn has(&self, number: u64, name: impl FnOnce() -> String) -> bool {
        // Fibonacci hashing spreads consecutive numbers evenly.
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.hashes.as_ref().is_some_and(|it| it.contains(&hash))
            || !self.names.is_empty() && self.names.contains(&name())
    }

    fn has_pack(&self, repository: &Repository, pack: PackId) -> bool {
        self.has(pack.attempt.wrapping_add(pack.number.into()), || repository.pack_name(pack))
    }
}

/// What one pass has found.
#[derive(Default)]
struct Findings {
    damage: Damage,
    /// Why a part of the damage may be temporary, so that it must not be accepted as a loss.
    unreadable: Option<Error>,
    log_sizes: BTreeMap<u64, u64>,
    data_bytes: u64,
    cursor: u64,
}

/// Checks that every needed object exists with its size, and reads some or all of them. Any cluster
/// may do so at any time.
///
/// # Errors
/// The store fails, or a loss is to be accepted while the store has an object that it cannot read.
/// Damage is otherwise not an error.
pub async fn check(repository: &Repository, check: &Check) -> Result<Checked> {
    // Reopen the repository, because a cached root would hide damage to the stored root.
    let repository = &repository.reopen().await?;
    let mut timeline = repository.timeline().await?;
    let mut found = examine(&timeline, check.reading, &check.suspects, &Damage::default()).await?;
    let (data_bytes, cursor, mut is_recorded) = (found.data_bytes, found.cursor, false);
    for pass in 1..=PASSES_MAX {
        // Check the target again, because every object looks lost in a directory that is no longer
        // mounted.
        repository.target.check().await?;
        if check.read_only {
            break;
        }
        let accepts_loss = check.accept_loss && found.unreadable.is_none();
        match record(&timeline, &found, accepts_loss, pass == PASSES_MAX).await {
            Ok(false) => {}
            Ok(true) => {
                is_recorded = true;
                break;
            }
            Err(error) if check.accept_loss => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot record the result of a check in its target");
                break;
            }
        }
        timeline = repository.timeline().await?;
        found = examine(&timeline, Reading::Suspects, &check.suspects, &found.damage).await?;
    }
    if let Some(error) = found.unreadable.take().filter(|_| check.accept_loss) {
        return Err(error);
    }
    let root = repository.numbered_root().await?.0;
    let mut timeline = repository.timeline().await?;
    if !is_recorded {
        found.apply(Arc::make_mut(&mut timeline.root));
        timeline.holes.clone_from(&timeline.root.damage.holes);
    }
    Ok(Checked { timeline, root, data_bytes, cursor })
}

/// Runs one pass, which rereads the objects that the root or an `earlier` pass lists as damaged.
async fn examine(
    timeline: &Timeline,
    reading: Reading,
    suspects: &BTreeSet<String>,
    earlier: &Damage,
) -> Result<Findings> {
    let Timeline { repository, root, .. } = timeline;
    let inventory = Inventory::list(repository, &[]).await?;
    let log = repository.list_numbered("log", root.log_start()).await?;
    let hashes = match reading {
        Reading::Suspects => None,
        Reading::All => Some(0..=u64::MAX),
        Reading::Sample { cursor, budget } => {
            let samples = ((inventory.count() + log.len()) as u64).div_ceil(budget.max(1));
            Some(cursor..=cursor.saturating_add(u64::MAX / samples.max(READ_PERIOD_CHECKS)))
        }
    };
    let cursor = hashes.as_ref().map_or(0, |it| it.end().wrapping_add(1));
    let mut names = suspects.clone();
    let bad_packs = root.damage.packs.iter().chain(&earlier.packs);
    names.extend(bad_packs.map(|it| repository.pack_name(it.pack)));
    for hole in timeline.holes.iter().chain(&earlier.holes) {
        let objects = log::within(&log, hole.before.next..hole.after.next);
        names.extend(objects.iter().map(|(number, _)| repository.log_name(*number)));
    }
    let selection = Selection { hashes, names, unreadable: OnceLock::new() };

    // Include the trees of running uploads, which may refer to corrupt chunks that no backup does.
    let writers = root.writers.iter().flat_map(|it| [(None, it.parent), (None, it.contents.tree)]);
    let trees: Vec<_> =
        root.live().map(|it| (Some(it.id), it.contents.tree)).chain(writers).collect();
    let (walk, mut previous) = (Walk::new(repository, &inventory, &selection), None);
    let mut found = Findings { cursor, ..Findings::default() };
    for (id, tree) in trees {
        if !walk.is_intact(tree, previous).await? {
            found.damage.backups.extend(id);
        }
        previous = tree.or(previous);
    }
    (found.damage.packs, found.data_bytes) = walk.finish();
    // Record every corrupt pack, but only a sample of the other faults. Any listing reveals those
    // faults again, and the root stays small.
    let mut sample = 0..PROBLEMS_MAX;
    found.damage.packs.retain(|it| it.fault == Fault::Corrupt || sample.next().is_some());
    log::examine(timeline, &log, &selection, &mut found).await?;
    found.unreadable = selection.unreadable.into_inner();
    Ok(found)
}

impl Findings {
    fn apply(&self, root: &mut Root) {
        let mut damage = Damage { roots: root.damage.roots.clone(), ..self.damage.clone() };
        damage.backups.retain(|id| root.live().any(|backup| backup.id == *id));
        damage.holes.retain(|hole| root.runs.iter().any(|run| hole.is_in(run)));
        (root.damage, root.log_sizes) = (damage, self.log_sizes.clone());
    }
}

/// Commits the findings about `examined`. If they are outdated, returns `false` instead, so that
/// the caller runs another pass. The last pass (`is_last`) always commits.
async fn record(
    examined: &Timeline,
    found: &Findings,
    accept_loss: bool,
    is_last: bool,
) -> Result<bool> {
    let (repository, before) = (&examined.repository, &examined.root);
    let (newest, now_ms) = (repository.numbered_root().await?.0, repository.target.latest_ms());
    let commit = |root: &mut Root| {
        let may_inherit = !found.damage.packs.is_empty()
            && root.live().any(|new| before.backups.iter().all(|it| it.id != new.id));
        if (may_inherit || root.damage != before.damage) && !is_last {
            return Ok(false);
        }
        found.apply(root);
        // Force a commit, so that every reader learns of the lost root, including readers that have
        // cached it or never saw it. Skip this if no root is left at all, because the directory may
        // only have been moved.
        let fault = root.damage.roots.get(&newest);
        if fault.is_some_and(|it| root.owner.is_some() || *it != Fault::Missing) {
            root.garbage += 1;
        }
        if accept_loss {
            root.accept_damage(now_ms);
        }
        Ok(true)
    };
    repository.update(commit).await
}
