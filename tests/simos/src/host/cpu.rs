//! Runs a guest thread on the real CPU until its next system call.
//!
//! Syscall user dispatch (`Documentation/admin-guide/syscall-user-dispatch.rst` in Linux) turns each
//! call of a guest into a SIGSYS. The handler never returns: it continues in [`Cpu::run`].

use libc::{c_int, ucontext_t};
use std::arch::naked_asm;
use std::marker::PhantomData;
use std::mem::{offset_of, zeroed};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::{io, ptr};

const PR_SET_SYSCALL_USER_DISPATCH: c_int = 59;
const HWCAP2_FSGSBASE: u64 = 2;
/// Enough for a signal frame with the largest register state.
const SIGNAL_STACK_BYTES: usize = 64 << 10;

/// The selector that the real kernel reads: 1 while a guest runs, and 0 otherwise.
static IN_GUEST: AtomicU8 = AtomicU8::new(0);
static HOST_STACK: AtomicU64 = AtomicU64::new(0);
static GUEST_REGISTERS: AtomicU64 = AtomicU64::new(0);
static HOST_TLS: AtomicU64 = AtomicU64::new(0);

/// The state of a thread at a system call. Wider vector registers are not kept, because code that
/// uses them makes its system calls through functions, which may overwrite them anyway.
#[derive(Clone, Default)]
#[repr(C)]
pub(crate) struct Registers {
    /// In the order of `mcontext_t`, from `REG_R8` to `REG_EFL`.
    general: [u64; 18],
    xmm: [[u32; 4]; 16],
    /// The base of the segment FS.
    pub(crate) tls: u64,
}

impl Registers {
    pub(crate) fn get(&self, register: c_int) -> u64 {
        self.general[register as usize]
    }

    pub(crate) fn set(&mut self, register: c_int, value: u64) {
        self.general[register as usize] = value;
    }

    /// The number and the arguments of the system call.
    pub(crate) fn call(&self) -> (i64, [u64; 6]) {
        use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RSI};
        let arguments = [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9];
        (self.get(REG_RAX) as i64, arguments.map(|it| self.get(it)))
    }
}

/// Why a guest has left the CPU.
#[derive(PartialEq, Eq)]
pub(crate) enum Trap {
    SystemCall,
    /// A system call that needed no signal.
    Shortcut,
    SegmentationFault,
}

#[repr(C)]
struct Signalled {
    signal: u64,
    context: *const ucontext_t,
}

/// The right to run guests, which only one thread of a process can have.
pub(crate) struct Cpu(PhantomData<*const ()>);

impl Cpu {
    pub(crate) fn take() -> io::Result<Cpu> {
        static IS_TAKEN: AtomicBool = AtomicBool::new(false);
        assert!(!IS_TAKEN.swap(true, Relaxed), "a process runs one simulation");
        let memory = vec![0_u8; SIGNAL_STACK_BYTES].leak();
        let stack =
            libc::stack_t { ss_sp: memory.as_mut_ptr().cast(), ss_flags: 0, ss_size: memory.len() };
        // SAFETY: the stack and the selector live for ever, and a zeroed action is valid. With
        // SA_NODEFER and an empty mask, a handler that does not return leaves nothing to restore.
        let is_ready = unsafe {
            let mut action: libc::sigaction = zeroed();
            action.sa_sigaction = leave_guest as *const () as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER;
            libc::getauxval(libc::AT_HWCAP2) & HWCAP2_FSGSBASE != 0
                && libc::sigaltstack(&stack, ptr::null_mut()) == 0
                && libc::sigaction(libc::SIGSYS, &action, ptr::null_mut()) == 0
                && libc::sigaction(libc::SIGSEGV, &action, ptr::null_mut()) == 0
                && libc::prctl(PR_SET_SYSCALL_USER_DISPATCH, 1_u64, 0_u64, 0_u64, IN_GUEST.as_ptr())
                    == 0
        };
        let lacking = "the simulation needs Linux 5.11 or later, and a CPU with FSGSBASE";
        is_ready.then_some(Cpu(PhantomData)).ok_or_else(|| io::Error::other(lacking))
    }

