//! A process's turn. It handles the queued input, and then alternates between its shards and its
//! client connections until neither makes progress, as the runtime's driver and tasks do.

use super::{
    SimEvent, World,
    machine::{Input, MachineState, Process},
    params::MS,
};
use crate::invariants::{Violation, i10_bounded};
use holdfast_engine::shard::{TurnEnd, TurnTime};
use holdfast_io::Disk;
use std::time::{Duration, Instant};

/// The scheduling latency of a turn, which varies as on a loaded machine.
const TURN_NS: std::ops::Range<u64> = 2_000..30_000;
/// The interval of a process's periodic work.
const TICK_NS: u64 = 50 * MS;
/// The maximum iterations between the shards and their clients in one turn. More indicate a
/// livelock.
const ROUNDS_MAX: u32 = 1000;

impl World {
    /// Queues input for a process, and schedules a turn unless the process is paused.
    pub(super) fn enqueue(&mut self, node: usize, input: Input) {
        if let Some(process) = &mut self.machines[node].process {
            process.inbox.push_back(input);
            self.turn_soon(node);
        }
    }

    /// Schedules a turn after a random scheduling latency.
    pub(super) fn turn_soon(&mut self, node: usize) {
        let at_ns = self.now_ns() + self.machines[node].rng.within(TURN_NS);
        self.arrange(node, at_ns);
    }

    fn arrange(&mut self, node: usize, at_ns: u64) {
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else { return };
        if machine.state != MachineState::Up || process.turn_at_ns.is_some_and(|at| at <= at_ns) {
            return;
        }
        process.turn += 1;
        process.turn_at_ns = Some(at_ns);
        let event = SimEvent::Turn(node, machine.process_no << 40 | process.turn);
        self.sched.at(at_ns, event);
    }

    /// Runs a scheduled turn, unless it has been superseded.
    pub(super) fn turn(&mut self, node: usize, which: u64) -> Result<(), Violation> {
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else { return Ok(()) };
        if machine.state != MachineState::Up || which != machine.process_no << 40 | process.turn {
            return Ok(());
        }
        process.turn_at_ns = None;
        self.turns += 1;
        let Some(mut process) = machine.process.take() else { return Ok(()) };
        let result = self.take_turn(node, &mut process);
        let queued = std::mem::take(&mut process.needs_turn) || !process.inbox.is_empty();
        let (now, now_ns) = (self.time_at(node), self.now_ns());
        let deadline = process.core.next_deadline(now, now_ns);
        self.counters.throttled_turns += u64::from(deadline.is_some());
        let wait = deadline.map(|at| at.saturating_duration_since(now.instant));
        let deadline_ns = wait.map_or(u64::MAX, |wait| now_ns + wait.as_nanos() as u64);
        let tick_at_ns = process.tick_at_ns.min(deadline_ns);
        let machine = &mut self.machines[node];
        let runs = |at: usize| !process.core.is_stalled(process.core.of_drive(at).0, now_ns);
        let polled = machine.drives.iter().enumerate().filter(|(at, _)| runs(*at));
        let end_ns = polled.filter_map(|(_, drive)| drive.disk.next_end_ns()).min();
        machine.process = Some(process);
        result?;
        let next_ns = end_ns.map_or(tick_at_ns, |end_ns| tick_at_ns.min(end_ns));
        if queued {
            self.turn_soon(node);
        }
        self.arrange(node, next_ns.max(self.now_ns() + TURN_NS.start));
        Ok(())
    }

    /// Returns the time on the clock of `node`, for deadlines and leases.
    pub(super) fn time_at(&self, node: usize) -> TurnTime {
        let (clock, now_ns) = (&self.machines[node].clock, self.now_ns());
        let instant: Instant = self.base + Duration::from_nanos(clock.ns(now_ns));
        TurnTime { instant, boot_ms: clock.ms(now_ns) }
    }

    fn take_turn(&mut self, node: usize, process: &mut Process) -> Result<(), Violation> {
        let now_ns = self.now_ns();
        for drive in &mut self.machines[node].drives {
            drive.disk.advance_to(now_ns);
        }
        // Input is handled before the tick. A resumed process would otherwise time out peers whose
        // messages are already queued.
        while let Some(input) = process.inbox.pop_front() {
            self.take_input(node, process, input)?;
        }
        if now_ns >= process.tick_at_ns {
            process.tick_at_ns = now_ns + TICK_NS;
            self.tick(node, process)?;
        }
        self.serve_clients(node, process);
        for _ in 0..ROUNDS_MAX {
            for shard in 0..self.params.shards {
                self.turn_shard(node, process, shard)?;
            }
            let mut moved = self.serve_clients(node, process);
            moved |= self.run_relays(node, process);
            moved |= self.retire_stopped(node, process);
            if !moved {
                // This comes last, so that a shard takes a turn before it learns of a grant.
                return self.follow_leases(node, process);
            }
        }
        Err(i10_bounded::stalled("a shard and its clients are in a livelock"))
    }

    /// Runs a turn of one shard, as the runtime's driver does.
    fn turn_shard(
        &mut self,
        node: usize,
        process: &mut Process,
        shard: usize,
    ) -> Result<(), Violation> {
        if process.core.is_stalled(shard, self.now_ns()) {
            return Ok(());
        }
        let drives = self.machines[node].drives.iter_mut().enumerate();
        for ((at, drive), observer) in drives.zip(&mut process.observers) {
            let (owner, disk_index) = process.core.of_drive(at);
            if owner != shard {
                continue;
            }
            drive.disk.poll(&mut process.done);
            process.done.iter().for_each(|completion| observer.completed(completion.token));
            process.core.cores[shard].complete(disk_index, &mut process.done);
        }
        let now = self.time_at(node);
        match self.with_core(node, process, shard, |core, shard_io| core.turn(now, shard_io))? {
            TurnEnd::Quiet => {}
            TurnEnd::More => process.needs_turn = true,
            TurnEnd::IterationLimit => return Err(i10_bounded::stalled("a turn does not end")),
        }
        Ok(())
    }

    /// Performs a process's periodic work.
    fn tick(&mut self, node: usize, process: &mut Process) -> Result<(), Violation> {
        let now_ms = self.time_at(node).boot_ms;
        for shard in 0..self.params.shards {
            if !process.core.is_stalled(shard, self.now_ns()) {
                self.with_core(node, process, shard, |core, shard_io| core.tick(now_ms, shard_io))?;
            }
        }
        self.renew_own_lease(node, process)?;
        self.renew_leases(node, process);
        self.dial_members(node, process);
        self.expire_waiting(node, process);
        self.dial_engines(node, process);
        self.reconcile(node, process);
        self.ask_again(node, process);
        self.record_progress(node, process);
        self.clean_up_clones(node, process);
        process
            .core
            .disk_stores()
            .try_for_each(|(_, disk_store)| self.watch_reports(node, disk_store))
    }
}
