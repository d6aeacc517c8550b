//! Restores and standbys of generated histories show no part of a change (I21), although their own
//! writes fail at random. A request that fails has changed any of its slots, as in an engine.

use super::{
    golden,
    rig::{HISTORY, OWNER, Slots, Snapshot, TestStore},
};
use crate::{
    BLOCK, Batch, Blocks, Change, Error, Follower, Held, Hydrator, Image, Owner, Position,
    Progress, Purpose, Repository, RestoreCursor, Result, Shipment, ShippingBudget, Standby,
    blocks::runs, overlay::SLOT_BLOCKS, ship,
};
use bytes::Bytes;
use futures_util::future::{self, BoxFuture};
use holdfast_types::ClusterId;
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use std::{ops::Range, sync::Arc, time::Duration};

const SEEDS: u64 = 8;
/// The volume is small, so that changes overlap.
const SLOTS: u64 = 12;
const BLOCKS: u64 = SLOTS * SLOT_BLOCKS;
/// The base has LSN 1. LSN n has the time n seconds, and writes the byte n.
const LAST_LSN: u64 = 40;
const FAILURE_PROBABILITY: f64 = 0.2;

/// The byte that fills each block. Zero stands for a block that is not allocated.
type State = Vec<u8>;

/// A time between the change with this LSN and the next.
fn after(lsn: u64) -> u64 {
    lsn * 1000 + 500
}

fn indexes(blocks: &Range<u64>) -> Range<usize> {
    blocks.start as usize..blocks.end as usize
}

fn bytes_of(blocks: &[u8]) -> Vec<u8> {
    blocks.iter().map(|fill| vec![*fill; BLOCK as usize]).collect::<Vec<_>>().concat()
}

/// A range of up to three slots, at any block.
fn some_blocks(random: &mut ChaCha8Rng) -> Range<u64> {
    let start = random.random_range(0..BLOCKS);
    start..BLOCKS.min(start + random.random_range(1..=2 * SLOT_BLOCKS))
}

/// A volume that changes each slot of a request entirely or not at all.
struct Flaky {
    state: Mutex<State>,
    random: Mutex<ChaCha8Rng>,
    /// The position that a standby has stored last, and its contents at that time.
    marker: Mutex<(Held, State)>,
}

impl Flaky {
    fn new(seed: u64) -> Arc<Self> {
        let empty = vec![0; BLOCKS as usize];
        let (random, marker) = (ChaCha8Rng::seed_from_u64(seed), (Held::default(), empty.clone()));
        Arc::new(Self { state: empty.into(), random: random.into(), marker: marker.into() })
    }

    fn state(&self) -> State {
        self.state.lock().clone()
    }

    fn change(&self, blocks: Range<u64>, fill: impl Fn(u64) -> u8) -> BoxFuture<'_, Result<()>> {
        let (mut state, mut random) = (self.state.lock(), self.random.lock());
        let fails = random.random_bool(FAILURE_PROBABILITY);
        let is_lost: Vec<_> = (0..SLOTS).map(|_| fails && random.random()).collect();
        for block in blocks.filter(|block| !is_lost[(block / SLOT_BLOCKS) as usize]) {
            state[block as usize] = fill(block);
        }
        let failure = fails.then(|| Error::Volume("the engine has stopped".to_owned()));
        Box::pin(future::ready(failure.map_or(Ok(()), Err)))
    }
}

