//! Routes disk store events to the local engines and to the control plane.

use super::{Now, Outlet, PlaceNo, commands::call_of, seat::Seat, seats::Seats};
use crate::core::{Event, MemberId, OpTag};
use holdfast_replica::{self as replica, ReadError, Server, Tag};
use holdfast_types::{NodeId, VolumeId};
use holdfast_wire::Refusal;

impl Seats {
    /// Routes an event that the replica server did not consume.
    pub(super) fn hear_shelf(
        &mut self,
        place: PlaceNo,
        event: replica::Event,
        (server, node): (&Server, NodeId),
        now: Now,
        outlet: &mut impl Outlet,
    ) {
        use replica::Event as From;
        match event {
            From::Ack(ack) => {
                self.to_engine_of(place, ack.volume, |member| Event::Ack { member, ack })
            }
            From::Refused { volume, session, refusal } => {
                self.to_engine_of(place, volume, |member| Event::Refused {
                    member,
                    session,
                    refusal,
                });
            }
            From::Promised { tag, mut result } => {
                if let Ok(promise) = &mut result {
                    let (volume, epoch) = (promise.volume, promise.epoch);
                    promise.lease_owed_ms = server.owed_ms(volume, epoch, node, now.boot_ms);
                }
                self.to_caller(place, tag, |_, member, _| Event::Promised { member, result });
            }
            From::Truncated { tag, result } => {
                self.to_caller(place, tag, |_, member, _| Event::Truncated { member, result });
            }
            From::Read { tag, result } => self.to_caller(place, tag, |seat, member, tag| {
                report(place, seat, result.as_ref().err(), outlet);
                Event::ReadDone { member, tag, result }
            }),
            From::Status { tag, result } => self.to_caller(place, tag, |seat, member, tag| {
                report(place, seat, result.as_ref().err(), outlet);
                Event::StatusDone { member, tag, result }
            }),
            From::Reserved { tag, granted } => {
                self.to_caller(place, tag, |_, member, tag| Event::Reserved {
                    member,
                    tag,
                    granted,
                });
            }
            From::VolumeChanged { tag, .. } | From::Digest { tag, .. } => outlet.called(tag, event),
            From::CreditsGrew => self.at(place).for_each(|(seat, _)| seat.desk.list()),
            From::DiskFailed(error) => {
                outlet.disk_failed(place, &error);
                for (seat, member) in self.at(place) {
                    let refusal = Refusal::DiskFailed;
                    seat.desk.tell(Event::MemberLost { member, refusal });
                }
            }
            // Only the server asks for these.
            From::SourceOpened { .. }
            | From::SourceSlots { .. }
            | From::SourceRecords { .. }
            | From::Filled { .. }
            | From::FillDone { .. }
            | From::SettledAll { .. } => {}
        }
    }

    /// Queues an event from the local member for a volume's engine.
    pub(super) fn to_engine_of(
        &self,
        place: PlaceNo,
        volume: VolumeId,
        event: impl FnOnce(MemberId) -> Event,
    ) {
        if let Some(seat) = self.of(volume)
            && let Some(member) = seat.member_at(place)
        {
            seat.desk.tell(event(member));
        }
    }

    /// Queues an event for the engine that issued the call `tag`.
    fn to_caller(
        &self,
        place: PlaceNo,
        tag: Tag,
        event: impl FnOnce(&Seat, MemberId, OpTag) -> Event,
    ) {
        let (no, call) = call_of(tag);
        if let Some(seat) = self.get(no)
            && let Some(member) = seat.member_at(place)
        {
            seat.desk.tell(event(seat, member, call));
        }
    }

    /// Returns the volumes with a replica on the disk at `place`, each with that replica's member.
    fn at(&self, place: PlaceNo) -> impl Iterator<Item = (&Seat, MemberId)> {
        self.iter().filter_map(move |seat| Some((seat, seat.member_at(place)?)))
    }
}

/// Reports a read that failed on a disk. A refusal is reported only if it stops the engine.
fn report(place: PlaceNo, seat: &Seat, error: Option<&ReadError>, outlet: &mut impl Outlet) {
    if let Some(error) = error.filter(|error| !matches!(error, ReadError::Refused(_))) {
        outlet.read_failed(place, seat.desk.volume(), error);
    }
}
