//! Checks the events of a cluster against the invariants as they happen.

use super::{
    VolumeFacts, World,
    drive::{Drive, ReplicaLocation},
    engine_host::EngineHost,
    machine::Process,
    page_checks::WatchedPages,
};
use crate::{
    disk::PowerCutMode,
    invariants::{
        Invariant::I8PersistBeforePromise, Violation, ensure, i1_one_writer, i2_log_matching,
        i3_commit_is_forever, i4_acked_means_committed, i7_applied_is_committed,
        i8_persist_before_promise, i10_bounded, i12_only_ciphertext,
    },
    model::{RecordId, SECTOR_BYTES, WriteId},
};
use holdfast_block::{BlockError, Op, SessionId};
use holdfast_engine::{
    core::{EngineCommand, EngineCore, EngineEvent as ToEngine, MEMBERS_MAX, MemberId},
    shard::AttachedVolumeNo,
};
use holdfast_meta::StripeRef;
use holdfast_replica::{DiskStore, Event, ReadError, VolumeReport};
use holdfast_types::{BLOCK_BYTES, Epoch, Lsn, ReplicaId, StripeId};
use holdfast_wire::{FromReplica, Record, RecordOp};
use std::collections::BTreeMap;

/// The guarantees that a replica has given in its replies.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReplicaPromises {
    /// The highest epoch that the replica has promised.
    pub(super) promised: Epoch,
    /// The last record that the replica has reported as durable.
    pub(super) durable: RecordId,
    /// The epoch and LSN of a requested truncation, which may already have happened.
    truncate: Option<(Epoch, Lsn)>,
}

impl ReplicaPromises {
    /// Returns the LSN that the log must reach after a crash.
    pub(super) fn floor(&self) -> Lsn {
        let truncated = self.truncate.map_or(Lsn::new(u64::MAX), |(_, last)| last);
        self.durable.lsn.min(truncated)
    }
}

/// The checker's state for one engine.
#[derive(Debug, Default)]
pub(super) struct WatchedEngine {
    /// The locations of the engine's members.
    members: BTreeMap<MemberId, ReplicaLocation>,
    /// The commit LSN that was checked last.
    commit: Lsn,
    /// The writes in flight, identified by their data.
    writes: BTreeMap<(SessionId, u64), WriteId>,
    /// The last record that each member had acknowledged before injected damage destroyed its log.
    /// That acknowledgement may still be in transit, so it counts until the member's next promise
    /// shows the damage to this engine.
    acked_before_damage: BTreeMap<ReplicaLocation, RecordId>,
    pages: WatchedPages,
}

pub(super) fn end_of(report: &VolumeReport, lsn: Lsn) -> RecordId {
    RecordId { lsn, epoch: i2_log_matching::epoch_at(&report.epochs, lsn) }
}

impl World {
    fn drive(&mut self, node: usize, at: usize) -> &mut Drive {
        &mut self.machines[node].drives[at]
    }

    /// Returns the volume's index if it has a replica on this disk. Other disks may hold remnants
    /// of earlier replicas.
    fn volume_on(&self, id: StripeId, site: ReplicaLocation) -> Option<usize> {
        let index = self.volume_of(id)?;
        self.volumes[index].replicas.contains_key(&site).then_some(index)
    }

    /// Like [`Self::volume_on`], unless `report` is of a deleted predecessor on the same disk. The
    /// replica that replaces it is not bound by its log.
    fn volume_listing(&self, report: &VolumeReport, site: ReplicaLocation) -> Option<usize> {
        let index = self.volume_of(report.stripe)?;
        (self.volumes[index].replicas.get(&site) == Some(&report.replica)).then_some(index)
    }

    fn report_of(disk_store: &DiskStore, stripe: StripeId) -> Option<VolumeReport> {
        disk_store.volumes().into_iter().find(|report| report.stripe == stripe)
    }

