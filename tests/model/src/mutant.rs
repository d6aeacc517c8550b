//! Deliberate protocol bugs. The checker must find a counterexample for each, which shows that the
//! model can detect it.

/// A protocol rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The metadata group skips the compare-and-swap, so two engines get the same epoch.
    EpochGrantedTwice,
    /// A promise is answered before it is on disk, and forgotten by a crash.
    PromiseNotPersisted,
    /// A replica takes appends of an epoch older than its promise.
    OldEpochAccepted,
    /// An ack leaves before the record is on disk.
    AckBeforeFlush,
    /// A record counts as committed when one member has it.
    AckBeforeQuorum,
    /// The common prefix of two logs is computed from their lengths alone.
    EpochHistoryIgnored,
    /// Records of older epochs commit by counting holders, without a record of this epoch.
    OldRecordsCommitByCount,
    /// The best log is the longest one, of whatever epoch.
    BestLogByLength,
    /// Recovery proceeds with one promise too few.
    TooFewPromises,
    /// During a set change, a majority of the new set alone can commit.
    NewSetOnly,
    /// During a set change, a majority of the old set alone can commit.
    OldSetOnly,
    /// A set is proposed before a quorum of it holds all that is committed.
    SetBeforeComplete,
    /// The metadata group changes a set without checking the proposer's epoch.
    SetChangeIgnoresEpoch,
    /// Reads are answered without a lease.
    ReadWithoutLease,
    /// A new engine does not wait for leases that are owed to an older one.
    DebtIgnored,
    /// A restarted replica ignores the leases that it may have granted before.
    LeaseForgotten,
    /// The holder counts its lease from the receipt of the grant.
    LeaseFromReceipt,
    /// A lease grant omits the notice that the engine has been fenced.
    RenewedAfterFence,
    /// The volume is served before the epoch's first record is committed.
    ServesBeforeEpochStart,
    /// Reads see the end of the log instead of the commit LSN.
    UncommittedRead,
    /// A replica applies what it has, committed or not.
    ApplyBeforeCommit,
    /// A replica applies up to the engine's commit LSN before its log was compared.
    ApplyBeforeMatch,
    /// Recovery trusts a damaged log as if it were intact.
    SuspectLogCounted,
    /// A damaged log is emptied and trusted while the replica is a member of the set.
    ResetAsMember,
    /// A damaged log is reset before the current engine has fenced the replica again.
    ResetUnheard,
    /// A damaged log is reset while a proposal that adds the replica can still be accepted.
    ResetUnsealed,
    /// A replica whose log is damaged promises and grants leases before it has asked the
    /// metadata group for the epoch that it may have promised.
    SuspectNotFloored,
    /// The minimum number of copies is checked when a write gets its LSN, but not at its reply.
    AckBelowMinimum,
    /// Recovery counts the log of a replica that is known to be rolled back.
    RolledBackLogCounted,
    /// Recovery adopts a log that lacks the commit which the catalogue has recorded.
    RecordedCommitIgnored,
}
