//! A volume with its record in the catalogue, and the block requests of its engine.

use super::{
    executor::Process,
    model::{BLOCK, HOLE, SLOT, State},
    restore::Restore,
    world::{ProcessKind, Sim},
};
use crate::invariants::Invariant::I18CopiesAreExact;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use holdfast_backup::{Blocks, Error, Owner, Position, Result};
use holdfast_types::{ClusterId, VolumeId};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};
use tokio::sync::oneshot;

#[derive(Clone)]
pub(super) enum Role {
    Unused,
    /// Clients write to the volume and it is protected, although a standby may have been promoted
    /// since.
    Primary,
    Standby {
        position: Position,
        promote: bool,
    },
    Restore(Box<Restore>),
}

pub(super) struct Volume {
    pub(super) role: Role,
    pub(super) state: State,
    pub(super) lsn: u64,
    pub(super) epoch: u64,
    /// The index of the volume's history, while it is a primary.
    pub(super) history: usize,
    pub(super) snapshots: BTreeMap<u64, State>,
    /// The ids of the backups that are not complete, oldest first.
    pub(super) jobs: VecDeque<u64>,
}

impl Volume {
    pub(super) fn new(role: Role, state: State) -> Self {
        let (snapshots, jobs) = Default::default();
        Self { role, state, lsn: 0, epoch: 0, history: 0, snapshots, jobs }
    }
}

/// Returns the volume's identity as a repository owner. Each volume is in a separate cluster.
pub(super) fn owner(volume: usize) -> Owner {
    let id = volume as u128 + 1;
    Owner { cluster: ClusterId::from_u128(id), volume: VolumeId::from_u128(id) }
}

pub(super) fn failed<T>(why: &str) -> Result<T> {
    Err(Error::Volume(why.to_owned()))
}

impl Sim {
    /// Simulates the latency of a block request, and returns whether the request fails.
    pub(super) async fn volume_latency(&self) -> bool {
        let has_faults = !self.with(|world| world.quiescent);
        let is_slow = has_faults && self.percent(self.params.slow_volume_percent);
        self.pause(0..if is_slow { 3_000 } else { 4 }).await;
        has_faults && self.percent(self.params.failure_percent)
    }
}

#[derive(Clone)]
pub(super) struct Engine {
    pub(super) sim: Sim,
    pub(super) volume: usize,
    pub(super) epoch: u64,
    pub(super) process: Process,
}

impl Engine {
    /// Applies `effect` at once, unless the engine has been replaced.
    pub(super) fn now<T>(&self, effect: impl FnOnce(&mut Volume) -> T) -> Result<T> {
        self.sim.with(|world| match world.processes.get(&self.process) {
            Some(ProcessKind::Engine(_)) => Ok(effect(&mut world.volumes[self.volume])),
            _ => failed("the engine has stopped"),
        })
    }

    /// Applies `effect` after a delay, even if the future is dropped meanwhile. A request that
    /// fails may have taken effect.
    pub(super) fn request<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut Volume) -> T + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(async move {
            let (engine, (respond, response)) = (self.clone(), oneshot::channel());
            self.sim.spawn(self.process, async move {
                let fails = engine.sim.volume_latency().await;
                let result = (!fails || engine.sim.percent(50)).then(|| engine.now(effect));
                engine.sim.pause(0..3).await;
                result.filter(|_| !fails).map(|result| respond.send(result).is_ok())
            });
            response.await.unwrap_or_else(|_| failed("the request has timed out"))
        })
    }
}

impl Blocks for Engine {
    fn size_bytes(&self) -> BoxFuture<'_, Result<u64>> {
        self.request(|volume| volume.state.size_blocks * BLOCK)
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<u8>>> {
        self.request(move |volume| volume.state.read(range))
    }

    /// Each slot is a request of its own, so a crash or a failure can tear the write.
    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, Result<()>> {
        let end = offset + data.len() as u64;
        let write_slot = |slot: u64| {
            let bytes = (slot * SLOT).max(offset)..((slot + 1) * SLOT).min(end);
            let data = data.slice((bytes.start - offset) as usize..(bytes.end - offset) as usize);
            let sim = self.sim.clone();
            self.request(move |volume| {
                volume.lsn += 1;
                let mut wrong =
                    volume.state.write(bytes.start, &data).err().map(|anomaly| anomaly.0);
                if let (None, Role::Restore(restore)) = (&wrong, &volume.role) {
                    let blocks = bytes.start / BLOCK..bytes.end / BLOCK;
                    wrong = volume.state.difference_in(&restore.expected, blocks);
                }
                if let Some(wrong) = wrong {
                    sim.fail(
                        I18CopiesAreExact,
                        format!("a write from the bucket is wrong: {wrong}"),
                    );
                }
            })
        };
        let slots =
            futures_util::future::join_all((offset / SLOT..end.div_ceil(SLOT)).map(write_slot));
        Box::pin(async move { slots.await.into_iter().collect() })
    }

    fn discard(&self, range: Range<u64>) -> BoxFuture<'_, Result<()>> {
        self.request(move |volume| {
            assert!(
                range.end <= volume.state.size_blocks * BLOCK,
                "a discard ends beyond the volume"
            );
            volume.lsn += 1;
            volume.state.fill(range.start / BLOCK..range.end / BLOCK, HOLE);
        })
    }

    fn allocated(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Range<u64>>>> {
        let blocks = range.start / BLOCK..range.end / BLOCK;
        // Answer immediately for ranges that clients never write. A large volume has a thousand
        // empty leaves, whose latency would only lengthen the run.
        if self.now(|volume| volume.state.blocks(blocks.clone()).next()) == Ok(None) {
            return Box::pin(async { Ok(Vec::new()) });
        }
        self.request(move |volume| {
            let used = volume.state.blocks(blocks).filter(|it| volume.state.get(*it) != HOLE);
            used.map(|block| block * BLOCK..(block + 1) * BLOCK).collect()
        })
    }
}
