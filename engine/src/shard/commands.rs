//! Executes an engine's commands: as function calls for the local replica, and as messages for
//! replicas on other nodes.

use super::{
    ShardIo, TurnTime,
    attached_volume::{AttachedVolume, AttachedVolumeMember, Route},
};
use crate::core::{EngineCommand, EngineEvent, MemberId, OpTag};
use holdfast_replica::{DiskStore, ReplicaServer, Tag};
use holdfast_wire::{StreamTag, ToReplica};

/// Packs the volume's attached volume number and the engine's operation tag into a disk store tag.
fn tag_of(attached_volume: super::AttachedVolumeNo, call: OpTag) -> Tag {
    Tag(u64::from(attached_volume.0) << OpTag::BITS | call.0)
}

/// The reverse of [`tag_of`].
pub(super) fn call_of(tag: Tag) -> (super::AttachedVolumeNo, OpTag) {
    let attached_volume = (tag.0 >> OpTag::BITS) as u16;
    (super::AttachedVolumeNo(attached_volume), OpTag(tag.0 & ((1 << OpTag::BITS) - 1)))
}

/// Returns the member that a command is addressed to, if any.
pub(super) fn member_of(command: &EngineCommand) -> Option<MemberId> {
    match command {
        EngineCommand::Fence { member, .. }
        | EngineCommand::Truncate { member, .. }
        | EngineCommand::Append { member, .. }
        | EngineCommand::Commit { member, .. }
        | EngineCommand::Read { member, .. }
        | EngineCommand::ReadAuthMetadata { member, .. }
        | EngineCommand::Status { member, .. }
        | EngineCommand::Reserve { member, .. }
        | EngineCommand::Unreserve { member, .. }
        | EngineCommand::CatchUp { member, .. }
        | EngineCommand::Load { member, .. }
        | EngineCommand::Release { member, .. } => Some(*member),
        EngineCommand::ProposeSet { .. }
        | EngineCommand::Dropped { .. }
        | EngineCommand::Repairing { .. }
        | EngineCommand::Forged { .. }
        | EngineCommand::Resized { .. }
        | EngineCommand::SnapshotDone { .. }
        | EngineCommand::Reply { .. }
        | EngineCommand::Serving
        | EngineCommand::Stopped { .. } => None,
    }
}

impl AttachedVolume {
    /// Executes a command on the local replica.
    pub(super) fn execute_local(
        &mut self,
        disk_store: &mut DiskStore,
        server: &mut ReplicaServer,
        command: EngineCommand,
        now: TurnTime,
    ) {
        let (no, stripe) = (self.request_queue.attached_volume(), self.request_queue.stripe());
        match command {
            EngineCommand::Append { append, .. } => self.engine.recycle(disk_store.append(append)),
            EngineCommand::Commit { lsn, .. } => disk_store.advance_commit(stripe, lsn),
            EngineCommand::Read { tag, epoch, at, range, .. } => {
                disk_store.read(tag_of(no, tag), stripe, epoch, at, range);
            }
            EngineCommand::ReadAuthMetadata { tag, epoch, at, range, .. } => {
                disk_store.read_auth(tag_of(no, tag), stripe, epoch, at, range);
            }
            EngineCommand::Status { tag, epoch, at, range, .. } => {
                disk_store.status(tag_of(no, tag), stripe, epoch, at, range);
            }
            EngineCommand::Reserve { tag, range, .. } => {
                disk_store.reserve(tag_of(no, tag), stripe, range)
            }
            EngineCommand::Unreserve { tag, range, .. } => {
                disk_store.unreserve(tag_of(no, tag), stripe, range)
            }
            EngineCommand::Fence { fence, .. } => {
                // The server goes first, because it closes the streams that this promise fences.
                server.local_fence(&fence, disk_store, now.boot_ms);
                disk_store.fence(tag_of(no, OpTag(0)), &fence);
            }
            EngineCommand::Truncate { truncate, .. } => {
                disk_store.truncate(tag_of(no, OpTag(0)), &truncate)
            }
            EngineCommand::CatchUp { catch_up, .. } => {
                server.local_catch_up(stripe, self.locate(catch_up), disk_store, now.boot_ms);
            }
            EngineCommand::Release { epoch, .. } => server.local_release(stripe, epoch),
            EngineCommand::Load { member, load } => {
                let share = disk_store.report_load(stripe, load, now.boot_ms);
                self.request_queue.queue_event(EngineEvent::DiskShare { member, share });
            }
            EngineCommand::ProposeSet { .. }
            | EngineCommand::Dropped { .. }
            | EngineCommand::Repairing { .. }
            | EngineCommand::Forged { .. }
            | EngineCommand::Resized { .. }
            | EngineCommand::SnapshotDone { .. }
            | EngineCommand::Reply { .. }
            | EngineCommand::Serving
            | EngineCommand::Stopped { .. } => {
                unreachable!("the command is not addressed to a member")
            }
        }
    }

