//! The engine of a protected volume: its client, its commit tap, and the production shipper.

use super::{
    executor::Process,
    model::{BLOCK, Entry, HOLE, SLOT_BLOCKS, Tag, ZEROES, block_bytes},
    uploader,
    volume::{Engine, failed, owner},
    world::{ProcessKind, Sim, World},
};
use futures_util::future::{self, BoxFuture};
use holdfast_backup::{
    Batch, Change, Error, Protected, Purpose, Repository, Result, Shipment, ShippingBudget, ship,
};
use holdfast_types::HistoryId;
use std::{ops::Range, pin::pin, sync::Arc};
use tokio::sync::{Notify, mpsc};

/// A record of the volume's log.
#[derive(Clone, Debug)]
pub(super) enum Op {
    /// A write, or with [`HOLE`] a discard.
    Fill(Range<u64>, Tag),
    Grow(u64),
    Snapshot(u64),
    Revert(u64),
}

/// An engine's uncommitted records, and what it has committed since the last batch.
#[derive(Default)]
pub(super) struct Tap {
    /// Each record's history and index in it, and the time at which it was sequenced.
    uncommitted: Vec<(usize, usize, u64, Op)>,
    /// The batch's timestamps are in true simulated time, without clock skew.
    batch: Batch,
    has_lease: bool,
    stopped: bool,
    drained_ms: Option<u64>,
    wake: Arc<Notify>,
    pub(super) shipment: Option<Arc<Shipment>>,
}

impl Tap {
    /// Drops the buffer, as an overflow or a revert does.
    pub(super) fn drop_buffer(&mut self) {
        let Batch { last_lsn, size_bytes, .. } = self.batch;
        self.batch = Batch { after_lsn: last_lsn, last_lsn, size_bytes, ..Batch::default() };
    }
}

pub(super) fn history_id(volume: usize) -> HistoryId {
    HistoryId::from_u128(volume as u128 + 1)
}

impl World {
    /// Appends a record to the volume's log, and returns its engine. Without a serving engine,
    /// nothing happens. If the engine fails before the commit, its successor keeps the record.
    pub(super) fn sequence(
        &mut self,
        sim: &Sim,
        at: usize,
        sent_ms: u64,
        op: Op,
    ) -> Option<Process> {
        let process = self.process(ProcessKind::Engine(at))?;
        let (tap, volume) = (self.taps.get_mut(&process)?, &mut self.volumes[at]);
        match op {
            Op::Fill(ref blocks, tag) => volume.state.fill(blocks.clone(), tag),
            Op::Grow(size_blocks) => volume.state.size_blocks = size_blocks,
            Op::Snapshot(id) => drop(volume.snapshots.insert(id, volume.state.clone())),
            Op::Revert(id) => {
                let size_blocks = volume.state.size_blocks;
                volume.state = volume.snapshots[&id].clone();
                volume.state.size_blocks = size_blocks;
            }
        }
        volume.lsn += 1;
        sim.note(format!("volume {at}: LSN {} is {op:?}", volume.lsn));
        let entries = &mut self.histories[volume.history].entries;
        tap.uncommitted.push((volume.history, entries.len(), sim.now_ms(), op));
        entries.push(Entry {
            lsn: volume.lsn,
            sent_ms,
            acked_ms: None,
            state: volume.state.clone(),
        });
        Some(process)
    }

    /// Commits and acknowledges everything that the engine has sequenced.
    pub(super) fn commit(&mut self, sim: &Sim, process: Process) {
        let Some(tap) = self.taps.get_mut(&process).filter(|tap| !tap.stopped) else { return };
        for (history, index, time_ms, op) in std::mem::take(&mut tap.uncommitted) {
            let (entry, batch) = (&mut self.histories[history].entries[index], &mut tap.batch);
            entry.acked_ms = Some(sim.now_ms());
            (batch.last_lsn, batch.size_bytes) = (entry.lsn, entry.state.size_blocks * BLOCK);
            match op {
                Op::Fill(blocks, tag) => {
                    let data = (tag != HOLE).then_some((batch.data.len() as u64 / BLOCK) as u32);
                    for block in blocks.clone().take_while(|_| data.is_some()) {
                        batch.data.extend_from_slice(&block_bytes(block, tag));
                    }
                    batch.changes.push(Change { lsn: entry.lsn, time_ms, blocks, data });
                    sim.count(|it| &mut it.writes_acked);
                }
                Op::Revert(_) => tap.drop_buffer(),
                Op::Grow(_) | Op::Snapshot(_) => {}
            }
        }
    }

