//! Standard error for processes that serve clients (ADR 0108).
//!
//! After [`start`], lines pass through a bounded queue to a thread that alone waits for the reader.
//! Without it, they are written directly, as suits a command that a user waits for.

use crate::waits::{self, Dependency, Wait};
use parking_lot::{Condvar, Mutex};
use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
};
use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

/// Ordinary lines are dropped while this much is queued, which is some thousand lines.
const ORDINARY_BYTES_MAX: usize = 1 << 20;
/// The same limit for records. The audit log's own files hold them too.
const RECORD_BYTES_MAX: usize = 16 << 20;
/// The longest wait for the reader, and then for the rescue file. A process that has panicked must
/// end soon.
const FLUSH_MAX: Duration = Duration::from_secs(2);
/// How often an idle writer checks that standard error would accept a line.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The file for the lines that the reader had not taken when the process ended.
const RESCUE_FILE: &str = "unwritten.log";

static QUEUE: Mutex<Queue> = Mutex::new(Queue::new());
static QUEUED: Condvar = Condvar::new();
static DRAINED: Condvar = Condvar::new();
static STARTED: OnceLock<()> = OnceLock::new();
static RESCUE_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Decides which lines give way when the reader is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Importance {
    /// A log line.
    Ordinary,
    /// An audit record, or a message to the user.
    Record,
    /// The reason why the process ends, which is never dropped.
    Last,
}

struct Queue {
    /// The first line stays here while it is being written.
    lines: VecDeque<(Importance, Vec<u8>)>,
    bytes: usize,
    /// The dropped lines that no notice has counted yet.
    dropped: u64,
    /// A flush has timed out, and nothing has been written since.
    is_stalled: bool,
}

impl Queue {
    const fn new() -> Self {
        Self { lines: VecDeque::new(), bytes: 0, dropped: 0, is_stalled: false }
    }

    fn push(&mut self, importance: Importance, line: Vec<u8>) {
        let bytes_max = match importance {
            Importance::Ordinary => ORDINARY_BYTES_MAX,
            Importance::Record => RECORD_BYTES_MAX,
            Importance::Last => usize::MAX,
        };
        if self.bytes < bytes_max {
            self.bytes += line.len();
            self.lines.push_back((importance, line));
        } else {
            self.dropped += 1;
        }
    }

    fn pop(&mut self) {
        self.bytes -= self.lines.pop_front().map_or(0, |(_, line)| line.len());
        self.is_stalled = false;
        if self.dropped > 0 && self.bytes < ORDINARY_BYTES_MAX {
            let count = std::mem::take(&mut self.dropped);
            let notice =
                format!("({count} log lines dropped because standard error was blocked)\n");
            self.push(Importance::Ordinary, notice.into_bytes());
        }
    }
}

/// Starts the thread that writes. A process calls this once, and calls [`finish`] before it ends.
///
/// # Errors
/// The thread cannot be started.
pub fn start() -> io::Result<()> {
    std::thread::Builder::new().name("log".to_owned()).spawn(write_queued)?;
    let _ = STARTED.set(());
    Ok(())
}

/// Names the directory for [`finish`], which otherwise uses the temporary directory.
pub fn rescue_into(dir: &Path) {
    RESCUE_DIR.get_or_init(|| dir.to_owned());
}

/// Writes or queues `line`, which ends with a newline.
pub fn write(importance: Importance, line: Vec<u8>) {
    if STARTED.get().is_none() {
        return write_now(&line);
    }
    QUEUE.lock().push(importance, line);
    QUEUED.notify_one();
}

/// Waits briefly until the queue is empty, unless the reader is known to be stalled.
pub fn flush() {
    let mut queue = QUEUE.lock();
    if !queue.is_stalled {
        DRAINED.wait_while_for(&mut queue, |it| !it.lines.is_empty(), FLUSH_MAX);
        queue.is_stalled = !queue.lines.is_empty();
    }
}

/// Flushes the queue, and saves in a file what is left of it, except for ordinary lines.
pub fn finish() {
    flush();
    let mut text = Vec::new();
    for (_, line) in QUEUE.lock().lines.iter().filter(|it| it.0 != Importance::Ordinary) {
        text.extend_from_slice(line);
    }
    if text.is_empty() {
        return;
    }
    let save = move || {
        let mut options = File::options();
        options.append(true).mode(0o600);
        let own =
            RESCUE_DIR.get().and_then(|dir| options.create(true).open(dir.join(RESCUE_FILE)).ok());
        // Anybody can plant a link in the temporary directory, so a file there must be new.
        let name = format!("holdfast-{}-{RESCUE_FILE}", std::process::id());
        let mut file = match own {
            Some(file) => file,
            None => options.create_new(true).open(std::env::temp_dir().join(name))?,
        };
        file.write_all(&text)
    };
    // There is nowhere left to report a failure.
    let _ = waits::bounded(Dependency::File, RESCUE_FILE.to_owned(), FLUSH_MAX, save);
}

fn write_queued() {
    loop {
        let mut queue = QUEUE.lock();
        QUEUED.wait_while_for(&mut queue, |it| it.lines.is_empty(), PROBE_INTERVAL);
        let line = queue.lines.front().map(|(_, line)| line.clone());
        drop(queue);
        let _wait = Wait::begin(Dependency::LogReader, "standard error");
        match line {
            Some(line) => {
                write_now(&line);
                QUEUE.lock().pop();
                DRAINED.notify_all();
            }
            None => await_reader(),
        }
    }
}

fn await_reader() {
    let stderr = io::stderr();
    // The next write meets any error again.
    let _ = poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], None);
}

/// Bypasses the standard library's lock, so that a blocked write holds up no other thread.
fn write_now(mut bytes: &[u8]) {
    while !bytes.is_empty() {
        match rustix::io::write(io::stderr(), bytes) {
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => await_reader(),
            // The process keeps running if standard error is closed.
            Ok(0) | Err(_) => return,
            Ok(written) => bytes = &bytes[written..],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_counts_ordinary_lines_and_keeps_the_others() {
        let mut queue = Queue::new();
        queue.push(Importance::Ordinary, vec![0; ORDINARY_BYTES_MAX]);
        queue.push(Importance::Ordinary, b"lost".to_vec());
        queue.push(Importance::Record, vec![1; RECORD_BYTES_MAX]);
        queue.push(Importance::Last, b"panic".to_vec());
        queue.pop();
        assert_eq!(queue.lines[0].0, Importance::Record);
        queue.pop();
        assert_eq!(queue.lines[0].1, b"panic");
        assert!(queue.lines[1].1.starts_with(b"(1 log lines dropped"));
    }
}
