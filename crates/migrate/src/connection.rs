//! The real cluster and terminal. Its calls block, so it belongs on one of tokio's blocking threads.

use crate::{
    cluster::{Cluster, Mode},
    error::{Error, Result},
    kubectl::{Kubectl, in_time},
    manifests::COPY,
    objects::Object,
};
use k8s_openapi::api::apps::v1::DaemonSet;
use kube::{
    Api, Client,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions},
};
use serde_json::Value;
use std::{
    cell::RefCell,
    io::{self, IsTerminal as _, Write as _},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const FIELD_MANAGER: &str = "kubectl-holdfast";
const UNAUTHORIZED: u16 = 401;

pub(crate) struct Connection {
    kubectl: Kubectl,
    client: RefCell<Client>,
    is_interrupted: Arc<AtomicBool>,
    started: Instant,
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

impl Connection {
    pub(crate) fn open(namespace: Option<String>) -> Result<Self> {
        let (kubectl, client) = block_on(Kubectl::open(namespace))?;
        Ok(Self {
            kubectl,
            client: client.into(),
            is_interrupted: Arc::default(),
            started: Instant::now(),
        })
    }

    pub(crate) fn namespace(&self) -> &str {
        self.kubectl.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn catch_signals(&self) -> io::Result<()> {
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            let (mut signals, is_interrupted) = (signal(kind)?, Arc::clone(&self.is_interrupted));
            tokio::spawn(async move {
                signals.recv().await;
                is_interrupted.store(true, Ordering::Relaxed);
            });
        }
        Ok(())
    }

    /// A copy can take longer than a token or certificate is valid.
    fn send<T>(&self, request: impl AsyncFn(Client) -> kube::Result<T>) -> Result<T> {
        let attempt = || block_on(in_time(request(self.client.borrow().clone())));
        match attempt()? {
            Err(kube::Error::Api(status)) if status.code == UNAUTHORIZED => {
                self.client.replace(block_on(self.kubectl.renew())?);
                Ok(attempt()??)
            }
            answer => Ok(answer?),
        }
    }
}

/// A terminal that is gone must not stop the return to the old volume, so errors are ignored.
pub(crate) fn say(text: &str) {
    // The pod's log has the names of users' files.
    let text = text.replace(|it: char| it.is_control() && it != '\n', "?");
    let _ = writeln!(io::stderr(), "{text}");
}

impl Cluster for Connection {
    fn get<K: Object>(&self, name: &str) -> Result<Option<K>> {
        self.send(async |client| K::api(client).get_opt(name).await)
    }

    fn list<K: Object>(&self, params: &ListParams) -> Result<Vec<K>> {
        Ok(self.send(async |client| K::api(client).list(params).await)?.items)
    }

    fn create<K: Object>(&self, object: &K, mode: Mode) -> Result<K> {
        let params =
            PostParams { dry_run: mode == Mode::DryRun, field_manager: Some(FIELD_MANAGER.into()) };
        self.send(async |client| K::api(client).create(&params, object).await)
    }

    fn patch<K: Object>(&self, name: &str, patch: &Value, mode: Mode) -> Result<K> {
        let params = PatchParams {
            dry_run: mode == Mode::DryRun,
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        self.send(async |client| K::api(client).patch(name, &params, &Patch::Merge(patch)).await)
    }

    fn delete<K: Object>(&self, name: &str, preconditions: Option<Preconditions>) -> Result<()> {
        let params = DeleteParams { preconditions, ..DeleteParams::default() };
        match self.send(async |client| K::api(client).delete(name, &params).await) {
            Err(Error::Api(status)) if status.is_not_found() => Ok(()),
            answer => answer.map(drop),
        }
    }

    fn node_pods(&self) -> Result<DaemonSet> {
        let system = std::env::var("HOLDFAST_NAMESPACE").ok().filter(|it| !it.is_empty());
        let system = system.as_deref().unwrap_or("holdfast-system");
        self.send(async |client| {
            Api::<DaemonSet>::namespaced(client, system).get("holdfast-node").await
        })
    }

    fn copy(&self, pod: &str, args: &[&str]) -> Result<String> {
        block_on(self.kubectl.run(&[&["exec", pod, "-c", "copy", "--", COPY], args].concat()))
    }

    fn log(&self, pod: &str) -> Result<String> {
        block_on(self.kubectl.run(&["logs", pod, "-c", "copy"]))
    }

    fn pause(&self) -> Duration {
        std::thread::sleep(POLL_INTERVAL);
        self.started.elapsed()
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Ordering::Relaxed)
    }

    fn say(&self, text: &str) {
        say(text);
    }

    fn print(&self, text: &str) {
        let _ = writeln!(io::stdout(), "{text}");
    }

    fn confirm(&self) -> bool {
        if !io::stdin().is_terminal() {
            return true;
        }
        let (_, mut reply) = (write!(io::stderr(), "Continue? [y/N] "), String::new());
        io::stdin().read_line(&mut reply).is_ok() && reply.starts_with(['y', 'Y'])
    }
}
