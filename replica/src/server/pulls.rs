//! Schedules a shard's catch-ups (*pulls*): at most one per replica, and a few per disk at a time.

use super::{ConnId, PendingCall, PullId, PullReport, ReplicaKey, ReplicaServer, ServerOutput};
use crate::catchup::{
    CatchUpJob, CatchUpProgress, DiskStoreCall, Puller, PullerAction, SourceConnId,
};
use crate::disk_store::{DiskStore, Event};
use holdfast_types::{BlockRange, DiskId, Generation, Lsn, StripeId};
use holdfast_wire::{
    Ack, Credits, FromReplica, Refusal, StreamSession,
    catchup::{CatchUp, CatchUpError, CatchUpResponse, CatchUpSource},
};
use std::collections::BTreeMap;

/// Maximum number of concurrent catch-ups per disk. The others wait in order. Each holds up to four
/// 4 MiB replies in memory, and a few are enough to saturate a disk.
pub(super) const PULLS_PER_DISK: usize = 4;
/// Even with little memory, a short catch-up does not wait for the end of one long rebuild.
const PULLS_PER_DISK_MIN: usize = 2;
const PULL_BYTES: u64 = 16 << 20;
/// The limit is this many times higher for catch-ups that continue an earlier one. They bypass the queue,
/// because their backlog would grow again while they waited.
const CONTINUED_FACTOR: usize = 2;
/// A catch-up counts as a continuation if it is ordered within this time after the replica's last
/// successful catch-up.
const CONTINUES_MS: u64 = 10_000;
/// The shortest time between two log entries about the failed catch-ups of one replica.
const LOG_INTERVAL_MS: u64 = 60_000;
/// Maximum number of sources for one catch-up. No replica set has more members.
const SOURCES_MAX: usize = 16;

/// All running and waiting catch-ups of a shard.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// An ordered map, which keeps simulation runs deterministic.
    pulls: BTreeMap<ReplicaKey, Pull>,
    /// The catch-ups that may be continued, with their late sources, and until when.
    ended: BTreeMap<ReplicaKey, (CatchUpProgress, Vec<CatchUpSource>, u64)>,
    /// For each replica that ran out of space, the earliest time for its next discard scan.
    scans_paused_ms: BTreeMap<ReplicaKey, u64>,
    /// For each replica whose catch-up has failed, the earliest time to log another failure.
    logs_paused_ms: BTreeMap<ReplicaKey, u64>,
    /// The memory for replies, which the shard's disks divide.
    bytes_max: Option<u64>,
    last_number: u64,
    last_link: u64,
}

/// One catch-up and its connections.
#[derive(Debug)]
struct Pull {
    puller: Puller,
    /// A serial number, so that answers to an earlier catch-up are not mistaken for this one's.
    number: u64,
    /// The stream that requested the catch-up, or `None` for the local engine.
    by: Option<ConnId>,
    /// The connections to the sources.
    links: BTreeMap<SourceConnId, PullId>,
    runs: bool,
}

impl ReplicaServer {
    /// Starts a catch-up of the local engine's local replica. It ends with [`ServerOutput::CaughtUp`],
    /// unless a newer fence or another call supersedes it.
    pub fn local_catch_up(
        &mut self,
        stripe: StripeId,
        catch_up: CatchUp,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        self.start_pull(None, stripe, Generation::ZERO, catch_up, disk_store, now_ms);
    }

    /// Reports the running and waiting catch-ups.
    #[must_use]
    pub fn pulls(&self) -> Vec<PullReport> {
        let report = |((_, stripe), pull): (&ReplicaKey, &Pull)| PullReport {
            stripe: *stripe,
            source: pull.puller.source(),
            state: pull.puller.state().name(),
            last: pull.puller.last(),
            progress: pull.puller.progress(),
        };
        self.pulls.pulls.iter().map(report).collect()
    }