    /// Checks the grant of an epoch to a node.
    pub(super) fn watch_grant(
        &mut self,
        node: usize,
        granted: StripeRef<'_>,
    ) -> Result<(), Violation> {
        let Some(index) = self.volume_of(granted.id) else { return Ok(()) };
        let before = self.volumes[index].granted.insert(granted.volume.epoch, node);
        i1_one_writer::check_granted(granted.id, granted.volume.epoch, before, node)
    }

    /// Starts tracking a new engine.
    pub(super) fn watch_beginning(&mut self, node: usize, host: &EngineHost) {
        let Some(index) = self.volume_of(host.stripe) else { return };
        self.volumes[index].engines.insert((node, host.epoch), WatchedEngine::default());
    }

    /// Records the locations of an engine's members, including new ones.
    pub(super) fn watch_members(
        &mut self,
        node: usize,
        process: &Process,
        attached_volume: AttachedVolumeNo,
    ) {
        let Some(host) = process.hosts.get(&attached_volume) else { return };
        let Some(index) = self.volume_of(host.stripe) else { return };
        let site = |member| {
            let spec = process.core.member(attached_volume, member)?;
            Some((member, self.site_of(spec.node, spec.disk)?))
        };
        let members: Vec<_> = (0..MEMBERS_MAX).map(MemberId).filter_map(site).collect();
        if let Some(watched) = self.volumes[index].engines.get_mut(&(node, host.epoch)) {
            watched.members.extend(members);
        }
    }

    /// Stops tracking an engine.
    pub(super) fn watch_end(&mut self, node: usize, stripe: StripeId, epoch: Epoch) {
        if let Some(index) = self.volume_of(stripe) {
            self.volumes[index].engines.remove(&(node, epoch));
        }
    }

    /// Tracks the client writes and the reports of damage that an engine receives.
    pub(super) fn watch_requests(&mut self, node: usize, engine: &EngineCore, event: &ToEngine) {
        let Some(index) = self.volume_of(engine.stripe()) else { return };
        let key = (node, engine.epoch());
        let Some(watched) = self.volumes[index].engines.get_mut(&key) else { return };
        watched.pages.event(engine, event);
        match event {
            ToEngine::Request { session, request } => {
                if let Op::Write { data, .. } = &request.op
                    && let Some(piece) = data.pieces.first()
                {
                    let (id, _) = WriteId::named_in(&piece[data.lead..data.lead + SECTOR_BYTES]);
                    watched.writes.insert((*session, request.tag), id);
                }
            }
            ToEngine::SessionClosed { session } => {
                watched.writes.retain(|(of, _), _| of != session);
            }
            ToEngine::Promised { member, result: Ok(promise) } if promise.suspect => {
                let site = watched.members.get(member);
                watched.acked_before_damage.retain(|other, _| Some(other) != site);
            }
            _ => {}
        }
    }

