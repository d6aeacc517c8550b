//! Rebuilds a metadata group on one node after a permanent loss of quorum.
//!
//! The last commits of the lost majority are unknown. Recovery starts from a surviving node's
//! store, which may lack the latest entries, or from a [`CatalogueExport`], which may be older.
//! [`rebuild`] makes this node the only voter of a new group with that catalogue and the same
//! cluster id. Two mechanisms fence the old group. Messages carry their group's [`Incarnation`],
//! and a node that learns of a newer one resets and joins it. And all volume epochs continue above
//! any that the old group can have granted.

use crate::group::message::{self, Envelope, GroupRequest, GroupResponse};
use crate::raft::{self, LeaderId};
use crate::raft::{LogId, RaftId, ReplicatedState, StoredMembership};
use crate::store::{MetaStore, ReplayedState};
use crate::{
    Catalogue, CatalogueExport, Command, DiskSpec, Incarnation, LabelReport, MetaError, NodeSpec,
    Rejected, ReplicaMember, Transport,
};
use holdfast_trust::{Grants, TrustStore};
use holdfast_types::{ClusterId, DiskId, Epoch, NodeId};
use openraft::BasicNode;
use std::collections::{BTreeMap, BTreeSet};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::task::JoinSet;

/// The assumed maximum of epochs that the old group granted beyond the known ones: one per second
/// for thirty years.
const EPOCHS_UNKNOWN: u64 = 1_000_000_000;
/// The range of a random offset, so that two simultaneous recoveries get different incarnations.
const JITTER_MICROS: u64 = 1_000_000;
/// How long a member may take to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the store of a stopped node holds.
#[derive(Clone, Debug)]
pub struct SurvivingState {
    /// The catalogue that was read from the store.
    pub export: CatalogueExport,
    /// The number of entries at the end of its log that may never have been committed.
    pub unconfirmed: u64,
}

/// Reads the store in `dir`, if there is one that knows a cluster.
///
/// # Errors
/// It cannot be read, is in use, or belongs to another node.
pub fn load(dir: &Path, node: NodeId) -> Result<Option<SurvivingState>, MetaError> {
    if !MetaStore::is_in(dir) {
        return Ok(None);
    }
    let store = MetaStore::open(dir, node)?;
    let ReplayedState { state, unconfirmed } = store.replay_log()?;
    let incarnation: Incarnation = store.get(crate::store::key::INCARNATION)?.unwrap_or_default();
    store.close();
    let export = CatalogueExport::of(state, node, incarnation);
    Ok(export.map(|export| SurvivingState { export, unconfirmed }))
}

impl CatalogueExport {
    /// Replaces the export's trust store. Set `keep_grants` if existing tokens and clients trust
    /// the new certificate authority. Otherwise their grants are dropped.
    #[must_use]
    pub fn with_trust_store(mut self, trust_store: TrustStore, keep_grants: bool) -> Self {
        let cluster = Arc::make_mut(&mut self.state.catalogue).cluster_mut();
        cluster.trust_store = trust_store;
        if !keep_grants {
            cluster.grants = Grants::default();
        }
        self
    }

    /// The voters and their addresses. During a membership change, this is the union of both
    /// configurations.
    #[must_use]
    pub fn voters(&self) -> BTreeMap<NodeId, String> {
        let voters: BTreeSet<RaftId> = self.state.membership.voter_ids().collect();
        let nodes = self.state.membership.nodes().filter(|(id, _)| voters.contains(id));
        nodes.map(|(id, node)| (id.0, node.addr.clone())).collect()
    }
}

/// A disk of a stopped node, and what is on it.
#[derive(Clone, Debug)]
pub struct FoundDisk {
    /// The id that is stored on the disk.
    pub disk: DiskId,
    /// The disk's path on this node.
    pub path: String,
    /// The label report of each replica on the disk.
    pub replicas: Vec<LabelReport>,
}

/// Builds a catalogue from the replica labels on a node's disks, or returns `None` if they hold no
/// replicas. A volume whose name is taken is renamed, and volumes of other clusters are omitted.
///
/// # Errors
/// The catalogue rejects the contents of the disks.
pub fn catalogue_from_labels(
    node: NodeId,
    found: &[FoundDisk],
) -> Result<Option<CatalogueExport>, Rejected> {
    let reports = found.iter().flat_map(|disk| &disk.replicas);
    let newest = reports.filter_map(|it| it.replica_label.as_ref()).max_by_key(|it| it.rank());
    let cluster = newest.map_or_else(ClusterId::random, |it| it.cluster);
    let is_ours = |reported: &&LabelReport| {
        reported.replica_label.as_ref().is_none_or(|it| it.cluster == cluster)
    };
    let mut catalogue = Catalogue::default();
    catalogue.apply(&Command::InitCluster { cluster })?;
    // The daemon registers the remaining fields when it starts.
    let text = String::new;
    let (name, zone, peer, api, nbd) = (node.to_string(), text(), text(), text(), text());
    catalogue.apply(&Command::PutNode(NodeSpec { id: node, name, zone, peer, api, nbd }))?;
    let mut all = Vec::new();
    for FoundDisk { disk, path, replicas } in found {
        let (id, path) = (*disk, path.clone());
        catalogue.apply(&Command::PutDisk(DiskSpec { id, node, path, capacity_bytes: 0 }))?;
        all.extend(replicas.iter().filter(is_ours).map(|reported| (id, reported)));
    }
    // If two volumes have the same name, a retained volume loses it. Otherwise, the more recently
    // used volume keeps it.
    let is_retained = |reported: &LabelReport| {
        let label = reported.replica_label.as_ref();
        label.is_some_and(|it| it.lineage.retained || it.lineage.trash_version % 2 == 1)
    };
    all.sort_by_key(|(_, reported)| {
        (is_retained(reported), std::cmp::Reverse(reported.promised), reported.replica)
    });
    if all.is_empty() {
        return Ok(None);
    }
    for &(disk, reported) in &all {
        let member = ReplicaMember { replica: reported.replica, node, disk, ready: true };
        let (boxed, floor) = (Box::new(reported.clone()), Epoch::ZERO);
        catalogue.apply(&Command::Adopt { report: boxed, member, floor })?;
        for stripe in reported.stripe.volume().stripes() {
            if catalogue.stripe(stripe).is_none() && all.iter().all(|(_, it)| it.stripe != stripe) {
                let (report, member) = reported.placeholder(stripe, member);
                catalogue.apply(&Command::Adopt { report: Box::new(report), member, floor })?;
            }
        }
        if let Some(restore) = catalogue.lineage_to_restore(reported) {
            catalogue.apply(&restore)?;
        }
    }
    let incarnation = newest.map_or(Incarnation::FIRST, |it| it.incarnation);
    let state = ReplicatedState { catalogue: Arc::new(catalogue), ..ReplicatedState::default() };
    Ok(CatalogueExport::of(state, node, incarnation))
}

