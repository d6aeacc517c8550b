//! Mode pages (SPC-4, 7.5; SBC-3, 6.5). One bit can be changed: the software write protection of
//! the control mode page. Nothing is saved.

use super::{
    cdb::{PageControl, field},
    sense::Sense,
};
use holdfast_block::Geometry;

/// The software write protect bit, in byte 4 of the control mode page.
const SWP: u8 = 0x08;
const CONTROL: u8 = 0x0a;
/// The page code that requests all pages.
const ALL_PAGES: u8 = 0x3f;
/// The subpage code that requests all subpages.
const ALL_SUBPAGES: u8 = 0xff;
/// Bytes of a short block descriptor.
const DESCRIPTOR_BYTES: usize = 8;

/// The Read-Write Error Recovery page, with only automatic write reallocation (`AWRE`) set.
const RECOVERY: [u8; 12] = [0x01, 0x0a, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// The write cache is reported as off, because writes are durable before they complete.
const CACHING: [u8; 20] = [0x08, 0x12, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// Each nexus has its own task set (`TST`), in which simple tasks may be reordered. A task that
/// another nexus aborts ends with TASK ABORTED status (`TAS`).
const CONTROLS: [u8; 12] = [CONTROL, 0x0a, 0x22, 0x10, 0, 0x40, 0, 0, 0xff, 0xff, 0, 0];
/// Informational exception reporting is disabled.
const EXCEPTIONS: [u8; 12] = [0x1c, 0x0a, 0x08, 0, 0, 0, 0, 0, 0, 0, 0, 0];

const PAGES: [&[u8]; 4] = [&RECOVERY, &CACHING, &CONTROLS, &EXCEPTIONS];

fn values(page: &[u8], values: PageControl, is_protected: bool) -> Vec<u8> {
    let mut page = page.to_vec();
    if values == PageControl::Changeable {
        page[2..].fill(0);
    }
    if page[0] == CONTROL
        && (values == PageControl::Changeable || is_protected && values == PageControl::Current)
    {
        page[4] |= SWP;
    }
    page
}

/// The parameters of a MODE SENSE.
#[derive(Clone, Copy, Debug)]
pub(super) struct ModeSenseRequest {
    pub(super) long: bool,
    pub(super) descriptor: bool,
    pub(super) values: PageControl,
    pub(super) page: u8,
    pub(super) subpage: u8,
}

/// The answer to a MODE SENSE (6 or 10).
pub(super) fn sense(
    ask: ModeSenseRequest,
    geometry: &Geometry,
    is_protected: bool,
) -> Result<Vec<u8>, Sense> {
    if ask.subpage != 0 && ask.subpage != ALL_SUBPAGES {
        return Err(Sense::cdb(3));
    }
    let wanted = |page: &&&[u8]| ask.page == ALL_PAGES || page[0] == ask.page;
    let pages: Vec<u8> = PAGES
        .iter()
        .filter(wanted)
        .flat_map(|page| values(page, ask.values, is_protected))
        .collect();
    if pages.is_empty() {
        return Err(Sense::cdb(2));
    }
    let mut descriptor = Vec::new();
    if ask.descriptor {
        let blocks = geometry.size_bytes / u64::from(geometry.logical_block_bytes);
        descriptor.extend(u32::try_from(blocks).unwrap_or(u32::MAX).to_be_bytes());
        descriptor.extend(geometry.logical_block_bytes.to_be_bytes());
    }
    // The `WP` bit, and `DPOFUA`, because commands may set DPO and FUA.
    let device = 0x10 | if geometry.read_only || is_protected { 0x80 } else { 0 };
    let rest = descriptor.len() + pages.len();
    let mut data = Vec::new();
    if ask.long {
        data.extend((rest as u16 + 6).to_be_bytes());
        data.extend([0, device, 0, 0, 0, descriptor.len() as u8]);
    } else {
        data.extend([rest as u8 + 3, 0, device, descriptor.len() as u8]);
    }
    data.extend(descriptor);
    data.extend(pages);
    Ok(data)
}

/// Validates the parameter list of a MODE SELECT (6 or 10). Returns the new software write
/// protection setting, if the list has one.
pub(super) fn select(list: &[u8], long: bool, is_protected: bool) -> Result<Option<bool>, Sense> {
    if list.is_empty() {
        return Ok(None);
    }
    let header = if long { 8 } else { 4 };
    if list.len() < header {
        return Err(Sense::LIST_LENGTH);
    }
    let descriptor = match long {
        true => usize::from(u16::from_be_bytes(field(list, 6))),
        false => usize::from(list[3]),
    };
    if descriptor != 0 && descriptor != DESCRIPTOR_BYTES {
        return Err(Sense::list(header as u16 - 1));
    }
    let mut at = header + descriptor;
    if list.len() < at {
        return Err(Sense::LIST_LENGTH);
    }
    let mut becomes = None;
    while let Some(page) = list.get(at..).filter(|rest| !rest.is_empty()) {
        let Some(known) = PAGES.iter().find(|known| known[0] == page[0]) else {
            return Err(Sense::list(at as u16));
        };
        let Some(page) = page.get(..known.len()) else { return Err(Sense::LIST_LENGTH) };
        let now = values(known, PageControl::Current, is_protected);
        let changeable = values(known, PageControl::Changeable, is_protected);
        for (byte, new) in page.iter().enumerate() {
            // The first two bytes are the page code and length, which cannot change.
            let may_change = if byte < 2 { 0 } else { changeable[byte] };
            if (new ^ now[byte]) & !may_change != 0 {
                return Err(Sense::list((at + byte) as u16));
            }
        }
        if page[0] == CONTROL {
            becomes = Some(page[4] & SWP != 0);
        }
        at += known.len();
    }
    Ok(becomes)
}
