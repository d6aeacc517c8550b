//! Test-only mutants: deliberate bugs, each of which a named check must catch. Without the
//! `mutants` feature [`active`] is the constant `false` and the compiler removes the mutated
//! branch. Release builds do not enable the feature.

macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A deliberate bug. `docs/development/mutants.md` names the check that catches each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Mutant {
            $($(#[$doc])* $name,)*
        }

        impl Mutant {
            /// Every mutant.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];
        }
    };
}

mutants! {
    /// The log acknowledges a record before its frame is on stable storage.
    AckBeforeFlush,
    /// Recovery accepts a stale frame from before its segment was recycled.
    StaleFrameAccepted,
    /// Recovery mistakes a hole below the durable position for the end of the log.
    HoleTakenForTail,
    /// A checkpoint recycles one log segment that is still needed.
    RecyclesOneTooMany,
    /// Recovery does not check a frame's link to its predecessor.
    FrameChainIgnored,
    /// The index of a log segment omits the segment's newest frame.
    IndexLacksNewest,
    /// The log migrates to a new ring while it still has unapplied records.
    LogLeftUnapplied,
    /// A log in the first release's format is released before the superblocks point to its
    /// replacement.
    HalfConverted,
    /// A read returns data from a log segment that was recycled during the read.
    ReusedSegmentRead,
    /// A freed slot is reallocated before the checkpoint that records the free is durable.
    SlotReusedBeforeCheckpoint,
    /// A freed slot's space is reclaimed before the checkpoint that records the free is durable.
    GivenBackBeforeCheckpoint,
    /// A direct write to newly allocated slots is acknowledged before it is on stable storage.
    FreshNotSynced,
    /// The superblock is written before the maps and data that it refers to are durable.
    SuperblockBeforeMaps,
    /// A checkpoint drops unapplied records instead of carrying them forward.
    CarrySkipped,
    /// An apply pass overwrites slots up to a commit LSN that the log has not recorded yet.
    AppliesAheadOfLog,
    /// An older discard is applied or replayed over a newer write.
    DiscardOverNewer,
    /// A checkpoint omits the promised epoch but releases the log entry that recorded it.
    PromiseNotInCheckpoint,
    /// A read does not verify the block's checksum.
    ReadUnverified,
    /// A replica acknowledges a fence before the promised epoch is on stable storage.
    PromiseNotPersisted,
    /// A replica accepts an append without checking the epoch of the previous record.
    PrevEpochIgnored,
    /// Recovery compares logs by length instead of by epoch history.
    EpochHistoryIgnored,
    /// A write is acknowledged when one replica has it, without a quorum.
    AckBeforeQuorum,
    /// A replica applies uncommitted records.
    ApplyBeforeCommit,
    /// Recovery counts a log that may have lost acknowledged writes towards its quorum.
    SuspectLogCounted,
    /// An engine serves I/O before its epoch's first record is committed.
    ServesBeforeEpochStart,
    /// A lease is timed from when the grant arrives instead of from when the renewal was sent.
    LeaseFromReceipt,
    /// A replica renews the lease of a fenced engine.
    LeaseRenewedAfterFence,
    /// A read returns uncommitted data.
    UncommittedRead,
    /// A payload from a peer is not verified against its checksums.
    PeerChecksumIgnored,
    /// A restarted replica does not honour the leases that it granted before the restart.
    LeaseForgottenAtRestart,
    /// An engine serves reads with a lease from one replica instead of a quorum.
    LeaseFromOne,
    /// A new engine serves I/O before the old engine's leases have expired.
    OwedLeaseIgnored,
    /// A read is sent to a lagging replica, which serves stale data.
    LaggingRead,
    /// A catch-up starts one LSN too late and misses the slots of that record.
    CatchUpOffByOne,
    /// A catching-up replica advances its log to the source's position before all slots are copied.
    JumpBeforeComplete,
    /// A truncation request is not retried after a reconnect.
    TruncationNotResent,
    /// An engine counts acknowledgements from earlier replication streams.
    OldSessionAcked,
    /// A quorum commits records of earlier epochs before the current epoch's first record.
    OldEpochCommitted,
    /// Recovery chooses the longest log, regardless of its last epoch.
    LongestLogChosen,
    /// Recovery adopts the log of the first replica that responds, without a quorum.
    RecoversFromOne,
    /// During a membership change, a quorum of the new replica set alone commits writes.
    JointAsksNewSet,
    /// A replica set is proposed before a quorum of it holds all committed records.
    ProposedIncomplete,
    /// A replica promises a lower epoch than it has promised before.
    PromiseRegresses,
    /// The metadata group grants the same epoch twice.
    EpochGrantedTwice,
    /// The metadata group accepts a membership change from an engine with a stale epoch.
    StaleProposalAccepted,
    /// A bad block is rewritten without reading it from a healthy replica.
    MendedBlind,
    /// The repair controller proposes to drop a voting replica, and the metadata group accepts.
    DropsWhatCounts,
    /// A replica counts as in sync after its catch-up, without the writes made during the catch-up.
    CountedBeforeWhole,
    /// A catch-up copies the changes since the engine's commit LSN instead of since the replica's
    /// last record.
    DeltaBaseTooHigh,
    /// A catch-up also copies slots from a source that lags behind the first source.
    OtherSourceBehind,
    /// A catch-up source omits the blocks that changed before its latest catch-up began.
    ChangedBlocksForgotten,
    /// A catch-up writes changed blocks into a slot that a snapshot shares.
    SharedSlotPatched,
    /// A catch-up overwrites blocks before the replica is durably marked as incomplete.
    PatchedBeforeMarked,
    /// A relay acknowledges writes itself when it loses the connection to the engine's node.
    RelayAnswersForEngine,
    /// A client's new session generation does not close its previous connection.
    OlderGenerationServed,
    /// An NVMe controller writes before the host has confirmed its claim.
    ClaimUnconfirmed,
    /// An NVMe controller keeps its claim when its session is replaced.
    ClaimOutlivesSession,
    /// A relay keeps identified clients connected when it loses the engine that admitted them.
    IdentityOutlivesEngine,
    /// A discard leaves no tombstone in the map, so a replica that was offline misses it.
    DiscardUnmarked,
    /// The metadata group applies a stale repair plan, made before another controller's command.
    OvertakenPlanAccepted,
    /// An engine releases its leases in a handover, but keeps serving and ignores its successor.
    AnswersAfterHandOver,
    /// Replicas from before a recovery with data loss rejoin the volume.
    OldHistoryLetIn,
    /// A superseded replica is deleted without checking that its replacements still exist.
    DeletesWithoutEvidence,
    /// A moving replica leaves the replica set before its replacement becomes a voter.
    LeavesBeforeOther,
    /// Rebalancing moves replicas even when that does not even out disk usage.
    MovesForNothing,
    /// A scrub does not read repaired blocks again to verify them.
    ScrubTrustsRepair,
    /// A scrub is recorded as complete although a replica did not respond.
    ScrubSkipsAbsent,
    /// A partially zeroed block gets authentication metadata but is stored unencrypted.
    EdgeInClear,
    /// Successive engines of a volume encrypt with the same salt.
    SaltRepeated,
    /// A read accepts a replayed older version of an encrypted block.
    VersionUnchecked,
    /// The engine trusts the first replica that reports a block's version.
    PollBelievesOne,
    /// An engine without the key repairs a block from the first copy with a valid checksum.
    LockedMendsFromOne,
    /// A rebuilt slot keeps its old block authentication metadata.
    StampsNotFetched,
    /// An apply pass overwrites a slot that a snapshot shares.
    FrozenSlotOverwritten,
    /// Deleting a snapshot frees slots that its child still names.
    SharedSlotFreed,
    /// A head frees a redirected block that a snapshot still names.
    SharedBlockFreed,
    /// A redirected block is reallocated before the checkpoint that frees it is durable.
    BlockReusedBeforeCheckpoint,
    /// A merge copies redirected blocks from their old physical slot.
    RedirectNotMerged,
    /// A catch-up source dates redirected blocks by the birth of their slot.
    RedirectNotSent,
    /// A replica freezes a snapshot before it has applied the preceding records.
    SnapshotAtAnotherPoint,
    /// A catch-up does not fetch the oldest snapshot that the replica lacks.
    RebuildSkipsSnapshot,
    /// A replica that missed a revert keeps its head and fetches only newer slots.
    RevertMissed,
    /// The shipper leaves discards out of the log.
    DiscardNotShipped,
    /// The collector deletes the packs of a backup that is still being uploaded.
    NeededPackCollected,
    /// The shipper continues a run of the log although changes were lost.
    GapNotReported,
    /// An engine keeps uncommitted records that no quorum has space for.
    TailWaitsForSpace,
    /// A committed write is acknowledged, even if fewer replicas hold it than the volume's minimum.
    AckBelowMinimum,
    /// The stripes of a volume log a snapshot without pausing their writes first.
    StripesCutApart,
    /// A stripe resumes its writes before the others have committed the snapshot.
    StripeResumesEarly,
    /// A stripe reports a discard for continuous protection together with other stripes' units.
    StripeShipsForeignDiscard,
    /// A client's new connection fences its old one only on the first stripe.
    OneStripeFenced,
    /// The stripes revert without a marker, so only the catalogue knows of an unfinished revert.
    RevertUnmarked,
    /// An NVMe queue returns its writes to the host while the controller's other queues keep their claims.
    QueuesKeepClaims,
    /// Recovery counts the log of a replica that was rolled back.
    RolledBackLogCounted,
    /// Recovery adopts a log that lacks the commit which the catalogue has recorded.
    RecordedCommitIgnored,
    /// An acknowledgement is timed at the engine's next tick, which may follow a long rest.
    RestCountsAsLag,
    /// A deletion that overtakes the stop of an engine causes a warning.
    DeletionWarns,
    /// An error lacks the faults of its operation's dependencies.
    FaultUnnamed,
    /// A start opens a disk that has not answered its probe.
    HungDiskOpened,
    /// A write that crosses a slot boundary is split into records one block after that boundary.
    RecordEndsInsideSlot,
    /// A partially zeroed block is logged apart from the other zeroed blocks of its slot.
    ZeroedEdgeLoggedApart,
    /// Each block of a write of a few blocks becomes a record of its own.
    PageLoggedInParts,
}

