//! A bearer token in a file that is rotated. `kube` cannot use such a file if it ends with a newline.

use hyper::header::HeaderValue;
use kube::config::AuthInfo;
use secrecy::ExposeSecret as _;
use std::{fs, io, sync::Arc, time::Duration};
use tokio::{
    sync::Mutex,
    task::{JoinHandle, spawn_blocking},
    time::{Instant, timeout},
};

/// The age at which the token is read again. The kubelet renews a pod's token minutes before it expires.
const REREAD_AFTER: Duration = Duration::from_secs(30);
/// The longest time for which requests wait for the file.
const READ_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct TokenFile {
    path: Arc<str>,
    last: Arc<Mutex<LastRead>>,
}

struct LastRead {
    header: HeaderValue,
    read_at: Instant,
    reading: Option<JoinHandle<io::Result<HeaderValue>>>,
}

impl TokenFile {
    /// Takes the file from `user`, together with the credentials that it outranks in kubectl. This call
    /// blocks.
    pub(crate) fn take_from(user: &mut AuthInfo) -> io::Result<Option<Self>> {
        let Some(path) = user.token_file.take().filter(|it| !it.is_empty()) else {
            return Ok(None);
        };
        let header = match (read(&path), user.token.take()) {
            (Err(_), Some(inline)) => bearer(inline.expose_secret())?,
            (read, _) => read.map_err(|it| io::Error::other(format!("token file {path}: {it}")))?,
        };
        user.exec = None;
        let last = LastRead { header, read_at: Instant::now(), reading: None };
        Ok(Some(Self { path: path.into(), last: Arc::new(Mutex::new(last)) }))
    }

    /// The value of `Authorization`. While the file is unreadable or hangs, that is the last one.
    pub(crate) async fn header(&self) -> HeaderValue {
        let mut last = self.last.lock().await;
        if last.read_at.elapsed() >= REREAD_AFTER {
            last.read_at = Instant::now();
            // A read that hangs is not repeated, because each would keep a thread.
            if last.reading.as_ref().is_none_or(JoinHandle::is_finished) {
                let path = self.path.clone();
                let reading = last.reading.insert(spawn_blocking(move || read(&path)));
                match timeout(READ_MAX, reading).await {
                    Ok(Ok(Ok(header))) => last.header = header,
                    Ok(Ok(Err(error))) => {
                        tracing::warn!(path = %self.path, %error, "cannot read the token again");
                    }
                    _ => tracing::warn!(path = %self.path, "the token's file does not answer"),
                }
            }
        }
        last.header.clone()
    }
}

fn read(path: &str) -> io::Result<HeaderValue> {
    bearer(&fs::read_to_string(path)?)
}

fn bearer(text: &str) -> io::Result<HeaderValue> {
    let token = Some(text.trim()).filter(|it| !it.is_empty());
    let header = token.and_then(|it| HeaderValue::try_from(format!("Bearer {it}")).ok());
    let mut header = header.ok_or_else(|| io::Error::other("a token must be one line of text"))?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[tokio::test]
    async fn a_rotated_token_is_used_and_a_missing_or_hung_file_keeps_the_last_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        fs::write(&path, "first\n").unwrap();
        let token_file = Some(path.display().to_string());
        let file = TokenFile::take_from(&mut AuthInfo { token_file, ..AuthInfo::default() });
        let file = file.unwrap().unwrap();
        let later = async || {
            file.last.lock().await.read_at -= REREAD_AFTER;
            file.header().await
        };
        fs::write(&path, "second\n").unwrap();
        assert_eq!(file.header().await, "Bearer first");
        assert_eq!(later().await, "Bearer second");
        fs::remove_file(&path).unwrap();
        assert_eq!(later().await, "Bearer second");

        // A pipe blocks its reader until it has a writer.
        assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
        let while_hung = timeout(READ_MAX * 30, later()).await;
        fs::write(&path, "third\n").unwrap();
        assert_eq!(while_hung.unwrap(), "Bearer second");
    }
}