impl Blocks for Flaky {
    fn size_bytes(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(future::ok(BLOCKS * BLOCK))
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>>> {
        let blocks = range.start / BLOCK..range.end / BLOCK;
        Box::pin(future::ok(bytes_of(&self.state()[indexes(&blocks)])))
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<()>> {
        let blocks = offset / BLOCK..(offset + data.len() as u64) / BLOCK;
        self.change(blocks, |block| data[(block * BLOCK - offset) as usize])
    }

    fn discard(&self, range: Range<u64>) -> BoxFuture<'_, Result<()>> {
        self.change(range.start / BLOCK..range.end / BLOCK, |_| 0)
    }

    fn allocated(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Range<u64>>>> {
        let (state, blocks) = (self.state(), range.start / BLOCK..range.end / BLOCK);
        let used: Vec<_> = blocks.filter(|block| state[*block as usize] != 0).collect();
        let bytes = runs(&used).into_iter().map(|run| run.start * BLOCK..run.end * BLOCK);
        Box::pin(future::ok(bytes.collect()))
    }
}

impl Standby for Flaky {
    fn blocks(&self) -> &dyn Blocks {
        self
    }

    fn grow(&self, _: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(future::ok(()))
    }

    fn store(&self, held: Held) -> BoxFuture<'_, Result<()>> {
        if held.position != Position::Unknown {
            *self.marker.lock() = (held, self.state());
        }
        Box::pin(future::ok(()))
    }
}

/// Every attempt of a restore starts at the first slot, as after a recovery.
impl RestoreCursor for Flaky {
    fn store(&self, _: u64, _: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(future::ok(()))
    }
}

/// Ships a random history, and calls `shipped` with the state at each LSN so far after every log object.
async fn protect(
    (store, repository): &(Arc<TestStore>, Repository),
    random: &mut ChaCha8Rng,
    mut shipped: impl AsyncFnMut(&[State]),
) -> Vec<State> {
    let base: State =
        (0..BLOCKS).map(|block| u8::from(!(block / SLOT_BLOCKS).is_multiple_of(3))).collect();
    let slots = (0..).zip(base.chunks(SLOT_BLOCKS as usize)).filter(|(_, slot)| slot[0] > 0);
    let slots: Slots = slots.map(|(slot, blocks)| (slot, bytes_of(blocks).into())).collect();
    let mut entry = super::rig::entry(Purpose::Base, 1);
    entry.size_bytes = BLOCKS * BLOCK;
    Snapshot::new(&slots, &Slots::new()).upload(OWNER, repository, entry).await.unwrap();

    let budget = ShippingBudget::new(1 << 30, 1 << 30);
    let shipment = Shipment::new(OWNER, HISTORY, 1, store.clone(), budget);
    let (batches, feed) = tokio::sync::mpsc::channel(1);
    let mut states = vec![base; 2];
    let engine = async {
        let mut after_lsn = 1;
        while after_lsn < LAST_LSN {
            let last_lsn = LAST_LSN.min(after_lsn + random.random_range(1..8));
            let (until_ms, stopped) = (after(last_lsn), last_lsn == LAST_LSN);
            let mut batch = Batch { after_lsn, last_lsn, until_ms, stopped, ..Batch::default() };
            batch.size_bytes = BLOCKS * BLOCK;
            for lsn in after_lsn + 1..=last_lsn {
                let (blocks, mut state) = (some_blocks(random), states[states.len() - 1].clone());
                let first = (batch.data.len() as u64 / BLOCK) as u32;
                let data = random.random_bool(0.75).then_some(first);
                state[indexes(&blocks)].fill(data.map_or(0, |_| lsn as u8));
                batch.data.extend(data.map_or(Vec::new(), |_| bytes_of(&state[indexes(&blocks)])));
                batch.changes.push(Change { lsn, time_ms: lsn * 1000, blocks, data });
                states.push(state);
            }
            store.set_clocks(until_ms);
            shipment.flush();
            batches.send(batch).await.unwrap();
            while shipment.status().until_ms < until_ms {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            shipped(&states).await;
            after_lsn = last_lsn;
        }
    };
    let volume = golden::Volume(repository.clone());
    future::join(ship(&shipment, &volume, feed), engine).await.0.unwrap();
    states
}

#[tokio::test]
async fn a_restore_to_any_time_has_each_slot_whole_or_not_at_all() {
    let mut interruptions = 0;
    for seed in 0..SEEDS {
        let (directory, random) =
            (tempfile::tempdir().unwrap(), &mut ChaCha8Rng::seed_from_u64(seed));
        let target = TestStore::initialize(directory.path()).await;
        let states = protect(&target, random, async |_| {}).await;
        let timeline = target.1.timeline().await.unwrap();
        for lsn in timeline.spans()[0].start().div_ceil(1000)..=LAST_LSN {
            let (volume, mut expected) =
                (Flaky::new(random.random()), states[lsn as usize].clone());
            let point = timeline.at(after(lsn)).await.unwrap();
            let mut is_complete = false;
            while !is_complete {
                let image = Image::open(&target.1, point.clone()).await.unwrap();
                let hydrator = Hydrator::new(image, volume.clone(), Arc::default(), 0);
                let blocks = some_blocks(random);
                let slots = blocks.start / SLOT_BLOCKS..blocks.end.div_ceil(SLOT_BLOCKS);
                if random.random_bool(0.3) {
                    is_complete = hydrator.run(&*volume, &Progress::default()).await.is_ok();
                    interruptions += u32::from(!is_complete);
                } else if hydrator.ensure(slots).await.is_ok() {
                    // A client writes while the data arrives.
                    let fill = random.random_range(100..=255);
                    volume.state.lock()[indexes(&blocks)].fill(fill);
                    expected[indexes(&blocks)].fill(fill);
                }
                let (found, size) = (volume.state(), SLOT_BLOCKS as usize);
                for (found, expected) in found.chunks(size).zip(expected.chunks(size)) {
                    let is_present = is_complete || found.iter().any(|fill| *fill != 0);
                    assert!(
                        !is_present || found == expected,
                        "seed {seed}, LSN {lsn}: a slot has {found:?} instead of {expected:?}"
                    );
                }
            }
        }
    }
    assert!(interruptions > 20, "only {interruptions} restores were interrupted");
}

#[tokio::test]
async fn a_standby_offers_no_state_that_has_a_part_of_a_change() {
    let me = Owner { cluster: ClusterId::from_u128(9), ..OWNER };
    let mut mixtures = 0;
    for seed in 0..SEEDS {
        let (directory, random) =
            (tempfile::tempdir().unwrap(), &mut ChaCha8Rng::seed_from_u64(seed));
        let target = TestStore::initialize(directory.path()).await;
        let (volume, progress) = (Flaky::new(seed), Progress::default());
        let start = |held| Follower::new(&target.1, &*volume, &progress, held);
        let mut follower = start(Held::default());
        // A promotion without the target takes the follower's state, or else that of the marker.
        let check = |follower: &Follower<'_>, states: &[State]| {
            let current = follower.state().map(|held| (held, volume.state()));
            for (held, found) in current.into_iter().chain([volume.marker.lock().clone()]) {
                let Some((_, lsn)) = held.version else { continue };
                assert!(found == states[lsn as usize], "seed {seed}: {held:?} has {found:?}");
            }
        };
        let follow = async |states: &[State]| {
            let polled = follower.poll(me).await;
            check(&follower, states);
            mixtures += u32::from(!states.contains(&volume.state()));
            // A new engine returns to the marker, unless the first copy is still running.
            if polled.is_err() && volume.random.lock().random() {
                let (held, state) = volume.marker.lock().clone();
                if held.position != Position::Unknown {
                    *volume.state.lock() = state;
                }
                follower = start(held);
            }
        };
        let states = protect(&target, random, follow).await;
        while let Err(error) = follower.promote(me, 1).await {
            assert!(matches!(error, Error::Volume(_)), "{error}");
            check(&follower, &states);
        }
        assert!(volume.state() == states[LAST_LSN as usize], "seed {seed}: after the promotion");
    }
    assert!(mixtures > 10, "only {mixtures} changes were interrupted");
}
