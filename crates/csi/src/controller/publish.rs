//! Attaches volumes to nodes, and detaches them.

use super::ControllerService;
use crate::{
    capability::VolumeUsageMode,
    ids::VolumeHandle,
    journal,
    node::{ATTACHMENT, REPLAY_ATTACHMENT},
    parameters::{Encryption, make_options},
    proto,
    status::{of_api, require},
};
use holdfast_api::{
    client::ClientError,
    types::{AttachVolume, Expect, Reason, VolumeStatus},
};
use std::collections::HashMap;
use tonic::Status;

/// A validated `ControllerPublishVolume` request.
pub(super) struct AttachRequest {
    node: String,
    read_only: bool,
    usage: VolumeUsageMode,
    context: HashMap<String, String>,
}

impl AttachRequest {
    /// Validates the request, and returns it with the volume's handle.
    pub(super) fn of(
        request: proto::ControllerPublishVolumeRequest,
    ) -> Result<(String, Self), Status> {
        require(&request.volume_id, "volume id")?;
        require(&request.node_id, "node id")?;
        let usage = VolumeUsageMode::of(request.volume_capability.as_ref())?;
        let read_only = request.readonly || usage.read_only;
        let (node, context) = (request.node_id, request.volume_context);
        Ok((request.volume_id, Self { node, read_only, usage, context }))
    }
}

impl ControllerService {
    /// Attaches a volume to a node, waits until it is served, and returns the publish context.
    pub(super) async fn publish(
        &self,
        volume_id: &str,
        asked: &AttachRequest,
    ) -> Result<HashMap<String, String>, Status> {
        let AttachRequest { node, read_only, usage, context } = asked;
        self.check_usable(std::slice::from_ref(usage), context)?;
        let (volume, nodes) = tokio::join!(self.find(volume_id), self.client.nodes());
        let (volume, nodes) = (volume?, nodes.map_err(of_api)?);
        if Encryption::of(context)?.is_missing_from(&volume) {
            return Err(Status::failed_precondition(format!(
                "volume {} is not encrypted, but its PersistentVolume has `encryption: holdfast`; \
                 remove that attribute, or copy the data to an encrypted volume",
                volume.name
            )));
        }
        match nodes.iter().find(|it| it.name == *node) {
            None => return Err(Status::not_found(format!("there is no node {node}"))),
            // A delayed call must not give the volume back to a node that has been fenced.
            Some(it) if !it.online => {
                return Err(Status::unavailable(format!("node {node} does not answer")));
            }
            Some(_) => {}
        }
        if let Some(files) = usage.share() {
            return self.publish_share(&volume, node, files, &make_options(context)).await;
        }
        if self.share_of(&volume.id).await?.is_some() {
            return Err(Status::failed_precondition(format!(
                "volume {} is in use as a ReadWriteMany file system",
                volume.name
            )));
        }
        let is_for_replay = *read_only && usage.files.is_some() && journal::needs_replay(&volume);
        let read_only = *read_only && !is_for_replay;
        let may_join = usage.shared && (!is_for_replay || journal::is_replayed(&volume));
        self.evict_conflicting(&volume, asked, read_only, may_join).await?;
        // The status may be stale, so the metadata group checks these preconditions.
        let client = self.client.expecting(Expect {
            if_id: Some(volume.id),
            if_free: !may_join,
            if_attachment: (is_for_replay && may_join).then_some(volume.attachment),
            ..Expect::default()
        });
        let key = if is_for_replay { REPLAY_ATTACHMENT } else { ATTACHMENT };
        let to = AttachVolume { node: Some(node.clone()), read_only };
        let given = match usage.shared {
            true => client.share_volume(&volume.name, &to).await,
            false => client.attach_volume(&volume.name, &to).await,
        };
        let attached = given.map_err(of_api)?.volume.attached;
        match attached.as_ref().and_then(|attached| attached.users.get(node)) {
            Some(number) => Ok([(key.to_owned(), number.to_string())].into()),
            None => Err(Status::aborted("the volume was detached while it was being published")),
        }
    }

    /// Ends conflicting attachments if their nodes are gone. `read_only` is the mode of the new
    /// attachment, and `may_join` says whether other nodes may share it.
    async fn evict_conflicting(
        &self,
        volume: &VolumeStatus,
        asked: &AttachRequest,
        read_only: bool,
        may_join: bool,
    ) -> Result<(), Status> {
        let (name, Some(now)) = (&volume.name, &volume.attached) else { return Ok(()) };
        let has_it = now.users.contains_key(&asked.node);
        let is_same_mode = (now.shared, now.read_only) == (asked.usage.shared, read_only);
        if is_same_mode && (may_join || has_it && now.users.len() == 1) {
            return Ok(());
        }
        if has_it {
            return Err(Status::already_exists(format!(
                "volume {name} is already published to node {} in a different mode",
                asked.node
            )));
        }
        for user in now.users.keys() {
            let why = match self.client.unreachable_for(user).await.map_err(of_api)? {
                Some(silence) if silence >= self.gone_after => continue,
                Some(silence) => format!(
                    "has been unreachable for only {} s of the {} s required for failover",
                    silence.as_secs(),
                    self.gone_after.as_secs()
                ),
                None if is_same_mode && now.shared => "has not replayed its journal yet".to_owned(),
                None => "is still online; the volume must be unpublished there first".to_owned(),
            };
            return Err(Status::failed_precondition(format!(
                "volume {name} is attached to node {user}, which {why}"
            )));
        }
        for user in now.users.keys() {
            self.unpublish(&VolumeHandle::of(volume), user).await?;
            tracing::warn!(
                volume = name,
                node = user,
                "unpublished the volume from an unreachable node"
            );
        }
        Ok(())
    }

    /// Detaches a volume from `node`, or from all nodes if `node` is empty.
    pub(super) async fn unpublish(&self, volume_id: &str, node: &str) -> Result<(), Status> {
        let Some(volume) = VolumeHandle::parse(volume_id) else { return Ok(()) };
        if let Some(id) = self.id_of(&volume).await?
            && let Some(record) = self.share_of(&id).await?
        {
            return self.unpublish_share(&record.share, node).await;
        }
        let client = self.only(volume.id);
        let taken = match node {
            "" => client.detach_volume(&volume.name).await,
            node => client.release_volume(&volume.name, node).await,
        };
        match taken {
            Err(ClientError::Refused(none))
                if matches!(none.reason, Reason::NoVolume | Reason::NoNode) =>
            {
                Ok(())
            }
            taken => taken.map(drop).map_err(of_api),
        }
    }
}
