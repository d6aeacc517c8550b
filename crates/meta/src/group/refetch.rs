//! Replaces a damaged store with the state of the group, before Raft starts (ADR 0108).
//!
//! The node has forgotten its vote and its log, so it answers nothing until the others have committed
//! a new entry without it. A snapshot with that entry covers all that the node has acknowledged and
//! that can still be committed. A candidate that holds the node's forgotten vote lacks the entry, and
//! cannot win any more, because it needs a voter that has it.

use super::message::{Discovery, GroupRequest, GroupResponse};
use super::network::NetworkContext;
use super::{Incarnation, MetaConfig, MetaError, Transport, level};
use crate::Command;
use crate::raft::{Proposal, snapshot};
use crate::store::MetaStore;
use holdfast_types::{ClusterId, NodeId};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The timeout for one member, which exceeds the time that a leader waits for its quorum.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Why a damaged store has not been replaced.
#[derive(Debug, thiserror::Error)]
pub enum RefetchError {
    /// The group does not work at present. Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The node cannot start.
    #[error(transparent)]
    Fatal(#[from] MetaError),
}

/// Makes one attempt to replace the store in `config.dir`, and keeps the old file beside it. The group
/// is sought at `contacts`. It must belong to `cluster` if that is known, and otherwise list this node.
///
/// # Errors
/// The other voters have no quorum, this node runs twice, or the new store cannot be written.
pub async fn refetch_store(
    config: MetaConfig,
    transport: Arc<dyn Transport>,
    contacts: Vec<String>,
    cluster: Option<ClusterId>,
) -> Result<(), RefetchError> {
    let (node, dir) = (config.node, config.dir.clone());
    let shared = Arc::new(NetworkContext::new(config, transport, None, Incarnation::FIRST));
    let (found, silent) = shared.discover(contacts, ANSWER_MAX).await;
    if let Some((at, _)) = found.iter().find(|(_, it)| it.node == node) {
        return Err(shared.duplicate_instance_error(at.clone()).into());
    }
    let Some((incarnation, cluster, members)) = newest_group(&shared.config, cluster, found) else {
        let cause = format!("no node of its cluster answers: {}", silent.join("; "));
        return Err(RefetchError::Unavailable(cause));
    };
    shared.cluster.send_replace(Some(cluster));
    shared.switch_group(incarnation);

    let Some((leader, at, index)) = commit_entry(&shared, cluster, members).await else {
        return Err(RefetchError::Unavailable("the other voters have no quorum".to_owned()));
    };
    let fetched = shared.fetch_snapshot(&BTreeMap::from([(leader, at)]), index).await;
    let (_, bytes, _) = fetched.map_err(|error| RefetchError::Unavailable(error.to_string()))?;
    // The damaged file keeps its name until the new one is durable, so a crash repeats all this.
    let install = move || -> Result<(), MetaError> {
        let state = snapshot::decode(&bytes).map_err(|it| MetaError::Stopped(it.to_string()))?;
        level::check_supported(&state.catalogue)?;
        MetaStore::replace(&dir, node, cluster, incarnation, &state, &format!("damaged-{index}"))
    };
    let installed = tokio::task::spawn_blocking(install).await;
    Ok(installed.map_err(|error| MetaError::Stopped(error.to_string()))??)
}

/// The newest incarnation of this node's cluster that was `found`, and the other members' addresses.
fn newest_group(
    config: &MetaConfig,
    cluster: Option<ClusterId>,
    mut found: Vec<(String, Discovery)>,
) -> Option<(Incarnation, ClusterId, BTreeMap<NodeId, String>)> {
    let is_ours = |it: &Discovery| match cluster {
        Some(_) => it.cluster == cluster,
        None => config.is_compute || it.members.contains_key(&config.node),
    };
    found.retain(|(_, it)| is_ours(it));
    let groups = found.iter().filter_map(|(_, it)| Some((it.incarnation, it.cluster?)));
    let (incarnation, cluster) = groups.max_by_key(|it| it.0)?;
    let mut members = BTreeMap::new();
    members.extend(found.iter().flat_map(|(_, it)| it.members.clone()));
    members.extend(found.into_iter().map(|(at, it)| (it.node, at)));
    members.remove(&config.node);
    Some((incarnation, cluster, members))
}

/// Commits an entry that changes nothing. Returns the leader, its address and the entry's index.
async fn commit_entry(
    shared: &Arc<NetworkContext>,
    cluster: ClusterId,
    members: BTreeMap<NodeId, String>,
) -> Option<(NodeId, String, u64)> {
    let propose = || GroupRequest::Propose(Proposal::new(0, Command::InitCluster { cluster }));
    let mut asked = shared.ask_each(members, propose, ANSWER_MAX);
    while let Some(answered) = asked.join_next().await {
        if let Ok((id, at, Ok(GroupResponse::Proposed { index, .. }))) = answered {
            return Some((id, at, index));
        }
    }
    None
}
