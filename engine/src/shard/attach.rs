//! Attaches and detaches volumes, and passes calls and stream events to their engines.

use super::{
    AttachedVolumeNo, InvalidReply, RequestQueue, ShardCore, ShardObserver, TurnTime,
    attached_volume::AttachedVolume, attached_volumes::ATTACHED_VOLUMES_MAX,
};
use crate::{
    cipher::{Encryption, Salt},
    core::{CommitTap, EngineCore, EngineEvent, MemberId, QosConfig, SharedLimits},
    error::AttachError,
};
use holdfast_types::{
    BlockNo, DiskId, Epoch, Generation, HistoryId, NodeId, ProgressBounds, ProgressReport,
    ReplicaId, StripeId,
};
use holdfast_wire::FromReplica;
use std::{rc::Rc, time::Instant};

/// Describes one replica of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSpec {
    /// The replica's identifier.
    pub replica: ReplicaId,
    /// The node that holds the replica.
    pub node: NodeId,
    /// The disk that holds the replica.
    pub disk: DiskId,
    /// Whether the replica votes on commits. A learner only receives the log.
    pub voter: bool,
    /// The replica is healthy but is to be replaced.
    pub leaving: bool,
}

/// The volume's replicas, and how many there should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaList {
    /// Generation of the replica set.
    pub generation: Generation,
    /// The members of the set and its learners; at most one voter on a node.
    pub members: Vec<MemberSpec>,
    /// How many members the set should have.
    pub wanted: u8,
    /// The minimum size of the set. The engine goes below it only to remove a member with a damaged
    /// log.
    pub least: u8,
}

/// The volume to attach, with the epoch that authorizes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachVolume {
    /// The volume that the new engine will serve.
    pub stripe: StripeId,
    /// The volume's history.
    pub history: HistoryId,
    /// The epoch that was granted for this attach: higher than every one before.
    pub epoch: Epoch,
    /// Size in blocks of 4096 bytes.
    pub size_blocks: u64,
    /// The logical block size in bytes: 512 or 4096.
    pub logical_block_bytes: u32,
    /// Whether the engine refuses writes.
    pub read_only: bool,
    /// The encryption mode. It must match what the replicas were created with.
    pub encryption: Encryption,
    /// The volume's replicas and the target for its replica set.
    pub replicas: ReplicaList,
    /// What earlier engines have recorded about the logs.
    pub bounds: ProgressBounds<ReplicaId>,
}

impl ShardCore {
    /// Starts an engine for a volume. The caller must keep streams open to the members that
    /// [`Self::remotes`] returns.
    ///
    /// # Errors
    ///
    /// Fails if the volume is already attached, the shard is full, the member list is invalid, or
    /// the only voter is a local replica that is missing.
    pub fn attach(
        &mut self,
        attach: AttachVolume,
        salt: Salt,
        now: TurnTime,
        observer: &mut impl ShardObserver,
    ) -> Result<AttachedVolumeNo, AttachError> {
        let (stripe, blocks) = (attach.stripe, attach.size_blocks);
        if self.attached_volumes.find(stripe).is_some() {
            return Err(AttachError::Attached(stripe));
        }
        let Some(no) = self.attached_volumes.free_no() else {
            return Err(AttachError::TooMany(ATTACHED_VOLUMES_MAX));
        };
        let mut attached_volume =
            AttachedVolume::new(attach, salt, no, self.engine_resources(), now, observer)
                .map_err(|why| AttachError::Members { stripe, why })?;
        self.check_only_copy(&attached_volume, blocks)?;
        attached_volume.engine.share_memory(&self.memory);
        self.attached_volumes.insert(attached_volume);
        self.connect_replicas();
        Ok(no)
    }

    /// Fails immediately if the only voter is a local replica that is missing, since waiting cannot
    /// help.
    fn check_only_copy(
        &self,
        attached_volume: &AttachedVolume,
        blocks: u64,
    ) -> Result<(), AttachError> {
        let voter = attached_volume.local_specs().find(|spec| spec.voter);
        let Some(spec) = voter.filter(|_| attached_volume.has_no_remote_voter()) else {
            return Ok(());
        };
        if self.disks.find(spec.disk).is_none() {
            return Err(AttachError::NoDisk(spec.disk));
        }
        let stripe = attached_volume.request_queue.stripe();
        match self.disks.holding(stripe, spec.replica) {
            Some(_) => Ok(()),
            None => Err(AttachError::NoReplica { stripe, replica: spec.replica, blocks }),
        }
    }

    /// Updates a volume's replica list and target. An older generation than the shard knows is
    /// ignored. Returns the new remote members, to which the caller must keep streams open.
    pub fn set_replicas(
        &mut self,
        attached_volume: AttachedVolumeNo,
        replicas: &ReplicaList,
    ) -> Vec<(MemberId, MemberSpec)> {
        let reach = self.reach();
        let Some(changed) = self.attached_volumes.get_mut(attached_volume) else {
            return Vec::new();
        };
        let joined = changed.follow(replicas, &reach);
        self.attached_volumes.search_again(attached_volume);
        self.connect_replicas();
        joined
    }

    /// Makes an engine finish its submitted requests, until `deadline` at the latest, and stop.
    pub fn detach(&mut self, attached_volume: AttachedVolumeNo, deadline: Instant) {
        self.queue_event(attached_volume, EngineEvent::Detach { deadline });
    }

    /// Queues the repair of a block of which a member has a corrupt copy.
    pub fn repair(&mut self, attached_volume: AttachedVolumeNo, block: BlockNo) {
        self.queue_event(attached_volume, EngineEvent::Damaged { block });
    }

    /// Grows a volume to `blocks` blocks.
    pub fn resize(&mut self, attached_volume: AttachedVolumeNo, blocks: u64) {
        self.queue_event(attached_volume, EngineEvent::Resize { blocks });
    }

