//! Runs one thread at a time, in an order that the seed decides. When all wait, the clock jumps.

use super::{Alarm, Channel, Halt, Kernel, Outcome, Thread, ThreadId};
use crate::host::clock;
use crate::host::cpu::{Cpu, Trap};
use crate::net::READABLE;
use crate::units::{MICROSECOND, MILLISECOND, Nanos, SECOND};

/// Computing takes no simulated time, but each system call takes this long.
const CALL_TIME: Nanos = MICROSECOND;
/// A thread loses the CPU after one of this many calls.
const PREEMPTION_ODDS: u64 = 16;
/// One of this many turns begins late, by up to [`STALL_MAX`], as on a busy machine. Without that, no
/// packet or disk request could overtake a thread.
const STALL_ODDS: u64 = 500;
const STALL_MAX: Nanos = 4 * MILLISECOND;
/// These calls depend on the layout of a program, and so on how and where it was built. They take no
/// time and no random number, so that another build of the same sources gives the same run.
const MEMORY_CALLS: [i64; 6] = [
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_mprotect,
    libc::SYS_madvise,
];

impl Kernel {
    /// Runs until the first process ends, and returns its status in the form of wait(2).
    pub(crate) fn run(&mut self, cpu: &mut Cpu, limit: Nanos) -> Result<u32, String> {
        loop {
            if let Some(status) = self.processes[0].exit_status() {
                return Ok(status);
            }
            if clock::now() > limit {
                return Err(format!(
                    "the program still runs after {} simulated seconds",
                    limit / SECOND
                ));
            }
            self.run_due_events();
            if self.ready.is_empty() {
                let next = self.alarms.next_due().into_iter().chain(self.network.next_due()).min();
                clock::advance_to(next.ok_or("all threads wait for each other")?);
                continue;
            }
            let chosen = self.rng.below(self.ready.len() as u64) as usize;
            self.current = self.ready.swap_remove(chosen);
            self.thread().is_ready = false;
            self.take_turn(cpu)?;
        }
    }

    fn run_due_events(&mut self) {
        self.network.advance_to(clock::now());
        while let Some(alarm) = self.alarms.take_due(clock::now()) {
            match alarm {
                Alarm::Thread(thread) => self.make_ready(thread),
                Alarm::TimerFile(file) => self.announce(file, READABLE),
            }
        }
        self.announce_sockets();
    }

    pub(super) fn announce_sockets(&mut self) {
        while let Some((file, events)) = self.network.changes.pop() {
            self.announce(file, events);
        }
    }

    fn take_turn(&mut self, cpu: &mut Cpu) -> Result<(), String> {
        if self.rng.one_in(STALL_ODDS) {
            let until = clock::now() + self.rng.below(STALL_MAX);
            self.park(&[], Some(until));
            return Ok(());
        }
        loop {
            if self.process().is_stopped() {
                self.park(&[Channel::Processes], None);
                return Ok(());
            }
            let machine = self.thread().machine;
            clock::set_wall_offset(self.network.machines[machine].clock_offset_ns);
            self.enter_signal_handler();
            if self.thread().context.call.is_none()
                && self.run_guest(cpu) == Trap::SegmentationFault
            {
                self.end_process(self.threads[self.current].process, libc::SIGSEGV as u32);
                return Ok(());
            }
            let (call, _) = self.thread().context.registers.call();
            let is_noticed = !MEMORY_CALLS.contains(&call);
            if !self.attempt_call(is_noticed)? {
                return Ok(());
            }
            if is_noticed && self.rng.one_in(PREEMPTION_ODDS) {
                self.make_ready(self.current);
                return Ok(());
            }
        }
    }

    fn run_guest(&mut self, cpu: &mut Cpu) -> Trap {
        let registers = &mut self.thread().context.registers;
        let (trap, next) = (cpu.run(registers), registers.get(libc::REG_RIP));
        let process = self.process();
        if let (Trap::SystemCall, Some(space)) = (&trap, &mut process.memory) {
            process.shortcuts.note(space, next);
        }
        trap
    }

