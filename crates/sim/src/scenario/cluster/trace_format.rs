//! Formats disk store events and engine events and commands for the trace, as hash input and as
//! text. Payloads and readings of the host's clock are omitted.

use super::World;
use holdfast_engine::core::{EngineCommand, EngineCore, EngineEvent, MemberId};
use holdfast_replica as replica;

fn of(kind: u64, member: MemberId, word: u64) -> [u64; 2] {
    [kind | u64::from(member.0) << 8, word]
}

/// Returns the hash input for an event, or `None` for a tick, since every trace entry has its time.
fn event_words(event: &EngineEvent) -> Option<[u64; 2]> {
    Some(match event {
        EngineEvent::Tick { .. } => return None,
        EngineEvent::Attach(attach) => [1, attach.epoch.get()],
        EngineEvent::Promised { member, result } => {
            of(2, *member, result.as_ref().map_or(u64::MAX, |promise| promise.last_lsn.get()))
        }
        EngineEvent::Ack { member, ack } => of(3, *member, ack.durable_lsn.get()),
        EngineEvent::Lease { member, until_ms } => of(4, *member, *until_ms),
        EngineEvent::MemberUp { member } => of(5, *member, 0),
        EngineEvent::MemberDown { member } => of(6, *member, 0),
        EngineEvent::MemberStopping { member } => of(34, *member, 0),
        EngineEvent::PathFails { member } => of(40, *member, 0),
        EngineEvent::MemberLost { member, .. } => of(7, *member, 0),
        EngineEvent::SetDecided { generation, accepted, .. } => {
            [8 | u64::from(*accepted) << 8, generation.get()]
        }
        EngineEvent::CaughtUp { member, result, .. } => {
            of(9, *member, result.as_ref().map_or(u64::MAX, |lsn| lsn.get()))
        }
        EngineEvent::Detach { .. } => [10, 0],
        EngineEvent::Qos(config) => [31, config.qos.max_iops],
        EngineEvent::LiftThrottle { .. } => [32, 0],
        EngineEvent::DiskShare { member, share } => {
            of(33, *member, share.depth.unwrap_or(0).into())
        }
        EngineEvent::Snapshot { tag, .. } => [30, tag.0],
        EngineEvent::Resize { blocks } => [11, *blocks],
        EngineEvent::Request { session, request } => [12 | session.0 << 8, request.tag],
        EngineEvent::ReadDone { member, tag, result } => {
            of(13 + u64::from(result.is_ok()), *member, tag.0)
        }
        EngineEvent::StatusDone { member, tag, result } => {
            of(15 + u64::from(result.is_ok()), *member, tag.0)
        }
        EngineEvent::Reserved { member, tag, granted } => {
            of(17 + u64::from(*granted), *member, tag.0)
        }
        EngineEvent::Refused { member, session, .. } => of(19, *member, session.0),
        EngineEvent::Truncated { member, result } => of(20, *member, u64::from(result.is_ok())),
        EngineEvent::Credits { member, as_of, credits } => {
            of(21, *member, as_of.get() ^ credits.slots << 40 ^ credits.wal_bytes << 8)
        }
        EngineEvent::SessionClosed { session } => [22, session.0],
        EngineEvent::Damaged { block } => [24, block.get()],
        EngineEvent::MembershipUpdate(roster) => [23, roster.generation.get()],
    })
}

fn event_text(event: &EngineEvent) -> String {
    match event {
        EngineEvent::Attach(attach) => format!(
            "Attach to epoch {}, generation {}, members {:?}",
            attach.epoch, attach.generation, attach.members
        ),
        EngineEvent::Detach { .. } => "Detach".to_owned(),
        EngineEvent::ReadDone { member, tag, result: Ok(_) } => {
            format!("ReadDone {member:?} {tag:?}")
        }
        EngineEvent::Request { session, request } => {
            format!("Request {} of session {}", request.tag, session.0)
        }
        event => format!("{event:?}"),
    }
}

