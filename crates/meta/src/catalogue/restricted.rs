//! Restricted nodes, which use volumes through engines on storage nodes, and are not peers (ADR 0115).

use super::limits::{NODES_MAX, check_capacity, check_node};
use super::{Attachment, Catalogue, Node, Volume};
use crate::{CommandOutcome, CommandResult, Rejected};
use holdfast_trust::{Fingerprint, TrustStoreChange};
use holdfast_types::{AttachmentNo, NodeId, VolumeId};

impl Node {
    /// Validates the name of a node that has yet to join.
    pub fn check_name(name: &str) -> Result<(), Rejected> {
        check_node(&Self { name: name.to_owned(), ..Self::default() }.spec())
    }

    /// Whether the node can only use the volumes that are attached to it.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.restricted_key.is_some()
    }
}

impl Volume {
    /// The node to report as having the attachment `at`: a restricted user, or else the engine's.
    #[must_use]
    pub fn reported_node(&self, at: Attachment) -> NodeId {
        self.restricted_users.first().copied().unwrap_or(at.node)
    }

    /// Whether clients outlive the engine's node, so that the engine must fail over.
    #[must_use]
    pub fn has_remote_clients(&self) -> bool {
        !self.relays.is_empty() || !self.restricted_users.is_empty()
    }

    /// The nodes that the engine's node must admit: the relays and the restricted users.
    pub fn remote_users(&self) -> impl Iterator<Item = NodeId> {
        self.relays.iter().chain(&self.restricted_users).copied()
    }
}

impl Catalogue {
    /// Every node by id, including the restricted ones.
    pub fn all_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Whether the node is registered as a restricted node.
    #[must_use]
    pub fn is_restricted(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(Node::is_restricted)
    }

    /// The restricted node that has this key.
    #[must_use]
    pub fn restricted_node(&self, key: Fingerprint) -> Option<&Node> {
        self.all_nodes().find(|node| node.restricted_key == Some(key))
    }

    /// The number under which `node` uses a volume, if it does.
    #[must_use]
    pub fn attachment_of(&self, volume: &Volume, node: NodeId) -> Option<AttachmentNo> {
        self.users(volume).get(&node).copied()
    }

    /// A node for an engine that must leave `from`: a user that can run it, or else a storage node.
    #[must_use]
    pub fn engine_refuge(&self, volume: &Volume, from: NodeId) -> Option<NodeId> {
        let users = self.users(volume).into_keys().filter(|it| !self.is_restricted(*it));
        let present = volume.attached.map(|at| at.node);
        let preferred = users.chain(present).chain(self.next_engine_node(volume, |_| true));
        preferred.chain(self.storage_nodes().map(|it| it.id)).find(|it| *it != from)
    }

    pub(super) fn join_restricted(
        &mut self,
        new_id: NodeId,
        name: &str,
        key: Fingerprint,
        token: Fingerprint,
    ) -> CommandResult {
        // A removal may have revoked the token since the proposer checked it.
        if self.grants().of_restricted(token, name).is_none() {
            return Err(Rejected::Security("the token was revoked".to_owned()));
        }
        self.check_key_is_free(key, name)?;
        let id = match self.node_by_name(name).cloned() {
            Some(old) if !old.is_compute => {
                return Err(Rejected::NodeNameTaken { name: old.name, holder: old.id });
            }
            Some(mut old) if old.is_restricted() => {
                old.replacements += u64::from(old.restricted_key != Some(key));
                old.restricted_key = Some(key);
                self.nodes.put(old.id, old);
                return Ok(CommandOutcome::Done);
            }
            Some(old) => {
                self.restrict(old.id)?;
                old.id
            }
            None => {
                let count = self.all_nodes().filter(|it| it.is_compute).count();
                check_capacity(count, NODES_MAX, "compute nodes")?;
                new_id
            }
        };
        let (name, restricted_key) = (name.to_owned(), Some(key));
        let node = Node { id, name, is_compute: true, restricted_key, ..Node::default() };
        check_node(&node.spec())?;
        self.nodes.put(id, node);
        Ok(CommandOutcome::Done)
    }

