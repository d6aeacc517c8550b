//! Rewrites frequent system calls into jumps, because their signals would take a quarter of a run's time.
//!
//! `syscall` has two bytes, and a jump has five. Only those two are replaced. The next three stay valid
//! instructions, and are also the upper bytes of the jump's distance. The simulation puts a stub
//! wherever they point, if that address is free.

use super::cpu;
use super::memory::{self, AddressSpace};
use crate::units::PAGE_BYTES;
use holdfast_types::IdMap;
use libc::{PROT_EXEC, PROT_READ, PROT_WRITE};
use rustix::io::{Errno, Result};
use std::collections::BTreeSet;

/// A rewrite costs about as much as this many signals.
const CALLS_MIN: u64 = 16;
const STUB_BYTES: u64 = 32;
const JUMP: u8 = 0xe9;

/// The shortcuts of one program.
#[derive(Default)]
pub(crate) struct Shortcuts {
    /// The signals so far, by the address after the call.
    calls: IdMap<u64, u64>,
    stubs: BTreeSet<u64>,
}

impl Shortcuts {
    /// Notes a signal for the call that returns to `next`.
    pub(crate) fn note(&mut self, space: &mut AddressSpace, next: u64) {
        let calls = self.calls.entry(next).or_default();
        *calls += 1;
        if *calls == CALLS_MIN {
            // Without a shortcut, the call is only slower.
            let _ = self.add(space, next);
        }
    }

    fn add(&mut self, space: &mut AddressSpace, next: u64) -> Result<()> {
        let [a, b, c] = memory::array(next)?;
        let nearest = (next + 3).wrapping_add_signed(i32::from_le_bytes([0, a, b, c]).into());
        let mut places =
            (nearest.next_multiple_of(STUB_BYTES)..nearest + 256).step_by(STUB_BYTES as usize);
        let stub = places.find(|it| !self.stubs.contains(it)).ok_or(Errno::EXIST)?;
        let page = stub - stub % PAGE_BYTES;
        if self.stubs.range(page..page + PAGE_BYTES).next().is_none() {
            if space.is_mapped(page) {
                return Err(Errno::EXIST);
            }
            space.map(Some(page), PAGE_BYTES, PROT_READ, None)?;
        }
        self.stubs.insert(stub);
        // mov rcx, next; mov r11, call_directly; jmp r11
        let entry = (cpu::call_directly as *const () as u64).to_le_bytes();
        let code =
            [&[0x48, 0xb9][..], &next.to_le_bytes(), &[0x49, 0xbb], &entry, &[0x41, 0xff, 0xe3]];
        write_code(space, stub, &code.concat())?;
        write_code(space, next - 2, &[JUMP, (stub - nearest) as u8])
    }
}

fn write_code(space: &mut AddressSpace, address: u64, code: &[u8]) -> Result<()> {
    let lead = address % PAGE_BYTES;
    space.protect(address - lead, lead + code.len() as u64, PROT_READ | PROT_WRITE | PROT_EXEC)?;
    memory::write(address, code)
}
