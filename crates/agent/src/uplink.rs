//! A restricted node's requests to the storage nodes: it joins, reports, renews its key, and
//! finds its engines.

use crate::{
    detour::{self, Route},
    identity::{Identity, token},
    paths::Paths,
};
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Reason};
use holdfast_cluster::peer::restricted::{
    Directory, Engine, Leader, Process, ProcessId, Reply, Request, Standing,
};
use holdfast_io::net::Stream;
use holdfast_link::gate::{
    admission::{self, AdmissionRequest},
    restricted::dial,
};
use holdfast_link::greeting::GreetingError;
use holdfast_local::Config;
use holdfast_trust::{RestrictedKey, RestrictedKeys, SigningRequest, Token, now_s};
use holdfast_types::NodeId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

/// The leader takes three seconds of silence for a failure.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before the node reports to another storage node.
const RETRY: Duration = Duration::from_millis(250);
/// The pause after a failed join, each of which enters the audit log.
const JOIN_RETRY: Duration = Duration::from_secs(2);
/// The pause after a failed renewal, for which nothing waits.
const RENEW_RETRY: Duration = Duration::from_secs(5);
/// The timeout for connecting, for a reply that comes from memory, and for storing the identity.
pub(crate) const QUICK_MAX: Duration = Duration::from_secs(3);
/// The timeout for a reply that needs other nodes or the metadata group.
const SLOW_MAX: Duration = Duration::from_secs(15);

pub(crate) struct Uplink {
    pub(crate) paths: Paths,
    config: Config,
    name: String,
    process: watch::Sender<Process>,
    identity: Mutex<Identity>,
    /// The keys of a join that no report has confirmed. A retry needs them if the reply was lost.
    joining: Mutex<Option<RestrictedKeys>>,
    /// The identity in the data directory. A write holds the lock.
    stored: Arc<tokio::sync::Mutex<Option<Identity>>>,
    /// The latest directory, and the address that it came from.
    latest: watch::Sender<Option<(String, Directory)>>,
    /// The last failure at each address, until a storage node has accepted this node.
    obstacles: Mutex<BTreeMap<String, String>>,
    /// Why the last join has failed, until a storage node accepts this node again. A duplicate keeps
    /// its refusal.
    refusal: Mutex<Option<ErrorBody>>,
}

pub(crate) fn unexpected() -> ErrorBody {
    let message = "a storage node sent an unexpected reply";
    ErrorBody::new(ErrorCode::Internal, message, "check that all nodes run the same release")
}

fn no_answer(address: &str, error: io::Error) -> ErrorBody {
    let error = GreetingError::from(error);
    let message = format!("the storage node at {address} does not answer: {error}");
    ErrorBody::new(ErrorCode::Unavailable, message, "")
}

pub(crate) async fn exchange(
    stream: &mut Stream,
    address: &str,
    request: &Request,
    within: Duration,
) -> ApiResult<Reply> {
    let exchanged = async {
        let message = AdmissionRequest::Restricted(serde_json::to_vec(request)?);
        admission::send(stream, &message).await?;
        let body = admission::restricted_reply(stream).await?;
        io::Result::Ok(serde_json::from_slice::<Reply>(&body)?)
    };
    match timeout(within, exchanged).await.map_err(io::Error::from).flatten() {
        Ok(Reply::Refused(error)) => Err(error),
        Ok(reply) => Ok(reply),
        Err(error) => Err(no_answer(address, error)),
    }
}

impl Uplink {
    pub(crate) fn new(config: Config, name: String, identity: Identity) -> Self {
        let id = ProcessId(NodeId::random().to_bytes());
        Self {
            paths: Paths::default(),
            config,
            name,
            process: watch::Sender::new(Process { id, standing: Standing::Unused }),
            identity: Mutex::new(identity),
            joining: Mutex::default(),
            stored: Arc::default(),
            latest: watch::Sender::new(None),
            obstacles: Mutex::default(),
            refusal: Mutex::default(),
        }
    }

    /// Returns the node's id and its name in the cluster, once a storage node has accepted its key.
    /// Another name is an error, because a copy of a machine would write to the volumes of the original.
    pub(crate) async fn accepted(&self) -> Result<(NodeId, String), String> {
        let (node, name) = self.wait_for(|it| Some((it.node, it.name.clone()))).await;
        if name != self.name {
            return Err(format!(
                "the data directory belongs to node {name}; use a new one to join as {}, or pass \
                 --name {name} if this is the same machine",
                self.name
            ));
        }
        Ok((node, name))
    }

    pub(crate) fn process(&self) -> Process {
        *self.process.borrow()
    }

