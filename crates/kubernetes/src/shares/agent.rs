//! Runs a server for each share that is assigned to this pod.

use super::{Assignment, SELECTOR, annotation, name};
use crate::{Error, watch_cache::WatchCache};
use holdfast_share::{Access, Role, Server, Settings};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use std::{collections::BTreeMap, net::TcpListener, pin::pin, thread, time::Duration};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, sleep, timeout},
};
use tracing::Instrument as _;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A server keeps running for this long after its share has been reassigned, so that its clients
/// reconnect when kube-proxy already forwards them to the successor.
const REDIRECT_DELAY: Duration = Duration::from_millis(1500);
/// The limit for a request to the API server, and the pause before a failed step is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A deleted pod waits this long for its shares to be reassigned. Its grace period is 60 s.
const HANDOVER_MAX: Duration = Duration::from_secs(30);

/// The thread of one share.
struct Worker {
    access: watch::Sender<Access>,
    /// Dropping this sender stops the server.
    stop: Option<oneshot::Sender<()>>,
    thread: thread::JoinHandle<()>,
    /// When the assignment was last seen, or last could not be read.
    confirmed: Instant,
}

/// Serves the shares of `pod`. After `stop`, it returns once other pods have taken them over.
///
/// # Errors
/// There is no Kubernetes configuration.
pub async fn serve_shares(
    pod: &str,
    settings: &Settings,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let api = Api::<EndpointSlice>::default_namespaced(holdfast_kubeclient::connect().await?);
    let slices = WatchCache::selecting(SELECTOR);
    let clean_up = async {
        loop {
            holdfast_share::remove_leftovers(&settings.client).await;
            sleep(RETRY_INTERVAL).await;
        }
    };
    let serve = async {
        let (mut stop, mut deadline) = (pin!(stop), None);
        let mut workers = BTreeMap::<String, Worker>::new();
        while deadline.is_none() || !workers.is_empty() {
            tokio::select! {
                () = &mut stop, if deadline.is_none() => deadline = Some(Instant::now() + HANDOVER_MAX),
                () = sleep(POLL_INTERVAL) => {}
            }
            workers.retain(|_, worker| !worker.thread.is_finished());
            for name in slices.names() {
                let own = slices.get(&name).filter(|(it, _): &(Assignment, _)| it.pod == pod);
                let Some((assignment, _)) = own else { continue };
                if let Some(worker) = workers.get_mut(&name) {
                    worker.update(&assignment);
                } else if deadline.is_none() {
                    workers.insert(name, Worker::start(assignment, settings.clone(), api.clone()));
                }
            }
            for (name, worker) in workers.iter_mut().filter(|(_, it)| it.stop.is_some()) {
                if deadline.is_some_and(|deadline| deadline < Instant::now()) {
                    worker.stop = None;
                } else if worker.confirmed.elapsed() > REDIRECT_DELAY {
                    // Confirm with the API server before stopping, because the cache is also empty
                    // while that server is unreachable.
                    match is_assigned(&api, name, pod).await {
                        Ok(false) => worker.stop = None,
                        _ => worker.confirmed = Instant::now(),
                    }
                }
            }
        }
    };
    tokio::select! {
        never = slices.run(api.clone(), annotation) => never,
        () = clean_up => Ok(()),
        () = serve => Ok(()),
    }
}

async fn is_assigned(api: &Api<EndpointSlice>, name: &str, pod: &str) -> Result<bool, Error> {
    let slice = timeout(RETRY_INTERVAL, api.get_opt(name)).await;
    let slice =
        slice.map_err(|_| Error::Other("the Kubernetes API did not answer".to_owned()))??;
    Ok(slice.as_ref().and_then(annotation).is_some_and(|it: Assignment| it.pod == pod))
}

fn access(assignment: &Assignment) -> Access {
    // Admit any source port, because NAT may change a client's port.
    Access { networks: assignment.clients.iter().map(|&ip| ip.into()).collect(), any_port: true }
}

impl Worker {
    fn start(assignment: Assignment, settings: Settings, api: Api<EndpointSlice>) -> Self {
        let (sender, access) = watch::channel(access(&assignment));
        let (stop, stopped) = oneshot::channel();
        let Assignment { share, pod, listen, .. } = assignment;
        let span = tracing::info_span!("share", volume = share.volume);
        let (runtime, name) = (tokio::runtime::Handle::current(), name(&share.volume_id));
        let thread = thread::spawn(move || {
            use holdfast_share::Error::{System, Waiting};
            let role = async || match is_assigned(&api, &name, &pod).await {
                Ok(true) => Ok(Role::Assigned),
                Ok(false) => Err(Waiting("the share is no longer assigned to this pod".to_owned())),
                Err(error) => Err(Waiting(error.to_string())),
            };
            let serve = async {
                let listener =
                    TcpListener::bind(listen).map_err(|error| System("listen", error))?;
                let server = Server { settings, share, listener, access, address: None };
                server.run(role, async { drop(stopped.await) }).await
            };
            let logged = async {
                match serve.await {
                    Ok(()) => tracing::info!("stopped serving the share"),
                    Err(error) => {
                        tracing::warn!(%error, "the share's server has failed");
                        sleep(RETRY_INTERVAL).await;
                    }
                }
            };
            runtime.block_on(logged.instrument(span));
        });
        Self { access: sender, stop: Some(stop), thread, confirmed: Instant::now() }
    }

    fn update(&mut self, assignment: &Assignment) {
        self.confirmed = Instant::now();
        let new = access(assignment);
        self.access.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
    }
}