    pub(super) fn start_pull(
        &mut self,
        by: Option<ConnId>,
        stripe: StripeId,
        generation: Generation,
        mut catch_up: CatchUp,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let replica_key = (self.adopted(disk_store), stripe);
        self.abort_pull(replica_key, now_ms);
        let session = catch_up.session;
        let Some(report) = disk_store.volume_report(stripe) else {
            return self.notify(by, replica_key, session, Err(Refusal::Unknown.into()));
        };
        catch_up.sources.truncate(SOURCES_MAX);
        let job = CatchUpJob { stripe, history: report.history, generation, catch_up };
        self.pulls.last_number += 1;
        let (earlier, late, _) = self.pulls.ended.remove(&replica_key).unwrap_or_default();
        let (mut puller, number) = (Puller::new(job, earlier), self.pulls.last_number);
        puller.avoid(late);
        self.pulls.scans_paused_ms.retain(|_, until_ms| *until_ms > now_ms);
        if !self.pulls.scans_paused_ms.contains_key(&replica_key) {
            puller.allow_discard_scan();
        }
        let pull = Pull { puller, number, by, links: BTreeMap::new(), runs: false };
        self.pulls.pulls.insert(replica_key, pull);
        self.start_waiting(replica_key.0, now_ms);
    }

    /// Runs only as many new catch-ups as fit into `bytes`, but at least two for each disk.
    pub fn limit_catch_ups(&mut self, bytes: u64) {
        self.pulls.bytes_max = Some(bytes);
    }

    /// Starts a disk's waiting catch-ups, oldest first, up to the concurrency limit.
    fn start_waiting(&mut self, disk: DiskId, now_ms: u64) {
        let affordable = self.pulls.bytes_max.map_or(usize::MAX, |it| (it / PULL_BYTES) as usize);
        let limit =
            (affordable / self.disks.len().max(1)).clamp(PULLS_PER_DISK_MIN, PULLS_PER_DISK);
        loop {
            let of_disk = self.pulls.pulls.iter().filter(|((on, _), _)| *on == disk);
            let (running, waiting): (Vec<_>, Vec<_>) = of_disk.partition(|(_, pull)| pull.runs);
            let waiting = waiting.into_iter().map(|(replica_key, pull)| {
                (pull.puller.progress().began_ms.is_none(), pull.number, *replica_key)
            });
            let Some((is_new, _, replica_key)) = waiting.min() else { return };
            if running.len() >= if is_new { limit } else { CONTINUED_FACTOR * limit } {
                return;
            }
            if let Some(pull) = self.pulls.pulls.get_mut(&replica_key) {
                pull.runs = true;
                pull.puller.start(now_ms);
            }
            self.act(replica_key, None, now_ms);
        }
    }

    /// Aborts a catch-up without reporting a result, because its requester is gone or has asked
    /// again.
    pub(super) fn abort_pull(&mut self, replica_key: ReplicaKey, now_ms: u64) {
        let Some(pull) = self.pulls.pulls.remove(&replica_key) else { return };
        self.out.extend(pull.links.into_values().map(ServerOutput::Hangup));
        self.start_waiting(replica_key.0, now_ms);
    }

    /// Like [`Self::abort_pull`], but only if the stream `by` requested the catch-up.
    pub(super) fn abort_pull_of(&mut self, replica_key: ReplicaKey, by: ConnId, now_ms: u64) {
        if self.pulls.pulls.get(&replica_key).is_some_and(|pull| pull.by == Some(by)) {
            self.abort_pull(replica_key, now_ms);
        }
    }

    /// Fails all catch-ups of a failed disk.
    pub(super) fn fail_pulls(&mut self, disk: DiskId, now_ms: u64) {
        let replica_keys: Vec<ReplicaKey> =
            self.pulls.pulls.keys().filter(|(on, _)| *on == disk).copied().collect();
        for replica_key in replica_keys {
            self.end_pull(replica_key, Err(Refusal::DiskFailed.into()), now_ms);
        }
    }

