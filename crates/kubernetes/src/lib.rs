//! What Holdfast needs of Kubernetes beside its driver; the chart in `deploy/chart` runs all of it.
//!
//! - [`prepare()`]: a node's settings, before it starts in its pod.
//! - [`control`]: has pods leave nodes that are lost, and keeps a guard on each node for drains.
//! - [`Standby`]: starts a node the moment its predecessor on the machine has stopped.
//! - [`restart_pods`]: replaces the pods whose block device has failed.
//! - [`Check`]: what probes and hooks ask.

mod check;
mod failover;
mod guards;
mod lost_devices;
mod prepare;
mod standby;
mod watch_cache;

pub use check::Check;
pub use failover::{EvictionMethod, FailoverConfig};
pub use guards::Guards;
pub use lost_devices::{LostMount, restart_pods};
pub use prepare::{Prepare, prepare};
pub use standby::{Standby, await_standby};

use holdfast_api::client::ClientError;
use std::{convert::Infallible, time::Duration};
use tokio::time::{sleep, timeout};

/// Longest time for one round of work: a server that lost its power never answers.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Why something was not done.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A node refused it, or did not answer.
    #[error(transparent)]
    Holdfast(#[from] ClientError),
    /// Kubernetes did.
    #[error("Kubernetes: {0}")]
    Kubernetes(Box<kube::Error>),
    /// Anything else, in words.
    #[error("{0}")]
    Other(String),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Kubernetes(Box::new(error))
    }
}

/// Looks after the cluster that this process runs in, or that `KUBECONFIG` names. Several may do so at once.
///
/// # Errors
/// There is no configuration of one.
pub async fn control(
    lost: Option<FailoverConfig>,
    guards: Option<Guards>,
) -> Result<Infallible, Error> {
    let kube = kube::Client::try_default().await?;
    tokio::select! {
        Some(never) = async { Some(lost?.run(&kube).await) } => Ok(never),
        Some(never) = async { Some(guards?.run(&kube).await) } => Ok(never),
        else => Err(Error::Other("no task was specified; use --lost-nodes or --guards".to_owned())),
    }
}

/// Does `round` until it succeeds. The log has each cause once.
async fn persist<T>(pause: Duration, mut round: impl AsyncFnMut() -> Result<T, Error>) -> T {
    let mut last = String::new();
    loop {
        let cause = match timeout(RECONCILE_TIMEOUT, round()).await {
            Ok(Ok(done)) => return done,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the request timed out".to_owned(),
        };
        if cause != last {
            tracing::warn!(cause, "trying again");
        }
        last = cause;
        sleep(pause).await;
    }
}
