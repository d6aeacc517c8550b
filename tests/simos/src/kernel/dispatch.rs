//! The table of system calls. Section 2 of the manual pages describes their arguments.
// The names of the calls are those of libc.
#![allow(non_upper_case_globals)]

use super::descriptors::Object;
use super::polling::Epoll;
use super::time::{YIELD_TIME, milliseconds, time_until, timespec};
use super::transfer::Transfer;
use super::{Halt, Kernel, Outcome, has, paths, proc};
use crate::fs::Node;
use crate::host::{clock, memory};
use libc::*;
use rustix::io::{Errno, Result};
use std::collections::BTreeMap;

const CWD: u64 = AT_FDCWD as u64;
const ARCH_SET_FS: u64 = 0x1002;

fn done(result: Result<()>) -> Outcome {
    Ok(result.map(|()| 0)?)
}

impl Kernel {
    pub(super) fn dispatch(&mut self, call: c_long, arguments: [u64; 6]) -> Outcome {
        let [a, b, c, d, e, f] = arguments;
        match call {
            // Reading and writing.
            SYS_read => self.read(a, &Transfer::of(b, c)),
            SYS_readv => self.read(a, &Transfer::vectored(b, c)?),
            SYS_pread64 => self.read(a, &Transfer::of(b, c).at(d, 0)),
            SYS_preadv | SYS_preadv2 => self.read(a, &Transfer::vectored(b, c)?.at(d, 0)),
            SYS_recvfrom => self.read(a, &Transfer::of(b, c).with_message_flags(d)),
            SYS_recvmsg => self.read(a, &Transfer::message(b, c)?),
            SYS_write => self.write(a, &Transfer::of(b, c)),
            SYS_writev => self.write(a, &Transfer::vectored(b, c)?),
            SYS_pwrite64 => self.write(a, &Transfer::of(b, c).at(d, 0)),
            SYS_pwritev => self.write(a, &Transfer::vectored(b, c)?.at(d, 0)),
            SYS_pwritev2 => self.write(a, &Transfer::vectored(b, c)?.at(d, f)),
            SYS_sendto => self.write(a, &Transfer::of(b, c).with_message_flags(d)),
            SYS_sendmsg => self.write(a, &Transfer::message(b, c)?),

            // Waiting and time.
            SYS_futex => self.futex(a, b, c as u32, d),
            SYS_epoll_create1 => Ok(self.open_object(Object::Epoll(Epoll::default()), a)),
            SYS_epoll_ctl => self.change_watch(a, b as c_int, c, d),
            SYS_epoll_wait | SYS_epoll_pwait => {
                self.wait_for_events(a, b, c as u32, milliseconds(d))
            }
            SYS_epoll_pwait2 => self.wait_for_events(a, b, c as u32, timespec(d)?),
            SYS_poll => self.poll(a, b as u32, milliseconds(c)),
            SYS_ppoll => self.poll(a, b as u32, timespec(c)?),
            SYS_eventfd2 if !has(b, EFD_SEMAPHORE) => {
                Ok(self.open_object(Object::Counter((a as u32).into()), b))
            }
            SYS_timerfd_create if a as c_int != CLOCK_REALTIME => {
                Ok(self.open_object(Object::Timer(None), b))
            }
            SYS_timerfd_settime => self.set_timer(a, b, c, d),
            SYS_sched_yield => self.sleep(Some(YIELD_TIME)),
            SYS_nanosleep => self.sleep(timespec(a)?),
            SYS_clock_nanosleep => {
                self.sleep(time_until(c, has(b, TIMER_ABSTIME).then_some(a as c_int))?)
            }
            SYS_clock_gettime => {
                done(memory::put_words(b, &clock::timespec(clock::read(a as c_int))))
            }
            SYS_gettimeofday => {
                let [seconds, ns] = clock::timespec(clock::read(CLOCK_REALTIME));
                done(memory::put_words(a, &[seconds, ns / 1000]))
            }
            SYS_time => {
                let [seconds, _] = clock::timespec(clock::read(CLOCK_REALTIME));
                done(memory::put_words(a, &[seconds])).and(Ok(seconds))
            }

            // Descriptors and open files.
            SYS_close => self.close(a),
            SYS_dup => self.fcntl(a, F_DUPFD, 0),
            SYS_dup2 => self.duplicate_onto(a, b as u32, 0),
            SYS_dup3 => self.duplicate_onto(a, b as u32, c),
            SYS_fcntl => self.fcntl(a, b as c_int, c),
            SYS_ioctl => self.ioctl(a, b as u32, c),
            SYS_flock => self.lock_file(a, b),
            SYS_lseek => self.seek(a, b, c as c_int),
            SYS_fsync | SYS_fdatasync => self.flush(a),
            SYS_ftruncate => self.inode(a).map(|inode| self.truncate(inode, b))?,
            SYS_fallocate => self.allocate(a, b, c, d),
            SYS_getdents64 => self.list(a, b, c as u32),
            SYS_fstat => self.stat(a, b),
            SYS_fstatfs => self.stat_drive(a, b),

            // Paths.
            SYS_open => self.open((CWD, a), b, c),
            SYS_openat => self.open((a, b), c, d),
            SYS_stat => self.by_path((CWD, a), 0, |it, fd| it.stat(fd, b)),
            SYS_lstat => {
                self.by_path((CWD, a), AT_SYMLINK_NOFOLLOW as u64, |it, fd| it.stat(fd, b))
            }
            SYS_newfstatat => self.by_path((a, b), d, |it, fd| it.stat(fd, c)),
            SYS_statfs => self.by_path((CWD, a), 0, |it, fd| it.stat_drive(fd, b)),
            SYS_access => self.by_path((CWD, a), 0, |_, _| Ok(0)),
            SYS_faccessat | SYS_faccessat2 => self.by_path((a, b), 0, |_, _| Ok(0)),
            SYS_mkdir => self.create((CWD, a), Node::Directory(BTreeMap::new()), b).and(Ok(0)),
            SYS_mkdirat => self.create((a, b), Node::Directory(BTreeMap::new()), c).and(Ok(0)),
            SYS_mknodat if c as u32 & S_IFMT == S_IFSOCK => {
                self.create((a, b), Node::Socket, c).and(Ok(0))
            }
            SYS_symlink => {
                self.create((CWD, b), Node::Symlink(memory::string(a)?), 0o777).and(Ok(0))
            }
            SYS_symlinkat => {
                self.create((b, c), Node::Symlink(memory::string(a)?), 0o777).and(Ok(0))
            }
            SYS_readlink => self.read_link((CWD, a), b, c),
            SYS_readlinkat => self.read_link((a, b), c, d),
            SYS_linkat => self.link((a, b), (c, d), false).and(Ok(0)),
            SYS_rename => self.rename((CWD, a), (CWD, b), true),
            SYS_renameat => self.rename((a, b), (c, d), true),
            SYS_renameat2 if e as u32 <= RENAME_NOREPLACE => {
                self.rename((a, b), (c, d), e as u32 == 0)
            }
            SYS_unlink => self.remove((CWD, a), false),
            SYS_rmdir => self.remove((CWD, a), true),
            SYS_unlinkat => self.remove((a, b), has(c, AT_REMOVEDIR)),
            SYS_chmod => self.set_permissions((CWD, a), b),
            SYS_fchmod => self.set_permissions((a, 0), b),
            SYS_fchmodat => self.set_permissions((a, b), c),
            SYS_utimensat => self.set_times((a, b), c, d),
            SYS_chdir => self.change_directory((CWD, a)),
            SYS_fchdir => self.change_directory((a, 0)),
            SYS_getcwd => self.current_directory(a, b),
            SYS_umask => Ok(paths::UMASK.into()),

            // Sockets.
            SYS_socket => self.new_socket(a as c_int, b),
            SYS_socketpair => self.new_pair(AF_UNIX, b, d),
            SYS_pipe2 => self.new_pair(AF_UNSPEC, b, a),
            SYS_bind => self.bind(a, b),
            SYS_listen => self.listen(a),
            SYS_connect => self.connect(a, b),
            SYS_accept4 => self.accept(a, b, c, d),
            SYS_shutdown => self.shut_down(a, b as c_int),
            SYS_getsockname => self.socket_address(a, false, b, c),
            SYS_getpeername => self.socket_address(a, true, b, c),
            SYS_setsockopt => self.set_option(a, (b as c_int, c as c_int), d),
            SYS_getsockopt => self.option(a, (b as c_int, c as c_int), d, e),
            SYS_setns => self.enter_machine(a),

            // Memory. When a mapping cannot grow, realloc(3) copies it.
            SYS_brk => Ok(self.memory()?.set_heap_end(a)?),
            SYS_mmap => self.map(arguments),
            SYS_munmap => done(self.memory()?.unmap(a, b)),
            SYS_mprotect => done(self.memory()?.protect(a, b, c as c_int)),
            SYS_madvise if c as c_int == MADV_DONTNEED => done(self.memory()?.discard(a, b)),
            SYS_madvise if !(0..=MADV_KEEPONFORK).contains(&(c as c_int)) => {
                Err(Errno::INVAL.into())
            }
            SYS_mremap => Err(Errno::NOMEM.into()),

            // Threads, processes and signals.
            SYS_clone => self.clone_thread(arguments),
            SYS_execve => {
                self.execute(&memory::string(a)?, memory::strings(b)?, memory::strings(c)?)?;
                Err(Halt::NoReturn)
            }
            SYS_exit => self.end_thread(u32::from(a as u8) << 8),
            SYS_exit_group => {
                self.end_process(self.threads[self.current].process, u32::from(a as u8) << 8);
                Err(Halt::NoReturn)
            }
            SYS_wait4 => self.reap(a as i32, b, c),
            SYS_pidfd_open => {
                self.find_process(a as u32)?;
                Ok(self.open_object(Object::Process(a as u32), b | O_CLOEXEC as u64))
            }
            SYS_arch_prctl if a == ARCH_SET_FS => {
                self.thread().context.registers.tls = b;
                Ok(0)
            }
            SYS_prctl if a as c_int == PR_SET_PDEATHSIG => {
                self.process().signals.on_parent_death = b as c_int;
                Ok(0)
            }
            SYS_getpid => Ok(self.process().number.into()),
            SYS_getppid => Ok(self.process().parent.into()),
            SYS_gettid | SYS_set_tid_address => Ok(self.thread().number.into()),
            SYS_kill => self.kill(a as i32, b as c_int),
            SYS_tgkill => self.kill(a as i32, c as c_int),
            SYS_rt_sigaction => self.set_signal_action(a as c_int, b, c),
            SYS_rt_sigprocmask => self.set_signal_mask(a as c_int, b, c),
            SYS_rt_sigreturn => self.leave_signal_handler(),
            // No handler sees a stack overflow, so this claims that every thread has its second stack.
            SYS_sigaltstack => done(memory::put_words(b, &[0; 3])),

            // The machine.
            SYS_getrandom => done(memory::write(a, &self.random_bytes(b))).and(Ok(b)),
            SYS_uname => self.uname(a),
            SYS_sched_getaffinity => done(memory::put_words(c, &[proc::CPU_MASK])).and(Ok(8)),
            SYS_prlimit64 => done(memory::put_words(d, &proc::limit(b as u32))),

            // Everything belongs to root, and hints change nothing.
            SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid | SYS_setpgid | SYS_setsid => Ok(0),
            SYS_chown | SYS_lchown | SYS_fchown | SYS_fchownat => Ok(0),
            SYS_madvise | SYS_fadvise64 | SYS_set_robust_list => Ok(0),
            SYS_prctl if matches!(a as c_int, PR_SET_NAME | PR_SET_DUMPABLE) => Ok(0),

            // Real systems may lack these too, so their callers have another way.
            SYS_prctl | SYS_arch_prctl => Err(Errno::INVAL.into()),
            SYS_setxattr..=SYS_fremovexattr => Err(Errno::OPNOTSUPP.into()),
            SYS_io_uring_setup | SYS_clone3 | SYS_rseq | SYS_statx | SYS_fchmodat2 => {
                Err(Errno::NOSYS.into())
            }
            SYS_copy_file_range | SYS_sendfile | SYS_splice => Err(Errno::NOSYS.into()),
            _ => Err(Halt::Unsupported),
        }
    }
}