    fn end_pull(
        &mut self,
        replica_key: ReplicaKey,
        result: Result<Lsn, CatchUpError>,
        now_ms: u64,
    ) {
        let Some(pull) = self.pulls.pulls.remove(&replica_key) else { return };
        self.out.extend(pull.links.into_values().map(ServerOutput::Hangup));
        match &result {
            Ok(_) => {
                let ended =
                    (pull.puller.progress(), pull.puller.late_sources(), now_ms + CONTINUES_MS);
                self.pulls.ended.insert(replica_key, ended);
            }
            Err(error) => {
                self.pulls.logs_paused_ms.retain(|_, until_ms| *until_ms > now_ms);
                self.pulls.logs_paused_ms.entry(replica_key).or_insert_with(|| {
                    let (disk, stripe) = replica_key;
                    tracing::warn!(volume = %stripe, %disk, %error, "a replica's catch-up failed");
                    now_ms + LOG_INTERVAL_MS
                });
            }
        }
        self.pulls
            .scans_paused_ms
            .extend(pull.puller.next_discard_scan_ms(now_ms).map(|ms| (replica_key, ms)));
        self.notify(pull.by, replica_key, pull.puller.job().catch_up.session, result);
        self.start_waiting(replica_key.0, now_ms);
    }

    fn notify(
        &mut self,
        by: Option<ConnId>,
        (disk, stripe): ReplicaKey,
        session: StreamSession,
        result: Result<Lsn, CatchUpError>,
    ) {
        match by {
            Some(conn) => self.send(conn, FromReplica::CaughtUp(session, result)),
            None => self.out.push(ServerOutput::CaughtUp { disk, stripe, session, result }),
        }
    }

    pub(super) fn tick_pulls(&mut self, now_ms: u64) {
        self.pulls.ended.retain(|_, (.., until_ms)| now_ms < *until_ms);
        let replica_keys: Vec<ReplicaKey> = self.pulls.pulls.keys().copied().collect();
        for replica_key in replica_keys {
            if let Some(pull) = self.pulls.pulls.get_mut(&replica_key) {
                pull.puller.tick(now_ms);
                self.act(replica_key, None, now_ms);
            }
        }
    }

    /// Finds the catch-up that uses this connection. `disk_store` must be the store of its disk.
    fn linked(
        &mut self,
        link: PullId,
        disk_store: &DiskStore,
    ) -> Option<(ReplicaKey, SourceConnId, &mut Pull)> {
        let (replica_key, source_conn, pull) =
            self.pulls.pulls.iter_mut().find_map(|(replica_key, pull)| {
                let (source_conn, _) = pull.links.iter().find(|(_, of)| **of == link)?;
                Some((*replica_key, *source_conn, pull))
            })?;
        assert_eq!(replica_key.0, disk_store.disk_id(), "the connection belongs to another disk");
        Some((replica_key, source_conn, pull))
    }

    /// Reports that the connection to a source is established and its handshake has succeeded.
    pub fn source_up(&mut self, link: PullId, disk_store: &mut DiskStore, now_ms: u64) {
        let Some((replica_key, source_conn, pull)) = self.linked(link, disk_store) else { return };
        match disk_store.volume_report(replica_key.1) {
            Some(report) => {
                // Release the unused space that was reserved for an earlier connection's records.
                disk_store.unreserve_all(replica_key.1);
                pull.puller.source_up(source_conn, report.last_lsn, report.durable_lsn, now_ms);
                self.act(replica_key, Some(disk_store), now_ms);
            }
            None => self.end_pull(replica_key, Err(Refusal::Unknown.into()), now_ms),
        }
    }

    /// Reports that the connection to a source could not be opened or has closed.
    pub fn source_down(
        &mut self,
        link: PullId,
        cause: String,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some((replica_key, source_conn, pull)) = self.linked(link, disk_store) else { return };
        pull.links.remove(&source_conn);
        pull.puller.source_down(source_conn, &cause, now_ms);
        self.act(replica_key, Some(disk_store), now_ms);
    }

