//! Why a migration stops.

use kube::core::Status;
use std::time::Duration;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot migrate the claim: {0}")]
    Refused(#[from] Refusal),
    #[error(
        "the source is not the one with which the migration began, so the copy is left as it is: \
         {0}"
    )]
    SourceChanged(#[from] Change),
    /// The API server has answered with an error.
    #[error("{}", .0.message)]
    Api(Box<Status>),
    #[error("cannot reach Kubernetes: {}", with_causes(&**.0))]
    Transport(Box<kube::Error>),
    #[error("cannot use kubectl's configuration: {0}")]
    Config(Box<dyn std::error::Error + Send + Sync>),
    #[error("cannot run kubectl: {0}")]
    NoKubectl(std::io::Error),
    #[error("kubectl ended with {status}: {message}")]
    Kubectl { status: std::process::ExitStatus, message: String },
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("timed out after {0:?} while waiting for {1}")]
    Timeout(Duration, String),
    #[error("the {0} {1} does not exist")]
    Missing(&'static str, String),
    #[error("this is not a Kubernetes name")]
    Name,
    #[error("{0:?} is not a size such as 20Gi")]
    Size(String),
    #[error("nothing was changed")]
    Declined,
    #[error("the command was interrupted")]
    Interrupted,
    #[error("the migration's ConfigMap is not valid: {0}")]
    State(serde_json::Error),
    #[error(
        "the migration began with another --{0}. Omit the option, or run this command with \
         --abort first."
    )]
    OtherOption(&'static str),
    #[error("another run has taken over the migration")]
    TakenOver,
    #[error("the copy failed, or the connection to it was lost: {0}")]
    Copy(Box<Self>),
    #[error("cannot read the answer of the pod that copies: {0}")]
    Survey(serde_json::Error),
    #[error("the old volume cannot be checked, because {0}")]
    Unsurveyed(&'static str),
    #[error("the pod that copies has ended, or the claim's pods have moved")]
    CopierLost,
    #[error("the copy could not be verified")]
    Unverified,
    #[error(
        "the admission policy was removed during the pause, so a pod may have used the claim \
         since the copy was verified"
    )]
    FenceBroken,
    #[error(
        "someone has created another claim of this name. Your data is in the PersistentVolume \
         {0}. Delete that claim and its pods."
    )]
    ClaimTaken(String),
    #[error("the PersistentVolume {0} no longer belongs to the claim")]
    ForeignVolume(String),
    #[error("the old claim is deleted already, so the migration can only be completed")]
    Committed,
    #[error(
        "{cause}\nThe claim is unchanged, and its pods can run. Run `{command}` to continue, or \
         add --abort to give up."
    )]
    TurnedBack { cause: Box<Self>, command: String },
    #[error("{cause}\nTHE CLAIM'S PODS MAY BE STOPPED. Run `{command}` to continue.")]
    Stranded { cause: Box<Self>, command: String },
}

/// A property of the claim or of its surroundings that the user must change.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it is not bound, or is being deleted")]
    Unbound,
    #[error(
        "it is ReadWriteMany or ReadOnlyMany, and one node cannot verify what others have \
         written. Copy it by hand."
    )]
    Shared,
    #[error(
        "it is ReadWriteOncePod, so it cannot be read while its pod runs. Pass --offline to stop \
         the pod for the whole copy."
    )]
    Exclusive,
    #[error("it is ephemeral, and would be deleted with its pod")]
    Ephemeral,
    #[error("the finalizer {0} would keep it from being replaced")]
    Finalizer(String),
    #[error("it requests more than {0}. Start again with a larger --size.")]
    TooSmall(String),
    #[error("{0} is not a storage class of Holdfast; pass --class")]
    Class(String),
    #[error("a claim or pod named {0} exists, and belongs to no migration")]
    NameTaken(String),
    #[error("{0} is refused: {1}")]
    NotAdmitted(&'static str, Box<Error>),
    #[error("no StatefulSet, Deployment or DaemonSet would start these pods again: {}. Stop them first.", .0.join(", "))]
    BarePods(Vec<String>),
    #[error("it is in use on several nodes: {}. Stop the pods on all but one.", .0.join(", "))]
    SeveralNodes(Vec<String>),
    #[error(
        "it is a host path that no pod uses, so its data may be on any node. Start the \
         application, or pass --node."
    )]
    Unlocated,
    #[error(
        "it is a host path, and an earlier release has not recorded from which node it has \
         copied. Pass --node."
    )]
    Unrecorded,
    #[error("it is on the node {found}, not on {named}")]
    OtherNode { found: String, named: String },
    #[error(
        "it is on the node {0}, which is cordoned or not ready, so its pods might not start again"
    )]
    NodeUnready(String),
    #[error(
        "it is on the node {0}, where Holdfast does not run. Extend the chart's nodeSelector or \
         tolerations."
    )]
    NoDriver(String),
    #[error(
        "its path on the node {0} has no files, so its data may be on another node. If it is \
         meant to be empty, pass --node {0} while its application runs there."
    )]
    Empty(String),
    #[error(
        "the cluster's image is too old to report whether the path has files. Upgrade the chart, \
         or start the application."
    )]
    OldImage,
}

/// How the source differs from the pinned one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Change {
    #[error("the {0} was replaced. Run this command with --abort, and start again.")]
    Replaced(&'static str),
    #[error(
        "the data is on the node {pinned}, but the claim's pods run on {found}, where its path \
         has other contents. Stop the pods or move them back to {pinned}. What they have written \
         on {found} is not copied."
    )]
    Moved { pinned: String, found: String },
    #[error(
        "its directory or device was \"{pinned}\", and is \"{found}\" now. Check that its disk is \
         mounted."
    )]
    Origin { pinned: String, found: String },
    #[error(
        "it has no files, but the copy has some. Check that its disk is mounted. If the \
         application has deleted them, run this command with --abort, and start again with \
         --offline."
    )]
    Emptied,
}

/// Fails unless a condition holds.
pub(crate) fn require(holds: bool, otherwise: impl Into<Error>) -> Result<()> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Api(status),
            other => Self::Transport(Box::new(other)),
        }
    }
}

/// Appends the innermost cause, such as "Connection refused", which kube's own message omits.
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    match std::iter::successors(error.source(), |cause| cause.source()).skip(1).last() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}
