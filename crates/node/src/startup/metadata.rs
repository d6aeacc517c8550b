//! Opens the metadata group, after replacing its store if that is damaged (ADR 0108).

use holdfast_api::{server::refuse_for, types::ErrorBody};
use holdfast_cluster::events::EventLog;
use holdfast_io::net::Listener;
use holdfast_local::{DataDir, catalogue_backups};
use holdfast_meta::{
    CatalogueExport, MetaConfig, MetaError, MetaGroup, RefetchError, Transport, refetch_store,
};
use holdfast_types::{ClusterId, advice};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// The pause between two attempts, which is about the time of an election.
const RETRY: Duration = Duration::from_secs(1);
/// How often the node repeats why it waits.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Requests wait in the socket's backlog for this long, which is enough for a fetch that succeeds.
const REFUSE_AFTER: Duration = Duration::from_secs(3);
const REMEDY: &str = "start the other voters; if they cannot form a majority, run \
    `holdfast cluster recover` on a stopped node, preferably one with an intact store";

/// A node with a damaged store waits here until the other voters have a quorum without it, and says
/// so on the API's `socket`.
pub(super) async fn open(
    config: MetaConfig,
    transport: Arc<dyn Transport>,
    data: &DataDir,
    events: &EventLog,
    name: &str,
    socket: &Listener,
) -> Result<MetaGroup, MetaError> {
    let damage = match MetaGroup::open(config.clone(), transport.clone()).await {
        Err(damage @ MetaError::Damaged { .. }) => damage,
        opened => return opened,
    };
    let (contacts, cluster) = contacts(&config, newest_copy(data));
    if contacts.is_empty() {
        return Err(MetaError::Config(format!(
            "{damage}, and this node knows no other; if the cluster has other nodes, name one with \
             --seed; otherwise run `{}`, which rebuilds the \
             metadata from the copies of the catalogue and from the disks",
            advice::recover_cluster(&data.path.display().to_string())
        )));
    }
    let started = Instant::now();
    let mut logged_at: Option<Instant> = None;
    loop {
        let fetched = refetch_store(config.clone(), transport.clone(), contacts.clone(), cluster);
        let cause = match fetched.await {
            Ok(()) => break,
            Err(RefetchError::Fatal(error)) => return Err(error),
            Err(RefetchError::Unavailable(cause)) => cause,
        };
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            tracing::error!(
                cause,
                "{damage}; this node cannot vote until it has fetched the metadata again; {REMEDY}"
            );
        }
        if started.elapsed() < REFUSE_AFTER {
            tokio::time::sleep(RETRY).await;
        } else {
            let activity = format!("has to fetch the metadata again: {damage}; {cause}");
            refuse_for(socket, ErrorBody::starting(&activity, REMEDY), RETRY).await;
        }
    }
    let outcome = format!("{damage}; it was kept aside, and the metadata was fetched again");
    tracing::warn!("{outcome}");
    events.record(format!("node {name}: {outcome}"));
    MetaGroup::open(config, transport).await
}

/// The addresses of the other nodes that may have the metadata, and their cluster if it is known.
fn contacts(
    config: &MetaConfig,
    copy: Option<CatalogueExport>,
) -> (Vec<String>, Option<ClusterId>) {
    let mut contacts: BTreeSet<String> = config.seeds.iter().cloned().collect();
    if let Some(copy) = &copy {
        let mut peers = copy.voters();
        peers.extend(copy.catalogue().storage_nodes().map(|it| (it.id, it.peer.clone())));
        peers.remove(&config.node);
        contacts.extend(peers.into_values());
    }
    contacts.retain(|at| !at.is_empty() && *at != config.advertise);
    (contacts.into_iter().collect(), copy.map(|it| it.cluster))
}

/// The newest readable copy of the catalogue, which names the cluster and its nodes.
fn newest_copy(data: &DataDir) -> Option<CatalogueExport> {
    let copies = catalogue_backups::list(&catalogue_backups::dir(data)).ok()?;
    copies.iter().find_map(|it| CatalogueExport::from_text(&std::fs::read_to_string(it).ok()?).ok())
}
