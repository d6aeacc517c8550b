//! The errors of shard operations. Their messages state the remedy.

use crate::core::StopReason;
use holdfast_replica::StoreError;
use holdfast_types::{DiskId, ReplicaId, StripeId};

/// The shard's thread has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shard has stopped")]
pub struct ShardGone;

/// Why a shard did not start.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError<E> {
    /// The thread or its runtime could not be created.
    #[error("cannot start a shard thread: {0}")]
    Thread(std::io::Error),
    /// The caller's build closure failed.
    #[error(transparent)]
    Build(E),
}

/// The reason why an attach failed.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// The shard's thread has ended.
    #[error(transparent)]
    Gone(#[from] ShardGone),
    /// The volume is already attached on this shard.
    #[error("volume {0} is attached already; detach it first")]
    Attached(StripeId),
    /// The only voter is on this node, but its disk is not open.
    #[error("disk {0} is not open; check the node's disks")]
    NoDisk(DiskId),
    /// The only voter is on this node, but its replica was not found.
    #[error(
        "replica {replica} of volume {stripe} with {blocks} blocks is not on this disk; the disk may \
         have been replaced or restored"
    )]
    NoReplica {
        /// The volume that could not be attached.
        stripe: StripeId,
        /// The missing replica.
        replica: ReplicaId,
        /// The requested size in blocks.
        blocks: u64,
    },
    /// The members do not form a valid replica set.
    #[error("the members of volume {stripe} are not a valid replica set: {why}")]
    Members {
        /// The volume that could not be attached.
        stripe: StripeId,
        /// The rule that the member list violates.
        why: &'static str,
    },
    /// The shard has reached its limit on attached volumes.
    #[error("the shard already serves {0} volumes; use another shard")]
    TooMany(usize),
    /// The kernel supplied no random bytes for the engine's salt.
    #[error("cannot get random bytes from the kernel; allow the system call getrandom")]
    NoRandomness,
    /// The engine stopped before it served.
    #[error("volume {stripe} cannot be served: {reason}")]
    Stopped {
        /// The volume that could not be attached.
        stripe: StripeId,
        /// The reason why the engine stopped.
        reason: StopReason,
    },
    /// The engine did not start serving within [`crate::runtime::ATTACH_MAX`].
    #[error(
        "volume {0} did not become ready in time; see the log for its replicas, then try again"
    )]
    TimedOut(StripeId),
}

/// The reason why a detach failed.
#[derive(Debug, thiserror::Error)]
pub enum DetachError {
    /// The shard's thread has ended.
    #[error(transparent)]
    Gone(#[from] ShardGone),
    /// The volume is not attached on this shard.
    #[error("volume {0} is not attached here")]
    NotAttached(StripeId),
}

/// The reason why an operation on a replica failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The shard's thread has ended.
    #[error(transparent)]
    Gone(#[from] ShardGone),
    /// The shard has no such disk.
    #[error("disk {0} is not open; check the node's disks")]
    NoDisk(DiskId),
    /// A local engine uses the replica, so it cannot be deleted.
    #[error("volume {0} is attached; detach it first")]
    Attached(StripeId),
    /// The replica's disk store returned an error.
    #[error(transparent)]
    DiskStore(#[from] StoreError),
    /// The replica refused the operation.
    #[error(transparent)]
    Refused(#[from] holdfast_wire::Refusal),
}

/// The reason why a resize failed.
#[derive(Debug, thiserror::Error)]
pub enum ResizeError {
    /// The shard's thread has ended.
    #[error(transparent)]
    Gone(#[from] ShardGone),
    /// The volume is not attached on this shard.
    #[error("volume {0} is not attached here")]
    NotAttached(StripeId),
    /// The volume is already larger than the requested size.
    #[error("volume {stripe} has {blocks} blocks already; a volume cannot shrink")]
    Shrinks {
        /// The volume that was to be resized.
        stripe: StripeId,
        /// The current size in blocks.
        blocks: u64,
    },
    /// The engine stopped before the new size was committed; the next one commits it.
    #[error("volume {stripe} stopped before the resize completed: {reason}")]
    Stopped {
        /// The volume that was to be resized.
        stripe: StripeId,
        /// The reason why the engine stopped.
        reason: StopReason,
    },
}

/// The reason why a disk could not be added or removed.
#[derive(Debug, thiserror::Error)]
pub enum DiskChangeError<E> {
    /// The shard's thread has ended.
    #[error(transparent)]
    Gone(#[from] ShardGone),
    /// The caller's build closure failed.
    #[error(transparent)]
    Build(E),
    /// The shard cannot register for the disk's completion events.
    #[error("the disk cannot be used: {0}")]
    Unusable(std::io::Error),
    /// The disk is already open on this node.
    #[error("disk {0} is open already")]
    Present(DiskId),
    /// The shard has no such disk.
    #[error("disk {0} is not open; check the node's disks")]
    NoDisk(DiskId),
    /// The disk still holds replicas.
    #[error("disk {0} holds replicas; delete or move them first")]
    InUse(DiskId),
}
