//! One turn of the shard's event loop, and the order in which it processes events.
//!
//! Before the turn, the caller passes disk completions to the disk stores. The turn passes other
//! nodes' messages through the replica server once, and then repeats these steps until no work
//! remains:
//!
//! 1. Disk store events go to the replica server, and then to the local engines.
//! 2. The server's output goes to its connections, and local engines that were fenced stop.
//! 3. Engines process their requests and events, and emit commands to disk stores, streams and
//!    clients.
//! 4. The streams send, and then the disk stores submit their batched I/O.
//!
//! The order has these reasons:
//!
//! - **The time is read after the input was received.** A lease covers a read only if it lasts
//!   beyond the moment at which the read was requested.
//! - **Completions precede messages, and each is taken once.** Later input waits for the next turn,
//!   so that connection tasks get to run and their requests share one WAL write.
//! - **The server precedes the local engines.** If a replica has promised itself to a remote
//!   engine, the local engine learns of it before it can serve another read.
//! - **Disk I/O comes last,** so that each iteration needs one WAL operation and one system call
//!   per disk. Streams send first because a commit waits for a remote node, which takes longer.
//! - **A turn visits only what its input can have affected** ([`PendingWork`]). The periodic tick
//!   starts time-driven work, as it does on an idle shard.
//!
//! A turn never blocks. Client tasks collect their completions after it ends.

use super::{
    AttachedVolumeNo, DiskIndex, ShardCore, ShardIo, TurnTime, attached_volume::Route,
    commands::member_of,
};
use crate::core::{EngineCommand, StateName, StopReason};
use holdfast_io::Completion;
use holdfast_replica as replica;

/// The maximum iterations in one turn. The limit only guards against a livelock. A catch-up that is
/// short of slots needs the most: one for each of the up to 1,024 writes in a source's reply.
const ITERATIONS_MAX: u32 = 4096;

/// How a turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnEnd {
    /// No work remains until new input arrives.
    Quiet,
    /// Work remains. The caller should run another turn after yielding to other tasks.
    More,
    /// The turn reached the iteration limit, which indicates a bug. The next turn continues the
    /// work.
    IterationLimit,
}

/// The kind of work that is pending. Each kind includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PendingWork {
    #[default]
    Nothing,
    /// Local reads have started or completed.
    Reads,
    /// Records were appended, became durable or were committed.
    Writes,
    /// Anything may have changed.
    More,
}

impl PendingWork {
    #[inline]
    fn after_completion(completion: &Completion) -> Self {
        match completion {
            _ if replica::DiskStore::ends_read(completion) => Self::Reads,
            _ if replica::DiskStore::ends_frame(completion) => Self::Writes,
            _ => Self::More,
        }
    }

    #[inline]
    fn after_command(command: &EngineCommand) -> Self {
        match command {
            EngineCommand::Reply { .. } => Self::Nothing,
            EngineCommand::Read { .. } => Self::Reads,
            EngineCommand::Append { .. } | EngineCommand::Commit { .. } => Self::Writes,
            _ => Self::More,
        }
    }

    fn more_if(any: bool) -> Self {
        if any { Self::More } else { Self::Nothing }
    }
}

impl std::ops::BitOrAssign for PendingWork {
    #[inline]
    fn bitor_assign(&mut self, other: Self) {
        if other as u8 > *self as u8 {
            *self = other;
        }
    }
}

impl ShardCore {
    /// Passes a disk's completions to its disk store, draining `done`. Call it before a turn.
    pub fn complete(&mut self, disk_index: DiskIndex, done: &mut Vec<Completion>) {
        if done.is_empty() {
            return;
        }
        let mut disk_store = self.disks.get_mut(disk_index);
        for completion in done.drain(..) {
            self.touched |= PendingWork::after_completion(&completion);
            if let Some(disk_store) = &mut disk_store {
                disk_store.complete(completion);
            }
        }
    }

    /// Processes all pending input until no work remains, performing I/O through `io`.
    pub fn turn(&mut self, now: TurnTime, io: &mut impl ShardIo) -> TurnEnd {
        self.run_queue.in_turn.set(true);
        let end = self.run_until_quiet(now, io);
        self.run_queue.in_turn.set(false);
        end
    }

