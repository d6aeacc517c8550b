//! A volume that the production hydrator restores, while clients follow the rules of the node's
//! gate.

use super::{
    audit,
    executor::lock,
    model::{HOLE, SLOT_BLOCKS, State, ZEROES},
    primary::draw_fill,
    volume::{Engine, Role, Volume},
    world::Sim,
};
use crate::invariants::Invariant::I18CopiesAreExact;
use futures_util::future::BoxFuture;
use holdfast_backup::{Hydrator, Image, Point, Progress, RestoreCursor, Result};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

/// The gate fetches aligned groups of this many slots.
const GROUP_SLOTS: u64 = 4;
const CLIENTS: usize = 3;

#[derive(Clone)]
pub(super) struct Restore {
    point: Point,
    cursor: u64,
    /// The image with the changes of the clients, each applied when the engine executes it.
    pub(super) expected: State,
    /// The objects that the collector had deleted when the restore began.
    collected: u64,
}

fn collected(sim: &Sim) -> u64 {
    let counts = &lock(&sim.report).counts;
    counts.packs_collected + counts.log_objects_collected
}

/// Starts to restore a backup or a time, if the repository has any.
pub(super) fn begin(sim: &Sim) {
    let Some((point, expected)) = sim.check(audit::pick_point(sim)).flatten() else { return };
    let state = State::new(sim.params.layout, expected.size_blocks);
    let restore = Restore { point, cursor: 0, expected, collected: collected(sim) };
    let volume = sim.with(|world| {
        world.volumes.push(Volume::new(Role::Restore(Box::new(restore)), state));
        world.volumes.len() - 1
    });
    sim.start_engine(volume);
}

pub(super) fn start(engine: &Engine, restore: Restore) {
    engine.sim.spawn(engine.process, run(engine.clone(), restore));
}

async fn run(engine: Engine, restore: Restore) {
    let Engine { ref sim, process, .. } = engine;
    let (cursor, mut opened) = (Arc::new(AtomicU64::new(restore.cursor)), None);
    let result = loop {
        let attempt = async {
            let hydrator = match opened.clone() {
                Some(hydrator) => hydrator,
                None => {
                    let image =
                        Image::open(&sim.repository(process), restore.point.clone()).await?;
                    let hydrator =
                        Hydrator::new(image, Arc::new(engine.clone()), cursor.clone(), 0);
                    let hydrator = Arc::new(hydrator);
                    for _ in 0..CLIENTS {
                        sim.spawn(
                            process,
                            client(engine.clone(), hydrator.clone(), cursor.clone()),
                        );
                    }
                    opened.insert(hydrator).clone()
                }
            };
            // Simulate the wait in the node's download queue.
            sim.pause(0..2_000).await;
            hydrator.run(&engine, &Progress::default()).await
        };
        match attempt.await {
            Err(error) if !error.is_data_loss() => sim.pause(250..1_000).await,
            result => break result,
        }
    };
    let _ = engine.now(|volume| {
        let Role::Restore(ended) = std::mem::replace(&mut volume.role, Role::Unused) else {
            return;
        };
        let wrong = match result {
            Ok(()) => {
                sim.count(|it| &mut it.restores);
                volume.state.difference(&ended.expected)
            }
            // The grace period is short, so the collector can delete objects that the restore
            // needs. An error is a violation only if nothing was collected meanwhile.
            Err(error) => (collected(sim) == restore.collected).then(|| error.to_string()),
        };
        if let Some(wrong) = wrong {
            sim.fail(I18CopiesAreExact, format!("a restore has ended, but {wrong}"));
        }
    });
    sim.exit(process);
}

async fn client(engine: Engine, hydrator: Arc<Hydrator>, cursor: Arc<AtomicU64>) {
    let sim = &engine.sim;
    while let Ok(size_blocks) = engine.now(|volume| volume.state.size_blocks) {
        sim.pause(0..2_000).await;
        let (mut blocks, tag) = draw_fill(sim, size_blocks);
        let group = blocks.start / SLOT_BLOCKS / GROUP_SLOTS * GROUP_SLOTS;
        blocks.end = blocks.end.min((group + GROUP_SLOTS) * SLOT_BLOCKS);
        let kept = match blocks.end.div_ceil(SLOT_BLOCKS) <= cursor.load(SeqCst) {
            true => Ok(Vec::new()),
            false => hydrator.ensure(group..group + GROUP_SLOTS).await,
        };
        let (Ok(kept), checker) = (kept, sim.clone()) else { continue };
        let read_then_change = move |volume: &mut Volume| {
            let Role::Restore(restore) = &mut volume.role else { return };
            if let Some(wrong) = volume.state.difference_in(&restore.expected, blocks.clone()) {
                checker.fail(I18CopiesAreExact, format!("during a restore, {wrong}"));
            }
            checker.count(|it| &mut it.operations);
            restore.expected.fill(blocks.clone(), tag);
            for block in blocks {
                let stays =
                    tag == HOLE && kept.iter().any(|it| it.contains(&(block / SLOT_BLOCKS)));
                volume.state.fill(block..block + 1, if stays { ZEROES } else { tag });
            }
        };
        let _ = engine.request(read_then_change).await;
    }
}

impl RestoreCursor for Engine {
    fn store(&self, slot: u64, _: u64) -> BoxFuture<'_, Result<()>> {
        self.sim.count(|it| &mut it.restore_cursors);
        self.request(move |volume| {
            if let Role::Restore(restore) = &mut volume.role {
                restore.cursor = slot;
            }
        })
    }
}
