//! Creates, resizes and deletes volumes: proposes the change, then waits for it to take effect.

mod disks;
mod plan;
mod ready;

pub(super) use ready::wait_ready;

use super::{
    creation, default_replicas, errors, placement_rules, preconditions, provisioning, stripes,
};
use crate::{
    cluster::{Cluster, PROPOSE_MAX},
    context::NodeContext,
};
use holdfast_api::types::{
    CreateVolume, ErrorBody, ErrorCode, Expect, Reason, ResizeVolume, SetReplicas,
};
use holdfast_meta::{
    Catalogue, Command, InitialSetting, PlacementRules, ProposeError, Rejected, ReplicaMember,
    Volume, VolumeSource, planner::PART_REPLICAS_MAX,
};
use holdfast_types::Epoch;
use plan::{Plan, Request};
use std::time::{Duration, Instant};

/// How long a creation chooses disks again, if concurrent requests take the space that it chose.
const REPLAN_MAX: Duration = Duration::from_secs(10);
/// The timeout for the engine to apply a resize.
const RESIZE_MAX: Duration = Duration::from_secs(30);
/// The interval at which another node's state is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const _: () = assert!(PART_REPLICAS_MAX as usize == holdfast_replica::REPLICAS_PER_DISK_MAX);

/// Creates a volume, and returns any warning for the caller.
pub(crate) async fn create(
    context: &NodeContext,
    create: CreateVolume,
) -> Result<Option<String>, ErrorBody> {
    create_from(context, create, VolumeSource::Empty, Vec::new()).await
}

/// Like [`create`], with the inflow from a backup target and the description of its source.
pub(super) async fn create_from(
    context: &NodeContext,
    create: CreateVolume,
    source: VolumeSource,
    settings: Vec<InitialSetting>,
) -> Result<Option<String>, ErrorBody> {
    let (cluster, began) = (&context.cluster, Instant::now());
    loop {
        let before = cluster.catalogue();
        let result =
            Box::pin(try_create(context, create.clone(), source.clone(), settings.clone())).await;
        let may_retry = result.as_ref().is_err_and(|it| it.reason == Reason::NoPlace)
            && began.elapsed() < REPLAN_MAX;
        if !may_retry || errors::catch_up(cluster).await.is_err() {
            return result;
        }
        let now = cluster.catalogue();
        if now.drives().all(|it| now.provisioned_bytes(it.id) <= before.provisioned_bytes(it.id)) {
            return result;
        }
    }
}

/// The replicas of each stripe that [`create_from`] would choose now. It changes nothing, and fails if
/// the volume would be refused.
pub(super) async fn rehearse(
    context: &NodeContext,
    create: CreateVolume,
    source: VolumeSource,
    settings: Vec<InitialSetting>,
) -> Result<Vec<Vec<ReplicaMember>>, ErrorBody> {
    let request = Request::parse(context, create, source, settings).await?;
    errors::catch_up(&context.cluster).await?;
    let Plan { new, .. } = match request.opening(context).await? {
        Some((_, plan)) => plan,
        None => request.rehearse(context, &context.cluster.catalogue()).await?,
    };
    Ok([new.volume.members].into_iter().chain(new.further).collect())
}

