//! Waits until a node or disk is drained, and gives up when the drain cannot finish.

use crate::{failure::Failure, print::remark};
use holdfast_api::{
    client::Client,
    types::{NodeDuty, ReplicaStatus, VolumePhase, VolumeStatus},
};
use holdfast_types::{advice, size};
use std::time::{Duration, Instant};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An obstacle has to last this long, so that an election or an engine handover does not end the wait.
const STUCK_MAX: Duration = Duration::from_secs(8);
/// The timeout for a drain that stalls for an unknown reason. It exceeds the default
/// `--replace-after`.
const STALLED_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a disk may be reported as stalled while it deletes its old replicas. The kernel retries
/// a lost command within this time.
const HUNG_MAX: Duration = Duration::from_secs(30);
/// The most rebuilds whose progress one line shows.
const REBUILDS_MAX: usize = 5;

/// The last step of a disk's drain.
const DELETING: &str = "deleting the old replicas";

/// What is drained: a node by its name and id, or a disk by its id.
#[derive(Clone, Copy)]
pub(super) enum DrainTarget<'a> {
    Node(&'a str, &'a str),
    Disk(&'a str),
}

/// Reports what is left whenever that changes, and returns when nothing is.
pub(super) async fn wait(client: &Client, target: DrainTarget<'_>) -> Result<(), Failure> {
    let (name, remove, cancel) = match target {
        DrainTarget::Node(node, id) => {
            (node.to_owned(), advice::remove_node(id), advice::uncordon(id))
        }
        DrainTarget::Disk(id) => {
            (format!("disk {id}"), advice::remove_disk(id), advice::undrain_disk(id))
        }
    };
    let give_up = |cause: &str| {
        format!("the drain of {name} cannot finish: {cause}. It stays draining until `{cancel}`")
    };
    let (mut reported, mut progressed, mut unblocked) =
        (String::new(), Instant::now(), Instant::now());
    let mut responded = Instant::now();
    loop {
        // The status also lists the deleted volumes whose replicas hold snapshots.
        let status = client.status().await?;
        let volumes = [status.volumes, status.internal_volumes].concat();
        let mut left = data_left(client, &volumes, target).await?;
        let has_data = !left.is_empty();
        if let (DrainTarget::Node(node, _), false) = (target, has_data) {
            left.extend(clients_left(client, &volumes, node).await?);
        }
        if left.is_empty() {
            remark(&format!("{name} is drained: it can be removed ({remove})"));
            return Ok(());
        }
        if !is_draining(client, target).await? {
            return Err(format!("the drain of {name} was cancelled").into());
        }
        let has_stalled = matches!(target, DrainTarget::Disk(id)
            if status.conditions.iter().flatten().any(|it| it.is_stall_of_disk(id)));
        if !has_stalled || left != [DELETING] {
            responded = Instant::now();
        } else if responded.elapsed() >= HUNG_MAX {
            let cause = "its volumes have moved, but the disk has stalled and cannot delete its \
                 old replicas. Repair the disk, or restart its node without it; then remove it";
            return Err(give_up(cause).into());
        }
        let left = format!("draining {name}: {}", left.join("; "));
        if left != reported {
            remark(&left);
            (reported, progressed, unblocked) = (left, Instant::now(), Instant::now());
        }
        match obstacle(client, target).await? {
            Some(cause) if unblocked.elapsed() >= STUCK_MAX => return Err(give_up(&cause).into()),
            Some(_) => {}
            None => unblocked = Instant::now(),
        }
        // Clients leave when their owners decide to, so that wait has no limit.
        if has_data && progressed.elapsed() >= STALLED_MAX {
            let minutes = STALLED_MAX.as_secs() / 60;
            let cause = format!("nothing moved for {minutes} minutes; see `holdfast events`");
            return Err(give_up(&cause).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn is_draining(client: &Client, target: DrainTarget<'_>) -> Result<bool, Failure> {
    Ok(match target {
        DrainTarget::Node(name, _) => {
            let nodes = client.nodes().await?;
            nodes.iter().any(|node| node.name == name && node.duty == NodeDuty::Draining)
        }
        DrainTarget::Disk(id) => {
            client.disks().await?.iter().any(|disk| disk.id == id && disk.draining)
        }
    })
}

/// Why the drain is blocked, once everything that can move has moved.
async fn obstacle(client: &Client, target: DrainTarget<'_>) -> Result<Option<String>, Failure> {
    let plan = match target {
        DrainTarget::Node(node, _) => client.preview_drain(node).await?,
        DrainTarget::Disk(disk) => client.preview_disk_drain(disk).await?,
    };
    let stuck = plan.stuck.first().filter(|_| plan.moves.is_empty());
    Ok(stuck.map(super::placement::obstacle))
}

/// The replicas and engines that are still on the target, and the progress of their replacements.
async fn data_left(
    client: &Client,
    volumes: &[VolumeStatus],
    target: DrainTarget<'_>,
) -> Result<Vec<String>, Failure> {
    let is_here = |replica: &ReplicaStatus| match target {
        DrainTarget::Node(node, _) => replica.node == node,
        DrainTarget::Disk(disk) => replica.disk == disk,
    };
    let held = volumes.iter().filter(|volume| volume.replicas.iter().any(is_here));
    let mut held: Vec<&VolumeStatus> = held.collect();
    if matches!(target, DrainTarget::Disk(_)) {
        // The replicas of a deleted volume do not move, and count among the old replicas.
        held.retain(|volume| volume.phase == VolumePhase::Active);
    }
    let mut left = Vec::from_iter(listed("moving the replicas", &held));
    let rebuilds = held.iter().filter(|volume| volume.replicas.iter().any(|copy| !copy.voter));
    for volume in rebuilds.take(REBUILDS_MAX) {
        // Only the status of a single volume has progress. The volume may be deleted by now.
        let Ok(now) = client.volume(&volume.name).await else { continue };
        left.extend(now.replicas.iter().find_map(|copy| copy.fill.as_ref()).map(|fill| {
            let copied = size::show(fill.copied_bytes);
            format!("the new replica of {} is at {} % ({copied} copied)", now.name, fill.percent)
        }));
    }
    match target {
        DrainTarget::Node(node, _) => {
            let serves =
                |volume: &&VolumeStatus| volume.attached.as_ref().is_some_and(|at| at.node == node);
            let served: Vec<_> = volumes.iter().filter(serves).collect();
            left.extend(listed("moving the engines", &served));
        }
        DrainTarget::Disk(id) if left.is_empty() => {
            let disks = client.disks().await?;
            // A failed or missing disk deletes nothing, and can be removed as it is.
            let mut working =
                disks.iter().filter(|it| it.backend.is_some() && it.failure.is_none());
            let deletes = working.any(|disk| disk.id == id && disk.replicas > 0);
            left.extend(deletes.then(|| DELETING.to_owned()));
        }
        DrainTarget::Disk(_) => {}
    }
    Ok(left)
}

fn listed(what: &str, volumes: &[&VolumeStatus]) -> Option<String> {
    let names: Vec<_> = volumes.iter().map(|held| held.name.clone()).collect();
    (!names.is_empty()).then(|| format!("{what} of {}", super::status::listed(&names)))
}

/// Describes the clients that would be disconnected if the node were removed.
async fn clients_left(
    client: &Client,
    volumes: &[VolumeStatus],
    node: &str,
) -> Result<Option<String>, Failure> {
    let relayed = |volume: &&VolumeStatus| volume.relays.iter().any(|relay| relay == node);
    for volume in volumes.iter().filter(relayed) {
        let now = client.volume(&volume.name).await?;
        if now.clients.iter().any(|client| client.through.as_deref() == Some(node)) {
            let at = now.attached.map_or_else(String::new, |at| at.node);
            let name = &volume.name;
            return Ok(Some(format!(
                "waiting for the clients of {name}; reconnect them to {at}, or disconnect them"
            )));
        }
    }
    Ok(None)
}
