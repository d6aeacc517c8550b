//! Loads a position-independent program and its interpreter as execve(2) does (elf(5), and section
//! 3.4 of the System V ABI for AMD64).

use super::cpu::Registers;
use super::memory::{self, AddressSpace};
use super::vdso;
use crate::units::PAGE_BYTES;
use libc::{PROT_EXEC, PROT_NONE, PROT_READ, PROT_WRITE};
use rustix::io::{Errno, Result};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The size of a main thread's stack.
pub(crate) const STACK_BYTES: u64 = 8 << 20;
const HEADER_BYTES: u64 = 56;

/// A program that is ready to run.
pub(crate) struct Loaded {
    pub(crate) registers: Registers,
    /// The contents of `/proc/PID/auxv`.
    pub(crate) auxiliary: Vec<u8>,
}

struct Object {
    base: u64,
    entry: u64,
    headers: u64,
    header_count: u64,
    interpreter: Option<String>,
}

fn words<const N: usize>(file: &File, offset: u64) -> Result<[u64; N]> {
    let mut bytes = [[0; 8]; N];
    file.read_exact_at(bytes.as_flattened_mut(), offset).map_err(|_| Errno::NOEXEC)?;
    Ok(bytes.map(u64::from_le_bytes))
}

fn map_object(space: &mut AddressSpace, path: &Path) -> Result<Object> {
    let file = File::open(path).map_err(|_| Errno::NOENT)?;
    let [magic, _, kind, entry, table, _, _, counts] = words(&file, 0)?;
    if !magic.to_le_bytes().starts_with(b"\x7fELF") || kind as u16 != libc::ET_DYN {
        return Err(Errno::NOEXEC);
    }
    let header_count = counts & 0xffff;
    let headers = (0..header_count).map(|nth| words(&file, table + nth * HEADER_BYTES));
    let headers: Vec<[u64; 6]> = headers.collect::<Result<_>>()?;
    let of_kind = |kind: u32| headers.iter().copied().filter(move |it| it[0] as u32 == kind);
    let span = of_kind(libc::PT_LOAD).map(|[_, _, address, _, _, len]| address + len).max();
    let base = space.map(None, span.ok_or(Errno::NOEXEC)?, PROT_NONE, Some((&file, 0)))?;
    for [flags, offset, address, _, file_len, len] in of_kind(libc::PT_LOAD) {
        let rights = [(libc::PF_R, PROT_READ), (libc::PF_W, PROT_WRITE), (libc::PF_X, PROT_EXEC)];
        let protection =
            rights.iter().filter(|it| (flags >> 32) as u32 & it.0 != 0).map(|it| it.1).sum();
        let (start, lead) = (base + address, address % PAGE_BYTES);
        space.map(Some(start - lead), lead + file_len, protection, Some((&file, offset - lead)))?;
        let mapped_end = (start + file_len).next_multiple_of(PAGE_BYTES);
        if len > file_len {
            memory::write(start + file_len, &vec![0; (mapped_end - start - file_len) as usize])?;
        }
        if start + len > mapped_end {
            space.map(Some(mapped_end), start + len - mapped_end, protection, None)?;
        }
    }
    let interpreter =
        of_kind(libc::PT_INTERP).next().map(|it| memory::string(base + it[2])).transpose()?;
    Ok(Object { base, entry: base + entry, headers: base + table, header_count, interpreter })
}

/// Loads the real machine's file `path` into an empty address space.
pub(crate) fn load(
    space: &mut AddressSpace,
    path: &Path,
    arguments: &[String],
    environment: &[String],
    random: [u8; 16],
) -> Result<Loaded> {
    let program = map_object(space, path)?;
    let interpreter = program.interpreter.map(|it| map_object(space, it.as_ref())).transpose()?;
    let vdso = space.map_bytes(&vdso::image(), PROT_READ | PROT_EXEC)?;
    let stack = space.map(None, STACK_BYTES, PROT_READ | PROT_WRITE, None)?;
    space.protect(stack, PAGE_BYTES, PROT_NONE)?;

    let mut top = stack + STACK_BYTES;
    let mut push = |bytes: &[u8]| {
        // The new stack is zeroed, so the gap terminates a string.
        top -= bytes.len() as u64 + 1;
        memory::write(top, bytes).map(|()| top)
    };
    let mut table = vec![arguments.len() as u64];
    for list in [arguments, environment] {
        for text in list {
            table.push(push(text.as_bytes())?);
        }
        table.push(0);
    }
    let auxiliary = [
        [libc::AT_PHDR, program.headers],
        [libc::AT_PHENT, HEADER_BYTES],
        [libc::AT_PHNUM, program.header_count],
        [libc::AT_ENTRY, program.entry],
        [libc::AT_BASE, interpreter.as_ref().map_or(0, |it| it.base)],
        [libc::AT_SYSINFO_EHDR, vdso],
        [libc::AT_PAGESZ, PAGE_BYTES],
        [libc::AT_CLKTCK, 100],
        [libc::AT_SECURE, 0],
        [libc::AT_RANDOM, push(&random)?],
        [libc::AT_EXECFN, table[1]],
        [libc::AT_NULL, 0],
    ];
    table.extend(auxiliary.as_flattened());
    let top = (top - 8 * table.len() as u64) & !15;
    memory::put_words(top, &table)?;

    let mut registers = Registers::default();
    registers.set(libc::REG_RSP, top);
    registers.set(libc::REG_RIP, interpreter.map_or(program.entry, |it| it.entry));
    let auxiliary = auxiliary.as_flattened().iter().flat_map(|it| it.to_le_bytes()).collect();
    Ok(Loaded { registers, auxiliary })
}
