//! The guests' vDSO (vdso(7)): a shared object through which they read the simulated clock.

use super::clock;
use crate::units::PAGE_BYTES;

const HEADERS: u64 = 0x40;
const DYNAMIC: u64 = 0x100;
const HASH: u64 = 0x180;
const SYMBOLS: u64 = 0x1a0;
const STRINGS: u64 = 0x200;
const CODE: u64 = 0x240;
const NAMES: &[u8] = b"\0__vdso_clock_gettime\0__vdso_getcpu\0";

/// Returns the object's bytes. elf(5) describes its fields.
pub(super) fn image() -> Vec<u8> {
    let mut image = vec![0; PAGE_BYTES as usize];
    let mut put =
        |at: u64, bytes: &[u8]| image[at as usize..][..bytes.len()].copy_from_slice(bytes);
    let words = |all: &[u64]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<u8>>();
    put(0, b"\x7fELF\x02\x01\x01");
    // ET_DYN for x86-64, with two program headers.
    put(16, &words(&[3 | 62 << 16 | 1 << 32, 0, HEADERS, 0, 64 << 32 | 56 << 48, 2]));
    // PT_LOAD, readable and executable, and PT_DYNAMIC, readable.
    put(HEADERS, &words(&[1 | 5 << 32, 0, 0, 0, PAGE_BYTES, PAGE_BYTES, PAGE_BYTES]));
    put(HEADERS + 56, &words(&[2 | 4 << 32, DYNAMIC, DYNAMIC, DYNAMIC, 96, 96, 8]));
    // DT_HASH, DT_STRTAB, DT_SYMTAB, DT_STRSZ and DT_SYMENT.
    put(DYNAMIC, &words(&[4, HASH, 5, STRINGS, 6, SYMBOLS, 10, NAMES.len() as u64, 11, 24]));
    // One bucket, whose chain has both functions. Symbol 0 is undefined.
    put(HASH, &words(&[1 | 3 << 32, 1, 2]));
    put(STRINGS, NAMES);
    let functions = [(1, clock::clock_gettime as *const ()), (22, getcpu as *const ())];
    for (nth, (name, function)) in (1..).zip(functions) {
        let code = CODE + 16 * nth;
        // STB_GLOBAL and STT_FUNC.
        put(SYMBOLS + 24 * nth, &words(&[name | 0x12 << 32 | 1 << 48, code, 12]));
        // mov rax, function; jmp rax
        put(code, &[&[0x48, 0xb8][..], &(function as u64).to_le_bytes(), &[0xff, 0xe0]].concat());
    }
    image
}

/// rustix requires every vDSO to have this function.
extern "C" fn getcpu(cpu: Option<&mut u32>, node: Option<&mut u32>) -> libc::c_int {
    cpu.into_iter().chain(node).for_each(|it| *it = 0);
    0
}