async fn try_create(
    context: &NodeContext,
    create: CreateVolume,
    source: VolumeSource,
    settings: Vec<InitialSetting>,
) -> Result<Option<String>, ErrorBody> {
    let request = Request::parse(context, create, source, settings).await?;
    let Request { create, name, rules, .. } = &request;
    let from = request.source.inflow().map(|(_, from)| from);
    // Placement needs the current catalogue, and this node's copy may lag.
    let barrier = context.cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| errors::refused(&context.cluster, error))?;
    let catalogue = context.cluster.catalogue();
    if let Some(held) = catalogue.by_name(name) {
        check_restored_from(held, from.as_ref())?;
        check_same(held, create, rules, &catalogue)?;
        if let Some(wanted) = unfinished_count(held, create) {
            default_replicas::raise(context, held.id, wanted, held.min_replicas()).await?;
        }
        return wait_ready(&context.cluster, held.id).await;
    }
    let Plan { new, replicas, wanted: (wanted, least) } =
        request.make_room_and_plan(context).await?;
    let (volume, is_atomic) = (new.volume.id, new.degraded);
    match creation::propose(&context.cluster, new).await {
        // A concurrent request has taken the name, perhaps for an identical volume.
        Err(ProposeError::Rejected(Rejected::NameTaken(name))) => {
            let catalogue = context.cluster.catalogue();
            let Some(held) = catalogue.by_name(&name) else {
                return Err(errors::refused(&context.cluster, Rejected::NameTaken(name).into()));
            };
            check_restored_from(held, from.as_ref())?;
            check_same(held, create, rules, &catalogue)?;
            return wait_ready(&context.cluster, held.id).await;
        }
        created => created.map_err(|error| errors::refused(&context.cluster, error))?,
    };

    let mut degraded = None;
    if replicas < wanted {
        if !is_atomic {
            default_replicas::raise(context, volume, wanted, least).await?;
        }
        degraded = Some(format!(
            "the volume starts degraded, with {replicas} of {wanted} replicas, because too few nodes \
             accept replicas now; the rest is built when more nodes do"
        ));
    }
    let missing = wait_ready(&context.cluster, volume).await?;
    let overcommit = stripes::overcommit_warning(&context.cluster, volume, create.size_bytes);
    Ok(both(degraded, both(overcommit, missing)))
}

/// The replica count that is still to be set if an earlier attempt at this request failed between
/// its two commands. Such a volume has never been attached.
fn unfinished_count(held: &Volume, create: &CreateVolume) -> Option<u8> {
    let may_be_unfinished = create.allow_degraded && held.epoch == Epoch::ZERO;
    create.replicas.filter(|wanted| may_be_unfinished && held.settings.replicas < *wanted)
}

/// Fails unless the existing volume was restored from `source`. `None` requires a volume that was
/// not restored.
fn check_restored_from(held: &Volume, source: Option<&String>) -> Result<(), ErrorBody> {
    if held.backups.restored_from.as_ref() == source {
        return Ok(());
    }
    let message = format!("a volume named {} exists, and has a different source", held.name);
    Err(ErrorBody::new(ErrorCode::Conflict, message, "choose another name").because(Reason::Exists))
}

/// Checks that an existing volume's current settings match the request, which makes creation
/// idempotent.
pub(super) fn check_same(
    held: &Volume,
    create: &CreateVolume,
    rules: &PlacementRules,
    catalogue: &Catalogue,
) -> Result<(), ErrorBody> {
    let other = if held.cloned_from().is_some() != create.source.is_some() {
        "has a different source".to_owned()
    } else if held.size_bytes != create.size_bytes {
        format!("has {} bytes", held.size_bytes)
    } else if create.logical_block_bytes.is_some_and(|bytes| bytes != held.logical_block_bytes) {
        format!("has blocks of {} bytes", held.logical_block_bytes)
    } else if create.stripes.is_some_and(|count| count != held.id.stripe_count()) {
        "has another number of stripes".to_owned()
    } else if create.replicas.is_some_and(|replicas| replicas != held.settings.replicas)
        && unfinished_count(held, create).is_none()
    {
        format!("has {} replicas", held.settings.replicas)
    } else if create.min_replicas.is_some_and(|least| {
        least < held.min_replicas() || least > held.min_replicas() && !create.allow_degraded
    }) {
        format!("has a minimum of {} replicas", held.min_replicas())
    } else if create.encrypted != catalogue.wrapped_key(held.id).is_some() {
        if create.encrypted { "is not encrypted" } else { "is encrypted" }.to_owned()
    } else if rules != catalogue.placement_rules(held.id) {
        "has different placement rules".to_owned()
    } else if create.reserve && !held.settings.reserve {
        "has no reserved space".to_owned()
    } else if create.spread_group.is_some()
        && provisioning::group(create.spread_group.as_deref())? != held.settings.spread_group
    {
        "has a different spread group".to_owned()
    } else {
        return Ok(());
    };
    let message = format!("a volume named {} exists, and {other}", held.name);
    let exists = ErrorBody::new(ErrorCode::Conflict, message, "choose another name");
    Err(exists.because(Reason::Exists))
}

pub(super) fn both(one: Option<String>, other: Option<String>) -> Option<String> {
    let notices: Vec<String> = one.into_iter().chain(other).collect();
    (!notices.is_empty()).then(|| notices.join("; "))
}

