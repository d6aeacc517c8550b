//! One turn of a shard, and so the order in which it hears of what has happened.
//!
//! ```text
//!   disks' completions ─▶ shelves                      whoever runs the shard, before the turn
//!   other nodes' messages ─▶ server ─▶ shelves         once
//!   ┌▶ shelves' events ─▶ server, then engines
//!   │  what the server says ─▶ connections; engines that are fenced off stop
//!   │  requests, events ─▶ engines ─▶ shelves, streams, clients
//!   └─ what shelves gathered ─▶ disks                  until nothing moves
//! ```
//!
//! - *The time comes first*, read when what the turn handles had been received: a lease covers a
//!   read only if it lasts beyond the moment at which the read was asked for.
//! - *Completions come before messages*, and both once: what comes meanwhile waits for the next
//!   turn, so that connections have theirs, and what they bring goes into one write of the log.
//! - *The server comes before the engines here.* A replica that has promised itself to an engine
//!   elsewhere says so first, and the one here answers no read any more.
//! - *Disks come last*, with all that the round has gathered, in one operation of the log and one
//!   system call each. Streams send before: a commit waits for another node, whose way is the longer one.
//! - *Reads take a short way.* While nothing else moves, engines and shelves look after nothing else: what time
//!   alone brings, a tick starts, as when they are idle.
//!
//! A turn never waits. Clients take what they were given when it is over.

use super::{Now, Outlet, PlaceNo, SeatNo, ShardCore, commands::member_of, seat::Way};
use crate::core::{Command, Event, StateName, StopReason};
use holdfast_io::Completion;
use holdfast_replica as replica;

/// Times that shelves and engines answer each other within one turn: far more than any turn has,
/// and a bound for a defect by which they would never stop.
const ROUNDS_MAX: u32 = 1000;

/// How a turn has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnEnd {
    /// Nothing moves until something comes.
    Quiet,
    /// Another one is wanted as soon as others have had theirs.
    More,
    /// It was broken off, and the next one goes on: it may never have ended, which is a defect.
    BrokenOff,
}

/// What has happened that shelves have to act on.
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
    /// Takes what a disk has completed since it was asked last. Before a turn.
    pub fn complete(&mut self, place: PlaceNo, done: &mut Vec<Completion>) {
        let mut shelf = self.places.get_mut(place);
        for completion in done.drain(..) {
            self.touched |= Moved::by(replica::Shelf::ends_read(&completion));
            if let Some(shelf) = &mut shelf {
                shelf.complete(completion);
            }
        }
    }

    /// One turn; see the module.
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

    /// Passes on what the shelves say.
    fn hear_shelves(&mut self, now: Now, outlet: &mut impl Outlet) -> Moved {
        let (mut moved, mut changed) = (Moved::Nothing, false);
        let events = &mut self.buffers.events;
        for (place, shelf) in self.places.iter_mut() {
            shelf.drain_events(events);
            for event in events.drain(..) {
                outlet.shelf_says(place, shelf, &event);
                changed |= matches!(event, replica::Event::VolumeChanged { .. });
                // Remote engines' first; the rest is for those here.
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

    /// Lets one engine decide, and carries out what it decided.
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
            // Clients learn nothing from an error that the next engine may not make;
            // they come back and ask again.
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

/// Whether the engine has stopped without having been asked to.
fn is_failure(command: &Command) -> bool {
    matches!(command, Command::Stopped { reason } if *reason != StopReason::Detached)
}