/// Returns the other voters that respond, each with whether it is an active member of a working
/// group.
pub async fn probe_voters(
    transport: Arc<dyn Transport>,
    me: NodeId,
    export: &CatalogueExport,
) -> BTreeMap<NodeId, bool> {
    let mut asked = JoinSet::new();
    for (id, at) in export.voters().into_iter().filter(|(id, _)| *id != me) {
        let envelope =
            Envelope { from: me, cluster: Some(export.cluster), request: GroupRequest::Process };
        let request = export.incarnation.prepend_to(message::encode(&envelope));
        let call = transport.call(Some(id), &at, envelope.request.minimum_level(), request);
        asked.spawn(async move {
            let answer = tokio::time::timeout(PROBE_TIMEOUT, call).await.ok()?.ok()?;
            match message::decode(Incarnation::strip_from(&answer).ok()?.1) {
                Ok(GroupResponse::Process { counts, .. }) => Some((id, counts)),
                _ => None,
            }
        });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// The earliest time that [`rebuild`] may be given. An incarnation is derived from a wall clock, so
/// an earlier recovery may lie in the future, and only the replicas on these disks may know of it.
pub fn earliest<'a>(found: impl IntoIterator<Item = &'a FoundDisk>) -> Duration {
    let seen = found.into_iter().flat_map(|disk| &disk.replicas).map(|reported| {
        let labelled = reported.replica_label.as_ref().map_or(0, |it| it.incarnation.0);
        reported.promised.get().max(labelled)
    });
    Duration::from_micros(seen.max().unwrap_or(0).saturating_add(EPOCHS_UNKNOWN))
}

/// Makes `node` the only voter of a new group with the catalogue of `export`. An existing store in
/// `dir` is kept under another name. `now` is the time since the Unix epoch. The node must be
/// stopped.
///
/// # Errors
/// The node was removed from that cluster; the store cannot be written.
pub fn rebuild(
    dir: &Path,
    node: NodeId,
    export: &CatalogueExport,
    now: Duration,
) -> Result<Incarnation, MetaError> {
    crate::group::level::check_supported(export.catalogue())?;
    if export.catalogue().was_removed(node) {
        let text = "this node was removed from the cluster; recover another one";
        return Err(MetaError::Config(text.to_owned()));
    }
    // An unreadable store is ignored.
    let held = load(dir, node).ok().flatten().map(|remains| remains.export);
    let both = || held.iter().chain([export]);
    let before = both().map(|known| known.incarnation.0).max().unwrap_or(0);
    let granted = both().map(|known| known.catalogue().epoch_max().get()).max().unwrap_or(0);
    let above = granted.max(before).saturating_add(EPOCHS_UNKNOWN);
    let jitter = uuid::Uuid::new_v4().as_u128() as u64 % JITTER_MICROS;
    let incarnation = Incarnation(above.max(now.as_micros() as u64) + jitter);
    let state = begin(export, node, incarnation);
    let suffix = format!("before-{incarnation}");
    MetaStore::replace(dir, node, export.cluster, incarnation, &state, &suffix)?;
    Ok(incarnation)
}

/// Returns the initial state of the new group.
fn begin(export: &CatalogueExport, node: NodeId, incarnation: Incarnation) -> ReplicatedState {
    let old = &export.state;
    let catalogue = Arc::new(old.catalogue.restored(export.incarnation, incarnation));
    // The new log id exceeds all known ones, so that neither term nor index goes backwards.
    let (term, index) = old.last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    let leader_id = LeaderId { term: term + 1, node_id: RaftId(node) };
    let last = LogId { leader_id, index: index.max(export.log_index) + 1 };
    let listed = old.membership.nodes().find(|(id, _)| id.0 == node);
    let peer = || catalogue.node(node).map(|node| node.peer.clone()).unwrap_or_default();
    let addr = listed.map_or_else(peer, |(_, node)| node.addr.clone());
    let only = vec![BTreeSet::from([RaftId(node)])];
    let membership = raft::membership(only, [(RaftId(node), BasicNode { addr })]);
    ReplicatedState {
        last: Some(last),
        membership: StoredMembership::new(Some(last), membership),
        catalogue,
        ..ReplicatedState::default()
    }
}
