//! Operations on volumes, and their request bodies.

use crate::{
    operation::{Json, Null, PageKey, Pages, Route, operations, query},
    types::{
        ChangeSettings, Expect, RecoverVolume, Recovery,
        Role::{Operator, User, Viewer},
        SetPlacement, SetQos, SettingsChanged, StrayVolume, VerifyReport, VolumePatch,
        VolumeSource, VolumeStatus,
    },
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

operations! {
    /// Operations on volumes.
    trait VolumeApi, tag "volumes";

    /// Lists all volumes.
    fn volumes() -> Pages<VolumeStatus>
        = Route::get("/v1/volumes").id("list_volumes").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Returns one page of the volumes whose name or labels contain a text, by name. Unlike the
    /// list of all volumes, it asks the nodes only about that page.
    fn search_volumes(query search: VolumeSearch) -> Json<VolumePage>
        = Route::get("/v1/search/volumes").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Creates an empty volume or a clone. Returns when a quorum of its replicas is ready.
    fn create_volume(body create: CreateVolume) -> Json<Changed>
        = Route::post("/v1/volumes").roles(&[Operator]).awaits_apply(),
        within 90 s, depends on [Metadata, Space, Engine, Quorum, Key];

    /// Returns one volume.
    fn volume(path name) -> Json<VolumeStatus>
        = Route::get("/v1/volumes/{name}").id("show_volume").roles(&[User, Viewer, Operator]),
        within 10 s, depends on [];

    /// Deletes a volume. Its snapshots and clones stay. Refused while it is attached or has
    /// deletion protection. It goes to the trash if the cluster's defaults have a `trash_s`.
    fn delete_volume(path name, context expect: Expect) -> Null
        = Route::delete("/v1/volumes/{name}").roles(&[Operator]),
        within 60 s, depends on [Metadata];

    /// Changes any settings of a volume, or none if one is refused. From feature level 9 on, they
    /// change in one log entry. With `dry_run`, it only reports the outcome.
    fn change_settings(path name, context expect: Expect, body change: ChangeSettings)
        -> Json<SettingsChanged> = Route::patch("/v1/volumes/{name}").roles(&[Operator]),
        within 90 s, depends on [Metadata, Space];

    /// Turns a volume's deletion protection on or off.
    fn set_deletion_protection(path name, context expect: Expect, body set: SetDeletionProtection)
        -> Json<Changed> = Route::post("/v1/volumes/{name}/deletion-protection").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Grows a volume. Clients see the new size when they reconnect.
    fn resize_volume(path name, context expect: Expect, body resize: ResizeVolume) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/resize").roles(&[Operator]),
        within 90 s, depends on [Metadata, Space];

    /// Attaches a volume to a node, taking it from another node if necessary. Returns when it is
    /// served.
    fn attach_volume(path name, context expect: Expect, body attach: AttachVolume) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/attach").roles(&[User, Operator]),
        within 90 s, depends on [Metadata, Node, Quorum, Key];

    /// Detaches a volume. Returns when its engine has stopped.
    fn detach_volume(path name, context expect: Expect) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/detach").roles(&[User, Operator]),
        within 60 s, depends on [Metadata];

    /// Attaches a volume to a node in shared mode, alongside other nodes. Returns when it is
    /// served.
    fn share_volume(path name, context expect: Expect, body with: AttachVolume) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/share").roles(&[User, Operator]),
        within 90 s, depends on [Metadata, Node, Engine, Quorum, Key];

    /// Releases a volume from one node, if that node has it. Releasing the last node detaches the
    /// volume. Does not wait for an unreachable node.
    fn release(path name, context expect: Expect, body from: ReleaseVolume) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/release").id("release_volume").roles(&[User, Operator]),
        within 60 s, depends on [Metadata, Engine, Successor];

    /// Moves a volume's engine to another node while clients stay connected. Returns when it is
    /// serving there.
    fn move_volume(path name, context expect: Expect, body wanted: MoveVolume) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/move").roles(&[Operator]).conditional_since(7),
        within 60 s, depends on [Metadata, Node, Engine, Relays, Quorum, Key];

    /// Starts or stops relaying, in which an additional node serves an attached volume by
    /// forwarding I/O to its engine.
    fn relay_volume(path name, context expect: Expect, body wanted: RelayVolume) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/relay").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata, Node, Engine];

    /// Sets a volume's replica count. Replicas are added and removed online.
    fn set_replicas(path name, context expect: Expect, body set: SetReplicas) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/replicas").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Metadata, Space];

    /// Sets a volume's placement rules. Replicas that violate them are moved online.
    fn set_placement(path name, context expect: Expect, body set: SetPlacement) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/placement").roles(&[Operator]).conditional_since(7),
        within 90 s, depends on [Metadata, Space];

    /// Changes a volume's limits and weight. The change applies to connected clients at once.
    fn set_qos(path name, context expect: Expect, body set: SetQos) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/qos").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Sets and removes labels of a volume.
    fn label_volume(path name, context expect: Expect, body change: ChangeLabels) -> Null
        = Route::post("/v1/volumes/{name}/labels").roles(&[Operator]),
        within 30 s, depends on [Metadata];

    /// Shows the state of each replica of a volume, and what recovering from that replica alone
    /// would lose.
    fn recovery(path name) -> Json<Recovery>
        = Route::get("/v1/volumes/{name}/recover").id("show_recovery").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Recovers a volume from one replica after a majority is permanently lost. Writes that only
    /// the other replicas held are lost, and those replicas never rejoin. Refused while no recovery
    /// is needed.
    fn recover_volume(path name, context expect: Expect, body recover: RecoverVolume)
        -> Json<Changed>
        = Route::post("/v1/volumes/{name}/recover").conditional_since(7),
        within 90 s, depends on [Metadata, Replica];

    /// Lists orphaned volumes, which have replicas on disks but are missing from the recovered
    /// catalogue.
    fn orphans() -> Pages<StrayVolume>
        = Route::get("/v1/strays").id("list_strays").alias("/v1/orphans", "list_orphans")
            .roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Adopts an orphaned volume by id or name. It can be attached once a majority of its replicas
    /// is available.
    fn adopt_volume(path volume) -> Json<Changed>
        = Route::post("/v1/strays/{volume}").alias("/v1/orphans/{volume}", "adopt_orphan"),
        within 30 s, depends on [Metadata, Replica];

    /// Schedules a background scrub that reads and compares a volume's replicas, and repairs bad
    /// blocks.
    fn scrub_volume(path name, context expect: Expect) -> Json<Changed>
        = Route::post("/v1/volumes/{name}/scrub").roles(&[Operator]).conditional_since(7),
        within 30 s, depends on [Engine, AllReplicas];

    /// Compares the block presence and checksums of all replicas of a volume at one LSN. Returns
    /// when they have been read completely.
    fn verify_volume(path name) -> Json<VerifyReport>
        = Route::post("/v1/volumes/{name}/verify").roles(&[Operator]).long_running().cancellable(),
        within 90 s, depends on [Replica];
}

impl PageKey for VolumeStatus {
    fn page_key(&self) -> String {
        format!("{}\0{}", self.name, self.id)
    }
}

impl PageKey for StrayVolume {
    fn page_key(&self) -> String {
        self.id.clone()
    }
}

/// The parameters of a new volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateVolume {
    /// The volume's name, matching `[a-z0-9][a-z0-9-]{0,62}`.
    pub name: String,
    /// A multiple of 4096, at most 64 TiB. A clone needs at least the size of its source, and 0
    /// selects that size.
    pub size_bytes: u64,
    /// 512 (the default) or 4096.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_block_bytes: Option<u32>,
    /// The number of stripes, from 1 to 32. Each has its own log, replicas and thread. The default is
    /// 1, or that of the source. A clone with another number copies the data in the background.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stripes: Option<u8>,
    /// Name or id of a node that should hold one of the replicas, if it is eligible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near: Option<String>,
    /// Encrypts the volume, so that replicas hold only ciphertext. The node that receives the
    /// request needs a wrapping key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
    /// Creates the volume degraded if too few nodes can take a replica now, with at least
    /// `min_replicas` replicas. The rest is built later. If the whole cluster has fewer nodes than
    /// `min_replicas`, the volume's minimum is lowered, and the caller must raise it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_degraded: bool,
    /// Makes the volume a clone, which shares its data with the source until either is written.
    /// The clone has the source's sector size and encryption key, so `logical_block_bytes` and
    /// `encrypted` must not contradict them. `replicas`, `min_replicas`, `tags` and `zones` default
    /// to the source's. The replicas start on the source's disks, and move in the background if the
    /// clone's own rules require it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<VolumeSource>,
    /// The volume's settings.
    #[serde(flatten)]
    pub settings: VolumePatch,
}

