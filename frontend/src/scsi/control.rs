//! Commands that complete immediately, without the device.

use super::{cdb::Cdb, inquiry, mode, nexus_state::NexusState, report, sense::Sense, unit::Unit};
use holdfast_block::Geometry;
use std::{rc::Rc, sync::atomic::Ordering::SeqCst};

/// Parameter data, and the allocation length to which it is truncated.
pub(super) type Data = (Vec<u8>, u32);

/// Executes a command from the nexus `state`, with its parameter list. `is_unit` is false if the
/// command addresses a logical unit that does not exist.
pub(super) fn execute(
    cdb: Cdb,
    list: &[u8],
    is_unit: bool,
    unit: &Unit,
    state: &Rc<NexusState>,
    geometry: &Geometry,
) -> Result<Data, Sense> {
    let nothing = || Ok((Vec::new(), 0));
    match cdb {
        Cdb::RequestSense { alloc } => {
            let sense = match is_unit {
                true => state.inbox.attention().map_or_else(Sense::none, |sense| sense.to_bytes()),
                false => Sense::WRONG_LUN.to_bytes(),
            };
            Ok((sense.to_vec(), alloc))
        }
        Cdb::Inquiry { page: None, alloc } => {
            Ok((inquiry::standard(&unit.identity, is_unit), alloc))
        }
        Cdb::Inquiry { .. } if !is_unit => Err(Sense::WRONG_LUN),
        Cdb::Inquiry { page: Some(page), alloc } => {
            let page = inquiry::page(page, &unit.identity, geometry).ok_or(Sense::cdb(2))?;
            Ok((page, alloc))
        }
        Cdb::ReportLuns { select, alloc } => Ok((report::luns(select)?, alloc)),
        Cdb::ModeSense { long, descriptor, values, page, subpage, alloc } => {
            let ask = mode::ModeSenseRequest { long, descriptor, values, page, subpage };
            Ok((mode::sense(ask, geometry, unit.shared.is_protected())?, alloc))
        }
        Cdb::ModeSelect { long, .. } => {
            if let Some(is_protected) = mode::select(list, long, unit.shared.is_protected())? {
                unit.shared.protect(&state.inbox, is_protected);
            }
            nothing()
        }
        // RESERVE (6) gets here if other nodes serve the volume, which would not enforce it.
        Cdb::Reserve => Err(Sense::INVALID_OPCODE),
        Cdb::Release => {
            unit.shared.release(&state.inbox);
            nothing()
        }
        Cdb::StartStop { load } => {
            load.map_or(Ok(()), |loads| unit.load(state, loads))?;
            nothing()
        }
        Cdb::PreventRemoval(prevents) => {
            state.inbox.prevents_removal.store(prevents, SeqCst);
            nothing()
        }
        Cdb::ReadCapacity10 => Ok((report::capacity10(geometry), u32::MAX)),
        Cdb::ReadCapacity16 { alloc } => Ok((report::capacity16(geometry), alloc)),
        Cdb::ReadDefects { long, alloc } => Ok((report::defects(long), alloc)),
        Cdb::TargetPortGroups { extended, alloc } => {
            Ok((report::port_groups(&unit.paths(), extended), alloc))
        }
        Cdb::SupportedOpcodes { which, timeouts, alloc } => {
            Ok((report::opcodes(which, timeouts)?, alloc))
        }
        Cdb::SupportedFunctions { extended, alloc } => Ok((report::functions(extended), alloc)),
        // The engine manages its own caching, so the prefetch hint is ignored.
        Cdb::TestUnitReady | Cdb::PreFetch(_) => nothing(),
        Cdb::ReserveIn { .. }
        | Cdb::ReserveOut { .. }
        | Cdb::LbaStatus { .. }
        | Cdb::Read(_)
        | Cdb::Write(_)
        | Cdb::WriteAtomic(_)
        | Cdb::WriteAndVerify(..)
        | Cdb::Verify(..)
        | Cdb::OrWrite(_)
        | Cdb::CompareAndWrite(_)
        | Cdb::WriteSame(..)
        | Cdb::Unmap { .. }
        | Cdb::SynchronizeCache(_) => {
            unreachable!("commands that access the medium are handled elsewhere")
        }
    }
}
