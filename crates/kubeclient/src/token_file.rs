//! A bearer token in a file that is rotated. `kube` cannot use such a file if it ends with a newline.

use hyper::header::HeaderValue;
use kube::config::AuthInfo;
use secrecy::ExposeSecret as _;
use std::{
    fs, io,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::Mutex, task::spawn_blocking};

/// The age at which the token is read again. The kubelet renews a pod's token minutes before it expires.
const REREAD_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct TokenFile {
    path: Arc<str>,
    last: Arc<Mutex<(Instant, HeaderValue)>>,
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
        Ok(Some(Self { path: path.into(), last: Arc::new(Mutex::new((Instant::now(), header))) }))
    }

    /// The value of `Authorization`. While the file is unreadable, that is the last one.
    pub(crate) async fn header(&self) -> HeaderValue {
        let mut last = self.last.lock().await;
        if last.0.elapsed() >= REREAD_AFTER {
            let path = self.path.clone();
            if let Ok(Ok(header)) = spawn_blocking(move || read(&path)).await {
                *last = (Instant::now(), header);
            }
        }
        last.1.clone()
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
