//! Executes an engine's commands: as function calls for the local replica, and as messages for
//! replicas on other nodes.

use super::{
    Now, Outlet,
    seat::{Seat, SeatMember, Way},
};
use crate::core::{Command, MemberId, OpTag};
use holdfast_replica::{Server, Shelf, Tag};
use holdfast_wire::{StreamTag, ToReplica};

/// Packs the volume's seat number and the engine's operation tag into a disk store tag.
fn tag_of(seat: super::SeatNo, call: OpTag) -> Tag {
    Tag(u64::from(seat.0) << OpTag::BITS | call.0)
}

/// The reverse of [`tag_of`].
pub(super) fn call_of(tag: Tag) -> (super::SeatNo, OpTag) {
    let seat = (tag.0 >> OpTag::BITS) as u16;
    (super::SeatNo(seat), OpTag(tag.0 & ((1 << OpTag::BITS) - 1)))
}

/// Returns the member that a command is addressed to, if any.
pub(super) fn member_of(command: &Command) -> Option<MemberId> {
    match command {
        Command::Fence { member, .. }
        | Command::Truncate { member, .. }
        | Command::Append { member, .. }
        | Command::Commit { member, .. }
        | Command::Read { member, .. }
        | Command::Stamps { member, .. }
        | Command::Status { member, .. }
        | Command::Reserve { member, .. }
        | Command::Unreserve { member, .. }
        | Command::CatchUp { member, .. }
        | Command::Release { member, .. } => Some(*member),
        Command::ProposeSet { .. }
        | Command::Dropped { .. }
        | Command::Mends { .. }
        | Command::Forged { .. }
        | Command::Resized { .. }
        | Command::Reply { .. }
        | Command::Serving
        | Command::Stopped { .. } => None,
    }
}

impl Seat {
    /// Executes a command on the local replica.
    pub(super) fn tell_here(
        &mut self,
        shelf: &mut Shelf,
        server: &mut Server,
        command: Command,
        now: Now,
    ) {
        let (no, volume) = (self.desk.seat(), self.desk.volume());
        match command {
            Command::Append { append, .. } => self.engine.recycle(shelf.append(append)),
            Command::Commit { lsn, .. } => shelf.advance_commit(volume, lsn),
            Command::Read { tag, epoch, at, range, .. } => {
                shelf.read(tag_of(no, tag), volume, epoch, at, range);
            }
            Command::Stamps { tag, epoch, at, range, .. } => {
                shelf.stamps(tag_of(no, tag), volume, epoch, at, range);
            }
            Command::Status { tag, epoch, at, range, .. } => {
                shelf.status(tag_of(no, tag), volume, epoch, at, range);
            }
            Command::Reserve { tag, range, .. } => shelf.reserve(tag_of(no, tag), volume, range),
            Command::Unreserve { tag, range, .. } => {
                shelf.unreserve(tag_of(no, tag), volume, range)
            }
            Command::Fence { fence, .. } => {
                // The server goes first, because it closes the streams that this promise fences.
                server.local_fence(&fence, shelf, now.boot_ms);
                shelf.fence(tag_of(no, OpTag(0)), &fence);
            }
            Command::Truncate { truncate, .. } => shelf.truncate(tag_of(no, OpTag(0)), &truncate),
            Command::CatchUp { catch_up, .. } => {
                server.local_catch_up(volume, self.locate(catch_up), shelf, now.boot_ms);
            }
            Command::Release { epoch, .. } => server.local_release(volume, epoch),
            Command::ProposeSet { .. }
            | Command::Dropped { .. }
            | Command::Mends { .. }
            | Command::Forged { .. }
            | Command::Resized { .. }
            | Command::Reply { .. }
            | Command::Serving
            | Command::Stopped { .. } => unreachable!("this is for no member"),
        }
    }

    /// Sends a command to a remote member. Without an open stream the command is dropped, and the
    /// engine learns separately that the member is down.
    pub(super) fn tell_elsewhere(
        &mut self,
        member: MemberId,
        command: Command,
        now: Now,
        outlet: &mut impl Outlet,
    ) {
        let Some(SeatMember { way: Way::Open(stream), .. }) =
            self.members.get_mut(usize::from(member.0))
        else {
            if let Command::Append { append, .. } = command {
                self.engine.recycle(append.records);
            }
            return;
        };
        let message = match command {
            Command::Append { append, .. } => ToReplica::Append(append),
            Command::Commit { lsn, .. } => ToReplica::Commit(lsn),
            Command::Read { tag, epoch, at, range, .. } => {
                ToReplica::Read { tag: stream.asks(tag, range), epoch, at, range }
            }
            Command::Stamps { tag, epoch, at, range, .. } => {
                ToReplica::Stamps { tag: stream.asks(tag, range), epoch, at, range }
            }
            Command::Status { tag, epoch, at, range, .. } => {
                ToReplica::Status { tag: stream.asks(tag, range), epoch, at, range }
            }
            Command::Reserve { tag, range, .. } => {
                ToReplica::Reserve { tag: StreamTag(tag.0), range }
            }
            Command::Unreserve { tag, range, .. } => {
                ToReplica::Unreserve { tag: StreamTag(tag.0), range }
            }
            Command::Fence { fence, session, .. } => {
                stream.fences(now.boot_ms);
                ToReplica::Fence(fence, session)
            }
            Command::Truncate { truncate, .. } => ToReplica::Truncate(truncate),
            Command::CatchUp { catch_up, .. } => ToReplica::CatchUp(self.locate(catch_up)),
            Command::Release { epoch, .. } => ToReplica::Release(epoch),
            Command::ProposeSet { .. }
            | Command::Dropped { .. }
            | Command::Mends { .. }
            | Command::Forged { .. }
            | Command::Resized { .. }
            | Command::Reply { .. }
            | Command::Serving
            | Command::Stopped { .. } => unreachable!("this is for no member"),
        };
        if let Some(records) = outlet.send_to_member(self.desk.seat(), member, message) {
            self.engine.recycle(records);
        }
    }

    /// Executes a command that is not addressed to a member, such as a reply or a state change.
    pub(super) fn tell_others(&mut self, command: Command, outlet: &mut impl Outlet) {
        let no = self.desk.seat();
        match command {
            Command::Reply { session, tag, result } => self.desk.reply(session, tag, result),
            Command::ProposeSet { generation, members } => {
                self.proposed = members;
                let specs = members.iter().filter_map(|member| self.spec(member));
                outlet.propose_set(no, generation, specs.map(|spec| spec.replica).collect());
            }
            Command::Dropped { member } => {
                self.forget(member);
                outlet.dropped(no, member);
            }
            Command::Mends { block } => outlet.mends(no, block),
            Command::Forged { member, block } => {
                let spec = member.and_then(|member| self.spec(member));
                outlet.forged(self.desk.volume(), spec, block);
            }
            Command::Resized { blocks } => {
                self.desk.resized(blocks);
                outlet.resized(no);
            }
            Command::Serving => {
                self.desk.resized(self.engine.blocks());
                outlet.serving(no, &self.engine);
            }
            Command::Stopped { reason } => {
                self.desk.stop();
                outlet.stopped(no, &self.engine, reason);
            }
            _ => unreachable!("this is for a member"),
        }
    }
}
