//! The engine's interface: its configuration, the events it consumes and the commands it emits.

use super::{MemberId, MemberSet, MembershipUpdate, OpTag, ReplicaTarget, StopReason};
use super::{SnapshotAction, SnapshotError, SnapshotPoint};
use crate::cipher::{Encryption, Salt};
use holdfast_block::{BlockError, Reply, Request, SessionId};
use holdfast_io::BufPool;
use holdfast_replica::{Extents, ReadError, ReadSegments, Tag};
use holdfast_types::{
    BlockNo, BlockRange, Epoch, Generation, HistoryId, Lsn, NodeId, ProgressBounds, StripeId,
};
use holdfast_wire::catchup::CatchUpError;
use holdfast_wire::{Ack, Append, Credits, Fence, Promise, Refusal, StreamSession, Truncate};
use std::time::Instant;

/// The configuration of an engine.
pub struct EngineConfig {
    /// The volume that the engine serves.
    pub stripe: StripeId,
    /// The volume's history identifier. Replicas of another history refuse the engine.
    pub history: HistoryId,
    /// The node that the engine runs on, to which members grant their leases.
    pub node: NodeId,
    /// The desired size in blocks. A smaller volume grows to it on attach, and a larger one keeps
    /// its size.
    pub blocks: u64,
    /// The logical block size in bytes: 512 or 4096.
    pub logical_block_bytes: u32,
    /// Whether the engine refuses writes.
    pub read_only: bool,
    /// Whether blocks are encrypted.
    pub encryption: Encryption,
    /// The encryption salt, which must be unique to this engine.
    pub salt: Salt,
    /// The target for the replica set.
    pub target: ReplicaTarget,
    /// The time after which the engine proposes to remove a member that is not streaming.
    pub shrink_after_ms: u64,
    /// The buffer pool for blocks that a read-modify-write assembles.
    pub pool: BufPool,
}

/// The epoch and the replica set with which an engine starts.
#[derive(Clone, Debug)]
pub struct Attach {
    /// The epoch that the metadata group granted to this engine.
    pub epoch: Epoch,
    /// The generation of the replica set.
    pub generation: Generation,
    /// All voters (of the current or the next set) and learners, nearest first. Reads prefer them
    /// in this order. Each member counts as down until its [`EngineEvent::MemberUp`].
    pub members: Vec<MemberId>,
    /// The current replica set.
    pub current: MemberSet,
    /// The next replica set, if a change is in progress.
    pub next: Option<MemberSet>,
    /// What earlier engines have recorded about the logs.
    pub bounds: ProgressBounds<MemberId>,
    /// The current monotonic time.
    pub now: Instant,
    /// The current boot clock time in milliseconds, used for leases.
    pub boot_ms: u64,
}

/// An instruction for a member to fetch its missing records from other members. The shard resolves
/// the sources to nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// The member's stream session.
    pub session: StreamSession,
    /// The engine's epoch.
    pub epoch: Epoch,
    /// The commit LSN when the catch-up was first ordered. The engine retains later records for as
    /// long as its window allows.
    pub settle: Lsn,
    /// The members that hold every record up to `settle`, nearest first and late ones last.
    pub sources: Vec<MemberId>,
}

