//! Starts a command whose data has arrived: it submits device requests, consults the reservation
//! registry, or responds immediately.

use super::Nexus;
use crate::scsi::{
    Tag,
    cdb::{Blocks, Cdb},
    control,
    multi_step::{BlockSpan, MultiStepCommand, WorkStep},
    report, reserve,
    response::truncate_segments,
    tasks::CommandRefusal,
};
use holdfast_block::{Op, Payload, Segments};
use holdfast_io::BufPool;
use std::time::Instant;

impl Nexus {
    pub(super) fn start(&mut self, tag: Tag, data: Option<Payload>, now: Instant) {
        let Some(task) = self.tasks.get(tag) else { return };
        let cdb = match task.cdb {
            // Check access again, because a reservation may have revoked access while the data was
            // in transit.
            Ok(cdb) if !self.state.may(cdb.right()) => {
                task.cdb = Err(CommandRefusal::UnconfirmedConflict(cdb.right()));
                return self.decide(tag, None);
            }
            Ok(Cdb::ReserveOut { action, kind, .. }) => {
                let ports: Vec<u16> = self.unit.paths().iter().map(|path| path.port).collect();
                return match reserve::change(action, kind, &flat(data), &ports) {
                    Ok(change) => self.decide(tag, Some(change)),
                    Err(sense) => self.refuse(tag, sense.into()),
                };
            }
            // Refresh the reservations first, because changes made through other nodes may not have
            // reached this one yet.
            Ok(Cdb::ReserveIn { .. }) | Err(CommandRefusal::UnconfirmedConflict(_)) => {
                return self.decide(tag, None);
            }
            // A nexus on another shard may have reserved the unit since this command was checked.
            Ok(Cdb::Reserve) if !self.unit.has_other_paths() => {
                return match self.unit.shared.reserve(&self.state.inbox) {
                    true => self.good(tag, Segments::new()),
                    false => self.refuse(tag, CommandRefusal::Conflict),
                };
            }
            Ok(cdb) => cdb,
            Err(refusal) => return self.refuse(tag, refusal),
        };
        let is_unit = task.is_unit;
        let geometry = self.geometry();
        let block_bytes = u64::from(geometry.logical_block_bytes);
        let span = |blocks| BlockSpan { blocks, block_bytes };
        let pool = &self.unit.pool;
        let work = match (cdb, data) {
            (Cdb::Read(Blocks { count: 0, .. }) | Cdb::Write(Blocks { count: 0, .. }), _) => {
                return self.good(tag, Segments::new());
            }
            (Cdb::Read(blocks), _) => {
                let (offset, len) = (span(blocks).offset(), span(blocks).len() as u32);
                self.scan.reads(len.into());
                return self.ask(tag, Op::Read { offset, len }, now);
            }
            (Cdb::Write(blocks), Some(data)) => {
                return self.ask(tag, Op::Write { offset: span(blocks).offset(), data }, now);
            }
            (Cdb::SynchronizeCache(_), _) => return self.ask(tag, Op::Flush, now),
            (Cdb::CompareAndWrite(blocks), Some(data)) => {
                let offset = span(blocks).offset();
                let (compare, data) = split_compare_and_write(data, offset, pool);
                return self.ask(tag, Op::CompareAndWrite { offset, compare, data }, now);
            }
            (Cdb::Verify(blocks, check), data) => {
                (MultiStepCommand::verify(span(blocks), check, data), blocks)
            }
            (Cdb::WriteAndVerify(blocks, check), Some(data)) => {
                (MultiStepCommand::write_and_verify(span(blocks), check, data, pool), blocks)
            }
            (Cdb::WriteSame(blocks, same), data) => {
                (MultiStepCommand::same(span(blocks), same, data, pool), blocks)
            }
            (Cdb::OrWrite(blocks), Some(data)) => {
                let is_striped = self.unit.identity.volume.is_striped();
                (MultiStepCommand::or_write(span(blocks), data, is_striped, pool), blocks)
            }
            (Cdb::LbaStatus { lba, .. }, _) => {
                let last = geometry.size_bytes - block_bytes..geometry.size_bytes;
                let query = self.mapped.plan_query(
                    lba * block_bytes,
                    self.scan.ahead(lba),
                    last,
                    self.device.discards(),
                );
                (MultiStepCommand::Status(query), Blocks { lba, count: 0 })
            }
            (Cdb::Unmap { .. }, data) => {
                let blocks = geometry.size_bytes / block_bytes;
                match MultiStepCommand::unmap(&flat(data), blocks, block_bytes) {
                    Ok(work) => (work, Blocks { lba: 0, count: 0 }),
                    Err(sense) => return self.refuse(tag, sense.into()),
                }
            }
            // No block was left to write.
            (Cdb::CompareAndWrite(_) | Cdb::WriteAndVerify(..) | Cdb::OrWrite(_), None) => {
                return self.good(tag, Segments::new());
            }
            (Cdb::Write(_), None) => unreachable!("a write starts only with its data"),
            (_, data) => {
                let (list, unit, state) = (flat(data), &self.unit, &self.state);
                return match control::execute(cdb, &list, is_unit, unit, state, &geometry) {
                    Ok((data, alloc)) => self.report(tag, &data, alloc),
                    Err(sense) => self.refuse(tag, sense.into()),
                };
            }
        };
        let (mut work, blocks) = work;
        let step = work.begin(span(blocks));
        if let Some(task) = self.tasks.get(tag) {
            task.work = Some(Box::new(work));
        }
        self.step(tag, step, now);
    }

    pub(super) fn step(&mut self, tag: Tag, step: WorkStep, now: Instant) {
        match step {
            WorkStep::Ask(op) => self.ask(tag, op, now),
            WorkStep::Done => self.good(tag, Segments::new()),
            WorkStep::Fail(sense) => self.refuse(tag, sense.into()),
            WorkStep::Broken(error) => self.broken(tag, error),
            WorkStep::Status(query, extents) => {
                let extents = self.mapped.answer(&query, extents, self.device.discards());
                let Some(Ok(Cdb::LbaStatus { lba, alloc })) =
                    self.tasks.get(tag).map(|task| task.cdb)
                else {
                    unreachable!("only GET LBA STATUS queries the allocation")
                };
                let block_bytes = u64::from(self.device.geometry().logical_block_bytes);
                self.scan.answered(lba, extents.iter().map(|extent| extent.len / block_bytes));
                self.report(tag, &report::lba_status(lba, &extents, block_bytes), alloc);
            }
        }
    }
}

/// Copies a parameter list, which is normally short, into one contiguous buffer.
fn flat(data: Option<Payload>) -> Vec<u8> {
    data.into_iter().flat_map(Payload::into_segments).flat_map(|piece| piece.to_vec()).collect()
}

/// Splits the data of a COMPARE AND WRITE into the expected data and the data to write at `offset`.
fn split_compare_and_write(data: Payload, offset: u64, pool: &BufPool) -> (Segments, Payload) {
    let half = data.len / 2;
    let mut compare = data.into_segments();
    let mut new = Payload::alloc(pool, offset, half);
    let bytes = compare.iter().flat_map(|piece| piece.iter()).skip(half);
    new.parts_mut().flat_map(|part| part.iter_mut()).zip(bytes).for_each(|(to, from)| *to = *from);
    truncate_segments(&mut compare, half);
    (compare, new)
}
