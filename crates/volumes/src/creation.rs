//! Creates volumes.

pub mod create;
pub(crate) mod default_replicas;
mod disks;
mod plan;
pub mod proposal;
mod ready;
mod refusal;
mod request;
#[cfg(test)]
mod tests;

pub use crate::settings::plan::check_placement;
pub use create::{complete, create_from, rehearse};
pub use ready::wait_ready;
pub use refusal::{Difference, Refusal};
pub use request::{
    Request, check_completion, check_size, check_stripes, compare, required_level, take_lacking,
};

use holdfast_api::types::{ApiResult, CreateVolume};
use holdfast_cluster::{Cluster, api::errors, security::Security};
use holdfast_meta::planner::PART_REPLICAS_MAX;

const _: () = assert!(PART_REPLICAS_MAX as usize == holdfast_replica::REPLICAS_PER_DISK_MAX);

/// Creates an empty volume, and returns any warning for the caller.
pub async fn create(
    cluster: &Cluster,
    security: &Security,
    create: CreateVolume,
) -> ApiResult<Option<String>> {
    create_from(cluster, security, &Request::empty(errors::parse(&create.name)?, create)).await
}

pub fn both(one: Option<String>, other: Option<String>) -> Option<String> {
    let notices: Vec<String> = one.into_iter().chain(other).collect();
    (!notices.is_empty()).then(|| notices.join("; "))
}