    /// Sends a command to a remote member. Without an open stream the command is dropped, and the
    /// engine learns separately that the member is down.
    pub(super) fn send_remote(
        &mut self,
        member: MemberId,
        command: EngineCommand,
        now: TurnTime,
        io: &mut impl ShardIo,
    ) {
        let Some(AttachedVolumeMember { route: Route::Open(stream), .. }) =
            self.members.get_mut(usize::from(member.0))
        else {
            if let EngineCommand::Append { append, .. } = command {
                self.engine.recycle(append.records);
            }
            return;
        };
        let message = match command {
            EngineCommand::Append { append, .. } => ToReplica::Append(append),
            EngineCommand::Commit { lsn, .. } => ToReplica::Commit(lsn),
            EngineCommand::Read { tag, epoch, at, range, .. } => {
                ToReplica::Read { tag: stream.track_request(tag, range), epoch, at, range }
            }
            EngineCommand::ReadAuthMetadata { tag, epoch, at, range, .. } => {
                ToReplica::ReadAuth { tag: stream.track_request(tag, range), epoch, at, range }
            }
            EngineCommand::Status { tag, epoch, at, range, .. } => {
                ToReplica::Status { tag: stream.track_request(tag, range), epoch, at, range }
            }
            EngineCommand::Reserve { tag, range, .. } => {
                ToReplica::Reserve { tag: StreamTag(tag.0), range }
            }
            EngineCommand::Unreserve { tag, range, .. } => {
                ToReplica::Unreserve { tag: StreamTag(tag.0), range }
            }
            EngineCommand::Fence { fence, session, .. } => {
                stream.track_fence(now.boot_ms);
                ToReplica::Fence(fence, session)
            }
            EngineCommand::Truncate { truncate, .. } => ToReplica::Truncate(truncate),
            EngineCommand::CatchUp { catch_up, .. } => ToReplica::CatchUp(self.locate(catch_up)),
            EngineCommand::Release { epoch, .. } => ToReplica::Release(epoch),
            EngineCommand::Load { load, .. } => ToReplica::Load(load),
            EngineCommand::ProposeSet { .. }
            | EngineCommand::Dropped { .. }
            | EngineCommand::Repairing { .. }
            | EngineCommand::Forged { .. }
            | EngineCommand::Resized { .. }
            | EngineCommand::SnapshotDone { .. }
            | EngineCommand::Reply { .. }
            | EngineCommand::Serving
            | EngineCommand::Stopped { .. } => {
                unreachable!("the command is not addressed to a member")
            }
        };
        if let Some(records) =
            io.send_to_member(self.request_queue.attached_volume(), member, message)
        {
            self.engine.recycle(records);
        }
    }

    /// Executes a command that is not addressed to a member, such as a reply or a state change.
    pub(super) fn execute_non_member(&mut self, command: EngineCommand, io: &mut impl ShardIo) {
        let no = self.request_queue.attached_volume();
        match command {
            EngineCommand::Reply { session, tag, result } => {
                self.request_queue.reply(session, tag, result)
            }
            EngineCommand::ProposeSet { generation, members } => {
                self.proposed = members;
                let specs = members.iter().filter_map(|member| self.spec(member));
                io.propose_set(no, generation, specs.map(|spec| spec.replica).collect());
            }
            EngineCommand::Dropped { member } => {
                self.forget(member);
                io.dropped(no, member);
            }
            EngineCommand::Repairing { block } => io.repairing(no, block),
            EngineCommand::Forged { member, block } => {
                let spec = member.and_then(|member| self.spec(member));
                io.forged(self.request_queue.stripe(), spec, block);
            }
            EngineCommand::Resized { blocks } => {
                self.request_queue.resized(blocks);
                io.resized(no);
            }
            EngineCommand::SnapshotDone { tag, result } => io.snapshot_done(tag, result),
            EngineCommand::Serving => {
                self.request_queue.resized(self.engine.blocks());
                io.serving(no, &self.engine);
            }
            EngineCommand::Stopped { reason } => {
                self.request_queue.stop();
                io.stopped(no, &self.engine, reason);
            }
            _ => unreachable!("commands for members are handled elsewhere"),
        }
    }
}
