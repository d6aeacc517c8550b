//! Forwards the children's logs to this process's standard error, line by line. Their pipes are
//! always drained, even while the terminal is blocked.

use holdfast_io::output::{self, Importance};
use std::time::Duration;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, BufReader},
    sync::watch,
    time::timeout,
};

/// The maximum length of a line. Longer lines are split.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The longest wait for the children's last lines at shutdown.
const FINISH_MAX: Duration = Duration::from_secs(1);

/// The logs that are being forwarded, each of which holds a receiver.
#[derive(Debug)]
pub(crate) struct LogLines(watch::Sender<()>);

impl LogLines {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(()))
    }

    /// Forwards `log` until it ends, and prefixes each line with the node's name.
    pub(super) fn follow(&self, node: String, log: impl AsyncRead + Unpin + Send + 'static) {
        let following = self.0.subscribe();
        tokio::spawn(async move {
            let _following = following;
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
                    send(&node, std::mem::replace(&mut line, prefix(&node)));
                }
            }
            if line.len() > prefix(&node).len() {
                send(&node, line);
            }
        });
    }

    /// Waits briefly until all logs have ended and their lines are written.
    pub(super) async fn finish(self) {
        let _ = timeout(FINISH_MAX, self.0.closed()).await;
        output::flush();
    }
}

fn prefix(node: &str) -> Vec<u8> {
    format!("{node} | ").into_bytes()
}

fn send(node: &str, mut line: Vec<u8>) {
    if line.last() != Some(&b'\n') {
        line.push(b'\n');
    }
    // A log line begins with its date, whereas a panic or a fatal error does not.
    let is_ordinary = line.get(prefix(node).len()).is_some_and(u8::is_ascii_digit)
        && !String::from_utf8_lossy(&line).contains(" audit: ");
    output::write(if is_ordinary { Importance::Ordinary } else { Importance::Record }, line);
}
