//! Reverts, resizes and takeovers, each of which a crash interrupts at any point.
//!
//! The catalogue, the engines and the steps of a revert are the product's. The revert's intent is lost in
//! every crash, as if the catalogue had been recovered, so the stripes must agree by their markers alone.

use super::{BLOCK, SimStripe, UNIT, World, answer, audit::contents};
use crate::invariants::{Invariant::I19StripesAreOneVolume, Violation, ensure, liveness};
use futures_util::{FutureExt as _, future::join_all};
use holdfast_block::{BlockDevice as _, Context, Geometry, Op, Payload, Request};
use holdfast_engine::{
    core::SnapshotAction,
    revert::{self, RevertStep},
};
use holdfast_meta::{Catalogue, Command, Creation, DiskSpec, NewVolume, NodeSpec, ReplicaMember};
use holdfast_types::{DiskId, HistoryId, NodeId, ReplicaId, SnapshotId, StripeId, VolumeId};
use holdfast_wire::{Record, RecordOp, snapshot::SnapshotOp};
use std::{collections::BTreeMap, pin::pin, rc::Rc};

const ROUNDS: usize = 16;
/// A step without a crash ends within this many turns.
const TURNS_MAX: u64 = 10_000;

struct Node<'a> {
    world: &'a World,
    volume: VolumeId,
    catalogue: Catalogue,
    stripes: Vec<Rc<SimStripe>>,
}

pub(super) fn run(world: &World) -> Result<(), Violation> {
    let volume = world.stripes[0].id.volume();
    let mut node = Node { world, volume, catalogue: catalogue(volume), stripes: Vec::new() };
    node.take_over()?;
    let id = |number: usize| {
        SnapshotId::from_u128((number as u128) << 96).on(volume.first_stripe().place())
    };
    node.complete(node.on_all(SnapshotAction::Create {
        id: id(0),
        label: Vec::new(),
        paused: false,
    }))?;
    for round in 1..=ROUNDS {
        node.complete(node.write(round))?;
        let mut is_reverted = false;
        if world.within(0..3) > 0 {
            is_reverted = node.run_for(
                world.within(0..60 * node.stripes.len() as u64),
                node.take_steps(revert::steps(id(0), id(round))),
            );
            world.counters.borrow_mut().reverts += u64::from(is_reverted);
        } else {
            let size_bytes = (super::UNITS + round as u64) * UNIT;
            apply(&mut node.catalogue, Command::Resize { volume, size_bytes });
            // The engines of the next epoch log the new size, and a crash interrupts them too.
            node.start_engines()?;
            node.run_for(world.within(0..30), std::future::pending());
            world.counters.borrow_mut().resizes += 1;
        }
        node.take_over()?;
        let states: Vec<_> =
            node.stripes.iter().map(|it| (last_write(&it.log.borrow()), it.blocks())).collect();
        let blocks = node.catalogue.volume(volume).map_or(0, |it| it.size_bytes / BLOCK);
        let all_have = |write| states.iter().all(|it| *it == (write, blocks));
        ensure(
            I19StripesAreOneVolume,
            all_have(0) || all_have(round as u8) && !is_reverted,
            || format!("after round {round}, the stripes have these writes and sizes: {states:?}"),
        )?;
    }
    Ok(())
}

