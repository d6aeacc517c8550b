//! The start and the end of threads and processes. All guests share one address space, so a process
//! can only come from vfork(2), as in posix_spawn(3), and not from fork(2).

use super::descriptors::{Descriptor, Object};
use super::signals::Signals;
use super::{Channel, Context, Halt, Kernel, Outcome, ProcessId, Thread, ThreadId, has};
use crate::fs::Place;
use crate::host::loader;
use crate::host::memory::{self, AddressSpace};
use crate::host::shortcuts::Shortcuts;
use crate::net::READABLE;
use rustix::io::{Errno, Result};

/// Hides the instruction RDRAND from AWS-LC, which would mix it into its random numbers.
const NO_RDRAND: &str = "OPENSSL_ia32cap=~0x4000000000000000";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Life {
    #[default]
    Running,
    Stopped,
    /// With its status in the form of wait(2).
    Ended(u32),
}

#[derive(Default)]
pub(crate) struct Process {
    /// The id that guests see.
    pub(crate) number: u32,
    pub(crate) parent: u32,
    pub(crate) life: Life,
    pub(crate) threads: Vec<ThreadId>,
    pub(crate) descriptors: Vec<Option<Descriptor>>,
    pub(crate) directory: String,
    pub(crate) signals: Signals,
    /// Until it starts a program, a process borrows its parent's memory.
    pub(crate) memory: Option<AddressSpace>,
    pub(crate) shortcuts: Shortcuts,
    pub(crate) program: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) auxiliary: Vec<u8>,
}

impl Process {
    pub(crate) fn is_stopped(&self) -> bool {
        self.life == Life::Stopped
    }

    pub(crate) fn exit_status(&self) -> Option<u32> {
        if let Life::Ended(status) = self.life { Some(status) } else { None }
    }
}

impl Kernel {
    pub(super) fn find_process(&self, number: u32) -> Result<ProcessId> {
        self.processes.iter().find(|it| it.1.number == number).map(|it| it.0).ok_or(Errno::SRCH)
    }

    pub(super) fn has_ended(&self, number: u32) -> bool {
        !self.find_process(number).is_ok_and(|it| self.processes[it].exit_status().is_none())
    }

    pub(super) fn clone_thread(
        &mut self,
        [flags, stack, parent_tid, child_tid, tls, _]: [u64; 6],
    ) -> Outcome {
        let Thread { process, machine, .. } = *self.thread();
        let mut context = Context { call: None, ..self.thread().context.clone() };
        context.registers.set(libc::REG_RAX, 0);
        context.registers.set(libc::REG_RSP, stack);
        if has(flags, libc::CLONE_THREAD) {
            context.registers.tls = tls;
            self.add_thread(Thread {
                process,
                machine,
                context,
                exit_futex: child_tid,
                ..Thread::default()
            });
            memory::put_int(parent_tid, self.last_number)?;
            return Ok(self.last_number.into());
        }
        if flags as i32 != libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD {
            return Err(Halt::Unsupported);
        }
        let Some(child) = self.progress().child else {
            let process = self.copy_process(process);
            self.add_thread(Thread { process, machine, context, ..Thread::default() });
            self.progress().child = Some(self.last_number);
            return self.wait(&[Channel::Processes]);
        };
        if self.has_ended(child) || self.processes[self.find_process(child)?].memory.is_some() {
            return Ok(child.into());
        }
        self.wait(&[Channel::Processes])
    }

    fn copy_process(&mut self, parent: ProcessId) -> ProcessId {
        let parent = &self.processes[parent];
        parent.descriptors.iter().flatten().for_each(|it| self.files[it.file].references += 1);
        let child = Process {
            number: self.last_number + 1,
            parent: parent.number,
            descriptors: parent.descriptors.clone(),
            directory: parent.directory.clone(),
            signals: parent.signals.inherited(),
            program: parent.program.clone(),
            ..Process::default()
        };
        self.processes.insert(child)
    }