    pub(crate) fn run(&mut self, registers: &mut Registers) -> Trap {
        // SAFETY: the guest runs on its own stack and thread-local storage, and `leave_guest` restores
        // ours. The context stays on the signal stack until the next guest runs.
        let (signal, general, xmm) = unsafe {
            let Signalled { signal, context } = enter_guest(registers);
            if signal == 0 {
                return Trap::Shortcut;
            }
            let machine = &(*context).uc_mcontext;
            (signal, &machine.gregs, &(*machine.fpregs)._xmm)
        };
        registers.general = std::array::from_fn(|at| general[at] as u64);
        registers.xmm = std::array::from_fn(|at| xmm[at].element);
        if signal == libc::SIGSYS as u64 { Trap::SystemCall } else { Trap::SegmentationFault }
    }
}

/// Loads all registers except RCX and R11, which every system call overwrites.
#[unsafe(naked)]
unsafe extern "sysv64" fn enter_guest(registers: &mut Registers) -> Signalled {
    naked_asm!(
        "push rbx; push rbp; push r12; push r13; push r14; push r15",
        "mov [rip + {stack}], rsp; mov [rip + {registers}], rdi",
        "rdfsbase rax; mov [rip + {host_tls}], rax",
        "mov rax, [rdi + {tls}]; wrfsbase rax",
        ".irp n, 0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15",
        "movups xmm\\n, [rdi + {xmm} + 16 * \\n]",
        ".endr",
        "push qword ptr [rdi + 136]; popfq",
        "mov r8, [rdi]; mov r9, [rdi + 8]; mov r10, [rdi + 16]; mov r11, [rdi + 136]",
        "mov r12, [rdi + 32]; mov r13, [rdi + 40]; mov r14, [rdi + 48]; mov r15, [rdi + 56]",
        "mov rsi, [rdi + 72]; mov rbp, [rdi + 80]; mov rbx, [rdi + 88]; mov rdx, [rdi + 96]",
        "mov rax, [rdi + 104]; mov rsp, [rdi + 120]; mov rcx, [rdi + 128]; mov rdi, [rdi + 64]",
        "mov byte ptr [rip + {in_guest}], 1",
        "jmp rcx",
        stack = sym HOST_STACK,
        host_tls = sym HOST_TLS,
        in_guest = sym IN_GUEST,
        registers = sym GUEST_REGISTERS,
        tls = const offset_of!(Registers, tls),
        xmm = const offset_of!(Registers, xmm),
    )
}

/// Takes the place of a `syscall` that returns to RCX. It saves the registers, and leaves with signal 0.
#[unsafe(naked)]
pub(super) unsafe extern "sysv64" fn call_directly() {
    naked_asm!(
        "mov r11, [rip + {registers}]",
        "mov [r11], r8; mov [r11 + 8], r9; mov [r11 + 16], r10; mov [r11 + 64], rdi",
        "mov [r11 + 32], r12; mov [r11 + 40], r13; mov [r11 + 48], r14; mov [r11 + 56], r15",
        "mov [r11 + 72], rsi; mov [r11 + 80], rbp; mov [r11 + 88], rbx; mov [r11 + 96], rdx",
        "mov [r11 + 104], rax; mov [r11 + 120], rsp; mov [r11 + 128], rcx",
        "mov rsp, [rip + {stack}]; pushfq; pop qword ptr [r11 + 136]",
        ".irp n, 0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15",
        "movups [r11 + {xmm} + 16 * \\n], xmm\\n",
        ".endr",
        "xor edi, edi",
        "jmp {leave}",
        registers = sym GUEST_REGISTERS,
        stack = sym HOST_STACK,
        leave = sym leave_guest,
        xmm = const offset_of!(Registers, xmm),
    )
}

/// The signal handler, which returns from [`enter_guest`]. Its third argument, the context, is in RDX
/// already. A fault of the simulation itself ends the process with SIGILL.
#[unsafe(naked)]
unsafe extern "sysv64" fn leave_guest() {
    naked_asm!(
        "cmp byte ptr [rip + {in_guest}], 0; je 2f",
        "mov byte ptr [rip + {in_guest}], 0",
        "mov rax, [rip + {host_tls}]; wrfsbase rax",
        "mov rsp, [rip + {stack}]",
        "pop r15; pop r14; pop r13; pop r12; pop rbp; pop rbx",
        "mov eax, edi",
        "ret",
        "2: ud2",
        stack = sym HOST_STACK,
        host_tls = sym HOST_TLS,
        in_guest = sym IN_GUEST,
    )
}
