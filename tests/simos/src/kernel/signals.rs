//! Signals. A call that a handler interrupts always starts again, and never fails with EINTR.

use super::processes::Life;
use super::{Channel, Halt, Kernel, Outcome, ProcessId};
use crate::host::memory;
use libc::c_int;
use rustix::io::Errno;
use std::collections::BTreeMap;

const DEFAULT: u64 = libc::SIG_DFL as u64;
const IGNORE: u64 = libc::SIG_IGN as u64;
/// The interrupted code may use this much below its stack pointer.
const RED_ZONE_BYTES: u64 = 128;
const SIGINFO_WORDS: usize = 16;

#[derive(Default)]
pub(crate) struct Signals {
    /// The handler, flags, restorer and mask of each signal, as rt_sigaction(2) passes them.
    actions: BTreeMap<c_int, [u64; 4]>,
    pending: u64,
    /// The setting `PR_SET_PDEATHSIG`, or 0.
    pub(crate) on_parent_death: c_int,
}

impl Signals {
    /// What a new program keeps.
    pub(crate) fn inherited(&self) -> Signals {
        Signals {
            actions: self.actions.clone().into_iter().filter(|it| it.1[0] == IGNORE).collect(),
            ..Signals::default()
        }
    }

    fn action(&self, signal: c_int) -> [u64; 4] {
        self.actions.get(&signal).copied().unwrap_or_default()
    }
}

fn bit(signal: c_int) -> u64 {
    1 << (signal - 1)
}

impl Kernel {
    pub(super) fn set_signal_action(&mut self, signal: c_int, new: u64, old: u64) -> Outcome {
        let signals = &mut self.process().signals;
        let before = signals.action(signal);
        if new != 0 {
            signals.actions.insert(signal, memory::words(new)?);
        }
        memory::put_words(old, &before)?;
        Ok(0)
    }

    pub(super) fn set_signal_mask(&mut self, how: c_int, new: u64, old: u64) -> Outcome {
        let blocked = &mut self.thread().context.blocked_signals;
        let before = *blocked;
        if new != 0 {
            let [set] = memory::words(new)?;
            *blocked = match how {
                libc::SIG_BLOCK => before | set,
                libc::SIG_UNBLOCK => before & !set,
                _ => set,
            };
        }
        memory::put_words(old, &[before])?;
        Ok(0)
    }

    pub(super) fn kill(&mut self, process: i32, signal: c_int) -> Outcome {
        if process <= 0 || !(0..=64).contains(&signal) {
            return Err(Halt::Unsupported);
        }
        self.signal(self.find_process(process as u32)?, signal);
        Ok(0)
    }

    pub(super) fn signal(&mut self, id: ProcessId, signal: c_int) {
        let process = &mut self.processes[id];
        match (signal, process.signals.action(signal)[0]) {
            _ if process.exit_status().is_some() => {}
            (libc::SIGSTOP, _) => process.life = Life::Stopped,
            (libc::SIGCONT, _) => {
                process.life = Life::Running;
                self.wake(Channel::Processes);
            }
            (0, _) | (_, IGNORE) | (libc::SIGCHLD | libc::SIGWINCH | libc::SIGURG, DEFAULT) => {}
            (_, DEFAULT) => self.end_process(id, signal as u32),
            _ => {
                process.signals.pending |= bit(signal);
                let takes =
                    |it: &usize| self.threads[*it].context.blocked_signals & bit(signal) == 0;
                // The current thread looks for signals by itself.
                let taker =
                    process.threads.iter().copied().find(takes).filter(|it| *it != self.current);
                taker.into_iter().for_each(|it| self.make_ready(it));
            }
        }
    }

    /// Makes the current thread call the handler of a pending signal, if it takes one.
    pub(super) fn enter_signal_handler(&mut self) {
        let thread = &mut self.threads[self.current];
        let signals = &mut self.processes[thread.process].signals;
        let taken = signals.pending & !thread.context.blocked_signals;
        if taken == 0 {
            return;
        }
        let signal = taken.trailing_zeros() as c_int + 1;
        signals.pending &= !bit(signal);
        let [handler @ (2..), _, restorer, mask] = signals.action(signal) else { return };
        thread.interrupted.push(thread.context.clone());
        thread.context.call = None;
        thread.context.blocked_signals |= mask | bit(signal);
        let registers = &mut thread.context.registers;
        let info = (registers.get(libc::REG_RSP) - RED_ZONE_BYTES - 8 * SIGINFO_WORDS as u64) & !15;
        let mut frame = [0; 1 + SIGINFO_WORDS];
        (frame[0], frame[1]) = (restorer, signal as u64);
        assert_eq!(
            memory::put_words(info - 8, &frame),
            Ok(()),
            "a stack lies outside the guests' memory"
        );
        registers.set(libc::REG_RSP, info - 8);
        registers.set(libc::REG_RDI, signal as u64);
        registers.set(libc::REG_RSI, info);
        registers.set(libc::REG_RDX, 0);
        registers.set(libc::REG_RIP, handler);
    }

    pub(super) fn leave_signal_handler(&mut self) -> Outcome {
        self.thread().context = self.thread().interrupted.pop().ok_or(Errno::INVAL)?;
        Err(Halt::NoReturn)
    }
}
