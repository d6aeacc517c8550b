//! The objects of a backup target: their parsers, and the readers of authentic but malformed ones.
//!
//! Checked: listing, restoring, verifying and collecting end without a panic and within the bound
//! on memory, and a restore yields ascending data that lies within its volume.

use super::bucket::{Bucket, run_now};
use crate::{Input, Labels, Target};
use futures_util::StreamExt as _;
use holdfast_backup::{Collection, Error, Image, Point, Progress, Repository, collect, fuzzing};

pub(super) const TARGET: Target = Target {
    name: "backup",
    about: "roots, tree nodes and log objects in a backup target",
    run,
    // A log object's index may have 40 MiB. A crafted frame can claim that much.
    heap_bytes_max: 48 << 20,
    seeds,
};

/// The limit on object reads. A small input can describe a valid tree of 64 TiB, which would take
/// too long to read.
const REQUESTS_MAX: u64 = 300;
const PIECES_MAX: usize = 8;

/// The first byte says whether the rest is one plaintext or a repository.
fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    if input.below(2) == 0 {
        let is_decoded = fuzzing::decode_all(input.rest()) > 0;
        return labels
            .see(format_args!("plaintext: {}", if is_decoded { "taken" } else { "refused" }));
    }
    let objects = fuzzing::forge(&Bucket::new([]).repository(), input.rest());
    let bucket = Bucket::new(objects);
    bucket.limit_reads(REQUESTS_MAX);
    let read = run_now(read(&bucket.repository(), labels));
    see(labels, "timeline", read);
    bucket.limit_reads(REQUESTS_MAX);
    let collection = Collection { grace_ms: 0, protected: true, force: true };
    see(labels, "collector", run_now(collect(&bucket.repository(), collection)).map(drop));
}

fn see(labels: &mut Labels, step: &str, result: Result<(), Error>) {
    let outcome = match &result {
        Ok(()) => "done",
        Err(Error::Damaged { detail, .. }) => detail,
        Err(Error::Missing(_)) => "an object is missing",
        Err(Error::NotRestorable(why)) => why,
        Err(_) => "another error",
    };
    labels.see(format_args!("{step}: {outcome}"));
}

async fn read(repository: &Repository, labels: &mut Labels) -> Result<(), Error> {
    let timeline = repository.timeline().await?;
    let mut points = vec![timeline.latest().await];
    points.extend(timeline.root.listed().first().map(|backup| Ok((*backup).into())));
    for span in timeline.spans().into_iter().take(2) {
        points.push(timeline.at(span.start().midpoint(*span.end())).await);
    }
    for (number, point) in points.into_iter().enumerate() {
        let restored = async { restore(repository, point?, number == 0).await };
        see(labels, "restore", restored.await);
    }
    Ok(())
}

async fn restore(repository: &Repository, point: Point, verify: bool) -> Result<(), Error> {
    let (size_bytes, progress) = (point.size_bytes, Progress::default());
    let image = Image::open(repository, point).await?;
    let (mut pieces, mut end) = (image.read_all(&progress).take(PIECES_MAX).enumerate(), 0);
    let mut result = Ok(());
    while let Some((number, piece)) = pieces.next().await {
        let Ok((offset, data)) = piece.map_err(|error| result = Err(error)) else { break };
        assert!(end <= offset && offset + data.len() as u64 <= size_bytes);
        end = offset + data.len() as u64;
        if number + 1 == PIECES_MAX {
            return Ok(());
        }
    }
    if verify && let Ok(verified) = image.verify().await {
        assert!(result.is_ok() || !verified.problems.is_empty(), "verify missed {result:?}");
    }
    result
}

fn seeds() -> Vec<Vec<u8>> {
    let repository = |items: &[(u8, Vec<u8>)]| {
        let item = |(kind, plain): &(u8, Vec<u8>)| {
            [&[*kind][..], &(plain.len() as u16).to_le_bytes(), plain].concat()
        };
        [1].into_iter().chain(items.iter().flat_map(item)).collect::<Vec<u8>>()
    };
    let sample = fuzzing::sample();
    let mut seeds: Vec<_> = sample.iter().map(|(_, plain)| [&[0][..], plain].concat()).collect();
    seeds.push(repository(&sample));
    // Mutation rarely finds the largest number, so each number of the root takes that value once.
    let (root, others) =
        sample.split_last().unwrap_or_else(|| unreachable!("the sample has a root"));
    for at in (1..root.1.len()).filter(|at| root.1[at - 1] == b':' && root.1[*at].is_ascii_digit())
    {
        let rest = root.1[at..].iter().copied().skip_while(u8::is_ascii_digit);
        let json =
            root.1[..at].iter().copied().chain(u64::MAX.to_string().bytes()).chain(rest).collect();
        seeds.push(repository(&[others, &[(root.0, json)]].concat()));
    }
    seeds
}
