//! Asks the cluster for the room that a class of volumes has.

use crate::parameters::Parameters;
use holdfast_api::{
    client::{Client, ClientError},
    types::{Capacity, CapacityQuery, ErrorCode},
};

/// The catalogue's limit on the size of a volume. The scheduler compares each claim's size with the
/// reported maximum, whatever its source. A maximum that followed the free space would therefore
/// block clones, which copy nothing, and restores of volumes that are mostly empty.
const VOLUME_BYTES_MAX: u64 = 64 << 40;

/// Returns the space for the data of volumes with these parameters, and the size of the largest one.
pub(super) async fn of(client: &Client, asked: Parameters) -> Result<(u64, u64), ClientError> {
    let query = CapacityQuery {
        replicas: asked.settings.replicas,
        min_replicas: asked.settings.min_replicas,
        stripes: asked.stripes,
        tags: asked.settings.tags.map(|tags| tags.join(",")),
        zones: asked.settings.zones,
        reserve: asked.settings.reserve,
    };
    let found = match client.capacity(query).await {
        // The parameters are invalid, or the node is of an earlier release. `CreateVolume` then decides.
        Err(ClientError::Refused(error))
            if matches!(error.code, ErrorCode::Invalid | ErrorCode::NotFound) =>
        {
            Capacity::default()
        }
        found => found?,
    };
    Ok((found.available_bytes, found.largest_bytes.unwrap_or(VOLUME_BYTES_MAX)))
}