    /// Returns whether the thread can continue.
    fn attempt_call(&mut self, is_noticed: bool) -> Result<bool, String> {
        clock::advance_to(clock::now() + if is_noticed { CALL_TIME } else { 0 });
        self.network.advance_to(clock::now());
        let (process, thread) = (self.process().number, self.thread().number);
        let (call, arguments) = self.thread().context.registers.call();
        let outcome = self.dispatch(call, arguments);
        self.announce_sockets();
        if clock::now() >= self.trace_from {
            let [seconds, ns] = clock::timespec(clock::now());
            let line = format!(
                "{seconds}.{ns:09} {process}/{thread} {call} {arguments:x?} {outcome:x?} {:x}",
                self.digest
            );
            eprintln!("{line}");
        }
        let result = match outcome {
            _ if !self.threads.contains(self.current) => return Ok(false),
            Ok(result) => result,
            Err(Halt::Error(error)) => -i64::from(error.raw_os_error()) as u64,
            Err(Halt::Wait) => return Ok(false),
            Err(Halt::NoReturn) => return Ok(true),
            Err(Halt::Unsupported) => {
                let command = self.process().arguments.join(" ");
                return Err(format!(
                    "system call {call} with the arguments {arguments:x?} is not simulated; it came from `{command}`"
                ));
            }
        };
        if is_noticed {
            self.calls += 1;
            [thread.into(), call as u64, result, clock::now()]
                .into_iter()
                .for_each(|it| self.observe(it));
        }
        let context = &mut self.thread().context;
        context.call = None;
        context.registers.set(libc::REG_RAX, result);
        Ok(true)
    }

    fn park(&mut self, channels: &[Channel], until: Option<Nanos>) {
        for channel in channels {
            self.waiting.entry(*channel).or_default().push(self.current);
        }
        self.thread().channels.extend(channels);
        self.thread().alarm = until.map(|due| self.alarms.add(due, Alarm::Thread(self.current)));
    }

    /// Suspends the current call until one of the channels is woken, or its deadline has come.
    pub(super) fn wait<T>(&mut self, channels: &[Channel]) -> Outcome<T> {
        self.progress().has_waited = true;
        let deadline = self.progress().deadline;
        self.park(channels, deadline);
        Err(Halt::Wait)
    }

    /// Whether the current call's timeout has passed, counted from its first attempt.
    pub(super) fn has_timed_out(&mut self, timeout: Option<Nanos>) -> bool {
        let (now, progress) = (clock::now(), self.progress());
        progress.deadline = progress.deadline.or(timeout.map(|it| now.saturating_add(it)));
        progress.deadline.is_some_and(|due| due <= now)
    }

    /// Wakes up to `count` threads, and returns how many there were.
    pub(super) fn wake_some(&mut self, channel: Channel, count: u64) -> u64 {
        for woken in 0..count {
            let Some(waiters) = self.waiting.get(&channel) else { return woken };
            self.make_ready(waiters[0]);
        }
        count
    }

    pub(super) fn wake(&mut self, channel: Channel) {
        self.wake_some(channel, u64::MAX);
    }

    pub(super) fn make_ready(&mut self, id: ThreadId) {
        let thread = &mut self.threads[id];
        self.alarms.cancel(thread.alarm.take());
        for channel in thread.channels.drain(..) {
            let waiters = self.waiting.entry(channel).or_default();
            waiters.retain(|it| *it != id);
            if waiters.is_empty() {
                self.waiting.remove(&channel);
            }
        }
        if !std::mem::replace(&mut thread.is_ready, true) {
            self.ready.push(id);
        }
    }

    pub(super) fn add_thread(&mut self, thread: Thread) -> ThreadId {
        self.last_number += 1;
        let id = self.threads.insert(Thread { number: self.last_number, ..thread });
        self.processes[self.threads[id].process].threads.push(id);
        self.make_ready(id);
        id
    }

    pub(super) fn remove_thread(&mut self, id: ThreadId) {
        self.make_ready(id);
        self.ready.retain(|it| *it != id);
        self.processes[self.threads.remove(id).process].threads.retain(|it| *it != id);
    }
}