    /// Checks an engine's commands before they are executed.
    pub(super) fn watch_commands(
        &mut self,
        node: usize,
        engine: &EngineCore,
        commands: &[EngineCommand],
    ) -> Result<(), Violation> {
        let Some(index) = self.volume_of(engine.stripe()) else { return Ok(()) };
        let key = (node, engine.epoch());
        let known = self.volumes[index].engines.get(&key).map_or(Lsn::ZERO, |seen| seen.commit);
        for command in commands {
            match command {
                EngineCommand::Append { append, .. } => {
                    let count = append.records.len() as u64;
                    // A slow or reconnected member receives records that are already committed.
                    let late = append.prev_lsn.get() + count <= known.get();
                    self.counters.sent_from_window += u64::from(count > 0 && late);
                    self.watch_encrypted(index, &append.records)?;
                    let sent = self.volumes[index].reference_log.sent(append);
                    i2_log_matching::check_sent(engine.stripe(), sent)?;
                }
                EngineCommand::ReadAuthMetadata { .. } => self.counters.polls += 1,
                EngineCommand::CatchUp { .. } => self.counters.catch_ups += 1,
                EngineCommand::Serving => self.watch_serving(index, engine.epoch()),
                EngineCommand::Read { .. } => {
                    let has = |process: &Process| {
                        process.core.attached_volume_of(engine.stripe()).is_some()
                    };
                    let mut others = self.machines.iter().enumerate();
                    let elsewhere = others.any(|(other, machine)| {
                        other != node && machine.process.as_deref().is_some_and(has)
                    });
                    self.counters.reads_in_hand_over += u64::from(elsewhere);
                }
                _ => {}
            }
        }
        self.watch_commit(index, key, engine.commit_lsn())?;
        for command in commands {
            match command {
                EngineCommand::Truncate { member, truncate } => {
                    self.watch_truncate(index, key, *member, truncate.last);
                }
                EngineCommand::Reply { session, tag, result } => {
                    let refused = matches!(result, Err(BlockError::NoSpace));
                    self.counters.space_refused += u64::from(refused);
                    let watched = self.volumes[index].engines.get_mut(&key);
                    let write = watched.and_then(|seen| seen.writes.remove(&(*session, *tag)));
                    if let (true, Some(id)) = (result.is_ok(), write) {
                        self.watch_reply(index, id, engine.epoch())?;
                    }
                }
                _ => {}
            }
            if let Some(watched) = self.volumes[index].engines.get_mut(&key) {
                watched.pages.command(command)?;
            }
        }
        Ok(())
    }

    /// Decrypts and checks the records of an encrypted volume that are sent for the first time.
    fn watch_encrypted(&mut self, index: usize, records: &[Record]) -> Result<(), Violation> {
        let VolumeFacts { reference_log, secrets: Some(secrets), .. } = &mut self.volumes[index]
        else {
            return Ok(());
        };
        for record in records {
            let at = RecordId { lsn: record.lsn, epoch: record.epoch };
            if reference_log.knows(at) {
                continue;
            }
            if let RecordOp::Write { data, .. } = &record.op {
                i12_only_ciphertext::check_encrypted("its way to replicas", [data])?;
            }
            for block in secrets.sent(record)?.chunks(BLOCK_BYTES) {
                reference_log.note_writes(block, at);
                self.counters.blocks_encrypted += 1;
            }
        }
        Ok(())
    }

    /// Decides the writes of earlier engines, which can no longer commit once this one serves.
    fn watch_serving(&mut self, index: usize, epoch: Epoch) {
        // A relay resends the unanswered writes of unidentified clients to the next engine, so
        // their outcome stays open.
        if self.params.relays && !self.params.identified {
            return;
        }
        let moment = self.next_moment();
        let VolumeFacts { reference_log, clients, .. } = &mut self.volumes[index];
        let gone = |id| reference_log.was_sent_before(id, epoch);
        self.counters.writes_decided += clients.decide(moment, gone);
    }

    fn watch_commit(
        &mut self,
        index: usize,
        (node, epoch): (usize, Epoch),
        commit: Lsn,
    ) -> Result<(), Violation> {
        let volume = &mut self.volumes[index];
        let Some(watched) = volume.engines.get_mut(&(node, epoch)) else { return Ok(()) };
        let begun = volume.reference_log.first_of(epoch).is_some_and(|first| first <= commit);
        if commit <= watched.commit || !begun {
            return Ok(());
        }
        watched.commit = commit;
        let end = RecordId { lsn: commit, epoch };
        i1_one_writer::check_commit(volume.id, &volume.reference_log, volume.commit_epoch, end)?;
        i3_commit_is_forever::check_commit(volume.id, &volume.reference_log, end)?;
        volume.commit_epoch = volume.commit_epoch.max(epoch);
        if commit > volume.reference_log.committed().lsn {
            let changes = volume.reference_log.commit(end);
            self.watch_snapshot_records(index, changes)?;
        }
        Ok(())
    }