/// The node that a volume is attached to or shared with, and its access mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AttachVolume {
    /// Name or id of the node to attach it to; the default is the node that receives the request.
    /// If it is attached elsewhere, `attach` fences the old engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Refuse writes. With `attach`, a volume that another node holds stays there, and this node becomes a reader.
    #[serde(default)]
    pub read_only: bool,
}

/// The node that a volume is released from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReleaseVolume {
    /// Name or id of the node that gives up the volume.
    pub node: String,
}

/// The node that a volume's engine moves to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MoveVolume {
    /// Name or id of the node.
    pub node: String,
}

/// The node that starts or stops relaying a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RelayVolume {
    /// Name or id of the node.
    pub node: String,
    /// True starts relaying; false stops it and disconnects the node's clients.
    #[serde(default = "yes")]
    pub relays: bool,
}

fn yes() -> bool {
    true
}

/// A change of a volume's deletion protection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetDeletionProtection {
    /// Whether the cluster refuses to delete the volume.
    pub enabled: bool,
}

/// A volume's new size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResizeVolume {
    /// The new size, which must be a multiple of 4096. A volume cannot shrink.
    pub size_bytes: u64,
}

/// A volume's new replica count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetReplicas {
    /// The new number of replicas, each on a different node.
    pub replicas: u8,
    /// The number of replicas that must store a write before it is acknowledged. If it is absent, a
    /// minimum that was never set follows the default for the new count. Any other stays, or drops
    /// to `replicas` if that is less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u8>,
}

