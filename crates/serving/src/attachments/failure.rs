//! Why an attach has failed, and how soon it is tried again.

use super::RETRY_MAX;
use holdfast_cluster::peer::{Obstacle, ObstacleKind};
use holdfast_engine::{
    core::StopReason,
    runtime::{AttachError, ShardGone},
};
use holdfast_meta::{CommandOutcome, ProposeError, Volume};
use holdfast_protect::snapshots::local::StepError;
use holdfast_types::advice;
use holdfast_wire::Refusal;
use std::time::Duration;

/// The maximum backoff when too many logs are damaged or rolled back. Each attempt uses up an epoch,
/// and only a returning replica or an operator can help.
const RETRY_SUSPECT_MAX: Duration = Duration::from_secs(30);

/// Why a volume is not served.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttachFailure {
    #[error("is waiting for its key: {0}")]
    Key(#[from] holdfast_keys::KeyError),
    #[error(
        "is encrypted, but this catalogue lacks its key; recover the cluster from an export that has \
         the volume, or restore a backup"
    )]
    KeyLost,
    #[error("is waiting for its next epoch: {0}")]
    Epoch(#[from] ProposeError),
    #[error("has replicas with diverged histories; choose one with `{recover}`", recover = advice::recover(.0))]
    Diverged(String),
    #[error("got an unexpected response to an epoch grant: {0:?}")]
    UnexpectedGrant(Box<CommandOutcome>),
    #[error("cannot start its engine: {0}")]
    Engine(#[from] AttachError),
    #[error("cannot start its engine: {0}")]
    Shard(#[from] ShardGone),
    #[error("cannot check its recovered replicas: {0}")]
    Check(#[from] StepError),
}

impl AttachFailure {
    /// Explains why the engines of `volume` have not started.
    pub(super) fn of_start(error: AttachError, volume: &Volume) -> Self {
        match error {
            // The replicas refuse an engine if only one side expects encrypted blocks.
            AttachError::Stopped {
                reason: StopReason::NoQuorum { cause: Refusal::Encryption, .. },
                ..
            } if volume.wrapped_key.is_none() => Self::KeyLost,
            error => Self::Engine(error),
        }
    }

    /// The reason that clients and other nodes get.
    pub(super) fn obstacle(&self) -> Obstacle {
        let kind = match self {
            Self::Key(_) => ObstacleKind::Key,
            Self::KeyLost => ObstacleKind::KeyLost,
            Self::Epoch(_) | Self::UnexpectedGrant(_) => ObstacleKind::Epoch,
            Self::Diverged(_) => ObstacleKind::Diverged,
            Self::Engine(_) | Self::Shard(_) | Self::Check(_) => ObstacleKind::Engine,
        };
        Obstacle::new(kind, self)
    }

    /// The longest pause before the next attempt.
    pub(super) fn backoff_max(&self) -> Duration {
        match self {
            Self::Engine(AttachError::Stopped {
                reason: StopReason::Suspect | StopReason::RolledBack { .. },
                ..
            }) => RETRY_SUSPECT_MAX,
            _ => RETRY_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_types::{Epoch, VolumeId};

    #[test]
    fn only_damaged_logs_get_the_long_backoff() {
        let stopped =
            |reason| AttachError::Stopped { stripe: VolumeId::from_u128(1).first_stripe(), reason };
        let longest = |error: AttachError| AttachFailure::from(error).backoff_max();
        assert_eq!(longest(stopped(StopReason::Suspect)), RETRY_SUSPECT_MAX);
        assert_eq!(longest(stopped(StopReason::Fenced { promised: Epoch::new(2) })), RETRY_MAX);
        assert!(RETRY_MAX < RETRY_SUSPECT_MAX);
    }
}