    /// Records that a member was told to truncate its log, which it may do at any time from now on.
    fn watch_truncate(
        &mut self,
        index: usize,
        (node, epoch): (usize, Epoch),
        member: MemberId,
        last: Lsn,
    ) {
        let VolumeFacts { engines, held, .. } = &mut self.volumes[index];
        let site = engines.get(&(node, epoch)).and_then(|seen| seen.members.get(&member));
        let Some(held) = site.and_then(|site| held.get_mut(site)) else { return };
        let lower = held.truncate.map_or(last, |(_, before)| before.min(last));
        held.truncate = Some((epoch, lower));
        self.counters.truncations += 1;
    }

    /// Checks a write that is about to be acknowledged.
    fn watch_reply(&mut self, index: usize, id: WriteId, epoch: Epoch) -> Result<(), Violation> {
        let volume = &self.volumes[index];
        let Some(truth) = self.metadata.catalogue().stripe(volume.id) else { return Ok(()) };
        let site_of =
            |member: &holdfast_meta::ReplicaMember| self.site_of(member.node, member.disk);
        let members: Vec<ReplicaLocation> = truth.set.members.iter().filter_map(site_of).collect();
        let record = volume.reference_log.record_of(id, epoch).unwrap_or_default();
        let holds = |site: &ReplicaLocation| {
            let held = volume.held.get(site).map(|held| held.durable).unwrap_or_default();
            volume.reference_log.holds(held, record)
        };
        let holders: Vec<ReplicaLocation> = members.iter().copied().filter(holds).collect();
        let (id_of, reference_log) = (volume.id, &volume.reference_log);
        let engine = volume.engines.iter().find(|((_, of), _)| *of == epoch);
        let counts = |site: &ReplicaLocation| {
            let acked = engine.and_then(|(_, engine)| engine.acked_before_damage.get(site));
            holds(site) || acked.is_some_and(|acked| reference_log.holds(*acked, record))
        };
        let counted: Vec<ReplicaLocation> = members.iter().copied().filter(counts).collect();
        i4_acked_means_committed::check_acked(
            id_of,
            reference_log,
            (id, epoch),
            &counted,
            &members,
        )?;
        // A later engine may have removed members whose acknowledgements this one still counts.
        if epoch == truth.volume.epoch {
            i4_acked_means_committed::check_copies(id_of, id, &counted, truth.min_replicas)?;
        }
        if self.counters.writes_acked % self.params.compare_every == 7 {
            for site in holders {
                self.compare_disk(index, site, record)?;
            }
        }
        Ok(())
    }

    /// Checks that a disk would still hold `record` after a power cut that loses all volatile
    /// writes.
    fn compare_disk(
        &mut self,
        index: usize,
        site: ReplicaLocation,
        record: RecordId,
    ) -> Result<(), Violation> {
        let mut disk = self.drive_at(site).disk.power_cut_in(PowerCutMode::LosesAll, 0);
        let options = self.params.disk_store.clone();
        let Ok((disk_store, report)) = DiskStore::open(&mut disk, self.pool.clone(), options)
        else {
            return Ok(());
        };
        let volume = &self.volumes[index];
        let Some(found) = Self::report_of(&disk_store, volume.id) else { return Ok(()) };
        if report.suspect || self.drive_at(site).has_damage() {
            return Ok(());
        }
        self.counters.disks_compared += 1;
        let found = end_of(&found, found.last_lsn);
        i4_acked_means_committed::check_on_disk(
            volume.id,
            site.0,
            &volume.reference_log,
            record,
            found,
        )
    }