/// The response to a change of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Changed {
    /// The volume after the change.
    pub volume: VolumeStatus,
    /// A warning or hint for the caller of a successful request.
    pub notice: Option<String>,
    /// The part of a restore's notice that names the schedules and the protection that the volume
    /// has come back without.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_settings: Option<String>,
}

/// A change of a volume's labels. A volume has at most 16, with 4096 bytes of keys and values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeLabels {
    /// The new value of each key, or null to remove it. Other labels stay.
    pub labels: BTreeMap<String, Option<String>>,
}

impl ChangeLabels {
    /// The label that says that a node has replayed the file system's journal under an attachment.
    /// It includes the volume's id, because a restore can bring the label from another cluster.
    #[must_use]
    pub fn journal_replayed(volume_id: &str, attachment: u64) -> Self {
        let key = "csi.holdfast.internal/journal-replayed".to_owned();
        Self { labels: [(key, Some(format!("{volume_id}/{attachment}")))].into() }
    }
}

/// Selects a page of volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct VolumeSearch {
    /// Words that must each occur in the volume's name or in the value of a label. ASCII case is
    /// ignored, and without words all volumes match.
    pub text: String,
    /// The number of matching volumes to skip.
    pub offset: usize,
    /// The maximum number of volumes to return. The default is 50, and the maximum is 500.
    pub limit: Option<usize>,
}

query!(VolumeSearch, "give text=, offset=, limit= or nothing");

/// A page of the volumes that match a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct VolumePage {
    /// The volumes, by name.
    pub volumes: Vec<VolumeStatus>,
    /// The number of matching volumes on all pages.
    pub total: usize,
}
