//! Routes disk store events to the local engines and to the control plane.

use super::{
    DiskIndex, ShardIo, TurnTime, attached_volume::AttachedVolume,
    attached_volumes::AttachedVolumes, commands::call_of,
};
use crate::core::{EngineEvent, MemberId, OpTag};
use holdfast_replica::{self as replica, ReadError, ReplicaServer, Tag};
use holdfast_types::{NodeId, StripeId};
use holdfast_wire::Refusal;

impl AttachedVolumes {
    /// Routes an event that the replica server did not consume.
    pub(super) fn route_disk_store_event(
        &mut self,
        disk_index: DiskIndex,
        event: replica::Event,
        (server, node): (&ReplicaServer, NodeId),
        now: TurnTime,
        io: &mut impl ShardIo,
    ) {
        use replica::Event as From;
        match event {
            From::Ack(ack) => {
                self.to_engine_of(disk_index, ack.stripe, |member| EngineEvent::Ack { member, ack })
            }
            From::Refused { stripe, session, refusal } => {
                self.to_engine_of(disk_index, stripe, |member| EngineEvent::Refused {
                    member,
                    session,
                    refusal,
                });
            }
            From::Promised { tag, mut result } => {
                if let Ok(promise) = &mut result {
                    let (stripe, epoch) = (promise.stripe, promise.epoch);
                    promise.lease_owed_ms = server.owed_ms(stripe, epoch, node, now.boot_ms);
                }
                self.to_caller(disk_index, tag, |_, member, _| EngineEvent::Promised {
                    member,
                    result,
                });
            }
            From::Truncated { tag, result } => {
                self.to_caller(disk_index, tag, |_, member, _| EngineEvent::Truncated {
                    member,
                    result,
                });
            }
            From::Read { tag, result } => {
                self.to_caller(disk_index, tag, |attached_volume, member, tag| {
                    report(disk_index, attached_volume, result.as_ref().err(), io);
                    EngineEvent::ReadDone { member, tag, result }
                })
            }
            From::Status { tag, result } => {
                self.to_caller(disk_index, tag, |attached_volume, member, tag| {
                    report(disk_index, attached_volume, result.as_ref().err(), io);
                    EngineEvent::StatusDone { member, tag, result }
                })
            }
            From::Reserved { tag, granted } => {
                self.to_caller(disk_index, tag, |_, member, tag| EngineEvent::Reserved {
                    member,
                    tag,
                    granted,
                });
            }
            From::VolumeChanged { tag, .. }
            | From::Digest { tag, .. }
            | From::Snapshot { tag, .. } => io.call_completed(tag, event),
            From::CreditsGrew => self
                .active()
                .filter(|attached_volume| attached_volume.member_at(disk_index).is_some())
                .for_each(|attached_volume| attached_volume.request_queue.schedule()),
            From::DiskFailed(error) => {
                io.disk_failed(disk_index, &error);
                for (attached_volume, member) in self.at(disk_index) {
                    let refusal = Refusal::DiskFailed;
                    attached_volume
                        .request_queue
                        .queue_event(EngineEvent::MemberLost { member, refusal });
                }
            }
            // Only the replica server makes the calls that cause these events.
            From::SourceOpened { .. }
            | From::SourceSlots { .. }
            | From::SourceRecords { .. }
            | From::PassBegun { .. }
            | From::Filled { .. }
            | From::FillDone { .. }
            | From::SettledAll { .. } => {}
        }
    }

    /// Queues an event from the local member for a volume's engine.
    pub(super) fn to_engine_of(
        &self,
        disk_index: DiskIndex,
        stripe: StripeId,
        event: impl FnOnce(MemberId) -> EngineEvent,
    ) {
        if let Some(attached_volume) = self.of(stripe)
            && let Some(member) = attached_volume.member_at(disk_index)
        {
            attached_volume.request_queue.queue_event(event(member));
        }
    }

    /// Queues an event for the engine that issued the call `tag`.
    fn to_caller(
        &self,
        disk_index: DiskIndex,
        tag: Tag,
        event: impl FnOnce(&AttachedVolume, MemberId, OpTag) -> EngineEvent,
    ) {
        let (no, call) = call_of(tag);
        if let Some(attached_volume) = self.get(no)
            && let Some(member) = attached_volume.member_at(disk_index)
        {
            attached_volume.request_queue.queue_event(event(attached_volume, member, call));
        }
    }

    /// Returns the volumes with a replica on this disk, each with that replica's member.
    fn at(&self, disk_index: DiskIndex) -> impl Iterator<Item = (&AttachedVolume, MemberId)> {
        self.iter().filter_map(move |attached_volume| {
            Some((attached_volume, attached_volume.member_at(disk_index)?))
        })
    }
}

/// Reports a read that failed on a disk. A refusal is reported only if it stops the engine.
fn report(
    disk_index: DiskIndex,
    attached_volume: &AttachedVolume,
    error: Option<&ReadError>,
    io: &mut impl ShardIo,
) {
    if let Some(error) = error.filter(|error| !matches!(error, ReadError::Refused(_))) {
        io.read_failed(disk_index, attached_volume.request_queue.stripe(), error);
    }
}