    /// Checks a disk store's event before it is delivered.
    pub(super) fn watch_event(
        &mut self,
        node: usize,
        at: usize,
        disk_store: &DiskStore,
        event: &Event,
    ) -> Result<(), Violation> {
        match event {
            Event::SourceSlots { result: Err(ReadError::Corrupt { .. }), .. }
            | Event::SourceRecords { result: Err(ReadError::Corrupt { .. }), .. }
            | Event::Digest { result: Err(ReadError::Corrupt { .. }), .. } => {
                self.counters.copies_corrupt += 1;
            }
            Event::Ack(ack) => {
                let Some(index) = self.volume_on(ack.stripe, (node, at)) else {
                    return Ok(());
                };
                let Some(report) = Self::report_of(disk_store, ack.stripe) else { return Ok(()) };
                let Some(held) = self.volumes[index].held.get_mut(&(node, at)) else {
                    return Ok(());
                };
                if ack.durable_lsn <= report.last_lsn && ack.durable_lsn >= held.durable.lsn {
                    held.durable = end_of(&report, ack.durable_lsn);
                }
            }
            Event::Promised { result: Ok(promise), .. } => {
                let Some(index) = self.volume_on(promise.stripe, (node, at)) else {
                    return Ok(());
                };
                let Some(held) = self.volumes[index].held.get_mut(&(node, at)) else {
                    return Ok(());
                };
                // A suspect replica is exempt, because no engine relies on its log.
                let kept = promise.suspect || promise.last_lsn >= held.floor();
                ensure(I8PersistBeforePromise, kept, || {
                    let (last, floor) = (promise.last_lsn, held.floor());
                    format!("node {node} promises with last LSN {last}, but had reported {floor}")
                })?;
                held.promised = held.promised.max(promise.epoch);
                held.durable = RecordId { lsn: promise.last_lsn, epoch: promise.last_epoch };
                held.truncate = held.truncate.filter(|(epoch, _)| *epoch >= promise.epoch);
            }
            Event::Truncated { result: Ok(()), .. } | Event::FillDone { result: Ok(()), .. } => {
                let filled = matches!(event, Event::FillDone { .. });
                for report in disk_store.volumes() {
                    let Some(index) = self.volume_on(report.stripe, (node, at)) else { continue };
                    let Some(held) = self.volumes[index].held.get_mut(&(node, at)) else {
                        continue;
                    };
                    let last = end_of(&report, report.last_lsn);
                    if filled && report.applied_lsn > held.durable.lsn {
                        held.durable = end_of(&report, report.applied_lsn);
                    }
                    // The event does not name its volume, so treat a truncation as complete only if
                    // the log has shrunk to the requested LSN.
                    let is_cut = held.truncate.is_some_and(|(_, to)| last.lsn <= to);
                    if !filled && is_cut && last.lsn <= held.durable.lsn {
                        held.durable = last;
                        held.truncate = None;
                    }
                }
            }
            Event::DiskFailed(error) => {
                self.disk_failed(node);
                // The parts of a drive fail together.
                let drives = &self.machines[node].drives;
                let parts = if self.params.divided { &drives[..] } else { &drives[at..=at] };
                let has_cause =
                    |it: &Drive| it.disk.counts().io_errors > it.io_errors || it.has_damage();
                i10_bounded::check_disk_failure(node, parts.iter().any(has_cause), error)?;
            }
            Event::VolumeChanged { result: Ok(()), .. }
                if self.machines[node].drives[at].damaged =>
            {
                self.watch_rejoin(node, at, disk_store);
            }
            _ => {}
        }
        Ok(())
    }

    /// Accounts for the reset of a replica with a damaged log, after which the other replicas on
    /// its disk have dropped the records not known to be committed. Once no replica on the disk is
    /// suspect, the log is new and is checked in full again.
    fn watch_rejoin(&mut self, node: usize, at: usize, disk_store: &DiskStore) {
        let reports = disk_store.volumes();
        for report in &reports {
            let Some(index) = self.volume_on(report.stripe, (node, at)) else { continue };
            let Some(held) = self.volumes[index].held.get_mut(&(node, at)) else { continue };
            if report.last_lsn < held.durable.lsn {
                held.durable = end_of(report, report.last_lsn);
            }
        }
        if reports.iter().all(|report| !report.suspect) {
            self.drive(node, at).damaged = false;
        }
    }