    fn run_until_quiet(&mut self, now: TurnTime, io: &mut impl ShardIo) -> TurnEnd {
        let mut work = std::mem::take(&mut self.touched);
        for (disk_index, disk_store) in self.disks.iter_mut() {
            disk_store.sample_queue(now.boot_ms, || io.in_flight(disk_index));
        }
        work |= PendingWork::more_if(self.fire_timers(now));
        work |= self.take_arrivals(now, io);
        for _ in 0..ITERATIONS_MAX {
            work |= self.route_disk_store_events(now, io);
            if self.server.has_output() {
                work |= self.handle_server_output(io);
            }
            while let Some(attached_volume) = self.run_queue.next() {
                work |= self.run_engine(attached_volume, now, io);
            }
            let round = std::mem::take(&mut work);
            if round == PendingWork::Nothing {
                let more = self.disks.iter().any(|(_, disk_store)| disk_store.wants_turn());
                self.touched |= PendingWork::more_if(more);
                return if more { TurnEnd::More } else { TurnEnd::Quiet };
            }
            io.flush_streams();
            let queue = &mut self.buffers.queue;
            for (disk_index, disk_store) in self.disks.iter_mut() {
                match round {
                    PendingWork::Nothing | PendingWork::Reads => disk_store.flush_reads(queue),
                    PendingWork::Writes => disk_store.flush_writes(queue),
                    PendingWork::More => disk_store.flush(queue),
                }
                if !queue.is_empty() {
                    io.submit(disk_index, queue);
                }
            }
        }
        self.touched = PendingWork::More;
        TurnEnd::IterationLimit
    }

    /// Routes the disk stores' events to the replica server and the local engines.
    fn route_disk_store_events(&mut self, now: TurnTime, io: &mut impl ShardIo) -> PendingWork {
        let (mut work, mut changed) = (PendingWork::Nothing, false);
        let events = &mut self.buffers.events;
        for (disk_index, disk_store) in self.disks.iter_mut().filter(|(_, it)| it.has_events()) {
            disk_store.drain_events(events);
            for event in events.drain(..) {
                io.on_disk_store_event(disk_index, disk_store, &event);
                changed |= matches!(event, replica::Event::VolumeChanged { .. });
                work |= match event {
                    replica::Event::Read { result: Ok(_), .. } => PendingWork::Reads,
                    replica::Event::Ack(_) => PendingWork::Writes,
                    _ => PendingWork::More,
                };
                // The server takes the events for remote engines and returns those for local ones.
                if let Some(event) = self.server.event(event, disk_store, now.boot_ms) {
                    let granter = (&self.server, self.node);
                    self.attached_volumes
                        .route_disk_store_event(disk_index, event, granter, now, io);
                }
            }
        }
        if changed {
            self.connect_replicas();
        }
        work
    }

    /// Runs one engine on its queued events and executes the resulting commands.
    fn run_engine(
        &mut self,
        attached_volume: AttachedVolumeNo,
        now: TurnTime,
        io: &mut impl ShardIo,
    ) -> PendingWork {
        let Self { attached_volumes, disks, server, leases, timers, buffers, .. } = self;
        let Some(attached_volume) = attached_volumes.activate(attached_volume) else {
            return PendingWork::Nothing;
        };
        let scheduled = attached_volume.request_queue.mark_unscheduled();
        let fast_path = scheduled == PendingWork::Reads && attached_volume.engine.only_reads();
        attached_volume.engine.tick(now.instant, now.boot_ms);
        // A new write schedules `More`.
        if scheduled == PendingWork::More || !fast_path && attached_volume.engine.awaits_credits() {
            attached_volume.update_credits(disks, server);
        }
        attached_volume.update_leases(leases);
        attached_volume.deliver_queued_events(io);
        if !fast_path {
            attached_volume.engine.flush();
            attached_volume.request_queue.discarded(attached_volume.engine.discards());
        } else if !attached_volume.engine.only_reads() {
            attached_volume.request_queue.schedule();
        }
        if let Some(at) = attached_volume.engine.throttled_until() {
            timers.set(attached_volume.request_queue.attached_volume(), at);
        }
        let commands = &mut buffers.commands;
        attached_volume.engine.take_commands(commands);
        io.on_engine_commands(&attached_volume.engine, commands);
        if attached_volume.engine.state() == StateName::Stopped && commands.iter().any(is_failure) {
            // Close the sessions instead of returning errors. Clients reconnect and retry, and the
            // next engine may succeed.
            attached_volume.request_queue.close_sessions();
        }
        let mut work = PendingWork::Nothing;
        for command in commands.drain(..) {
            work |= PendingWork::after_command(&command);
            let Some(member) = member_of(&command) else {
                attached_volume.execute_non_member(command, io);
                continue;
            };
            match attached_volume.members.get(usize::from(member.0)).map(|member| &member.route) {
                Some(Route::Here(disk_index)) => {
                    if let Some(disk_store) =
                        disk_index.and_then(|disk_index| disks.get_mut(disk_index))
                    {
                        attached_volume.execute_local(disk_store, server, command, now);
                    }
                }
                _ => attached_volume.send_remote(member, command, now, io),
            }
        }
        work
    }
}

/// Returns whether the command reports that the engine stopped for a reason other than a detach.
fn is_failure(command: &EngineCommand) -> bool {
    matches!(command, EngineCommand::Stopped { reason } if *reason != StopReason::Detached)
}
