//! A striped volume whose threads run in any order (ADR 0098).
//!
//! The devices, their channels, the engines, the commit tap and the procedure of a snapshot are the
//! product's. Each stripe's replicas are reduced to a log (`engine`), because a stripe is an ordinary
//! volume to them. `audit` compares the logs with what the clients have seen.
//! Each run ends with crashes (`restarts`).

mod audit;
mod engine;
mod restarts;

use crate::{
    counters::Counts,
    invariants::{Violation, liveness},
    plan::{Plan, Trim},
    rng::SimRng,
    trace::Trace,
};
use audit::{Cut, Observed, Write};
use engine::SimStripe;
use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use holdfast_block::{
    BlockDevice, ClientIdentity, Context, Geometry, Op, Payload, Request, Session, StripedDevice,
    channel,
};
use holdfast_engine::{
    core::{CommitTap, EngineEvent, PAUSE_MS_MAX, REQUEST_BYTES_MAX, SnapshotAction},
    cut,
};
use holdfast_io::BufPool;
use holdfast_types::{
    BLOCK_BYTES, BlockRange, Epoch, STRIPE_UNIT_BYTES as UNIT, SnapshotId, StripeId, VolumeId,
};
use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    ops::Range,
    rc::Rc,
    task::Poll,
    time::{Duration, Instant},
};

const BLOCK: u64 = BLOCK_BYTES as u64;
const UNITS: u64 = 9;
const CLIENTS: u64 = 3;
const SNAPSHOTS: u64 = 12;
/// A run that needs more steps has stalled.
const STEPS_MAX: u64 = 1_000_000;

/// Returns the plan of a run. Each step is one snapshot.
#[must_use]
pub fn plan(trim: &Trim) -> Plan {
    Plan { steps: trim.steps_of(SNAPSHOTS, "a snapshot"), ..Plan::default() }
}

struct World {
    rng: RefCell<SimRng>,
    pool: BufPool,
    started: Instant,
    stripes: Vec<Rc<SimStripe>>,
    /// The volume's device on the thread of each stripe.
    devices: Vec<StripedDevice>,
    /// The number of the scheduler's step, which orders what the clients observe.
    step: Cell<u64>,
    is_ending: Cell<bool>,
    observed: RefCell<Observed>,
    counters: RefCell<Counts>,
}

/// Runs one seed with its plan trimmed by `trim`.
pub fn run_seed(seed: u64, trim: &Trim, trace: &Trace) -> (Counts, Result<(), Violation>) {
    let (world, mut tasks) = World::new(seed);
    let (world, tap) = (Rc::new(world), CommitTap::default());
    world.stripes.iter().for_each(|it| it.engine.borrow_mut().start_tap(&tap, true));
    let channels = tasks.len();
    tasks.extend((0..CLIENTS).map(|client| world.clone().run_client(client).boxed_local()));
    tasks.push(world.clone().take_snapshots(plan(trim)).boxed_local());
    let mut boot_ms = 0;
    while tasks.len() > channels && world.step.replace(world.step.get() + 1) < STEPS_MAX {
        let stripe = world.pick(&world.stripes);
        match world.within(0..8) {
            0 => stripe.acknowledge(),
            1 => {
                stripe.turn();
                let (index, commit) =
                    (stripe.id.place().index, stripe.engine.borrow().commit_lsn());
                trace.at(world.step.get());
                trace.note(&[160, index.into(), commit.get()], || {
                    format!("stripe {index} has committed {commit}")
                });
            }
            2 if world.within(0..1500) == 0 && stripe.acks.borrow().is_empty() => {
                stripe.turn();
                boot_ms += PAUSE_MS_MAX;
                let tick = EngineEvent::Tick {
                    now: world.started + Duration::from_millis(boot_ms),
                    boot_ms,
                };
                if stripe.acks.borrow().is_empty() {
                    stripe.queue(tick);
                }
            }
            _ => {
                let at = world.within(0..tasks.len() as u64) as usize;
                if tasks[at].as_mut().now_or_never().is_some() {
                    drop(tasks.remove(at));
                }
            }
        }
    }
    let result = match tasks.len() > channels {
        true => Err(liveness::overdue("a request or a snapshot is not answered")),
        false => world.observed.borrow().check(&world.stripes, &tap.take()),
    };
    let result = result.and_then(|()| restarts::run(&world));
    (world.counters.take(), result)
}