    /// Sequences and commits a record, and returns whether an engine was there to do so.
    pub(super) fn execute(&mut self, sim: &Sim, volume: usize, op: Op) -> bool {
        let process = self.sequence(sim, volume, sim.now_ms(), op);
        process.map(|process| self.commit(sim, process)).is_some()
    }
}

/// Stops an engine with nothing in flight, and starts its successor while its shipper still
/// uploads.
pub(super) fn move_cleanly(sim: &Sim, process: Process) {
    let has_shipper = sim.with(|world| {
        world.commit(sim, process);
        let Some(tap) = world.taps.get_mut(&process) else { return false };
        (tap.stopped, tap.drained_ms) = (true, Some(sim.now_ms()));
        tap.wake.notify_one();
        true
    });
    sim.count(|it| &mut it.clean_moves);
    if has_shipper { sim.replace(process) } else { sim.exit(process) }
}

/// Replaces a process that keeps running for a while. An engine loses its lease first.
pub(super) fn depose(sim: &Sim, process: Process) {
    sim.with(|world| world.taps.get_mut(&process).map(|tap| tap.has_lease = false));
    sim.count(|it| &mut it.zombies);
    sim.replace(process);
    let zombie = sim.clone();
    sim.spawn(process, async move {
        zombie.pause(0..20_000).await;
        if zombie.with(|it| it.taps.get_mut(&process).map(|tap| tap.stopped = true)).is_none() {
            zombie.exit(process);
        }
    });
}

/// Starts the client and the shipper. With `is_new`, the engine has just logged the start of its
/// epoch.
pub(super) fn start(engine: &Engine, is_new: bool) {
    let Engine { ref sim, volume, process, .. } = *engine;
    sim.with(|world| {
        let volume = &mut world.volumes[volume];
        let (after_lsn, size_bytes) = (volume.lsn, volume.state.size_blocks * BLOCK);
        volume.lsn += u64::from(is_new);
        let batch = Batch { after_lsn, last_lsn: volume.lsn, size_bytes, ..Batch::default() };
        world.taps.insert(process, Tap { batch, has_lease: true, ..Tap::default() });
    });
    sim.spawn(process, client(engine.clone()));
    sim.spawn(process, protect(engine.clone()));
}

/// A write or discard within the slots of the layout.
pub(super) fn draw_fill(sim: &Sim, size_blocks: u64) -> (Range<u64>, Tag) {
    let slots = sim.params.layout.0;
    let slot = sim.pick(slots.into_iter().filter(|it| it * SLOT_BLOCKS < size_blocks)).unwrap_or(0);
    let count = if slots.contains(&(slot + 1)) && sim.percent(30) { 2 } else { 1 };
    let mut blocks = slot * SLOT_BLOCKS..((slot + count) * SLOT_BLOCKS).min(size_blocks);
    if sim.percent(70) {
        blocks.start = sim.within(blocks.clone());
        blocks.end = sim.within(blocks.clone()) + 1;
    }
    match sim.within(0..20) {
        0..5 => (blocks, HOLE),
        5 => (blocks, ZEROES),
        _ => (blocks, sim.serial() as Tag),
    }
}

async fn client(engine: Engine) {
    let Engine { ref sim, volume, process, .. } = engine;
    loop {
        let is_quiescent = sim.with(|world| world.quiescent);
        sim.pause(0..if !is_quiescent && sim.percent(4) { 25_000 } else { 1_500 }).await;
        let sent_ms = sim.now_ms();
        for _ in 0..sim.within(1..3) {
            sim.pause(0..2).await;
            let Ok(size_blocks) = engine.now(|volume| volume.state.size_blocks) else { return };
            let (mut blocks, tag) = draw_fill(sim, size_blocks);
            if tag == HOLE && sim.percent(10) {
                blocks.end = sim.within(blocks.end..size_blocks + 1).min(blocks.end + 40_000);
            }
            let op = Op::Fill(blocks, tag);
            sim.with(|world| (!world.idle).then(|| world.sequence(sim, volume, sent_ms, op)));
        }
        sim.volume_latency().await;
        sim.with(|world| world.commit(sim, process));
    }
}