    /// Handles a reply from a source.
    pub fn answer(
        &mut self,
        link: PullId,
        answer: CatchUpResponse,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some((replica_key, source_conn, pull)) = self.linked(link, disk_store) else { return };
        pull.puller.answer(source_conn, answer, now_ms);
        self.offer(replica_key, disk_store, now_ms);
    }

    /// Offers a catch-up the available credits, and executes its resulting actions.
    fn offer(&mut self, replica_key: ReplicaKey, disk_store: &mut DiskStore, now_ms: u64) {
        let lent = self.slots_lent(replica_key.0);
        if let Some(pull) = self.pulls.pulls.get_mut(&replica_key) {
            let Credits { slots, wal_bytes } = disk_store.credits_of(replica_key.1);
            let credits = Credits { slots: slots.saturating_sub(lent), wal_bytes };
            pull.puller.offer(credits, now_ms);
            self.act(replica_key, Some(disk_store), now_ms);
        }
    }

    pub(super) fn offer_pulls(&mut self, disk_store: &mut DiskStore, now_ms: u64) {
        let disk = disk_store.disk_id();
        let replica_keys: Vec<ReplicaKey> =
            self.pulls.pulls.keys().filter(|(on, _)| *on == disk).copied().collect();
        for replica_key in replica_keys {
            self.offer(replica_key, disk_store, now_ms);
        }
    }

