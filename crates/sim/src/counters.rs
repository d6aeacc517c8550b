//! Event counters of a run. An uneventful run proves little, so the tests require minimum counts.

use std::fmt;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Events of a run.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counts {
            /// Adds the counts of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// Returns the name and value of each counter.
            pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

counts! {
    /// Simulated time, in milliseconds.
    simulated_ms,
    /// Turns after which requests waited for a limit, or background work for its pacer.
    throttled_turns,
    /// Disk share updates that limited a volume's queue depth.
    shares_limited,
    /// Reads that overflowed from a capped disk.
    reads_overflowed,
    /// Power cuts.
    cuts,
    /// Power cuts while a log was being recovered.
    cuts_in_recovery,
    /// Power cuts while a checkpoint was being written.
    cuts_in_checkpoint,
    /// Power cuts while a disk was being formatted.
    cuts_in_format,
    /// Logs that moved to another ring.
    logs_moved,
    /// Power cuts while a log was about to move.
    cuts_in_log_move,
    /// Power cuts during a log move on a disk in the first release's format.
    cuts_in_conversion,
    /// Reads that were delayed until their position in the log had been overwritten.
    log_reads_overtaken,
    /// Reads that were delayed until their slot had been overwritten.
    slot_reads_overtaken,
    /// Logs whose last frame had been written in part.
    torn_tails,
    /// Processes killed without a power cut.
    kills,
    /// Volatile changes that were torn by a power cut.
    changes_torn,
    /// Recovered logs that had lost records never acknowledged.
    unacked_lost,
    /// Runs of free slots that were discarded on the underlying disk.
    given_back,
    /// Bits flipped at rest.
    bit_flips,
    /// Blocks that were answered with an error instead of damaged data.
    damage_answered,
    /// Logs found suspect after damage.
    suspect_logs,
    /// Replicas with a damaged log that started over.
    rejoins,
    /// Operations that the disk failed with EIO.
    io_errors,
    /// Disks made slow.
    slow_disks,
    /// Disks that other users of the file system filled.
    full_disks,
    /// Full disks that regained free space.
    space_returned,
    /// Engines that stopped because no quorum had space for their last records.
    engines_out_of_space,
    /// Proposals that removed full and absent members together.
    shrinks_for_space,
    /// Disks that failed operations for a while.
    broken_disks,
    /// Writes lost or misdirected.
    writes_diverted,
    /// Lost or misdirected writes that were undetectable, and were therefore applied late.
    faults_undone,
    /// Unanswered writes of an old engine whose outcome became final when a new engine served.
    writes_decided,
    /// Disks that latched as failed.
    disks_failed,
    /// Operations that the disk failed with ENOSPC.
    no_space,
    /// Client writes that were refused for lack of space.
    space_refused,
    /// Log segments entered for the second time or later.
    segment_reuses,
    /// Checkpoints whose superblock was written.
    checkpoints,
    /// Large writes that went straight to a fresh slot.
    fresh_writes,
    /// Records that discard.
    discards,
    /// Records that change the size.
    resizes,
    /// Epochs begun.
    epochs,
    /// Truncations confirmed.
    truncations,
    /// Volumes deleted.
    volumes_deleted,
    /// Stores drained and checked offline.
    checked,
    /// Power cuts of all nodes at once.
    cuts_of_all,
    /// Processes paused.
    pauses,
    /// Pauses that outlasted a lease.
    pauses_beyond_lease,
    /// Nodes cut off from all others.
    partitions,
    /// One-way partitions.
    one_way,
    /// Links that were slowed in one direction.
    slow_links,
    /// Connections that were stalled in one direction.
    holds,
    /// Connections lost.
    resets,
    /// Messages in which a bit flipped in transit.
    frames_damaged,
    /// Peers that timed out.
    peers_silent,
    /// Times the metadata group lost its quorum.
    metadata_away,
    /// Times the metadata group regained its quorum during the fault phase.
    metadata_back,
    /// Proposals that the metadata group applied.
    questions,
    /// Attachments made while the old engine was still running, reachable or not.
    hand_overs,
    /// Engines that started serving.
    served,
    /// Engines that stopped because they were fenced off.
    engines_fenced,
    /// Reads by an engine while another engine of the volume existed.
    reads_in_hand_over,
    /// Reads sent to another node.
    remote_reads,
    /// Volumes that lease grants listed as fenced.
    fences_listed,
    /// Times that one shard stalled while the other shard of its node kept running.
    shard_stalls,
    /// Streams from an engine to a replica on another shard of its node.
    streams_between_shards,
    /// Replica sets that lost a member.
    set_shrunk,
    /// Replica set changes after which every replica votes.
    set_grown,
    /// Blocks that were rewritten because a replica had a bad copy.
    blocks_repaired,
    /// Scrubs that have read every replica.
    scrubs,
    /// Times a scrub had to retry a replica later.
    scrubs_deferred,
    /// Blocks that scrubs have compared.
    blocks_scrubbed,
    /// Block copies that were corrupted where only a scrub can find them.
    blocks_rotted,
    /// Blocks that engines have encrypted.
    blocks_encrypted,
    /// Messages that went through TLS.
    messages_sealed,
    /// Records of TLS that were refused for a flipped bit.
    records_refused,
    /// Requests to members for the versions of encrypted blocks.
    polls,
    /// Copies of encrypted blocks that were forged, checksums included.
    blocks_forged,
    /// Forged blocks that an engine detected.
    forgeries_noticed,
    /// Disks that another node has taken over.
    disks_taken_over,
    /// Volumes that were recovered from one replica, accepting data loss.
    losses_declared,
    /// Recoveries of the metadata group from an old catalogue.
    metadata_recovered,
    /// Node drains that were requested.
    drains,
    /// Engines that moved to another node while their clients stayed connected.
    engines_moved,
    /// Connections of nodes that relay to the engine's node.
    relays_admitted,
    /// Writes that an NVMe host retried because it had lost their controller.
    writes_failed_over,
    /// Writes that an NVMe controller failed with a path error because it had lost its claim.
    path_errors,
    /// Replacement replicas that were added.
    replicas_added,
    /// Replicas that were dropped after being replaced.
    replicas_dropped,
    /// Healthy replicas that were told to move to another disk.
    replicas_moved,
    /// Replicas that were added beside another on the same node, to replace it.
    moves_within_nodes,
    /// Proposals to swap two such replicas.
    set_swapped,
    /// Appends of committed records to members that had missed them, from the engine's window.
    sent_from_window,
    /// Catch-ups asked of members.
    catch_ups,
    /// Catch-up responses that contained records.
    pulls_by_records,
    /// Catch-up responses that contained slots.
    pulls_by_slots,
    /// Fetched slots of which only the changed blocks were sent.
    slots_patched,
    /// Reads of catch-ups and comparisons that reported a corrupt block.
    copies_corrupt,
    /// Appends that were rejected because their predecessor did not match.
    mismatches,
    /// Writes acknowledged.
    writes_acked,
    /// Writes whose outcome their clients never learnt.
    unknown_outcomes,
    /// Blocks of unanswered writes whose outcome became final through a write on the client's newer
    /// connection.
    late_writes_decided,
    /// Writes that an identified client abandoned while the network delayed them.
    writes_abandoned,
    /// Clients that abandoned a node.
    clients_left,
    /// Requests answered with an error.
    errors,
    /// Disks whose durable image was checked for a record that they had acknowledged.
    disks_compared,
    /// Replicas compared with all that was committed.
    digests,
    /// Snapshots whose creation was committed.
    snapshots,
    /// Snapshots of encrypted volumes.
    snapshots_encrypted,
    /// Snapshots that ended a write pause, as in a group.
    snapshots_paused,
    /// Snapshots whose deletion was committed.
    snapshots_deleted,
    /// Snapshots that were deleted while a replica had no free space for a snapshot.
    snapshots_deleted_when_full,
    /// Deleted snapshots that were the target of the volume's last revert.
    revert_targets_deleted,
    /// Deleted snapshots that were the origin of a clone.
    origins_deleted,
    /// Creates and reverts that were refused for lack of space.
    snapshots_refused,
    /// Snapshots that were lost or came back because data was declared lost.
    snapshots_changed_by_loss,
    /// Snapshot records that were committed while a replica of the volume was catching up.
    snapshot_records_in_catch_up,
    /// Committed reverts.
    reverts,
    /// Reverts whose target was not an ancestor of the head.
    reverts_forward,
    /// Catch-up requests for the slots of a frozen map.
    frozen_maps_fetched,
    /// Catch-up requests for slots by a replica that had missed a revert.
    pulls_past_revert,
    /// Writable clones that were put into service.
    clones,
    /// Clones whose origin was a snapshot of a clone.
    clones_of_clones,
    /// Replicas of clones that were added on other disks.
    clone_replicas_added,
    /// Replicas of read-only clones that were compared with their origin.
    snapshot_views_compared,
    /// Origins that a disk was allowed to merge.
    origins_released,
    /// Snapshots of one replica that were compared with the committed state.
    snapshots_compared,
    /// Lists of changed slots that were verified.
    changes_compared,
    /// Blocks of snapshots that a scrub repaired in place.
    snapshot_blocks_repaired,
    /// Disks whose slots and pages were checked for reachability after a crash.
    reachability_checks,
    /// Restores that completed while clients used the volume.
    restores,
    /// Client operations (writes, discards, reads) whose result was verified.
    operations,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut first = true;
        for (name, value) in self.each().filter(|(_, value)| *value > 0) {
            write!(f, "{}{name}={value}", if first { "" } else { " " })?;
            first = false;
        }
        Ok(())
    }
}
