//! Proposes the creation of a volume.

use crate::provisioning::propose_claimed;
use holdfast_api::types::{ApiResult, ErrorBody};
use holdfast_cluster::{Cluster, PROPOSE_MAX, api::errors, runner::Retry};
use holdfast_meta::{Command, Creation, ProposeError};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;

/// The first delay before repeating a proposal that the metadata group did not answer.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// The maximum delay, which is short because the volume waits for the answer.
const RETRY_MAX: Duration = Duration::from_millis(200);
/// How long a further entry is repeated. Much later, it could undo a request to another node.
const COMPLETION_MAX: Duration = Duration::from_secs(60);

/// Creates a volume with its settings. An older feature level needs several entries for that, so a task
/// proposes them, which continues if the client disconnects.
pub async fn propose(cluster: &Cluster, new: Creation, has_default_count: bool) -> ApiResult<()> {
    let id = new.volume.id;
    let (create, further) = new.lower(cluster.meta.feature_level(), has_default_count);
    if let Some(level) = further.iter().map(Command::minimum_level).max() {
        errors::require_level(cluster, level).await?;
    }
    let proposer = cluster.clone();
    let created = tokio::spawn(async move {
        propose_claimed(&proposer, id, create, BTreeSet::new()).await?;
        Ok(tokio::spawn(propose_all(proposer, further)))
    });
    let created = created.await.unwrap_or(Err(ProposeError::Unknown));
    let completion = created.map_err(|error| errors::refused(cluster, error))?;
    let completed = timeout(PROPOSE_MAX, completion).await.ok().and_then(Result::ok);
    completed.unwrap_or(Err(ProposeError::Unknown)).map_err(|error| ErrorBody {
        remedy: "the volume exists, but may lack replicas or settings; check it with \
                 `holdfast volume show`"
            .to_owned(),
        ..errors::refused(cluster, error)
    })
}

/// Repeats each command until the metadata group has decided it.
async fn propose_all(cluster: Cluster, commands: Vec<Command>) -> Result<(), ProposeError> {
    let is_undecided = |it: &_| matches!(it, ProposeError::Unavailable(_) | ProposeError::Unknown);
    for command in commands {
        let retry = Retry::backoff(RETRY_FIRST, RETRY_MAX).within(COMPLETION_MAX);
        retry.run(is_undecided, || cluster.propose(command.clone())).await?;
    }
    Ok(())
}