/// An input to the engine.
#[derive(Debug)]
pub enum EngineEvent {
    /// Starts the engine. It must be sent exactly once.
    Attach(Attach),
    /// Answer to [`EngineCommand::Fence`].
    Promised {
        /// The member that replied.
        member: MemberId,
        /// The member's promise, or its reason for refusing.
        result: Result<Promise, Refusal>,
    },
    /// Answer to [`EngineCommand::Truncate`].
    Truncated {
        /// The member that replied.
        member: MemberId,
        /// `Ok` once the truncation is durable, or the reason for refusing.
        result: Result<(), Refusal>,
    },
    /// A member has records on stable storage.
    Ack {
        /// The member that acknowledged.
        member: MemberId,
        /// The LSN up to which the member's log is durable, with the epoch and stream session.
        ack: Ack,
    },
    /// A member refused an append.
    Refused {
        /// The member that refused.
        member: MemberId,
        /// The stream session of the refused append.
        session: StreamSession,
        /// The reason for the refusal.
        refusal: Refusal,
    },
    /// A client submitted a request.
    Request {
        /// The client's session.
        session: SessionId,
        /// The operation, with its tag and timeout.
        request: Request,
    },
    /// Answer to [`EngineCommand::Read`] and [`EngineCommand::ReadAuthMetadata`].
    ReadDone {
        /// The member that replied.
        member: MemberId,
        /// The tag of the command.
        tag: OpTag,
        /// The blocks that were read, or the error.
        result: Result<ReadSegments, ReadError>,
    },
    /// Answer to [`EngineCommand::Status`].
    StatusDone {
        /// The member that replied.
        member: MemberId,
        /// The tag of the command.
        tag: OpTag,
        /// The allocated and unallocated extents, or the error.
        result: Result<Extents, ReadError>,
    },
    /// Answer to [`EngineCommand::Reserve`].
    Reserved {
        /// The member that replied.
        member: MemberId,
        /// The tag of the command.
        tag: OpTag,
        /// Whether the space was reserved.
        granted: bool,
    },
    /// A member reports the space that it has left after the records up to `as_of`.
    Credits {
        /// The member that reported.
        member: MemberId,
        /// The last record that the member had received. The engine caps it at the last record sent
        /// on the member's stream.
        as_of: Lsn,
        /// The free slots and WAL bytes.
        credits: Credits,
    },
    /// A client's session ended. Its unsequenced requests are dropped.
    SessionClosed {
        /// The session that ended.
        session: SessionId,
    },
    /// A member's node granted a lease. It is valid only once the member has promised this epoch.
    Lease {
        /// The member that the lease covers.
        member: MemberId,
        /// The expiry time on the boot clock in milliseconds, or `u64::MAX` for the local member.
        until_ms: u64,
    },
    /// Answer to [`EngineCommand::CatchUp`].
    CaughtUp {
        /// The member that replied.
        member: MemberId,
        /// The stream session on which the catch-up was ordered.
        session: StreamSession,
        /// The member's last durable LSN, or the reason why the catch-up failed.
        result: Result<Lsn, CatchUpError>,
    },
    /// The definitive outcome of [`EngineCommand::ProposeSet`]. A rejection means that the proposal
    /// has not taken effect and never will. A superseded epoch is reported separately, by
    /// [`EngineEvent::MemberLost`] with [`Refusal::Fenced`].
    SetDecided {
        /// The generation of the current replica set.
        generation: Generation,
        /// The current replica set.
        members: MemberSet,
        /// Whether the proposal was accepted.
        accepted: bool,
    },
    /// A member has a corrupt copy of a block, which must be rewritten from a good copy.
    Damaged {
        /// The block to repair.
        block: BlockNo,
    },
    /// The volume's list of replicas, or the target for its replica set, has changed.
    MembershipUpdate(MembershipUpdate),
    /// Grows the volume to this many blocks. It never shrinks. Answered by
    /// [`EngineCommand::Resized`].
    Resize {
        /// The new size in blocks.
        blocks: u64,
    },
    /// Requests a snapshot operation. Answered by [`EngineCommand::SnapshotDone`].
    Snapshot {
        /// The tag that the answer must carry.
        tag: Tag,
        /// The epoch that the request is meant for. An engine of another epoch refuses it.
        epoch: Epoch,
        /// The operation to perform.
        action: SnapshotAction,
    },
    /// A member's stream is open. This event is not needed for a member that refused but stayed
    /// connected, which the engine retries by itself.
    MemberUp {
        /// The member that became reachable.
        member: MemberId,
    },
    /// A member cannot be reached; it may return.
    MemberDown {
        /// The member that became unreachable.
        member: MemberId,
    },
    /// A member's node has announced that it is shutting down.
    MemberStopping {
        /// The member that is about to become unreachable.
        member: MemberId,
    },
    /// The path to a member's node has lost large packets for seconds.
    PathFails {
        /// The member that probably cannot receive records.
        member: MemberId,
    },
    /// A member has failed permanently.
    MemberLost {
        /// The member that failed.
        member: MemberId,
        /// The cause of the failure.
        refusal: Refusal,
    },
    /// The current time. It is the first event of each turn, and is also sent a few times a second.
    /// The clock must be read after the turn's requests were received, because it determines
    /// whether the leases cover them.
    Tick {
        /// The monotonic time, used for deadlines.
        now: Instant,
        /// The boot clock time in milliseconds, used for leases.
        boot_ms: u64,
    },
    /// Finishes the submitted requests and then stops the engine.
    Detach {
        /// The time at which the engine stops even if requests remain.
        deadline: Instant,
    },
    /// Sets the volume's limits and weight.
    Qos(super::QosConfig),
    /// Suspends throttling, so that the queued requests are answered before a handover.
    LiftThrottle {
        /// The time at which throttling resumes.
        until: Instant,
    },
    /// Answers [`EngineCommand::Load`].
    DiskShare {
        /// The member that answered.
        member: MemberId,
        /// The volume's share of that member's disk.
        share: holdfast_wire::DiskShare,
    },
}