    /// Resolves when the leader has found that another machine is served as this node.
    pub(crate) async fn found_duplicate(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.process.subscribe().wait_for(|it| it.standing == Standing::Duplicate).await;
    }

    /// Fails until the node is accepted, and after it was removed or replaced.
    pub(crate) fn check_ready(&self) -> ApiResult<()> {
        self.address(None)?;
        match self.refusal.lock().clone() {
            Some(error) => Err(ErrorBody { code: ErrorCode::Unavailable, ..error }),
            None => Ok(()),
        }
    }

    /// Resolves when a later engine of `volume` is at another address than `engine`.
    pub(crate) async fn moved(&self, volume: &str, engine: &Engine) {
        self.wait_for(|directory| {
            let now = directory.engines.get(volume)?;
            (now.epoch > engine.epoch && now.address != engine.address).then_some(())
        })
        .await;
    }

    async fn wait_for<T>(&self, find: impl Fn(&Directory) -> Option<T>) -> T {
        let mut latest = self.latest.subscribe();
        loop {
            let found = latest.borrow_and_update().as_ref().and_then(|it| find(&it.1));
            if let Some(found) = found {
                return found;
            }
            // This cannot fail, because `self` owns the sender.
            let _ = latest.changed().await;
        }
    }

    /// The address of the engine of `volume` if it is known, or else of the node that answered last.
    pub(crate) fn address(&self, volume: Option<&str>) -> ApiResult<String> {
        if self.process().standing == Standing::Duplicate
            && let Some(refusal) = self.refusal.lock().clone()
        {
            return Err(refusal);
        }
        let latest = self.latest.borrow();
        let Some((source, directory)) = latest.as_ref() else {
            let mut activity = "no storage node has accepted it yet".to_owned();
            let causes: BTreeSet<String> = self.obstacles.lock().values().cloned().collect();
            activity.extend(causes.iter().map(|it| format!("; {it}")));
            return Err(ErrorBody::starting(&activity, "it keeps trying"));
        };
        let engine = volume.and_then(|it| directory.engines.get(it));
        Ok(engine.map_or(source, |it| &it.address).clone())
    }

    /// Sends a request on a new connection.
    async fn call_with(
        &self,
        key: &RestrictedKey,
        address: &str,
        route: Route,
        request: &Request,
        within: Duration,
    ) -> ApiResult<(Stream, Reply)> {
        let identity = self.identity.lock().clone();
        let connecting = detour::connect(&identity, &self.paths, key, address, route);
        let dialled = timeout(QUICK_MAX, connecting).await.map_err(io::Error::from).flatten();
        let mut stream = dialled.map_err(|error| no_answer(address, error))?;
        let reply = exchange(&mut stream, address, request, within).await?;
        Ok((stream, reply))
    }

    /// Sends a request with the key that the node at `address` lists. That is not the current one if
    /// the reply to a renewal was lost, or if that node's catalogue is behind.
    async fn call(
        &self,
        address: &str,
        route: Route,
        request: &Request,
        within: Duration,
    ) -> ApiResult<(Stream, Reply)> {
        let keys = self.identity.lock().keys.clone();
        let mut keys: Vec<RestrictedKey> = keys.candidates().cloned().collect();
        let (first_round, mut tried) = (keys.len(), 0);
        loop {
            let outcome = self.call_with(&keys[tried], address, route, request, within).await;
            tried += 1;
            if tried == first_round {
                // A renewal can take effect between two attempts, so the keys get a second round.
                let now = self.identity.lock().keys.clone();
                if now.candidates().count() > 1 {
                    keys.extend(now.candidates().cloned());
                }
            }
            match outcome {
                Err(error) if error.code == ErrorCode::Unauthorized && tried < keys.len() => {}
                outcome => return outcome,
            }
        }
    }

    /// Sends a request to the storage node that answered last.
    pub(crate) async fn ask(&self, request: Request) -> ApiResult<Reply> {
        let address = self.address(None)?;
        self.call(&address, Route::Control, &request, SLOW_MAX).await.map(|(_, reply)| reply)
    }

    /// Returns a connection on which the volume's engine begins an NBD handshake.
    pub(crate) async fn open(
        &self,
        volume: &str,
        attachment: Option<u64>,
    ) -> ApiResult<(Stream, Engine)> {
        /// Nodes can refer to each other while a move is being applied.
        const TRIES: usize = 3;
        let request =
            Request::Open { volume: volume.to_owned(), attachment, process: self.process() };
        let mut address = self.address(Some(volume))?;
        for _ in 0..TRIES {
            let outcome = self.call(&address, Route::Data, &request, QUICK_MAX).await;
            if outcome.as_ref().is_err_and(|it| it.code == ErrorCode::Unavailable) {
                self.paths.doubt(&address);
            }
            let (stream, reply) = outcome?;
            match reply {
                Reply::Opened(engine) => {
                    self.process.send_if_modified(|it| {
                        let is_first = it.standing == Standing::Unused;
                        it.standing = if is_first { Standing::Used } else { it.standing };
                        is_first
                    });
                    return Ok((stream, engine));
                }
                Reply::Elsewhere(engine) => address = engine.address,
                _ => return Err(unexpected()),
            }
        }
        let message = format!("the engine of volume {volume} is moving");
        Err(ErrorBody::new(ErrorCode::Unavailable, message, "try again"))
    }