    pub(super) fn execute(
        &mut self,
        path: &str,
        arguments: Vec<String>,
        mut environment: Vec<String>,
    ) -> Result<()> {
        let program =
            if path == "/proc/self/exe" { self.process().program.clone() } else { path.to_owned() };
        let Place::Host(file) = self.resolve(libc::AT_FDCWD as u64, &program, true)? else {
            return Err(Errno::NOENT);
        };
        environment.retain(|it| it != NO_RDRAND);
        environment.insert(0, NO_RDRAND.to_owned());
        let is_free = |slot: &u64| {
            self.processes.iter().flat_map(|it| &it.1.memory).all(|it| it.slot != *slot)
        };
        let mut space =
            AddressSpace::new((0..memory::SPACES_MAX).find(is_free).ok_or(Errno::NOMEM)?);
        let random = std::array::from_fn(|_| self.rng.next_u64() as u8);
        let loaded = loader::load(&mut space, &file, &arguments, &environment, random)?;

        for thread in self.process().threads.clone() {
            if thread != self.current {
                self.remove_thread(thread);
            }
        }
        self.close_all(self.threads[self.current].process, |it| it.closes_on_exec);
        let process = self.process();
        process.signals = process.signals.inherited();
        (process.memory, process.auxiliary) = (Some(space), loaded.auxiliary);
        process.shortcuts = Shortcuts::default();
        (process.program, process.arguments) = (program, arguments);
        let context = &mut self.thread().context;
        (context.registers, context.call) = (loaded.registers, None);
        self.wake(Channel::Processes);
        Ok(())
    }

    pub(super) fn end_thread(&mut self, status: u32) -> Outcome {
        let Thread { process, exit_futex, .. } = *self.thread();
        memory::put_int(exit_futex, 0)?;
        self.wake(Channel::Futex(exit_futex));
        self.remove_thread(self.current);
        if self.processes[process].threads.is_empty() {
            self.end_process(process, status);
        }
        Err(Halt::NoReturn)
    }

    pub(super) fn end_process(&mut self, id: ProcessId, status: u32) {
        let Process { number, parent, life: Life::Running | Life::Stopped, .. } =
            self.processes[id]
        else {
            return;
        };
        while let Some(&thread) = self.processes[id].threads.last() {
            self.remove_thread(thread);
        }
        self.close_all(id, |_| true);
        let process = &mut self.processes[id];
        (process.life, process.memory, process.arguments) = (Life::Ended(status), None, Vec::new());
        // A child that still borrows the memory cannot outlive it.
        let children = self.processes.iter().filter(|it| it.1.parent == number);
        let signals = children.map(|(child, it)| {
            (child, if it.memory.is_some() { it.signals.on_parent_death } else { libc::SIGKILL })
        });
        let signals: Vec<_> =
            signals.chain(self.find_process(parent).map(|it| (it, libc::SIGCHLD))).collect();
        signals.into_iter().for_each(|(process, signal)| self.signal(process, signal));
        let handles = self
            .files
            .iter()
            .filter(|it| matches!(it.1.object, Object::Process(of) if of == number));
        for file in handles.map(|it| it.0).collect::<Vec<_>>() {
            self.announce(file, READABLE);
        }
        self.wake(Channel::Processes);
    }

    pub(super) fn reap(&mut self, wanted: i32, status_address: u64, flags: u64) -> Outcome {
        let parent = self.process().number;
        let is_wanted =
            |it: &Process| it.parent == parent && (wanted <= 0 || it.number == wanted as u32);
        let children = self.processes.iter().filter(|it| is_wanted(it.1));
        match children.map(|(id, child)| (child.exit_status(), id)).max().ok_or(Errno::CHILD)? {
            (Some(status), id) => {
                memory::put_int(status_address, status)?;
                Ok(self.processes.remove(id).number.into())
            }
            (None, _) if has(flags, libc::WNOHANG) => Ok(0),
            (None, _) => self.wait(&[Channel::Processes]),
        }
    }
}