/// An action that the engine asks its shard to perform.
#[derive(Debug)]
pub enum EngineCommand {
    /// Asks a member to promise this epoch, and starts a new stream session with it. The engine
    /// also sends it on an open connection to reset a member's stream.
    Fence {
        /// The member to fence.
        member: MemberId,
        /// The volume, history and epoch to promise.
        fence: Fence,
        /// The new stream session, numbered higher than all earlier ones.
        session: StreamSession,
    },
    /// Makes a member drop the divergent tail of its log.
    Truncate {
        /// The member whose log diverges.
        member: MemberId,
        /// The last LSN to keep, with the volume and epoch.
        truncate: Truncate,
    },
    /// Sends log records to a member.
    Append {
        /// The destination member.
        member: MemberId,
        /// The records and the commit LSN. Return the emptied record list with
        /// [`super::EngineCore::recycle`].
        append: Append,
    },
    /// Sends the commit LSN when there is no append to carry it.
    Commit {
        /// The destination member.
        member: MemberId,
        /// The commit LSN.
        lsn: Lsn,
    },
    /// Reads blocks from a member. Answered by [`EngineEvent::ReadDone`].
    Read {
        /// The member to read from.
        member: MemberId,
        /// The tag that the reply must carry.
        tag: OpTag,
        /// The reader's epoch.
        epoch: Epoch,
        /// The read returns each block's newest version at or below this LSN.
        at: Lsn,
        /// The blocks to read.
        range: BlockRange,
    },
    /// Reads only the authentication metadata of encrypted blocks. Answered by
    /// [`EngineEvent::ReadDone`], without data.
    ReadAuthMetadata {
        /// The member to query.
        member: MemberId,
        /// The tag that the reply must carry.
        tag: OpTag,
        /// The reader's epoch.
        epoch: Epoch,
        /// The reply describes each block's newest version at or below this LSN.
        at: Lsn,
        /// The blocks to query.
        range: BlockRange,
    },
    /// Queries which blocks are allocated. Answered by [`EngineEvent::StatusDone`].
    Status {
        /// The member to query.
        member: MemberId,
        /// The tag that the reply must carry.
        tag: OpTag,
        /// The reader's epoch.
        epoch: Epoch,
        /// The LSN as of which allocation is reported.
        at: Lsn,
        /// The blocks to query.
        range: BlockRange,
    },
    /// Reserves space for a write. Answered by [`EngineEvent::Reserved`].
    Reserve {
        /// The member that is to reserve the space.
        member: MemberId,
        /// The tag that the reply must carry.
        tag: OpTag,
        /// The blocks that will be written.
        range: BlockRange,
    },
    /// Releases the space of a granted or pending [`EngineCommand::Reserve`] whose write was
    /// dropped.
    Unreserve {
        /// The member that holds the reservation.
        member: MemberId,
        /// The tag of the reservation.
        tag: OpTag,
        /// The part of the reserved range that was not written.
        range: BlockRange,
    },
    /// Makes a member fetch its missing records. Answered by [`EngineEvent::CaughtUp`].
    CatchUp {
        /// The member that is behind.
        member: MemberId,
        /// The target LSN and the members to fetch from.
        catch_up: CatchUp,
    },
    /// Releases the engine's lease, because the engine has finished.
    Release {
        /// The member that granted the lease.
        member: MemberId,
        /// The engine's epoch.
        epoch: Epoch,
    },
    /// Reports the volume's load on a member's disk. Answered by [`EngineEvent::DiskShare`].
    Load {
        /// The member that receives the report.
        member: MemberId,
        /// The load since the previous report.
        load: holdfast_wire::ClientLoad,
    },
    /// Asks the metadata group to change the replica set, with a compare-and-swap on the engine's
    /// epoch and `generation`. It is retried until the outcome is known. Answered by
    /// [`EngineEvent::SetDecided`].
    ProposeSet {
        /// The generation of the set to replace.
        generation: Generation,
        /// The members of the proposed set.
        members: MemberSet,
    },
    /// The engine has removed a member that no longer belongs to the volume. Further messages from
    /// it must be discarded, because its identifier may be reused.
    Dropped {
        /// The member that was removed.
        member: MemberId,
    },
    /// Reports that a corrupt block is being repaired. This is informational.
    Repairing {
        /// The block under repair.
        block: BlockNo,
    },
    /// Reports a copy of a block that passes its checksum but is not what was written. This is
    /// informational.
    Forged {
        /// The member with the bad copy, or `None` if the copies differ and the correct one is
        /// unknown.
        member: Option<MemberId>,
        /// The affected block.
        block: BlockNo,
    },
    /// The volume's size is committed.
    Resized {
        /// The new size in blocks.
        blocks: u64,
    },
    /// Answer to [`EngineEvent::Snapshot`].
    SnapshotDone {
        /// The tag of the request.
        tag: Tag,
        /// The position of the committed record, or the reason for the failure.
        result: Result<SnapshotPoint, SnapshotError>,
    },
    /// Sends a reply to a client.
    Reply {
        /// The client's session.
        session: SessionId,
        /// The frontend's tag for the request.
        tag: u64,
        /// The outcome of the request.
        result: Result<Reply, BlockError>,
    },
    /// The volume is served from now on.
    Serving,
    /// The engine has stopped and has answered every request. This is always its last command.
    Stopped {
        /// The reason for stopping.
        reason: StopReason,
    },
}