fn command_words(command: &EngineCommand) -> [u64; 2] {
    match command {
        EngineCommand::Fence { member, fence, session } => {
            of(1 | session.0 << 16, *member, fence.epoch.get())
        }
        EngineCommand::Truncate { member, truncate } => of(2, *member, truncate.last.get()),
        EngineCommand::Append { member, append } => of(
            3 | (append.records.len() as u64) << 16,
            *member,
            append.prev_lsn.get() ^ append.commit_lsn.get() << 32,
        ),
        EngineCommand::Commit { member, lsn } => of(4, *member, lsn.get()),
        EngineCommand::Read { member, tag, at, range, .. } => {
            of(5 | range.start.get() << 16, *member, tag.0 ^ at.get() << 32)
        }
        EngineCommand::Status { member, tag, at, .. } => of(6, *member, tag.0 ^ at.get() << 32),
        EngineCommand::Reserve { member, tag, range } => of(7 | range.count << 16, *member, tag.0),
        EngineCommand::Unreserve { member, tag, range } => {
            of(8 | range.count << 16, *member, tag.0)
        }
        EngineCommand::CatchUp { member, catch_up } => of(9, *member, catch_up.settle.get()),
        EngineCommand::Release { member, epoch } => of(10, *member, epoch.get()),
        EngineCommand::Load { member, load } => of(33, *member, load.depth.into()),
        EngineCommand::ProposeSet { generation, members } => [
            11,
            members.iter().fold(generation.get(), |word, member| word << 8 | u64::from(member.0)),
        ],
        EngineCommand::ReadAuthMetadata { member, tag, at, .. } => {
            of(17, *member, tag.0 ^ at.get() << 32)
        }
        EngineCommand::Forged { block, .. } => [18, block.get()],
        EngineCommand::Repairing { block } => [14, block.get()],
        EngineCommand::Dropped { member } => of(13, *member, 0),
        EngineCommand::Resized { blocks } => [12, *blocks],
        EngineCommand::Reply { session, tag, result } => {
            [(13 + u64::from(result.is_ok())) | session.0 << 8, *tag]
        }
        EngineCommand::SnapshotDone { tag, result } => {
            [19 | tag.0 << 8, result.map_or(0, |point| point.lsn.get())]
        }
        EngineCommand::Serving => [15, 0],
        EngineCommand::Stopped { .. } => [16, 0],
    }
}

fn command_text(command: &EngineCommand) -> String {
    match command {
        EngineCommand::Append { member, append } => format!(
            "Append to {member:?} behind {}@{}: {} records, commit {}",
            append.prev_lsn,
            append.prev_epoch,
            append.records.len(),
            append.commit_lsn
        ),
        EngineCommand::Reply { session, tag, result } => {
            let end = match result {
                Ok(_) => "done".to_owned(),
                Err(error) => error.to_string(),
            };
            format!("Reply {tag} to session {}: {end}", session.0)
        }
        command => format!("{command:?}"),
    }
}

impl World {
    pub(super) fn note_engine_event(&self, node: usize, engine: &EngineCore, event: &EngineEvent) {
        let Some([kind, word]) = event_words(event) else { return };
        let epoch = match event {
            EngineEvent::Attach(attach) => attach.epoch,
            _ => engine.epoch(),
        };
        self.trace.note(&[41, node as u64, epoch.get(), kind, word], || {
            format!("{node}: engine {epoch} is told {}", event_text(event))
        });
    }

    pub(super) fn note_engine_commands(
        &self,
        node: usize,
        engine: &EngineCore,
        commands: &[EngineCommand],
    ) {
        let epoch = engine.epoch();
        for command in commands {
            let [kind, word] = command_words(command);
            self.trace.note(&[45, node as u64, epoch.get(), kind, word], || {
                format!("{node}: engine {epoch} wants {}", command_text(command))
            });
        }
    }

    pub(super) fn note_disk_store_event(&self, node: usize, event: &replica::Event) {
        use replica::Event as From;
        let word = match event {
            From::Ack(ack) => ack.durable_lsn.get() << 8 | 1,
            From::Refused { session, .. } => session.0 << 8 | 2,
            From::Promised { tag, .. } => tag.0 << 8 | 3,
            From::Truncated { tag, .. } => tag.0 << 8 | 4,
            From::Read { tag, result } => tag.0 << 8 | u64::from(result.is_ok()) << 7 | 5,
            From::Status { tag, .. } => tag.0 << 8 | 6,
            From::Reserved { tag, granted } => tag.0 << 8 | u64::from(*granted) << 7 | 7,
            From::VolumeChanged { tag, .. } => tag.0 << 8 | 8,
            From::SourceOpened { tag, .. } => tag.0 << 8 | 9,
            From::SourceSlots { tag, .. } => tag.0 << 8 | 10,
            From::SourceRecords { tag, .. } => tag.0 << 8 | 11,
            From::Filled { tag, .. } => tag.0 << 8 | 12,
            From::FillDone { tag, .. } => tag.0 << 8 | 13,
            From::SettledAll { tag, .. } => tag.0 << 8 | 14,
            From::Digest { tag, .. } => tag.0 << 8 | 15,
            From::Snapshot { tag, .. } => tag.0 << 8 | 18,
            From::PassBegun { tag, .. } => tag.0 << 8 | 19,
            From::CreditsGrew => 16,
            From::DiskFailed(_) => 17,
        };
        self.trace.note(&[40, node as u64, word], || {
            let text = match event {
                From::Read { tag, result: Ok(_) } => format!("read {:x}", tag.0),
                From::SourceSlots { tag, result: Ok((slots, next, applied)) } => {
                    format!("slots {:x}: {}, {next:?}, applied {applied}", tag.0, slots.len())
                }
                From::SourceRecords { tag, result: Ok((records, _, commit)) } => {
                    format!("records {:x}: {}, commit {commit}", tag.0, records.len())
                }
                event => format!("{event:?}"),
            };
            format!("{node}: disk store: {text}")
        });
    }
}