    /// Checks that a reply to an engine reports only durable records.
    pub(super) fn watch_answer(
        &mut self,
        replica: ReplicaId,
        message: &FromReplica,
    ) -> Result<(), Violation> {
        let (id, reported) = match message {
            FromReplica::Ack(ack) => (ack.stripe, ack.durable_lsn),
            FromReplica::Promised(Ok(promise)) => (promise.stripe, promise.last_lsn),
            _ => return Ok(()),
        };
        let Some(index) = self.volume_of(id) else { return Ok(()) };
        let volume = &self.volumes[index];
        let site = volume.replicas.iter().find(|(_, held)| **held == replica);
        let Some(((node, _), held)) = site.and_then(|(site, _)| volume.held.get_key_value(site))
        else {
            return Ok(());
        };
        ensure(I8PersistBeforePromise, reported <= held.durable.lsn, || {
            format!("node {node} reports LSN {reported}, but only {:?} is durable", held.durable)
        })
    }

    /// Checks a disk store's volume reports. This runs a few times per second.
    pub(super) fn watch_reports(
        &mut self,
        node: usize,
        disk_store: &DiskStore,
    ) -> Result<(), Violation> {
        let Some((_, at)) = self.site_of(self.machines[node].id, disk_store.disk_id()) else {
            return Ok(());
        };
        for report in disk_store.volumes() {
            let Some(index) = self.volume_on(report.stripe, (node, at)) else { continue };
            let volume = &self.volumes[index];
            i2_log_matching::check_log(node, &volume.reference_log, &report)?;
            i7_applied_is_committed::check_report(node, &volume.reference_log, &report)?;
            self.watch_listed_snapshots(index, (node, at), &report, disk_store)?;
            let Some(held) = volume.held.get(&(node, at)) else { continue };
            i8_persist_before_promise::check_kept(node, held.promised, report.promised)?;
        }
        Ok(())
    }

    /// Checks that a reopened disk store honours the replies of all earlier processes.
    pub(super) fn watch_opened(
        &mut self,
        node: usize,
        at: usize,
        disk_store: &DiskStore,
    ) -> Result<(), Violation> {
        let damaged = self.drive(node, at).damaged;
        if damaged {
            // The damage may have destroyed state that the replica had reported, so reset the
            // expectations to what it has recovered.
            for report in disk_store.volumes() {
                let Some(index) = self.volume_listing(&report, (node, at)) else { continue };
                let before = self.volumes[index].held.insert(
                    (node, at),
                    ReplicaPromises {
                        promised: report.promised,
                        durable: end_of(&report, report.last_lsn),
                        truncate: None,
                    },
                );
                let before = before.unwrap_or_default().durable;
                for engine in self.volumes[index].engines.values_mut() {
                    let acked = engine.acked_before_damage.entry((node, at)).or_default();
                    if before.lsn > acked.lsn {
                        *acked = before;
                    }
                }
            }
        }
        self.watch_reports(node, disk_store)?;
        for report in disk_store.volumes() {
            let Some(index) = self.volume_listing(&report, (node, at)) else { continue };
            let volume = &mut self.volumes[index];
            let Some(held) = volume.held.get_mut(&(node, at)) else { continue };
            if !damaged {
                i8_persist_before_promise::check_log_kept(node, held.floor(), report.last_lsn)?;
                if held.durable.lsn <= report.last_lsn && held.truncate.is_none() {
                    let found = end_of(&report, report.last_lsn);
                    let kept = volume.reference_log.holds(found, held.durable);
                    ensure(I8PersistBeforePromise, kept, || {
                        format!(
                            "node {node} had reported {:?} as durable, but restarts with {found:?}",
                            held.durable
                        )
                    })?;
                }
            }
            held.durable = end_of(&report, report.last_lsn);
            held.truncate = None;
        }
        Ok(())
    }
}
