//! The process that runs the disk store, and its in-memory state, which a crash destroys.

use super::{StopReason, World, starved_reads::StarvedReads};
use crate::invariants::{i7_applied_is_committed, i10_bounded};
use crate::scenario::observe::Observer;
use holdfast_io::{Completion, Disk, IoQueue};
use holdfast_replica::{DiskStore, Event, Tag};
use holdfast_types::{BlockRange, Epoch, Lsn, StripeId};
use holdfast_wire::StreamSession;
use std::collections::BTreeMap;

/// The number of idle turns that count as a stall. Each advances the time, so timers of several
/// seconds have fired by then.
const STALLED_TURNS: u32 = 400;
/// The number of turns that count as a stall even if the disk is busy. A normal wait takes at most
/// a few thousand.
const TURNS_MAX: u32 = 60_000;
/// Milliseconds that pass in a turn in which the disk has nothing to do.
const IDLE_MS: u64 = 100;

/// A call that an event will answer.
#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Create(StripeId),
    Delete(StripeId),
    Fence { stripe: StripeId, epoch: Epoch },
    Truncate { stripe: StripeId, last: Lsn },
    Read { stripe: StripeId, epoch: Epoch, at: Lsn, range: BlockRange },
    Status { stripe: StripeId, epoch: Epoch, at: Lsn, range: BlockRange },
    Reserve { stripe: StripeId, range: BlockRange },
}

/// The life cycle phase of a volume's engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The engine has not started, or the volume is being created or deleted.
    Closed,
    Fencing,
    Truncating,
    /// The epoch's first record is on its way.
    Starting(Lsn),
    Serving,
}

/// The engine of one volume.
#[derive(Clone, Copy, Debug)]
pub(super) struct Engine {
    pub(super) phase: Phase,
    pub(super) epoch: Epoch,
    pub(super) session: StreamSession,
    /// The engine withholds the commit LSN from the replica.
    pub(super) withholds_commit: bool,
    /// A write with a pending space reservation, and whether the reservation was granted.
    pub(super) reserved: Option<(BlockRange, bool)>,
}

/// A running node.
pub(super) struct Node {
    pub(super) disk_store: DiskStore,
    pub(super) calls: BTreeMap<Tag, Call>,
    pub(super) engines: BTreeMap<StripeId, Engine>,
    pub(super) observer: Observer,
    pub(super) events: Vec<Event>,
    /// Operations that the disk had failed before this process began.
    pub(super) old_errors: u64,
    /// The delayed reads, while read starvation is enabled.
    starved: Option<StarvedReads>,
    queue: IoQueue,
    observed: IoQueue,
    done: Vec<Completion>,
    last_tag: u64,
}

impl Node {
    pub(super) fn new(disk_store: DiskStore, old_errors: u64) -> Self {
        Self {
            disk_store,
            calls: BTreeMap::new(),
            engines: BTreeMap::new(),
            observer: Observer::default(),
            events: Vec::new(),
            old_errors,
            starved: None,
            queue: IoQueue::new(),
            observed: IoQueue::new(),
            done: Vec::new(),
            last_tag: 0,
        }
    }

    pub(super) fn call(&mut self, call: Call) -> Tag {
        self.last_tag += 1;
        let tag = Tag(self.last_tag);
        self.calls.insert(tag, call);
        tag
    }

    /// Enables or disables read starvation.
    pub(super) fn starve_reads(&mut self, starves: bool) {
        if let Some(before) =
            std::mem::replace(&mut self.starved, starves.then(StarvedReads::default))
        {
            before.end(&mut self.observed);
        }
    }

    /// Returns the lowest LSN among the volume's reads in flight.
    pub(super) fn oldest_read(&self, stripe: StripeId) -> Lsn {
        let reads = self.calls.values().filter_map(|call| match call {
            Call::Read { stripe: v, at, .. } | Call::Status { stripe: v, at, .. }
                if *v == stripe =>
            {
                Some(*at)
            }
            _ => None,
        });
        reads.min().unwrap_or(Lsn::new(u64::MAX))
    }

    pub(super) fn has_calls(&self, stripe: StripeId) -> bool {
        self.calls.values().any(|call| match call {
            Call::Create(v)
            | Call::Delete(v)
            | Call::Fence { stripe: v, .. }
            | Call::Truncate { stripe: v, .. }
            | Call::Read { stripe: v, .. }
            | Call::Status { stripe: v, .. }
            | Call::Reserve { stripe: v, .. } => *v == stripe,
        })
    }
}

impl World {
    /// The running node.
    ///
    /// # Panics
    /// If none runs.
    pub(super) fn node(&mut self) -> &mut Node {
        match &mut self.node {
            Some(node) => node,
            None => panic!("the node is down"),
        }
    }

    /// Submits the node's disk operations, completes at most one, and handles the resulting events.
    /// Returns whether anything happened.
    pub(super) fn turn(&mut self) -> Result<bool, StopReason> {
        let Self { node: Some(node), disk, counters: counts, rng, .. } = self else {
            panic!("the node is down")
        };
        node.disk_store.flush(&mut node.queue);
        let submitted = !node.queue.is_empty();
        for (token, op) in node.queue.drain() {
            node.observer.submitted(disk, token, &op, counts);
            match &mut node.starved {
                Some(starved) => starved.submit(token, op, rng, &mut node.observed),
                None => node.observed.push(token, op),
            }
        }
        disk.submit(&mut node.observed);
        i7_applied_is_committed::check_order(disk.misuse())?;
        i10_bounded::check_in_flight(disk.in_flight())?;
        disk.wait(&mut node.done);
        if disk.is_off() {
            return Err(StopReason::PowerLost);
        }
        let completed = !node.done.is_empty();
        for completion in node.done.drain(..) {
            node.observer.completed(completion.token);
            if let Some(starved) = &mut node.starved {
                starved.completed(completion.token, &mut node.observed, counts);
            }
            node.disk_store.complete(completion);
        }
        self.now_ms += match completed {
            true => self.rng.within(0..2),
            false => IDLE_MS,
        };
        if !completed || self.rng.percent(2) {
            let now_ms = self.now_ms;
            self.node().disk_store.tick(now_ms);
        }
        let happened = self.handle_events()?;
        Ok(submitted || completed || happened)
    }

    /// Runs turns without new work until `reached` holds.
    pub(super) fn turn_until(
        &mut self,
        what: &str,
        mut reached: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), StopReason> {
        let (mut idle, mut turns) = (0, 0);
        while !reached(self) {
            idle = if self.turn()? { 0 } else { idle + 1 };
            turns += 1;
            if idle > STALLED_TURNS || turns > TURNS_MAX {
                return Err(i10_bounded::stalled(what).into());
            }
        }
        Ok(())
    }
}
