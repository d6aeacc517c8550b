//! Operations on the trash, which keeps deleted volumes for a time.

use crate::{
    client::{Client, ClientError},
    operation::{Json, Null, PageKey, Pages, Route, operations},
    types::{
        Changed, Expect, PurgeVolume, Reason,
        Role::{Operator, Viewer},
    },
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The time in the trash where the trash is wanted and nobody has chosen a time.
pub const TRASH_S_DEFAULT: u64 = 86_400;
/// Begins the names of a storage class's snapshot schedules. Their snapshots have no Kubernetes
/// object, so they are deleted with the volume's data.
pub const CLASS_SCHEDULE_PREFIX: &str = "csi-class-";

operations! {
    /// Operations on deleted volumes.
    trait TrashApi, tag "trash";

    /// Deletes a volume, and keeps it in the trash. Its name is free at once. Refused while it is
    /// attached or has deletion protection. A volume in the trash, named by its id, gets a new term.
    fn trash_volume(path name, context expect: Expect, body trash: TrashVolume) -> Null
        = Route::post("/v1/volumes/{name}/trash").roles(&[Operator]),
        within 60 s, depends on [Metadata];

    /// Lists the volumes in the trash, oldest first.
    fn deleted_volumes() -> Pages<DeletedVolume>
        = Route::get("/v1/trash").id("list_deleted_volumes").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Takes a volume out of the trash, by its id or by a name that only one volume there has.
    fn undelete_volume(path volume, body undelete: UndeleteVolume) -> Json<Changed>
        = Route::post("/v1/trash/{volume}/undelete").roles(&[Operator]),
        within 60 s, depends on [Metadata];

    /// Deletes a volume in the trash for good. Its snapshots and clones stay.
    fn purge_deleted_volume(path volume, query purge: PurgeVolume) -> Null
        = Route::delete("/v1/trash/{volume}").roles(&[Operator]),
        within 30 s, depends on [Metadata];
}

impl Client {
    /// Deletes a volume without the trash, whatever the cluster's default is.
    ///
    /// # Errors
    /// As for [`Self::delete_volume`].
    pub async fn delete_volume_for_good(&self, name: &str) -> Result<(), ClientError> {
        match self.trash_volume(name, &TrashVolume { keep_s: Some(0) }).await {
            // A node of an earlier release has no trash.
            Err(ClientError::Refused(error)) if error.reason == Reason::NoPath => {
                self.delete_volume(name).await
            }
            deleted => deleted,
        }
    }

    /// Like [`Self::deleted_volumes`], with an empty list for a node of an earlier release.
    ///
    /// # Errors
    /// The node refuses the request, or does not answer.
    pub async fn trash(&self) -> Result<Vec<DeletedVolume>, ClientError> {
        match self.deleted_volumes().await {
            Err(ClientError::Refused(error)) if error.reason == Reason::NoPath => Ok(Vec::new()),
            listed => listed,
        }
    }
}

/// How long a deleted volume can be undeleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TrashVolume {
    /// The time in the trash, up to a year. Zero deletes the volume for good. The default is the
    /// cluster's `trash_s`, or one day if that is absent or zero.
    pub keep_s: Option<u64>,
}

/// The parameters of an undelete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UndeleteVolume {
    /// The name that the volume gets. The default is the one that it had.
    pub name: Option<String>,
}

/// A volume in the trash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct DeletedVolume {
    /// The name that the volume had, which other volumes may have too.
    pub name: String,
    /// The volume's id, which an undelete keeps.
    pub id: String,
    /// The order of the deletions. On each disk, the lowest gives way first.
    pub number: u64,
    /// The volume's size.
    pub size_bytes: u64,
    /// The data of one replica and its snapshots; absent if no replica's node has answered.
    pub used_bytes: Option<u64>,
    /// The Unix time of the deletion; absent while the volume is held.
    pub deleted_ms: Option<u64>,
    /// The earliest Unix time of its expiry. It is absent while the volume is held after a cluster
    /// recovery or for an undelete, during which the volume neither expires nor gives way.
    pub expires_ms: Option<u64>,
    /// The number of its snapshots.
    pub snapshots: u32,
    /// The volume's labels.
    pub labels: BTreeMap<String, String>,
    /// The fewest voting replicas that any of its stripes has left; absent before release 0.9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// The number of this stay in the trash; absent before release 0.9. A later deletion gets another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stay: Option<u32>,
}

impl DeletedVolume {
    /// Whether an undelete would return data, as far as the cluster knows.
    #[must_use]
    pub fn has_replicas(&self) -> bool {
        self.replicas != Some(0)
    }

    /// The warning of a restore that passes over the volume `id` in the trash. `undelete` is the
    /// command that takes this id.
    #[must_use]
    pub fn restore_warning(name: &str, id: &str, undelete: &str) -> String {
        format!(
            "the deleted volume {name} is in the trash, and may have later changes; `{undelete} \
             {id}` brings it back until it expires or its space is needed, which a restore can cause"
        )
    }
}

impl PageKey for DeletedVolume {
    fn page_key(&self) -> String {
        format!("{:020}", self.number)
    }
}
