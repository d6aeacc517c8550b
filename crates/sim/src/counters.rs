//! What happened in a run, in numbers: a run in which little happened proves
//! little, so the tests ask for minima.

use std::fmt;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Events of a run.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counts {
            /// Adds another run's.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// Name and value of each.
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
    /// Shares that limited a volume's depth.
    shares_limited,
    /// Power cuts.
    cuts,
    /// Power cuts while a log was being recovered.
    cuts_in_recovery,
    /// Power cuts while a checkpoint was being written.
    cuts_in_checkpoint,
    /// Power cuts while a disk was being formatted.
    cuts_in_format,
    /// Logs that went on in another ring.
    logs_moved,
    /// Power cuts while a log was about to move.
    cuts_in_log_move,
    /// Those of them on a disk of the first release's format.
    cuts_in_conversion,
    /// Reads that waited until their place in the log was written again.
    log_reads_overtaken,
    /// Reads that waited until their slot was.
    slot_reads_overtaken,
    /// Logs whose last frame had been written in part.
    torn_tails,
    /// Processes killed under power.
    kills,
    /// Undurable changes that a cut kept.
    changes_kept,
    /// Undurable changes that a cut lost.
    changes_lost,
    /// Undurable changes that a cut tore.
    changes_torn,
    /// Recoveries that ended well.
    recoveries,
    /// Records that recoveries found in the log.
    records_recovered,
    /// Recovered logs that held records never acknowledged.
    unacked_recovered,
    /// Recovered logs that had lost records never acknowledged.
    unacked_lost,
    /// Runs of free slots given back to the disk below.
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
    /// Disks filled up by others.
    full_disks,
    /// Disks that had room again.
    room_again,
    /// Engines that stopped because no quorum had space for their last records.
    engines_out_of_space,
    /// Proposals that removed full and absent members together.
    shrinks_for_space,
    /// Disks that failed operations for a while.
    broken_disks,
    /// Writes lost or misdirected.
    astray,
    /// Those of them that nothing could have noticed, and that were carried out late.
    made_good,
    /// Writes of engines that are gone, decided as another serves.
    writes_decided,
    /// Disks that latched as failed.
    disks_failed,
    /// Operations that the disk failed with ENOSPC.
    no_space,
    /// Writes refused to the client for want of space.
    space_refused,
    /// Appends that waited for room in the log.
    log_full,
    /// Durable writes of the log.
    wal_writes,
    /// Log segments entered for the second time or later.
    segment_reuses,
    /// Checkpoints whose superblock was written.
    checkpoints,
    /// Large writes that went straight to a fresh slot.
    fresh_writes,
    /// Records appended.
    records,
    /// Records that discard.
    discards,
    /// Records that change the size.
    resizes,
    /// Epochs begun.
    epochs,
    /// Truncations confirmed.
    truncations,
    /// Volumes created.
    volumes_created,
    /// Volumes deleted.
    volumes_deleted,
    /// Stores drained and checked offline.
    checked,
    /// Reads answered.
    reads,
    /// Blocks read and compared.
    blocks_verified,
    /// Power cuts of all nodes at once.
    cuts_of_all,
    /// Processes paused.
    pauses,
    /// Those of them that outlasted a lease.
    pauses_beyond_lease,
    /// Nodes cut off from all others.
    partitions,
    /// Directions cut.
    one_way,
    /// Directions made slow.
    slow_links,
    /// Directions of connections held back.
    holds,
    /// Connections lost.
    resets,
    /// Messages of which a bit flipped on the way.
    frames_damaged,
    /// Peers taken for gone because they were silent.
    peers_silent,
    /// Times the metadata group lost its quorum.
    metadata_away,
    /// Times that it had it again while things still went wrong.
    metadata_back,
    /// Questions that the metadata group has carried out.
    questions,
    /// Attachments to another node, or to the same one again.
    attaches,
    /// Those of them while the old engine lived on, out of reach or not.
    hand_overs,
    /// Engines that came to serve.
    served,
    /// Engines that stopped because they were fenced off.
    engines_fenced,
    /// Reads answered by an engine while another one of the volume was there.
    reads_in_hand_over,
    /// Reads sent to another node.
    remote_reads,
    /// Volumes that grants listed as fenced.
    fences_listed,
    /// Shards that took no turns for a while, beside one that did.
    shard_stalls,
    /// Streams from an engine to a replica on another shard of its node.
    streams_between_shards,
    /// Changes of replica sets that engines asked for.
    set_proposals,
    /// Sets from which a member was taken.
    set_shrunk,
    /// Sets that became whole again.
    set_grown,
    /// Blocks that were written anew because a replica had a bad copy.
    blocks_mended,
    /// Scrubs that have read every replica.
    scrubs,
    /// Times that a scrub had to come back for a replica.
    scrubs_put_off,
    /// Blocks that scrubs have compared.
    blocks_scrubbed,
    /// Copies of blocks that went bad where only a scrub finds them.
    blocks_rotted,
    /// Blocks that engines have encrypted.
    blocks_encrypted,
    /// Messages that went through TLS.
    messages_sealed,
    /// Records of TLS that were refused for a flipped bit.
    records_refused,
    /// Questions to members for the versions of blocks.
    polls,
    /// Copies of encrypted blocks that were forged, checksums included.
    blocks_forged,
    /// Times that an engine has noticed one.
    forgeries_noticed,
    /// Disks that another node has taken over.
    disks_taken_over,
    /// Volumes that went on from one replica.
    losses_declared,
    /// Times that the metadata group went on from an old catalogue.
    metadata_recovered,
    /// Nodes that were to be emptied.
    drains,
    /// Engines that went to another node while their clients stayed.
    engines_moved,
    /// Connections of nodes that relay to the engine's node.
    relays_admitted,
    /// Bytes that they passed on.
    relayed_bytes,
    /// Replicas that were built anew in place of others.
    replicas_added,
    /// Replicas that were given up because others are in their place.
    replicas_dropped,
    /// Replicas that were to move to another disk, and had none the worse.
    replicas_moved,
    /// Replicas that were added beside another on the same node, to replace it.
    moves_within_nodes,
    /// Proposals to swap two such replicas.
    set_swapped,
    /// Appends of committed records to members that had missed them, from the engine's window.
    sent_from_window,
    /// Catch-ups asked of members.
    catch_ups,
    /// Connections to sources.
    pulls,
    /// Answers of sources that held records.
    pulls_by_records,
    /// Records fetched.
    records_fetched,
    /// Answers of sources that held slots.
    pulls_by_slots,
    /// Slots fetched.
    slots_fetched,
    /// Fetched slots of which only the changed blocks were sent.
    slots_patched,
    /// Appends refused because the record before them is another one.
    mismatches,
    /// Writes acknowledged.
    writes_acked,
    /// Writes whose outcome their clients never learnt.
    unknown_outcomes,
    /// Blocks of such writes that were decided: a newer connection of the client changed something.
    late_writes_decided,
    /// Writes that an identified client abandoned while the network delayed them.
    writes_abandoned,
    /// Clients that gave a node up.
    clients_left,
    /// Requests answered with an error.
    errors,
    /// Disks compared with what they were counted for.
    disks_compared,
    /// Replicas compared with all that was committed.
    digests,
    /// Snapshots whose creation was committed.
    snapshots,
    /// Those of encrypted volumes.
    snapshots_encrypted,
    /// Those that ended a pause, as in a group.
    snapshots_paused,
    /// Snapshots whose deletion was committed.
    snapshots_deleted,
    /// Those that were deleted while a replica had no room for a snapshot.
    snapshots_deleted_when_full,
    /// Those that the volume was last reverted to.
    revert_targets_deleted,
    /// Those that a clone was made from.
    origins_deleted,
    /// Creates and reverts that were refused for lack of space.
    snapshots_refused,
    /// Snapshots that were lost or came back because data was declared lost.
    snapshots_changed_by_loss,
    /// Snapshot records that were committed while a replica of the volume was catching up.
    snapshot_records_in_catch_up,
    /// Committed reverts.
    reverts,
    /// Those whose target was no ancestor of the head.
    reverts_forward,
    /// Catch-up requests for the slots of a frozen map.
    frozen_maps_fetched,
    /// Catch-up requests for slots by a replica that had missed a revert.
    pulls_past_revert,
    /// Writable clones that were put into service.
    clones,
    /// Those whose origin was a snapshot of a clone.
    clones_of_clones,
    /// Replicas of clones that were added on other disks.
    clone_replicas_added,
    /// Replicas of read-only clones that were compared with their origin.
    exports_compared,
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
    /// Requests to the object store that failed or were repeated.
    store_failures,
    /// Objects that were stored after their sender had ended.
    posthumous_writes,
    /// Engines that stopped cleanly and were started elsewhere.
    clean_moves,
    /// Engines and uploaders that kept running after they were replaced.
    zombies,
    /// Shippers that a promotion stopped.
    shippers_fenced,
    /// Backups that were restored and compared with their snapshot.
    backups_verified,
    /// Backups that were cancelled during their upload.
    backups_cancelled,
    /// Times that were restored and compared with the volume's history.
    times_verified,
    /// Packs that a collector deleted.
    packs_collected,
    /// Log objects that a collector deleted.
    log_objects_collected,
    /// Restores that completed while clients used the volume.
    restores,
    /// Cursors that a restore stored.
    restore_cursors,
    /// Standbys that were promoted.
    promotions,
    /// Former owners that became standbys.
    failbacks,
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