/// Whether this build supports mutants. Released binaries assert at compile time that it does not.
pub const COMPILED_IN: bool = cfg!(feature = "mutants");

/// The environment variable that names the mutant for [`active_in_process`].
pub const VARIABLE: &str = "NODE_MUTANT";

/// Whether `mutant` is switched on for all threads, as the simulation of whole nodes does.
#[must_use]
pub fn active_in_process(mutant: Mutant) -> bool {
    static NAMED: std::sync::LazyLock<Option<Mutant>> = std::sync::LazyLock::new(|| {
        let name = std::env::var(VARIABLE).ok()?;
        Mutant::ALL.iter().copied().find(|it| format!("{it:?}") == name)
    });
    COMPILED_IN && *NAMED == Some(mutant)
}

/// Whether `mutant` is switched on in this thread.
#[cfg(not(feature = "mutants"))]
#[must_use]
#[inline(always)]
pub const fn active(_mutant: Mutant) -> bool {
    false
}

// Verify at compile time that no mutant can be active without the feature.
#[cfg(not(feature = "mutants"))]
const _: () = {
    let mut at = 0;
    while at < Mutant::ALL.len() {
        assert!(!active(Mutant::ALL[at]));
        at += 1;
    }
};

#[cfg(feature = "mutants")]
std::thread_local! {
    static ACTIVE: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Whether `mutant` is switched on in this thread.
#[cfg(feature = "mutants")]
#[must_use]
#[inline]
pub fn active(mutant: Mutant) -> bool {
    ACTIVE.get() == Some(mutant)
}

/// Activates one mutant in this thread, or deactivates all with `None`.
#[cfg(feature = "mutants")]
pub fn set(mutant: Option<Mutant>) {
    ACTIVE.set(mutant);
}

/// Asserts that `test` fails when `mutant` is active. It does nothing in a build without mutants.
pub fn assert_caught(mutant: Mutant, test: fn()) {
    #[cfg(feature = "mutants")]
    let test = move || {
        set(Some(mutant));
        test();
    };
    assert!(!COMPILED_IN || std::thread::spawn(test).join().is_err(), "{mutant:?} survived");
}