/// Rejects a size that is zero or not block-aligned, and suggests the next valid size.
pub(super) fn check_size(size_bytes: u64) -> Result<(), ErrorBody> {
    const UNIT: u64 = holdfast_types::BLOCK_BYTES as u64;
    match size_bytes.max(1).checked_next_multiple_of(UNIT) {
        Some(whole) if whole != size_bytes => {
            let message = format!(
                "a volume's size must be a multiple of {UNIT} bytes, and {size_bytes} is not"
            );
            Err(ErrorBody::new(ErrorCode::Invalid, message, format!("give {whole}")))
        }
        // The catalogue enforces the maximum size.
        _ => Ok(()),
    }
}

/// Sets a volume's desired and minimum replica counts.
pub(crate) async fn set_replicas(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    set: SetReplicas,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    let replicas = set.replicas;
    if replicas > volume.settings.replicas {
        let rules = cluster.catalogue().placement_rules(volume.id).clone();
        placement_rules::check_placement(cluster, &volume, replicas, &rules)?;
    }
    let command = match set.min_replicas {
        None if volume.settings.min_replicas.is_none() => {
            Command::SetReplicasWithDefaultMinimum { volume: volume.id, replicas }
        }
        given => {
            let min_replicas = given.unwrap_or(volume.min_replicas().min(replicas));
            Command::SetReplicas { volume: volume.id, replicas, min_replicas }
        }
    };
    preconditions::propose(cluster, &volume, expect, command).await?;
    Ok(())
}

pub(super) async fn set_deletion_protection(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    enabled: bool,
) -> Result<(), ErrorBody> {
    let volume = preconditions::volume(cluster, name, expect).await?;
    if volume.settings.deletion_protection != enabled {
        let command = Command::SetDeletionProtection { volume: volume.id, enabled };
        preconditions::propose(cluster, &volume, expect, command).await?;
    }
    Ok(())
}

/// Looks up a volume after a read barrier. Fails if the metadata group is unavailable.
pub(super) async fn current(cluster: &Cluster, name: &str) -> Result<Volume, ErrorBody> {
    let barrier = cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| errors::refused(cluster, error))?;
    errors::volume(cluster, name)
}

/// Grows a volume. If it is attached, this waits for the engine to apply the new size.
pub(super) async fn resize(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    resize: ResizeVolume,
) -> Result<Option<String>, ErrorBody> {
    check_size(resize.size_bytes)?;
    let volume = preconditions::volume(cluster, name, expect).await?;
    let command = Command::Resize { volume: volume.id, size_bytes: resize.size_bytes };
    match volume.settings.reserve {
        true => provisioning::claim_and_propose(cluster, &volume, expect, command).await?,
        false => drop(preconditions::propose(cluster, &volume, expect, command).await?),
    }
    let overcommit = stripes::overcommit_warning(cluster, volume.id, resize.size_bytes);
    Ok(both(overcommit, Some(wait_resized(cluster, &volume, resize.size_bytes).await.to_owned())))
}

/// Waits for the engine to apply the new size. Returns a notice of when clients will see it.
async fn wait_resized(cluster: &Cluster, volume: &Volume, size_bytes: u64) -> &'static str {
    let Some(attached) = volume.attached else {
        return "the new size takes effect when the volume is attached";
    };
    let deadline = PollDeadline::of(RESIZE_MAX);
    loop {
        let report = cluster.volume_report(attached.node, volume.id).await;
        let engine =
            report.as_ref().ok().and_then(|report| report.engine(volume.id.first_stripe()));
        if engine.is_some_and(|e| e.serving && e.size_bytes >= size_bytes) {
            return "NBD clients see the new size when they connect again";
        }
        if !deadline.wait_for_next_poll().await {
            return "the new size takes effect when the volume's engine is serving again";
        }
    }
}

/// The deadline of a loop that polls another node.
pub(super) struct PollDeadline {
    began: Instant,
    within: Duration,
}

impl PollDeadline {
    pub(super) fn of(within: Duration) -> Self {
        Self { began: Instant::now(), within }
    }

    /// Sleeps for one poll interval, and returns `false` if the deadline has passed.
    pub(super) async fn wait_for_next_poll(&self) -> bool {
        tokio::time::sleep(POLL_INTERVAL).await;
        self.began.elapsed() < self.within
    }
}
