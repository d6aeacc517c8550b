//! Forwards the children's logs to this process's standard error, line by line.
//!
//! A blocked terminal (Ctrl-S, a stopped pager) must not block the nodes. Their pipes are therefore
//! always drained, and lines that overflow the queue are counted and dropped.

use crate::failure::Failure;
use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    thread::JoinHandle,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, BufReader},
    sync::oneshot,
    time::timeout,
};

/// Lines that may wait for a slow standard error.
const WAITING_MAX: usize = 1024;
/// The maximum length of a line. Longer lines are split.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The longest wait for queued lines at shutdown.
const FINISH_MAX: Duration = Duration::from_secs(1);

/// The queue of log lines, and the thread that writes them.
#[derive(Debug)]
pub(crate) struct LogLines {
    sender: SyncSender<Vec<u8>>,
    dropped: Arc<AtomicU64>,
    written: oneshot::Receiver<()>,
    _writer: JoinHandle<()>,
}

impl LogLines {
    /// Starts the thread that writes.
    pub(super) fn new() -> Result<Self, Failure> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let (done, written) = oneshot::channel();
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = dropped.clone();
        let writer = std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || {
                write(&receiver, &counter);
                // The receiver may have timed out already.
                let _ = done.send(());
            })
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self { sender, dropped, written, _writer: writer })
    }

    /// Forwards `log` until it ends, and prefixes each line with the node's name.
    pub(super) fn follow(&self, node: String, log: impl AsyncRead + Unpin + Send + 'static) {
        let (sender, dropped) = (self.sender.clone(), self.dropped.clone());
        tokio::spawn(async move {
            let mut log = BufReader::new(log);
            let mut line = prefix(&node);
            loop {
                let chunk = match log.fill_buf().await {
                    Ok([]) | Err(_) => break,
                    Ok(chunk) => chunk,
                };
                let remaining = LINE_BYTES_MAX.saturating_sub(line.len()).max(1);
                let (take, is_complete) =
                    match chunk.iter().take(remaining).position(|&c| c == b'\n') {
                        Some(end) => (end + 1, true),
                        None => (chunk.len().min(remaining), chunk.len() >= remaining),
                    };
                line.extend_from_slice(&chunk[..take]);
                log.consume(take);
                if is_complete {
                    send(&sender, &dropped, std::mem::replace(&mut line, prefix(&node)));
                }
            }
            if line.len() > prefix(&node).len() {
                send(&sender, &dropped, line);
            }
        });
    }

    /// Waits until all lines are written, for at most `FINISH_MAX`.
    pub(super) async fn finish(self) {
        let Self { sender, written, .. } = self;
        drop(sender);
        // A blocked standard error must not delay the exit any further.
        let _ = timeout(FINISH_MAX, written).await;
    }
}

fn prefix(node: &str) -> Vec<u8> {
    format!("{node} | ").into_bytes()
}

fn send(sender: &SyncSender<Vec<u8>>, dropped: &AtomicU64, mut line: Vec<u8>) {
    if line.last() != Some(&b'\n') {
        line.push(b'\n');
    }
    if let Err(TrySendError::Full(_)) = sender.try_send(line) {
        dropped.fetch_add(1, Ordering::Relaxed);
    }
}

fn write(receiver: &Receiver<Vec<u8>>, dropped: &AtomicU64) {
    while let Ok(line) = receiver.recv() {
        let mut out = std::io::stderr().lock();
        // A closed standard error leaves nowhere to report the failure.
        let _ = out.write_all(&line);
        let missed = dropped.swap(0, Ordering::Relaxed);
        if missed > 0 {
            let _ =
                writeln!(out, "({missed} log lines dropped because standard error was blocked)");
        }
    }
}