    /// The addresses of this node's engines. A node that was removed has none.
    pub(crate) fn engine_addresses(&self) -> BTreeSet<String> {
        if self.refusal.lock().is_some() {
            return BTreeSet::new();
        }
        let latest = self.latest.borrow();
        latest.iter().flat_map(|it| it.1.engines.values()).map(|it| it.address.clone()).collect()
    }

    /// Returns a connection on which the node at `address` echoes probes.
    pub(crate) async fn open_probe(&self, address: &str, route: Route) -> ApiResult<Stream> {
        self.call(address, route, &Request::Probe, QUICK_MAX).await.map(|(stream, _)| stream)
    }

    /// Reports to the leader, or to each storage node in turn while there is none.
    pub(crate) async fn keep_reporting(&self) -> ! {
        let (mut next, mut logged) = (None::<String>, None::<ErrorCode>);
        let mut turn = 0;
        loop {
            let address = next.take().unwrap_or_else(|| self.next_contact(&mut turn));
            if self.process().standing == Standing::Duplicate {
                // The report only keeps the cluster's warning alive. A duplicate must not take over
                // when the other machine restarts, whose file systems may still be mounted.
                let _ = self.call(&address, Route::Control, &self.report(), QUICK_MAX).await;
                sleep(REPORT_INTERVAL).await;
                continue;
            }
            let outcome = match self.report_to(&address).await {
                Err(error) if error.reason == Reason::Exists => {
                    tracing::error!(%error, "this node is a duplicate");
                    *self.refusal.lock() = Some(error);
                    self.process.send_modify(|it| it.standing = Standing::Duplicate);
                    continue;
                }
                Err(error) if error.code == ErrorCode::Unauthorized => {
                    self.join(&address, error).await.map(|()| Some(address.clone()))
                }
                outcome => outcome,
            };
            match outcome {
                Ok(leader) => (next, logged) = (leader, None),
                Err(error) => {
                    if self.latest.borrow().is_none() {
                        self.obstacles.lock().insert(address.clone(), error.to_string());
                    }
                    Box::pin(self.follow_new_token(&address)).await;
                    // Another process may be running, which a node finds out only over several attempts.
                    next = (error.reason == Reason::InProgress).then_some(address);
                    if logged.replace(error.code) != Some(error.code) {
                        tracing::warn!(%error, "cannot report to the cluster; retrying");
                    }
                }
            }
            sleep(RETRY).await;
        }
    }

    /// Takes the seeds and the known storage nodes in turn.
    fn next_contact(&self, turn: &mut usize) -> String {
        let known = self.identity.lock().contacts.addresses.clone();
        let mut all = [self.config.seeds.clone(), known].concat();
        assert!(!all.is_empty(), "a restricted node needs a seed");
        let at = *turn % all.len();
        *turn += 1;
        all.swap_remove(at)
    }

    async fn token(&self) -> Option<Token> {
        let config = self.config.clone();
        timeout(QUICK_MAX, spawn_blocking(move || token(&config))).await.ok()?.ok()?
    }

    /// Trusts the authority of a new token if it has certified the node at `address`. A wrong or
    /// outdated token therefore never displaces an authority that works.
    async fn follow_new_token(&self, address: &str) {
        let Some(token) = self.token().await else { return };
        let known = self.identity.lock().clone();
        if known.is_outdated_by(&token) {
            let dialled = dial(address, known.keys.current(), token.authority());
            if matches!(timeout(QUICK_MAX, dialled).await, Ok(Ok(_))) {
                self.identity.lock().trust(&token);
            }
        }
    }

    async fn join(&self, address: &str, unknown: ErrorBody) -> ApiResult<()> {
        let joined = match self.token().await {
            Some(token) => Box::pin(self.join_with_new_key(address, token)).await,
            None => Err(ErrorBody { remedy: "give it a --join-token-file".to_owned(), ..unknown }),
        };
        *self.refusal.lock() = joined.clone().err();
        if joined.is_err() {
            sleep(JOIN_RETRY).await;
        }
        joined
    }