impl World {
    /// Also returns the ends of all channels.
    fn new(seed: u64) -> (Self, Vec<LocalBoxFuture<'static, ()>>) {
        let (pool, started) = (BufPool::new(8 << 20), Instant::now());
        let volume = VolumeId::from_u128(1).with_stripes(2 + (seed % 3) as u8);
        let geometry = Geometry {
            size_bytes: UNITS * UNIT,
            logical_block_bytes: 4096,
            preferred_block_bytes: 4096,
            max_request_bytes: REQUEST_BYTES_MAX,
            read_only: false,
        };
        let stripes: Vec<_> = volume
            .stripes()
            .map(|id| {
                SimStripe::new((id, Epoch::new(1)), Vec::new(), geometry.clone(), &pool, started)
            })
            .inspect(|it| it.settle())
            .collect();
        let mut tasks = Vec::new();
        let mut reach = |from: StripeId, to: &Rc<SimStripe>| -> Rc<dyn BlockDevice> {
            if from == to.id {
                return to.clone();
            }
            let (client, server) = channel();
            let (device, driver) = client.connect(geometry.clone(), pool.clone());
            tasks.extend([
                driver.boxed_local(),
                server.serve(to.clone(), pool.clone()).boxed_local(),
            ]);
            device
        };
        let device = |from| {
            StripedDevice::new(stripes.iter().map(|to| reach(from, to)).collect(), geometry.clone())
        };
        let (devices, rng) =
            (volume.stripes().map(device).collect(), SimRng::of(seed, "stripes").into());
        let (step, is_ending, observed, counters) = Default::default();
        (Self { rng, pool, started, stripes, devices, step, is_ending, observed, counters }, tasks)
    }

    fn within(&self, range: Range<u64>) -> u64 {
        self.rng.borrow_mut().within(range)
    }

    fn pick<'a, T>(&self, all: &'a [T]) -> &'a T {
        &all[self.within(0..all.len() as u64) as usize]
    }

    async fn pause(&self, steps: Range<u64>) {
        let until = self.step.get() + self.within(steps);
        poll_fn(|_| if self.step.get() >= until { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Writes and discards one request at a time, and now and then abandons one with its connection.
    async fn run_client(self: Rc<Self>, client: u64) {
        let context = Context::new(self.started, None);
        // The server must not see the old connection end.
        let mut abandoned: Option<(Rc<Session>, usize)> = None;
        for generation in 1.. {
            let device = self.pick(&self.devices);
            let session = device.open();
            let submit = |op| device.submit(&session, Request { tag: 0, context, op });
            submit(Op::Identify(ClientIdentity { client, generation }));
            answer(&session).await;
            if let Some((_, write)) = abandoned.take() {
                let commits =
                    self.stripes.iter().map(|it| it.engine.borrow().commit_lsn()).collect();
                self.observed.borrow_mut().fenced.push((write, commits));
                self.counters.borrow_mut().writes_abandoned += 1;
            }
            while abandoned.is_none() {
                if self.is_ending.get() {
                    return;
                }
                // The blocks lie on both sides of the units' borders.
                let offset = self.within(1..UNITS) * UNIT - self.within(0..2) * BLOCK;
                if self.within(0..8) == 0 {
                    submit(Op::Discard {
                        offset,
                        len: self.within(offset / UNIT..UNITS) * UNIT + UNIT - offset,
                    });
                    answer(&session).await;
                    self.counters.borrow_mut().discards += 1;
                    continue;
                }
                let (number, blocks) =
                    (self.observed.borrow().writes.len(), self.within(1..3) as usize);
                self.observed.borrow_mut().writes.push(Write {
                    began: self.step.get(),
                    acked: u64::MAX,
                    blocks,
                    is_page: BlockRange::covering(offset, blocks as u64 * BLOCK).slots().count()
                        == 1,
                });
                submit(Op::Write {
                    offset,
                    data: Payload::copy_of(&self.pool, offset, &audit::contents(number, blocks)),
                });
                if self.within(0..12) == 0 {
                    abandoned = Some((session.clone(), number));
                } else {
                    answer(&session).await;
                    self.observed.borrow_mut().writes[number].acked = self.step.get();
                    self.counters.borrow_mut().writes_acked += 1;
                }
            }
        }
    }

    /// Takes two snapshots at a time, so that their pauses overlap in any way.
    async fn take_snapshots(self: Rc<Self>, plan: Plan) {
        for pair in plan.steps.chunks(2) {
            join_all(pair.iter().map(|(number, _)| self.snapshot(*number as u128))).await;
        }
        self.is_ending.set(true);
    }

    async fn snapshot(&self, number: u128) {
        self.pause(0..5000).await;
        let on_all = async |action: SnapshotAction| {
            let call = async |stripe: &Rc<SimStripe>| {
                self.pause(0..600).await;
                stripe.call(action.clone()).await
            };
            Ok(join_all(self.stripes.iter().map(call))
                .await
                .into_iter()
                .collect::<Result<Vec<_>, _>>()?[0])
        };
        let [id, hold] = [0, 1].map(|kind| SnapshotId::from_u128((2 * number + kind) << 96));
        let began = self.step.get();
        match cut::create((id, Vec::new(), false), hold, on_all).await {
            Ok(_) => {
                self.observed.borrow_mut().cuts.push(Cut { id, began });
                self.counters.borrow_mut().snapshots_compared += 1;
            }
            Err(_) => self.counters.borrow_mut().snapshots_refused += 1,
        }
    }
}

async fn answer(session: &Session) {
    poll_fn(|cx| session.poll_ready(cx)).await;
    let answer = session.try_next();
    assert!(answer.as_ref().is_some_and(|it| it.result.is_ok()), "a request failed: {answer:?}");
}