/// Runs the shipper, and restarts it whenever it returns, until the engine stops or a standby takes
/// over.
async fn protect(engine: Engine) {
    let Engine { ref sim, volume, epoch, process } = engine;
    let volume_link = Link { engine: engine.clone(), repository: sim.repository(process) };
    loop {
        let budget = ShippingBudget::new(1 << 30, sim.params.buffer_bytes);
        let shipment =
            Shipment::new(owner(volume), history_id(volume), epoch, sim.host(process), budget);
        let (shipment, (batches, receiver)) = (Arc::new(shipment), mpsc::channel(1));
        sim.with(|it| it.taps.get_mut(&process).map(|tap| tap.shipment = Some(shipment.clone())));
        let shipped = ship(&shipment, &volume_link, receiver);
        let (shipped, ()) = future::join(shipped, feed(&engine, batches)).await;
        sim.note(format!("{process}: the shipper returns {shipped:?}"));
        if matches!(shipped, Err(Error::NotOwner(_))) {
            sim.count(|it| &mut it.shippers_fenced);
            while engine.now(|_| ()).is_ok() {
                sim.sleep(1_000).await;
            }
        }
        sim.sleep(1_000).await;
        if engine.now(|_| ()).is_err() {
            return sim.exit(process);
        }
        sim.with(|world| world.taps.get_mut(&process).map(Tap::drop_buffer));
    }
}

async fn feed(engine: &Engine, batches: mpsc::Sender<Batch>) {
    let Engine { ref sim, process, .. } = *engine;
    while let Ok(permit) = batches.reserve().await {
        let (now_ms, wall_ms) = (sim.now_ms(), sim.wall_ms(process));
        let on_wall = |time_ms: u64| wall_ms - (now_ms - time_ms);
        let taken = sim.with(|world| {
            let tap = world.taps.get_mut(&process)?;
            let mut batch = tap.batch.clone();
            tap.drop_buffer();
            batch.changes.iter_mut().for_each(|change| change.time_ms = on_wall(change.time_ms));
            batch.clock_offset_ms = wall_ms as i64 - now_ms as i64;
            let until_ms =
                if tap.stopped { tap.drained_ms } else { tap.has_lease.then_some(now_ms) };
            (batch.until_ms, batch.stopped) =
                (until_ms.map_or(0, on_wall), tap.drained_ms.is_some());
            Some((batch, tap.stopped, tap.wake.clone()))
        });
        let Some((batch, is_last, wake)) = taken else { return };
        permit.send(batch);
        if is_last {
            return;
        }
        future::select(sim.sleep(1_000), pin!(wake.notified())).await;
    }
}

struct Link {
    engine: Engine,
    repository: Repository,
}

impl Protected for Link {
    fn repository(&self) -> BoxFuture<'_, Result<Repository>> {
        Box::pin(future::ok(self.repository.clone()))
    }

    fn keep_ms(&self) -> u64 {
        self.engine.sim.params.keep_ms
    }

    fn make_base(&self, lsn: u64) -> BoxFuture<'_, Result<()>> {
        let Engine { ref sim, volume, .. } = self.engine;
        let is_running = move |world: &mut World| {
            let mut jobs = world.volumes[volume].jobs.iter().map(|id| &world.jobs[id].backup);
            jobs.any(|backup| backup.purpose == Purpose::Base && backup.lsn >= lsn)
        };
        Box::pin(async move {
            let fails = sim.volume_latency().await;
            if fails || !sim.with(is_running) && !uploader::begin(sim, volume, Purpose::Base) {
                return failed("cannot take a snapshot");
            }
            while sim.with(is_running) {
                sim.pause(0..500).await;
            }
            Ok(())
        })
    }

    fn set_needs_base(&self, _: bool) -> BoxFuture<'_, Result<()>> {
        self.engine.request(|_| ())
    }
}