    /// Sets a volume's limits and weight. They apply to the requests that are submitted afterwards.
    pub fn set_qos(&mut self, attached_volume: AttachedVolumeNo, config: QosConfig) {
        self.queue_event(attached_volume, EngineEvent::Qos(config));
    }

    /// Stops throttling a volume until `until`.
    pub fn lift_throttle(&mut self, attached_volume: AttachedVolumeNo, until: Instant) {
        self.queue_event(attached_volume, EngineEvent::LiftThrottle { until });
    }

    fn queue_event(&mut self, attached_volume: AttachedVolumeNo, event: EngineEvent) {
        if let Some(attached_volume) = self.attached_volumes.get(attached_volume) {
            attached_volume.request_queue.queue_event(event);
        }
    }

    /// Closes a volume's sessions without answering their requests in flight.
    pub fn close_sessions(&mut self, attached_volume: AttachedVolumeNo) {
        if let Some(attached_volume) = self.attached_volumes.get(attached_volume) {
            attached_volume.request_queue.close_sessions();
        }
    }

    /// Removes an engine, whether or not it has stopped.
    pub fn retire(&mut self, attached_volume: AttachedVolumeNo) {
        if let Some(attached_volume) = self.attached_volumes.remove(attached_volume) {
            attached_volume.request_queue.retire();
        }
    }

    /// The volumes that have an engine here.
    pub fn volumes(&self) -> impl Iterator<Item = (StripeId, AttachedVolumeNo)> {
        self.attached_volumes.iter().map(|attached_volume| {
            (
                attached_volume.request_queue.stripe(),
                attached_volume.request_queue.attached_volume(),
            )
        })
    }

    /// Returns the attached volume number of a volume that has an engine on this shard.
    #[must_use]
    pub fn attached_volume_of(&self, stripe: StripeId) -> Option<AttachedVolumeNo> {
        self.attached_volumes.find(stripe)
    }

    /// Returns a volume's request queue, which frontends use as a block device.
    #[must_use]
    pub fn request_queue(&self, attached_volume: AttachedVolumeNo) -> Option<&Rc<RequestQueue>> {
        self.attached_volumes
            .get(attached_volume)
            .map(|attached_volume| &attached_volume.request_queue)
    }

    /// The engine of a volume.
    #[must_use]
    pub fn engine(&self, attached_volume: AttachedVolumeNo) -> Option<&EngineCore> {
        self.attached_volumes.get(attached_volume).map(|attached_volume| &attached_volume.engine)
    }

    /// See [`EngineCore::progress`].
    #[must_use]
    pub fn progress(&self, attached_volume: AttachedVolumeNo) -> Option<ProgressReport> {
        let attached = self.attached_volumes.get(attached_volume)?;
        attached.engine.progress(|member| Some(attached.spec(member)?.replica))
    }

    /// See [`EngineCore::start_tap`].
    pub fn start_tap(
        &mut self,
        attached_volume: AttachedVolumeNo,
        tap: &CommitTap,
        unchanged: bool,
    ) {
        if let Some(attached) = self.attached_volumes.get_mut(attached_volume) {
            attached.engine.start_tap(tap, unchanged);
        }
    }

    /// Makes a stripe's engine draw on the limits of its volume. Call it before [`Self::set_qos`].
    pub fn share_limits(&mut self, attached_volume: AttachedVolumeNo, limits: SharedLimits) {
        if let Some(attached) = self.attached_volumes.get_mut(attached_volume) {
            attached.engine.share_limits(limits);
        }
    }

    /// Updates an engine's leases, so that its status is current.
    pub fn update_leases(&mut self, attached_volume: AttachedVolumeNo) {
        if let Some(attached_volume) = self.attached_volumes.get_mut(attached_volume) {
            attached_volume.update_leases(&self.leases);
        }
    }

    /// Returns whether the volume's engine is serving requests.
    #[must_use]
    pub fn is_serving(&self, attached_volume: AttachedVolumeNo) -> bool {
        self.attached_volumes.get(attached_volume).is_some_and(AttachedVolume::is_serving)
    }

    /// Returns the description of one of a volume's members.
    #[must_use]
    pub fn member(
        &self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
    ) -> Option<MemberSpec> {
        self.attached_volumes.get(attached_volume)?.spec(member)
    }

    /// The members of a volume that are on other nodes or shards.
    pub fn remotes(
        &self,
        attached_volume: AttachedVolumeNo,
    ) -> impl Iterator<Item = (MemberId, MemberSpec)> {
        self.attached_volumes.get(attached_volume).into_iter().flat_map(AttachedVolume::remotes)
    }

    /// Reports that a stream to a member has opened.
    pub fn member_up(&mut self, attached_volume: AttachedVolumeNo, member: MemberId, now_ms: u64) {
        if let Some(attached_volume) = self.attached_volumes.get_mut(attached_volume) {
            attached_volume.set_stream(member, Some(super::stream::MemberStream::new(now_ms)));
        }
    }

    /// Reports that the stream to a member has closed.
    pub fn member_down(&mut self, attached_volume: AttachedVolumeNo, member: MemberId) {
        if let Some(attached_volume) = self.attached_volumes.get_mut(attached_volume) {
            attached_volume.set_stream(member, None);
        }
    }

    /// Delivers a message from a member's stream.
    ///
    /// # Errors
    ///
    /// Fails if the message is not a valid reply. The caller must then close the stream.
    pub fn deliver_member_message(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
        message: FromReplica,
    ) -> Result<(), InvalidReply> {
        self.attached_volumes
            .get_mut(attached_volume)
            .map_or(Ok(()), |attached_volume| attached_volume.take(member, message))
    }
}
