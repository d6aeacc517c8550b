//! Finds the holes in the runs of the log.
//!
//! A log object's expected size is stored only in its own index. The root keeps the total size of
//! each group whose indexes have been read, so later checks need only the listing.

use super::{Findings, Selection};
use crate::{
    BLOCK, Repository, Result, Timeline,
    damage::{Fault, Hole},
    error::Invalid,
    root::{Mark, Run},
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use std::{collections::BTreeMap, ops::Range};

/// The number of log objects in a group, which is about an hour of writes.
const GROUP_OBJECTS: u64 = 1024;
/// The minimum number of objects for which the root records a group's size. Rereading a smaller
/// group in each check costs less than committing a root.
const GROUP_OBJECTS_MIN: usize = 32;
/// The number of objects that are read concurrently, with about 32 MiB each at most.
const READS_MAX: usize = 6;
/// The maximum number of holes in a run. Further holes merge into the last, which bounds the root's
/// size.
const HOLES_MAX: usize = 200;

/// Returns the entries of a sorted listing whose object numbers are in `numbers`.
pub(super) fn within(listed: &[(u64, u64)], numbers: Range<u64>) -> &[(u64, u64)] {
    let rest = &listed[listed.partition_point(|it| it.0 < numbers.start)..];
    &rest[..rest.partition_point(|it| it.0 < numbers.end)]
}

pub(super) async fn examine(
    timeline: &Timeline,
    listed: &[(u64, u64)],
    selection: &Selection,
    found: &mut Findings,
) -> Result<()> {
    let repository = &timeline.repository;
    let mut groups = BTreeMap::<u64, Vec<_>>::new();
    for run in &timeline.runs {
        for &(number, bytes) in within(listed, run.start.next..run.head.next) {
            let is_selected = selection.has(number, || repository.log_name(number));
            let object = Listed { run: run.id, number, bytes, is_selected };
            groups.entry(number / GROUP_OBJECTS).or_default().push(object);
        }
    }
    let mut faults = BTreeMap::new();
    for (group, mut objects) in groups {
        // The first object's place counts too, or new objects could take the size of expired ones.
        let bytes =
            objects.iter().map(|it| it.bytes).sum::<u64>() + objects[0].number % GROUP_OBJECTS;
        if objects.len() >= GROUP_OBJECTS_MIN {
            found.log_sizes.insert(group, bytes);
        }
        let is_unchanged = timeline.root.log_sizes.get(&group) == Some(&bytes);
        objects.retain(|it| it.is_selected || !is_unchanged);
        let read = |object: Listed| async move {
            selection.judge(object.read(repository).await).map(|read| (object.number, read))
        };
        let mut results = stream::iter(objects).map(read).buffered(READS_MAX).boxed();
        while let Some((number, read)) = results.try_next().await? {
            match read {
                Ok(data_bytes) => found.data_bytes += data_bytes,
                Err(fault) => _ = faults.insert(number, fault),
            }
        }
    }
    for run in &timeline.runs {
        for mut hole in holes(repository, selection, run, listed, &faults).await? {
            let mut accepted = timeline.holes.iter().filter(|old| old.accepted);
            hole.accepted = accepted.any(|old| {
                old.before.next <= hole.before.next && hole.after.next <= old.after.next
            });
            found.damage.holes.push(hole);
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
struct Listed {
    run: u64,
    number: u64,
    bytes: u64,
    is_selected: bool,
}

impl Listed {
    /// Compares the object's size with its index. If the object is selected, also authenticates its
    /// data and returns the data's size.
    async fn read(self, repository: &Repository) -> Result<u64> {
        let (target, (object, _)) = (&repository.target, repository.log_object(self.number).await?);
        let (name, bytes) = (object.name.clone(), object.byte_range(0..object.frames()));
        if object.summary.run != self.run || self.bytes < bytes.end {
            return Err(target.invalid(&name, Invalid::MALFORMED));
        }
        if !self.is_selected || bytes.is_empty() {
            return Ok(0);
        }
        let (sealed, key) = (target.get_exact(&name, bytes).await?, target.key.clone());
        let data_bytes = u64::from(object.summary.data_blocks) * BLOCK;
        let open =
            move || object.open_frames(&key, 0..object.frames(), &sealed).map(|_| data_bytes);
        target.host.compute(open).await.map_err(|why| target.invalid(&name, why))
    }
}

/// Returns the holes of `run`. Their boundaries come from the adjacent readable objects.
async fn holes(
    repository: &Repository,
    selection: &Selection,
    run: &Run,
    listed: &[(u64, u64)],
    faults: &BTreeMap<u64, Fault>,
) -> Result<Vec<Hole>> {
    let (mut holes, mut expected) = (Vec::<Hole>::new(), run.start.next);
    let numbers = within(listed, run.start.next..run.head.next).iter().map(|it| it.0);
    let readable: Vec<_> =
        numbers.filter(|it| !faults.contains_key(it)).chain([run.head.next]).collect();
    for next in readable {
        if next == expected {
            expected += 1;
            continue;
        }
        let mut before = holes.last().map_or(run.start, |hole| hole.after);
        let mut fault = faults.get(&expected).copied().unwrap_or(Fault::Missing);
        for number in (before.next..expected).rev() {
            match selection.judge(repository.summary(number).await)? {
                Ok(summary) => {
                    before = summary.end(number);
                    break;
                }
                Err(earlier) => fault = earlier,
            }
        }
        let mut after = run.head;
        if next < run.head.next {
            let Ok(summary) = selection.judge(repository.summary(next).await)? else { continue };
            after = Mark { next, lsn: summary.after_lsn, time_ms: before.time_ms, stopped: false };
        }
        match holes.get_mut(HOLES_MAX - 1) {
            Some(last) => last.after = after,
            None => holes.push(Hole { run: run.id, before, after, fault, accepted: false }),
        }
        expected = next + 1;
    }
    Ok(holes)
}
