//! An S3 server in this process, on loopback, that counts its traffic and fails on request.
//!
//! It has one bucket, [`BUCKET`], and the operations that Holdfast uses, as the Amazon S3 API Reference
//! describes them: PutObject with `If-None-Match`, GetObject with a range, HeadObject, ListObjectsV2
//! and DeleteObjects. It checks the access key's id but not the signature, which SeaweedFS does.
//!
//! A request with a bearer token is treated as one to the XML API of Google Cloud Storage, which has
//! another header for conditional writes and deletes objects one by one.

mod bucket;
mod http;

use crate::{Error, Result};
use bucket::Bucket;
use http::{Request, Response};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::io::{BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The name of the bucket.
pub const BUCKET: &str = "bucket";
/// How often a held request checks whether it may continue.
const HOLD_POLL: Duration = Duration::from_millis(10);

/// How the server misbehaves. Each `…_every` is a period in requests of its kind, and 0 is never.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Closes every connection without an answer.
    pub outage: bool,
    /// Leaves every request unanswered until its client gives up.
    pub hung: bool,
    /// Answers with 503 SlowDown.
    pub slow_down_every: u64,
    /// Closes the connection in the middle of the body of any successful answer.
    pub cut_every: u64,
    /// Stores an object, and then closes the connection without an answer.
    pub lose_put_every: u64,
    /// The pause in the middle of every answer.
    pub delay: Duration,
    /// The further pause for each key of a DeleteObjects request.
    pub delay_per_delete: Duration,
    /// Requests that transfer at least this many bytes of a pack wait, until they get a pass or this is
    /// `None` again.
    pub hold_from_bytes: Option<usize>,
    /// The number of held requests that may continue.
    pub passes: u64,
    /// The most entries in a page of a listing. The default is 1000, as in S3.
    pub page_keys: Option<usize>,
    /// The number of empty pages that the next listing begins with, as if it skipped delete markers.
    pub empty_pages: u64,
    /// Fails the requests that have this method and whose path ends with this key. The error has
    /// this status, code and message.
    pub refusal: Option<(&'static str, String, u16, &'static str, &'static str)>,
    /// The id of an access key whose session token has expired.
    pub expired_key: Option<String>,
    /// Refuses every write for lack of space.
    pub full: bool,
    /// Refuses a write after which the current objects would have more bytes than this.
    pub capacity_bytes: Option<usize>,
    /// Refuses requests that are signed for another region.
    pub region: Option<&'static str>,
    /// Refuses `If-None-Match` with status 501, as Backblaze B2 does.
    pub rejects_conditions: bool,
    /// Ignores `If-None-Match`, as older stores do.
    pub ignores_conditions: bool,
    /// Versioning with a default retention period: a write needs a checksum, and a delete only adds a
    /// delete marker.
    pub locked: bool,
}

/// The server's traffic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// All requests.
    pub requests: u64,
    /// The objects that were stored.
    pub puts: u64,
    /// The total size of the stored objects.
    pub put_bytes: u64,
    /// The successful reads and listings.
    pub gets: u64,
    /// The total size of the bodies of those reads and listings.
    pub get_bytes: u64,
    /// The number of periodic faults that were injected.
    pub injected: u64,
    /// The requests that have been held.
    pub held: u64,
}

#[derive(Debug, Default)]
struct State {
    faults: Faults,
    counts: Counts,
    bucket: Bucket,
}

/// A server that runs until the process ends. Cloned handles share its bucket, faults and counters.
#[derive(Clone, Debug)]
pub struct S3Server {
    /// The server's address, such as `http://127.0.0.1:PORT`.
    pub endpoint: String,
    state: Arc<Mutex<State>>,
}

impl S3Server {
    /// Starts a server with an empty bucket and no faults.
    ///
    /// # Errors
    /// There is no free port.
    pub fn start() -> Result<S3Server> {
        S3Server::listen(None)
    }

    /// Starts a server with TLS, and writes its self-signed certificate to `authority`.
    ///
    /// # Errors
    /// There is no free port, or the certificate cannot be written.
    pub fn start_with_tls(authority: &Path) -> Result<S3Server> {
        let tls = crate::vault::certify(authority);
        S3Server::listen(Some(tls.map_err(|error| Error::Server(error.to_string()))?))
    }

    fn listen(tls: Option<Arc<ServerConfig>>) -> Result<S3Server> {
        let listener = TcpListener::bind("127.0.0.1:0").map_err(Error::io("listen"))?;
        let address = listener.local_addr().map_err(Error::io("listen"))?;
        let endpoint = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let server = S3Server { endpoint, state: Arc::default() };
        server.accept(listener, tls);
        Ok(server)
    }