    pub(super) fn rekey_restricted(
        &mut self,
        id: NodeId,
        from: Fingerprint,
        to: Fingerprint,
    ) -> CommandResult {
        let node = self.node(id).cloned().ok_or(Rejected::NoNode(id))?;
        if ![Some(from), Some(to)].contains(&node.restricted_key) {
            return Err(Rejected::Security("the node's key was replaced".to_owned()));
        }
        self.check_key_is_free(to, &node.name)?;
        self.nodes.put(id, Node { restricted_key: Some(to), ..node });
        Ok(CommandOutcome::Done)
    }

    fn check_key_is_free(&self, key: Fingerprint, name: &str) -> Result<(), Rejected> {
        let is_taken = self.trust_store().owner(key).is_some()
            || self.restricted_node(key).is_some_and(|it| it.name != name);
        if is_taken {
            return Err(Rejected::Security("another node has this key".to_owned()));
        }
        Ok(())
    }

    /// Takes a compute node's key, engines and relays away, and leaves it its attachments.
    fn restrict(&mut self, node: NodeId) -> Result<(), Rejected> {
        self.cluster_mut().trust_store.apply(&TrustStoreChange::RemoveNode(node), &[])?;
        let involves =
            |it: &Volume| it.nodes().chain(self.attached_node(it)).any(|used| used == node);
        for mut volume in self.select(involves) {
            if self.attachment_of(&volume, node).is_some() {
                volume.restricted_users.insert(node);
            }
            if let Some(at) = volume.attached.filter(|at| at.node == node) {
                let to = self.engine_refuge(&volume, node).ok_or(Rejected::Attached(node))?;
                volume.attached = Some(Attachment { node: to, ..at });
                volume.engine_move = None;
                volume.relays.remove(&to);
            }
            volume.leave(node);
            self.volumes.put(volume);
        }
        Ok(())
    }

    /// Gives the attachments of a restricted node to the peer that replaces it on its machine.
    pub(super) fn unrestrict(&mut self, old: &Node, new: NodeId) {
        for mut volume in self.select(|it| it.restricted_users.contains(&old.id)) {
            volume.restricted_users.remove(&old.id);
            if let Some(last) = volume.attachment_generation.as_mut().filter(|it| it.node == old.id)
            {
                last.node = new;
            }
            if let Some(number) = volume.shared_attachments.remove(&old.id) {
                volume.shared_attachments.insert(new, number);
            }
            volume.set_relay(new, true);
            self.volumes.put(volume);
        }
        self.drop_restricted(old);
    }

    /// Removes a restricted node. With `force`, this ends its attachments first.
    pub(super) fn remove_restricted(&mut self, node: &Node, force: bool) -> CommandResult {
        for volume in self.select(|it| it.restricted_users.contains(&node.id)) {
            if !force {
                return Err(Rejected::HoldsAttachment(volume.name));
            }
            self.release(volume.id, node.id)?;
        }
        self.drop_restricted(node);
        Ok(CommandOutcome::Gone)
    }

    fn drop_restricted(&mut self, node: &Node) {
        self.nodes.remove(node.id);
        self.cluster_mut().grants.revoke_restricted(&node.name);
    }

    /// Attaches a volume to a restricted node. A volume that is already shared keeps its engine.
    pub(super) fn attach_restricted(
        &mut self,
        volume: VolumeId,
        node: NodeId,
        engine: Attachment,
        shared: bool,
    ) -> CommandResult {
        if !self.is_restricted(node) {
            return Err(Rejected::NoNode(node));
        }
        let held = self.active(volume)?;
        match held.attached.filter(|_| shared) {
            None => _ = self.attach_for(node, volume, engine, true)?,
            Some(at) if self.is_shared(volume) && at.read_only == engine.read_only => {}
            Some(at) => return Err(Rejected::Attached(held.reported_node(at))),
        }
        let number = shared.then(|| self.next_attachment_no());
        self.update(volume, |held| {
            held.restricted_users.insert(node);
            held.shared_attachments.extend(number.map(|number| (node, number)));
        })
    }
}
