//! The simulated kernel: its state, and what all system calls have in common.
//!
//! A call that has to wait returns [`Halt::Wait`], and runs again from its start whenever its thread
//! is woken. It therefore changes nothing before it waits, except for its [`Progress`].

mod boot;
mod control;
mod descriptors;
mod dispatch;
mod files;
mod locks;
mod mappings;
mod paths;
mod polling;
mod proc;
mod processes;
mod scheduler;
mod signals;
mod sockets;
mod status;
mod time;
mod transfer;

use crate::agenda::{Agenda, Ticket};
use crate::fs::{DriveId, FileSystem};
use crate::host::cpu::Registers;
use crate::net::{MachineId, Network};
use crate::units::Nanos;
use descriptors::OpenFile;
use holdfast_types::{IdMap, Rng};
use processes::Process;
use rustix::io::Errno;
use slab::Slab;

type ThreadId = usize;
type ProcessId = usize;
type FileId = usize;

/// Why a system call has no result.
#[derive(Debug)]
enum Halt {
    Error(Errno),
    Wait,
    /// The thread has ended, or continues elsewhere.
    NoReturn,
    /// The simulation lacks this, and stops instead of guessing.
    Unsupported,
}

impl From<Errno> for Halt {
    fn from(error: Errno) -> Self {
        Self::Error(error)
    }
}

type Outcome<T = u64> = Result<T, Halt>;

fn has(flags: u64, bits: libc::c_int) -> bool {
    flags as libc::c_int & bits != 0
}

/// What a thread can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Channel {
    Futex(u64),
    File(FileId),
    /// A change of the drive's health.
    Drive(DriveId),
    /// The release of any file lock.
    Locks,
    /// Any process starts a program, continues or ends.
    Processes,
}

/// What a call remembers while it waits.
#[derive(Clone, Copy, Default)]
struct Progress {
    has_waited: bool,
    deadline: Option<Nanos>,
    /// The process that vfork(2) has created.
    child: Option<u32>,
    /// How many writes its file had had when a flush began.
    covered_writes: Option<u64>,
}

/// Where a thread stands.
#[derive(Clone, Default)]
struct Context {
    registers: Registers,
    /// The registers describe a system call that has not returned.
    call: Option<Progress>,
    blocked_signals: u64,
}

#[derive(Default)]
struct Thread {
    /// The id that guests see.
    number: u32,
    process: ProcessId,
    machine: MachineId,
    context: Context,
    /// The contexts that signal handlers have interrupted.
    interrupted: Vec<Context>,
    /// The futex that announces the thread's end (set_tid_address(2)).
    exit_futex: u64,
    is_ready: bool,
    channels: Vec<Channel>,
    alarm: Option<Ticket>,
}

enum Alarm {
    Thread(ThreadId),
    TimerFile(FileId),
}

pub(crate) struct Kernel {
    pub(crate) tree: FileSystem,
    /// The number of completed system calls.
    pub(crate) calls: u64,
    /// A hash of each call's thread, result and time, and of all bytes that guests have written.
    pub(crate) digest: u64,
    /// From this time on, each call is printed.
    pub(crate) trace_from: Nanos,
    network: Network,
    files: Slab<OpenFile>,
    locks: Vec<locks::Lock>,
    processes: Slab<Process>,
    threads: Slab<Thread>,
    last_number: u32,
    current: ThreadId,
    ready: Vec<ThreadId>,
    waiting: IdMap<Channel, Vec<ThreadId>>,
    alarms: Agenda<Alarm>,
    rng: Rng,
}

impl Kernel {
    fn thread(&mut self) -> &mut Thread {
        &mut self.threads[self.current]
    }

    fn process(&mut self) -> &mut Process {
        &mut self.processes[self.threads[self.current].process]
    }

    fn progress(&mut self) -> &mut Progress {
        self.thread().context.call.get_or_insert_default()
    }

    fn random_bytes(&mut self, len: u64) -> Vec<u8> {
        (0..len).map(|_| self.rng.next_u64() as u8).collect()
    }

    fn observe(&mut self, value: u64) {
        self.digest = Rng(self.digest ^ value).next_u64();
    }
}
