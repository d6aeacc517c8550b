//! Creates volumes, changes their settings, and resizes them.

mod create;
mod disks;
mod plan;
mod ready;
mod refusal;
mod request;
pub(super) mod settings;
#[cfg(test)]
mod tests;

pub(super) use create::{complete, create_from, rehearse};
pub(super) use ready::wait_ready;
pub(super) use refusal::{Difference, Refusal};
pub(super) use request::{
    Request, check_size, check_stripes, compare, required_level, take_lacking,
};
pub(super) use settings::plan::check_placement;

use super::{errors, preconditions, provisioning, stripes};
use crate::{
    cluster::{Cluster, PROPOSE_MAX, runner::Retry},
    context::NodeContext,
};
use holdfast_api::types::{CreateVolume, ErrorBody, Expect, ResizeVolume};
use holdfast_meta::{Command, Volume, planner::PART_REPLICAS_MAX};
use std::time::Duration;

/// The timeout for the engine to apply a resize.
const RESIZE_MAX: Duration = Duration::from_secs(30);
/// The interval at which another node's state is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const _: () = assert!(PART_REPLICAS_MAX as usize == holdfast_replica::REPLICAS_PER_DISK_MAX);

/// Creates an empty volume, and returns any warning for the caller.
pub(crate) async fn create(
    context: &NodeContext,
    create: CreateVolume,
) -> Result<Option<String>, ErrorBody> {
    create_from(context, &Request::empty(errors::parse(&create.name)?, create)).await
}

pub(super) fn both(one: Option<String>, other: Option<String>) -> Option<String> {
    let notices: Vec<String> = one.into_iter().chain(other).collect();
    (!notices.is_empty()).then(|| notices.join("; "))
}

/// Looks up a volume after a read barrier. Fails if the metadata group is unavailable.
pub(super) async fn current(cluster: &Cluster, name: &str) -> Result<Volume, ErrorBody> {
    let barrier = cluster.meta.read_barrier(PROPOSE_MAX).await;
    barrier.map_err(|error| errors::refused(cluster, error))?;
    errors::volume(cluster, name)
}

/// Grows a volume. If it is attached, this waits for the engine to apply the new size.
pub(super) async fn resize(
    context: &NodeContext,
    name: &str,
    expect: &Expect,
    resize: ResizeVolume,
) -> Result<Option<String>, ErrorBody> {
    let cluster = &context.cluster;
    check_size(resize.size_bytes).map_err(|refusal| refusal.answer(cluster))?;
    let volume = preconditions::volume(cluster, name, expect).await?;
    let command = Command::Resize { volume: volume.id, size_bytes: resize.size_bytes };
    let (handle, held, expect) = (cluster.clone(), volume.clone(), expect.clone());
    let grow = move || {
        let (cluster, volume, expect, command) =
            (handle.clone(), held.clone(), expect.clone(), command.clone());
        async move {
            match volume.settings.reserve {
                true => provisioning::claim_and_propose(&cluster, &volume, &expect, command).await,
                false => {
                    preconditions::propose(&cluster, &volume, &expect, command).await.map(drop)
                }
            }
        }
    };
    let after = Volume { size_bytes: resize.size_bytes, ..volume.clone() };
    Box::pin(super::growth::with_moves(context, after, grow)).await?;
    let overcommit = stripes::overcommit_warning(cluster, volume.id, resize.size_bytes);
    Ok(both(overcommit, Some(wait_resized(cluster, &volume, resize.size_bytes).await.to_owned())))
}

/// Waits for the engine to apply the new size. Returns a notice of when clients will see it.
async fn wait_resized(cluster: &Cluster, volume: &Volume, size_bytes: u64) -> &'static str {
    let Some(attached) = volume.attached else {
        return "the new size takes effect when the volume is attached";
    };
    let mut retry = Retry::every(POLL_INTERVAL).within(RESIZE_MAX);
    while retry.next().await {
        let report = cluster.volume_report(attached.node, volume.id).await;
        let engine =
            report.as_ref().ok().and_then(|report| report.engine(volume.id.first_stripe()));
        if engine.is_some_and(|e| e.serving && e.size_bytes >= size_bytes) {
            return "NBD clients see the new size when they connect again";
        }
    }
    "the new size takes effect when the volume's engine is serving again"
}