    /// Passes an acknowledgement to the replica's catch-up. Returns whether it belonged to the
    /// catch-up instead of the engine.
    pub(super) fn pull_acked(
        &mut self,
        replica_key: ReplicaKey,
        ack: Ack,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> bool {
        let Some(pull) = self.pulls.pulls.get_mut(&replica_key) else { return false };
        let CatchUp { epoch, session, .. } = pull.puller.job().catch_up;
        if (ack.epoch, ack.session) != (epoch, session) {
            return false;
        }
        pull.puller.acked(ack.durable_lsn);
        self.offer(replica_key, disk_store, now_ms);
        true
    }

    /// Passes a rejection to the replica's catch-up. Returns whether it concerned the catch-up's
    /// records instead of the engine's.
    pub(super) fn pull_refused(
        &mut self,
        replica_key: ReplicaKey,
        session: StreamSession,
        refusal: Refusal,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) -> bool {
        let Some(pull) = self.pulls.pulls.get_mut(&replica_key) else { return false };
        if pull.puller.job().catch_up.session != session || !pull.puller.has_unacked() {
            return false;
        }
        pull.puller.refused(refusal, now_ms);
        self.act(replica_key, Some(disk_store), now_ms);
        true
    }

    pub(super) fn pull_answered(
        &mut self,
        replica_key: ReplicaKey,
        number: u64,
        reserved: Option<BlockRange>,
        answer: Event,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let pull = self.pulls.pulls.get_mut(&replica_key).filter(|pull| pull.number == number);
        let Some(pull) = pull else {
            // The catch-up that made this call has ended, so release any space that it was granted.
            if let (Event::Reserved { tag, granted: true }, Some(range)) = (answer, reserved) {
                disk_store.unreserve(tag, replica_key.1, range);
            }
            return;
        };
        match answer {
            Event::SettledAll { result, .. } => pull.puller.settled_all(result, now_ms),
            Event::PassBegun { result, .. } => pull.puller.pass_begun(result, now_ms),
            Event::Filled { result, .. } => pull.puller.filled(result, now_ms),
            Event::FillDone { result, .. } => pull.puller.fill_done(result, now_ms),
            Event::Reserved { granted, .. } => pull.puller.reserved(granted, now_ms),
            other => unreachable!("a pull's call was answered by {other:?}"),
        }
        self.offer(replica_key, disk_store, now_ms);
    }

    /// Executes a catch-up's pending actions.
    fn act(
        &mut self,
        replica_key: ReplicaKey,
        mut disk_store: Option<&mut DiskStore>,
        now_ms: u64,
    ) {
        let Some(pull) = self.pulls.pulls.get_mut(&replica_key) else { return };
        let number = pull.number;
        for action in pull.puller.take_actions() {
            match action {
                PullerAction::Connect(source_conn, source) => {
                    self.connect(replica_key, source_conn, source)
                }
                PullerAction::Hangup(source_conn) => {
                    let pull = self.pulls.pulls.get_mut(&replica_key);
                    let link = pull.and_then(|pull| pull.links.remove(&source_conn));
                    self.out.extend(link.map(ServerOutput::Hangup));
                }
                PullerAction::Ask(source_conn, question) => {
                    let pull = self.pulls.pulls.get(&replica_key);
                    let link = pull.and_then(|pull| pull.links.get(&source_conn));
                    self.out.extend(link.map(|link| ServerOutput::Ask(*link, question)));
                }
                PullerAction::DiskStore(call) => match &mut disk_store {
                    Some(disk_store) => self.call_disk_store(replica_key, number, call, disk_store),
                    None => unreachable!("a timer tick never causes a disk store call"),
                },
                PullerAction::Done(result) => {
                    let by = self.pulls.pulls.get(&replica_key).and_then(|pull| pull.by);
                    let level = result.as_ref().ok().copied();
                    if let (Err(CatchUpError::Full), Some(disk_store)) = (&result, &mut disk_store)
                    {
                        disk_store.release_fetched(replica_key.1);
                    }
                    self.end_pull(replica_key, result, now_ms);
                    if let (Some(conn), Some(level), Some(disk_store)) =
                        (by, level, &mut disk_store)
                    {
                        self.refresh_credits(conn, level, disk_store, now_ms);
                    }
                }
            }
        }
    }

    /// Refreshes the engine's credits after a catch-up that ended at `level`. Its old credits
    /// predate the catch-up, so it would deduct all fetched records from them. With none left, it
    /// would send nothing that could trigger an update.
    fn refresh_credits(
        &mut self,
        conn: ConnId,
        level: Lsn,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        if let Some(stream) = self.stream(conn) {
            stream.received = stream.received.max(level);
            self.send_credits(conn, disk_store, now_ms, true);
        }
    }

    fn connect(
        &mut self,
        replica_key: ReplicaKey,
        source_conn: SourceConnId,
        source: CatchUpSource,
    ) {
        self.pulls.last_link += 1;
        let link = PullId(self.pulls.last_link);
        if let Some(pull) = self.pulls.pulls.get_mut(&replica_key) {
            pull.links.insert(source_conn, link);
        }
        let (disk, stripe) = replica_key;
        self.out.push(ServerOutput::Connect { pull: link, disk, stripe, source });
    }

    fn call_disk_store(
        &mut self,
        replica_key: ReplicaKey,
        number: u64,
        call: DiskStoreCall,
        disk_store: &mut DiskStore,
    ) {
        let stripe = replica_key.1;
        let reserved = match &call {
            DiskStoreCall::Reserve(range) => Some(*range),
            _ => None,
        };
        let mut tag = || self.calls.add(PendingCall::Pull { replica_key, number, reserved });
        match call {
            DiskStoreCall::SettleAll => disk_store.settle_all(tag(), stripe),
            DiskStoreCall::BeginPass(opened) => disk_store.begin_pass(tag(), stripe, opened),
            DiskStoreCall::Fill(slots, applied) => disk_store.fill(tag(), stripe, slots, applied),
            DiskStoreCall::FillDone(opened) => disk_store.fill_done(tag(), stripe, opened),
            DiskStoreCall::DropDeleted(opened) => disk_store.drop_deleted_snapshots(stripe, opened),
            DiskStoreCall::Reserve(range) => disk_store.reserve_for_catch_up(tag(), stripe, range),
            DiskStoreCall::Append(append) => {
                let records = disk_store.append(append);
                self.keep_spare(records);
            }
        }
    }
}