impl Node<'_> {
    /// Replaces the engines. The end of a log may be lost unless it was acknowledged.
    fn start_engines(&mut self) -> Result<(), Violation> {
        let (world, volume) = (self.world, self.volume);
        let node = NodeId::from_u128(world.within(1..3).into());
        apply(&mut self.catalogue, Command::attach(volume, node));
        let expected = self.catalogue.volume(volume).map(|it| it.epoch).unwrap_or_default();
        apply(&mut self.catalogue, Command::GrantEpoch { volume, node, expected });
        let mut earlier = std::mem::take(&mut self.stripes).into_iter();
        for record in self.catalogue.stripes() {
            let earlier = earlier.next();
            let promised = earlier.as_ref().map(|it| it.epoch).unwrap_or_default();
            ensure(I19StripesAreOneVolume, record.volume.epoch > promised, || {
                format!("a takeover does not fence stripe {}", record.id.place().index)
            })?;
            let log = earlier.map(|it| it.crash(|range| world.within(range))).unwrap_or_default();
            let geometry =
                Geometry { size_bytes: record.volume.size_bytes, ..world.stripes[0].geometry() };
            self.stripes.push(SimStripe::new(
                (record.id, record.volume.epoch),
                log,
                geometry,
                &world.pool,
                world.started,
            ));
        }
        Ok(())
    }

    /// Starts engines until they have ended any unfinished revert without another crash.
    fn take_over(&mut self) -> Result<(), Violation> {
        for turns in [self.world.within(0..100), TURNS_MAX] {
            self.start_engines()?;
            let mut held = Vec::new();
            for stripe in &self.stripes {
                stripe.settle();
                for record in stripe.log.borrow().iter() {
                    if let RecordOp::Snapshot(op) = &record.op {
                        op.replay(&mut held, record.lsn, HistoryId::default(), 0);
                    }
                }
            }
            if self.run_for(turns, self.take_steps(revert::remaining_steps(&held))) {
                return Ok(());
            }
        }
        Err(liveness::overdue("an interrupted revert does not end"))
    }

    /// Runs the engines in any order, and returns whether `task` has ended within `turns`.
    fn run_for(&self, turns: u64, task: impl Future<Output = ()>) -> bool {
        let mut task = pin!(task);
        (0..turns).any(|_| {
            let stripe = self.world.pick(&self.stripes);
            if self.world.within(0..2) == 0 {
                stripe.acknowledge()
            } else {
                stripe.turn()
            }
            task.as_mut().now_or_never().is_some()
        })
    }

    fn complete(&self, task: impl Future<Output = ()>) -> Result<(), Violation> {
        self.run_for(TURNS_MAX, task)
            .then_some(())
            .ok_or_else(|| liveness::overdue("a restarted engine does not answer"))
    }

    async fn on_all(&self, action: SnapshotAction) {
        let results = join_all(self.stripes.iter().map(|it| it.call(action.clone()))).await;
        assert!(results.iter().all(Result::is_ok), "{action:?}: {results:?}");
    }

    async fn take_steps(&self, steps: Vec<RevertStep>) {
        for step in steps {
            self.world.step.update(|step| step + 1);
            self.on_all(match step {
                RevertStep::Mark(id, label) => SnapshotAction::Create { id, label, paused: false },
                RevertStep::Revert(id) => {
                    SnapshotAction::Revert { id, serial: self.world.step.get() }
                }
                RevertStep::Unmark(id) => SnapshotAction::Delete { id },
            })
            .await;
        }
    }

    async fn write(&self, number: usize) {
        for (index, stripe) in (0..).zip(&self.stripes) {
            let (session, offset) = (stripe.open(), index * UNIT);
            let op = Op::Write {
                offset,
                data: Payload::copy_of(&self.world.pool, offset, &contents(number, 1)),
            };
            stripe.submit(
                &session,
                Request { tag: 0, context: Context::new(self.world.started, None), op },
            );
            answer(&session).await;
        }
    }
}

/// The number of the write that a stripe holds, or 0.
fn last_write(log: &[Record]) -> u8 {
    let (mut write, mut snapshots) = (0, BTreeMap::new());
    for record in log {
        match &record.op {
            RecordOp::Write { data, .. } => write = data[0],
            RecordOp::Snapshot(SnapshotOp::Create { id, .. }) => _ = snapshots.insert(id, write),
            RecordOp::Snapshot(SnapshotOp::Revert { id }) => write = snapshots[id],
            _ => {}
        }
    }
    write
}

fn apply(catalogue: &mut Catalogue, command: Command) {
    assert_eq!(catalogue.apply(&command).err(), None, "{command:?}");
}

/// Two nodes, the first of which stores `volume`.
fn catalogue(volume: VolumeId) -> Catalogue {
    let (mut catalogue, node, disk) =
        (Catalogue::default(), NodeId::from_u128(1), DiskId::from_u128(1));
    for number in 1..3 {
        let (zone, peer, api, nbd) = Default::default();
        apply(
            &mut catalogue,
            Command::PutNode(NodeSpec {
                id: NodeId::from_u128(number),
                name: format!("n{number}"),
                zone,
                peer,
                api,
                nbd,
            }),
        );
    }
    apply(
        &mut catalogue,
        Command::PutDisk(DiskSpec {
            id: disk,
            node,
            path: "/disk".into(),
            capacity_bytes: 1 << 40,
        }),
    );
    let members = |stripe: StripeId| {
        vec![ReplicaMember {
            replica: ReplicaId::default().on(stripe.place()),
            node,
            disk,
            ready: true,
        }]
    };
    let Ok(name) = "wide".parse() else { unreachable!("the name is valid") };
    let first = NewVolume {
        id: volume,
        name,
        size_bytes: super::UNITS * UNIT,
        logical_block_bytes: 4096,
        history: HistoryId::default(),
        members: members(volume.first_stripe()),
        replicas: 1,
        min_replicas: 1,
    };
    let further = volume.stripes().skip(1).map(members).collect();
    apply(&mut catalogue, Command::CreateVolume(Box::new(Creation { further, ..first.into() })));
    catalogue
}
