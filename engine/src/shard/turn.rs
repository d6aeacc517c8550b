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
//! - **Reads take a fast path.** While there are only reads, engines and disk stores skip all other
//!   work. The periodic tick starts time-driven work, as it does on an idle shard.
//!
//! A turn never blocks. Client tasks collect their completions after it ends.

use super::{Now, Outlet, PlaceNo, SeatNo, ShardCore, commands::member_of, seat::Way};
use crate::core::{Command, Event, StateName, StopReason};
use holdfast_io::Completion;
use holdfast_replica as replica;

/// The maximum iterations in one turn. Normal turns need far fewer, so the limit only guards
/// against a livelock.
const ROUNDS_MAX: u32 = 1000;

/// How a turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnEnd {
    /// No work remains until new input arrives.
    Quiet,
    /// Work remains. The caller should run another turn after yielding to other tasks.
    More,
    /// The turn reached the iteration limit, which indicates a bug. The next turn continues the
    /// work.
    BrokenOff,
}

/// The kind of work that is pending: none, only reads, or anything else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Moved {
    #[default]
    Nothing,
    Reads,
    More,
}

impl Moved {
    fn by(is_read: bool) -> Self {
        if is_read { Self::Reads } else { Self::More }
    }

    fn more_if(any: bool) -> Self {
        if any { Self::More } else { Self::Nothing }
    }
}

impl std::ops::BitOrAssign for Moved {
    fn bitor_assign(&mut self, other: Self) {
        *self = other.max(*self);
    }
}

impl ShardCore {
    /// Passes a disk's completions to its disk store, draining `done`. Call it before a turn.
    pub fn complete(&mut self, place: PlaceNo, done: &mut Vec<Completion>) {
        let mut shelf = self.places.get_mut(place);
        for completion in done.drain(..) {
            self.touched |= Moved::by(replica::Shelf::ends_read(&completion));
            if let Some(shelf) = &mut shelf {
                shelf.complete(completion);
            }
        }
    }

    /// Processes all pending input until no work remains, performing I/O through `outlet`.
    pub fn turn(&mut self, now: Now, outlet: &mut impl Outlet) -> TurnEnd {
        let mut moved = std::mem::take(&mut self.touched);
        moved |= Moved::more_if(self.take_arrivals(now, outlet));
        for _ in 0..ROUNDS_MAX {
            moved |= self.hear_shelves(now, outlet);
            moved |= Moved::more_if(self.hear_server(outlet));
            while let Some(seat) = self.agenda.next() {
                moved |= self.decide(seat, now, outlet);
            }
            let round = std::mem::take(&mut moved);
            if round == Moved::Nothing {
                let more = self.places.iter().any(|(_, shelf)| shelf.wants_turn());
                self.touched |= Moved::more_if(more);
                return if more { TurnEnd::More } else { TurnEnd::Quiet };
            }
            outlet.send_gathered();
            let queue = &mut self.buffers.queue;
            for (place, shelf) in self.places.iter_mut() {
                if round == Moved::Reads {
                    shelf.flush_reads(queue);
                } else {
                    shelf.flush(queue);
                }
                if !queue.is_empty() {
                    outlet.submit(place, queue);
                }
            }
        }
        self.touched = Moved::More;
        TurnEnd::BrokenOff
    }

    /// Routes the disk stores' events to the replica server and the local engines.
    fn hear_shelves(&mut self, now: Now, outlet: &mut impl Outlet) -> Moved {
        let (mut moved, mut changed) = (Moved::Nothing, false);
        let events = &mut self.buffers.events;
        for (place, shelf) in self.places.iter_mut() {
            shelf.drain_events(events);
            for event in events.drain(..) {
                outlet.shelf_says(place, shelf, &event);
                changed |= matches!(event, replica::Event::VolumeChanged { .. });
                // The server takes the events for remote engines and returns those for local ones.
                let here = self.server.event(event, shelf, now.boot_ms);
                moved |=
                    Moved::by(matches!(here, Some(replica::Event::Read { result: Ok(_), .. })));
                if let Some(event) = here {
                    let owed = (&self.server, self.node);
                    self.seats.hear_shelf(place, event, owed, now, outlet);
                }
            }
        }
        if changed {
            self.find_copies();
        }
        moved
    }

    /// Runs one engine on its queued events and executes the resulting commands.
    fn decide(&mut self, seat: SeatNo, now: Now, outlet: &mut impl Outlet) -> Moved {
        let Self { seats, places, server, leases, buffers, .. } = self;
        let Some(seat) = seats.get_mut(seat) else { return Moved::Nothing };
        let is_short = seat.desk.unlisted() == Moved::Reads && seat.engine.only_reads();
        seat.engine.handle(Event::Tick { now: now.instant, boot_ms: now.boot_ms });
        if !is_short {
            seat.tell_credits(places, server);
        }
        seat.tell_leases(leases);
        seat.tell_waiting(outlet);
        if !is_short {
            seat.engine.flush();
            seat.desk.discarded(seat.engine.discards());
        } else if !seat.engine.only_reads() {
            seat.desk.list();
        }
        let commands = &mut buffers.commands;
        seat.engine.take_commands(commands);
        outlet.engine_wants(&seat.engine, commands);
        if seat.engine.state() == StateName::Stopped && commands.iter().any(is_failure) {
            // Close the sessions instead of returning errors. Clients reconnect and retry, and the
            // next engine may succeed.
            seat.desk.close_sessions();
        }
        let is_of_read = |it: &Command| matches!(it, Command::Read { .. } | Command::Reply { .. });
        let moved = Moved::by(is_short && commands.iter().all(is_of_read));
        for command in commands.drain(..) {
            let Some(member) = member_of(&command) else {
                seat.tell_others(command, outlet);
                continue;
            };
            match seat.members.get(usize::from(member.0)).map(|member| &member.way) {
                Some(Way::Here(place)) => {
                    if let Some(shelf) = place.and_then(|place| places.get_mut(place)) {
                        seat.tell_here(shelf, server, command, now);
                    }
                }
                _ => seat.tell_elsewhere(member, command, now, outlet),
            }
        }
        moved
    }
}

/// Returns whether the command reports that the engine stopped for a reason other than a detach.
fn is_failure(command: &Command) -> bool {
    matches!(command, Command::Stopped { reason } if *reason != StopReason::Detached)
}