    /// Serves the connections of `listener` until it is shut down.
    pub(crate) fn accept(&self, listener: TcpListener, tls: Option<Arc<ServerConfig>>) {
        let accepting = self.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(std::io::Result::ok) {
                let (server, tls) = (accepting.clone(), tls.clone());
                std::thread::spawn(move || {
                    stream.set_nodelay(true).ok()?;
                    match tls {
                        Some(tls) => {
                            server.serve(StreamOwned::new(ServerConnection::new(tls).ok()?, stream))
                        }
                        None => server.serve(stream),
                    }
                });
            }
        });
    }

    /// Loses an object, or all of it after the first `kept_bytes`.
    pub fn damage(&self, key: &str, kept_bytes: Option<usize>) {
        self.lock().bucket.damage(key, kept_bytes);
    }

    /// Changes the faults.
    pub fn set(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.lock().faults);
    }

    /// The counts since the start, or since [`Self::take_counts`].
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.lock().counts
    }

    /// Returns the counts, and resets them.
    pub fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.lock().counts)
    }

    /// The keys and contents of the current objects whose key contains `part`.
    #[must_use]
    pub fn objects(&self, part: &str) -> Vec<(String, Arc<Vec<u8>>)> {
        let state = self.lock();
        let found = state.bucket.current().filter(|(key, _)| key.contains(part));
        found.map(|(key, data)| (key.to_owned(), data.clone())).collect()
    }

    /// Stores an object of one byte.
    pub fn plant(&self, key: String) {
        self.lock().bucket.plant(key);
    }

    /// The number of keys whose current version is a delete marker.
    #[must_use]
    pub fn delete_markers(&self) -> usize {
        self.lock().bucket.delete_markers()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves a connection until the client or a fault ends it.
    fn serve(&self, stream: impl Read + Write) -> Option<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let request = Request::read(&mut reader)?;
            if self.lock().faults.hung {
                return std::io::copy(&mut reader, &mut std::io::sink()).ok().map(drop);
            }
            let stream = reader.get_mut();
            self.hold(&request);
            let (response, is_cut, delay) = self.answer(&request)?;
            let (first, second) = response.body.split_at(response.body.len() / 2);
            stream.write_all(response.head().as_bytes()).ok()?;
            if request.method != "HEAD" {
                stream.write_all(first).ok().filter(|()| !is_cut)?;
                std::thread::sleep(delay);
                stream.write_all(second).ok()?;
            }
            stream.flush().ok()?;
        }
    }

    fn hold(&self, request: &Request) {
        let bytes = request.range().map_or(request.body.len(), |range| range.len());
        let is_held = |state: &State| {
            request.path.contains("/packs/")
                && state.faults.hold_from_bytes.is_some_and(|least| bytes >= least)
        };
        let mut state = self.lock();
        state.counts.held += u64::from(is_held(&state));
        while is_held(&state) {
            if let Some(left) = state.faults.passes.checked_sub(1) {
                state.faults.passes = left;
                return;
            }
            drop(state);
            std::thread::sleep(HOLD_POLL);
            state = self.lock();
        }
    }

    /// Returns the response, whether it is cut off, and its delay; or `None` to close the connection.
    fn answer(&self, request: &Request) -> Option<(Response, bool, Duration)> {
        let State { faults, counts, bucket } = &mut *self.lock();
        counts.requests += 1;
        let mut is_due = |count: u64, period: u64| {
            let is_due = count.checked_rem(period) == Some(0);
            counts.injected += u64::from(is_due);
            is_due
        };
        let key = request.header("authorization").split_once("Credential=");
        let key = key.and_then(|(_, scope)| scope.split('/').next()).or(request.bearer_token());
        let response = if faults.outage {
            return None;
        } else if is_due(counts.requests, faults.slow_down_every) {
            Response::error(503, "SlowDown", "Please reduce your request rate.", "")
        } else if key.is_none() {
            Response::error(403, "AccessDenied", "Access Denied", "")
        } else if faults.region.is_some_and(|it| !request.header("authorization").contains(it)) {
            Response::error(400, "AuthorizationHeaderMalformed", "The region is wrong.", "")
        } else if key == faults.expired_key.as_deref() {
            // Echo the session token as S3 does, so that tests can check that it is redacted.
            let token = format!("<Token-0>{}</Token-0>", request.header("x-amz-security-token"));
            Response::error(400, "ExpiredToken", "The provided token has expired.", &token)
        } else if let Some((method, key, status, code, message)) = &faults.refusal
            && request.method == *method
            && request.path.ends_with(key)
        {
            Response::error(*status, code, message, "")
        } else if faults.empty_pages > 0 && request.query.contains_key("list-type") {
            faults.empty_pages -= 1;
            // The token sorts before every key.
            let next =
                format!("<NextContinuationToken>!{}</NextContinuationToken>", counts.requests);
            Response::xml(
                200,
                "ListBucketResult",
                &format!("<IsTruncated>true</IsTruncated>{next}"),
            )
        } else {
            bucket.execute(request, faults)
        };
        let mut is_cut = false;
        match (&*request.method, response.status) {
            ("PUT", 200) => {
                counts.puts += 1;
                counts.put_bytes += request.body.len() as u64;
                if is_due(counts.puts, faults.lose_put_every) {
                    return None;
                }
            }
            ("GET", 200 | 206) => {
                counts.gets += 1;
                counts.get_bytes += response.body.len() as u64;
                is_cut = is_due(counts.gets, faults.cut_every);
            }
            ("POST", 200) => is_cut = is_due(counts.requests, faults.cut_every),
            _ => {}
        }
        let keys = match request.query.contains_key("delete") {
            true => String::from_utf8_lossy(&request.body).matches("<Key>").count() as u32,
            false => 0,
        };
        Some((response, is_cut, faults.delay + faults.delay_per_delete * keys))
    }
}