    /// A join with the old key would also admit each copy of it, which a removal has locked out.
    async fn join_with_new_key(&self, address: &str, token: Token) -> ApiResult<()> {
        let new = RestrictedKeys::generate();
        let new = new.map_err(|it| ErrorBody::new(ErrorCode::Internal, it.0, ""))?;
        let keys = self.joining.lock().get_or_insert(new).clone();
        let request = Request::Join { name: self.name.clone(), token };
        self.call_with(keys.current(), address, Route::Control, &request, SLOW_MAX).await?;
        self.identity.lock().keys = keys;
        Ok(())
    }

    fn report(&self) -> Request {
        Request::Report {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            process: self.process(),
            level_policy: self.config.level_policy,
        }
    }

    /// Reports for as long as the node at `address` leads, and returns the leader that it names.
    async fn report_to(&self, address: &str) -> ApiResult<Option<String>> {
        let (mut stream, mut reply) =
            self.call(address, Route::Control, &self.report(), QUICK_MAX).await?;
        loop {
            let Reply::Directory(directory) = reply else { return Err(unexpected()) };
            let leader = directory.leader.clone();
            *self.refusal.lock() = None;
            self.joining.lock().take_if(|it| it.current().fingerprint() == directory.key);
            self.remember(&directory).await;
            self.latest.send_replace(Some((address.to_owned(), *directory)));
            if let Leader::At(leader) = leader {
                return Ok(Some(leader));
            }
            sleep(REPORT_INTERVAL).await;
            if matches!(leader, Leader::Unknown) {
                return Ok(None);
            }
            reply = match exchange(&mut stream, address, &self.report(), QUICK_MAX).await {
                // The key of this connection was renewed.
                Err(error) if error.code == ErrorCode::Unauthorized => {
                    return Ok(Some(address.to_owned()));
                }
                reply => reply?,
            };
        }
    }

    /// Adopts and stores the contacts. A full or hung disk does not stop the reports.
    async fn remember(&self, directory: &Directory) {
        let has_rotated = directory.contacts.generation > self.identity.lock().contacts.generation;
        if has_rotated && let Some(token) = self.token().await {
            self.identity.lock().known_token = token.fingerprint();
        }
        self.identity.lock().adopt(&directory.contacts);
        self.store().await;
    }

    /// Writes the identity if it has changed, and returns whether it is durable.
    async fn store(&self) -> bool {
        let Ok(mut stored) = self.stored.clone().try_lock_owned() else { return false };
        let identity = self.identity.lock().clone();
        if stored.as_ref() == Some(&identity) {
            return true;
        }
        let dir = self.config.data_dir.clone();
        let write = spawn_blocking(move || {
            let written = identity.store(&dir);
            if let Err(error) = &written {
                tracing::warn!(%error, "cannot store this node's key; retrying");
            }
            *stored = written.is_ok().then_some(identity);
            stored.is_some()
        });
        matches!(timeout(QUICK_MAX, write).await, Ok(Ok(true)))
    }

    /// Checks after each report whether a renewal is due. Reports and connections never wait for one.
    pub(crate) async fn keep_renewing(&self) -> ! {
        let mut latest = self.latest.subscribe();
        loop {
            // This cannot fail, because `self` owns the sender.
            let _ = latest.changed().await;
            if let Err(error) = self.renew().await {
                tracing::warn!(%error, "cannot renew this node's certificate; retrying");
                sleep(RENEW_RETRY).await;
            }
        }
    }

    /// Returns the request for a new certificate if one is due, and the leader has answered last.
    fn begin_renewal(&self) -> ApiResult<Option<SigningRequest>> {
        let begun = match self.latest.borrow().as_ref() {
            Some((_, Directory { node, key, contacts, leader: Leader::Here, .. })) => {
                self.identity.lock().keys.begin_renewal(*node, *key, contacts.authority, now_s())
            }
            _ => Ok(None),
        };
        begun.map_err(|it| ErrorBody::new(ErrorCode::Internal, it.0, ""))
    }

    async fn renew(&self) -> ApiResult<()> {
        let Some(request) = self.begin_renewal()? else { return Ok(()) };
        // 1. Store the new key beside the old one. The next report retries a failed write.
        if !self.store().await {
            return Ok(());
        }
        // 2. Have it listed and signed. After a crash, either key can repeat this request.
        let Reply::Certificate(certificate) = self.ask(Request::Renew(request)).await? else {
            return Err(unexpected());
        };
        // 3. Make it the current key.
        tracing::info!(key = %certificate.key, "a storage node has signed this node's certificate");
        self.identity.lock().keys.finish_renewal(certificate);
        self.store().await;
        Ok(())
    }
}
