//! The Kubernetes integration apart from the CSI driver. The chart in `deploy/chart` runs it.
//!
//! - [`prepare()`]: a node's settings, before it starts in its pod.
//! - [`TokenStore`]: keeps the tokens of a secure cluster in a Secret.
//! - [`request_token`]: gets a restricted node a join token that is bound to its machine.
//! - [`control`]: fails over the pods of lost nodes, guards nodes against drains and scale-downs,
//!   removes the nodes of deleted and reinstalled machines, and labels volumes with their claims
//!   and pods.
//! - [`Shares`] and [`serve_shares`]: export ReadWriteMany file systems over NFS.
//! - [`ClaimReader`]: tells the CSI driver which claims are ephemeral, and whose volume it deletes.
//! - [`Targets`]: adds the chart's backup targets from their Secrets.
//! - [`Restore`]: restores the volumes of claims from a backup target.
//! - [`Rebind`]: gives a rebuilt Kubernetes cluster the claims of the surviving volumes, and
//!   brings deleted claims back from the trash.
//! - [`Standby`]: starts a node the moment its predecessor on the machine has stopped.
//! - [`restart_pods`]: replaces the pods whose block device has failed.
//! - [`report_fallback`]: marks the claims and the node whose devices are of a slower kind.
//! - [`Check`]: the conditions that probes and hooks test.

mod attachments;
mod autoscaler;
mod check;
mod claim_lifetime;
mod claim_reader;
mod claims;
mod events;
mod failover;
mod fallback;
mod founder;
mod lost_devices;
mod machines;
mod minimums;
mod missing_keys;
mod needs;
mod node_dir;
mod pools;
mod prepare;
mod rebind;
mod record;
mod restore;
mod restricted;
mod scheduling;
mod seeds;
mod shares;
mod spread;
mod spread_groups;
mod standby;
mod stored_succession;
mod succession;
mod targets;
mod tokens;
mod trash;
mod watch_cache;

pub use attachments::ATTACHMENT;
pub use check::Check;
pub use claim_reader::ClaimReader;
pub use failover::{EvictionMethod, FailoverConfig};
pub use fallback::{SlowDevice, report_fallback};
pub use lost_devices::{LostMount, restart_pods};
pub use machines::{Guards, Machines};
pub use node_dir::NodeData;
pub use pools::NodePool;
pub use prepare::{Prepare, prepare};
pub use rebind::{ExistingObjects, Rebind, RebindError, Rebound};
pub use record::{has_recorded_claim, last_claim, recorded_attribute};
pub use restore::{Outcome, Restore, RestoredClaim};
pub use restricted::request_token;
pub use shares::{ShareRecord, Shares, agent::serve_shares, placement::SharePlacement};
pub use spread::Spread;
pub use standby::{Proof, Standby, StandbyError, await_standby};
pub use targets::Targets;
pub use tokens::TokenStore;
pub use trash::TrashDefault;

use holdfast_api::client::{Client, ClientError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The name of the CSI driver.
const DRIVER: &str = "csi.holdfast.internal";
/// The timeout for one reconciliation attempt, because a server that has lost power never answers.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);

/// The failure of a controller step or a check.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A Holdfast node rejected a request or did not answer.
    #[error(transparent)]
    Holdfast(#[from] ClientError),
    /// The Kubernetes API server rejected a request or did not answer.
    #[error("a request to the Kubernetes API failed: {}", with_causes(&**.0))]
    Kubernetes(Box<kube::Error>),
    /// A pattern for block devices is not a valid glob.
    #[error("{0}: {1}")]
    DevicePattern(String, glob::PatternError),
    /// None of these patterns matches a block device.
    #[error("no block device on this machine matches {}", .0.join(" or "))]
    NoDevice(Vec<String>),
    /// Any other failure, as a message for the operator.
    #[error("{0}")]
    Other(String),
}

/// Appends the causes that an error's own message omits, such as "Connection refused".
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        let cause = cause.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Kubernetes(Box::new(error))
    }
}

/// Runs the controllers for the cluster that this process runs in, or that `KUBECONFIG` names.
/// Several instances may run concurrently.
///
/// # Errors
/// There is no Kubernetes configuration.
pub async fn control(
    client: &Client,
    lost: Option<FailoverConfig>,
    machines: Option<Machines>,
    spread: Option<Spread>,
    shares: Option<SharePlacement>,
    trash: TrashDefault,
    grants_restricted: bool,
) -> Result<!, Error> {
    let kube = holdfast_kubeclient::connect().await?;
    tokio::select! {
        never = if_enabled(lost.map(|it| it.run(&kube))) => never,
        never = if_enabled(machines.map(|it| it.run(&kube))) => never,
        never = if_enabled(spread.map(|it| it.run(&kube))) => never,
        never = if_enabled(shares.map(|it| it.run(&kube))) => never,
        never = attachments::run(&kube, client) => never,
        never = restricted::run(&kube, client), if grants_restricted => never,
        never = claims::run(&kube, client) => never,
        never = stored_succession::run(&kube, client) => never,
        never = trash.run(&kube, client) => never,
        never = minimums::run(&kube, client) => never,
        never = missing_keys::run(&kube, client) => never,
    }
}

/// Runs an optional controller, or else waits for ever.
async fn if_enabled(controller: Option<impl Future<Output = !>>) -> ! {
    match controller {
        Some(controller) => controller.await,
        None => std::future::pending().await,
    }
}

/// Runs `round` for ever, and pauses for `interval` after each attempt.
async fn repeat(interval: Duration, mut round: impl AsyncFnMut() -> Result<(), Error>) -> ! {
    loop {
        persist(interval, &mut round).await;
        sleep(interval).await;
    }
}

/// Retries `round` until it succeeds. Consecutive failures with the same cause are logged once.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("client error (Connect)")]
    struct Connect(#[source] std::io::Error);

    #[test]
    fn an_api_error_names_each_cause_once() {
        let connect = Connect(std::io::ErrorKind::ConnectionRefused.into());
        let text = Error::from(kube::Error::Service(Box::new(connect))).to_string();
        assert!(text.ends_with("client error (Connect): connection refused"), "{text}");
        assert_eq!(text.matches("client error").count(), 1, "{text}");
    }
}
