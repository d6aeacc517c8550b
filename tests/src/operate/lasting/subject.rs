//! The volumes on which the generated requests work, from their creation to their removal.

use super::requests::LONG_S;
use super::truth::{node_index, node_name};
use crate::nbd::wire;
use crate::operate::failure::Checked;
use crate::operate::layout::{MIB, MIB_BLOCKS};
use crate::operate::model::{History, Image};
use crate::operate::site::{Site, items, text};
use crate::operate::volume::{Volume, with_stripes};
use crate::operate::world::TARGET;
use clap::ValueEnum;
use serde_json::{Value, json};
use std::cell::RefCell;

/// The name of each subject's first snapshot, and of its backup.
pub(super) const BASE: &str = "base";
/// Begins the name of everything that is created for a lasting fault.
pub(super) const PREFIX: &str = "lasting";
/// Ends the name of a volume whose restore is unfinished when the bucket fails.
pub(super) const ARRIVING: &str = "-arriving";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Kind {
    ThreeReplicas,
    TwoReplicas,
    OneReplica,
    Striped,
    /// Two stripes with two replicas each.
    StripedPair,
    Encrypted,
    Reserved,
    Protected,
    Clone,
    Restored,
}

impl Kind {
    pub(super) fn replicas(self) -> usize {
        match self {
            Self::OneReplica => 1,
            Self::TwoReplicas | Self::StripedPair => 2,
            _ => 3,
        }
    }

    pub(super) fn creation(self, name: &str) -> Value {
        let create = json!({
            "name": name, "size_bytes": MIB, "replicas": self.replicas(),
            "encrypted": self == Self::Encrypted, "reserve": self == Self::Reserved,
        });
        with_stripes(create, matches!(self, Self::Striped | Self::StripedPair).then_some(2))
    }

    pub(super) fn restoration(self, name: &str, source: &str) -> Value {
        json!({
            "name": name, "source": source, "backup": BASE, "replicas": self.replicas(),
            "encrypted": self == Self::Encrypted,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Attachment {
    Detached,
    Direct,
    Relayed,
    Shared,
    Compute,
    Restricted,
}

/// The nodes to which a volume is attached.
pub(super) fn users(volume: &Value) -> Vec<usize> {
    let users = volume["attached"]["users"].as_object().into_iter().flatten();
    users.filter_map(|it| node_index(it.0)).collect()
}

impl Attachment {
    pub(super) fn is_of_guest(self) -> bool {
        matches!(self, Self::Compute | Self::Restricted)
    }

    /// `nodes` is the number of storage nodes.
    pub(super) fn of(volume: &Value, nodes: usize) -> Self {
        match users(volume).into_iter().max() {
            None => Self::Detached,
            Some(user) if user > nodes => Self::Restricted,
            Some(user) if user == nodes => Self::Compute,
            _ if volume["attached"]["shared"] == true => Self::Shared,
            _ if items(&volume["relays"]).is_empty() => Self::Direct,
            _ => Self::Relayed,
        }
    }
}

pub(super) struct Subject {
    pub(super) kind: Kind,
    pub(super) volume: Volume,
    /// The contents of [`BASE`]. They differ from the volume's, but not in the first block.
    pub(super) base: Image,
    /// The contents that the volume may have.
    pub(super) expected: RefCell<History>,
}

impl Subject {
    /// A clone and a restored volume start from `origin`, and other volumes have a replica on `near`.
    pub(super) async fn create(
        site: &Site,
        name: &str,
        kind: Kind,
        near: usize,
        origin: &str,
    ) -> Checked<Subject> {
        let mut create = kind.creation(name);
        match kind {
            Kind::Clone => create["source"] = json!({"snapshot": format!("{origin}@{BASE}")}),
            _ => create["near"] = node_name(near).into(),
        }
        let created = match kind {
            Kind::Restored => {
                site.must("restore_volume", &[TARGET], kind.restoration(name, origin)).await?
            }
            _ => site.must("create_volume", &[], create).await?,
        };
        let volume = Volume::new(site, &created);
        volume.wait_restored(false).await?;
        // This write covers all that the origin holds.
        volume.changed(vec![0; MIB_BLOCKS].into(), 0);
        volume.change(wire::CMD_WRITE, 0..2).await?;
        let base = volume.image();
        back_up(site, name).await?;
        volume.change(wire::CMD_WRITE, 1..3).await?;
        if kind == Kind::Protected {
            volume.must("protect_volume", json!({"target": TARGET, "keep_s": LONG_S})).await?;
        }
        volume.detach().await?;
        Ok(Subject { kind, base, expected: History::of(volume.image()).into(), volume })
    }

    /// `node` gets the engine, unless the attachment is that of a guest.
    pub(super) async fn attach(&self, attachment: Attachment, node: usize) -> Checked {
        let cluster = &self.volume.site.injector.cluster;
        let other = (node + 1) % cluster.len();
        let steps = match attachment {
            Attachment::Detached => vec![],
            Attachment::Direct => vec![("attach_volume", node)],
            Attachment::Relayed => vec![("attach_volume", node), ("relay_volume", other)],
            Attachment::Shared => vec![("share_volume", node), ("share_volume", other)],
            Attachment::Compute => vec![("attach_volume", cluster.guests().start)],
            Attachment::Restricted => vec![("attach_volume", cluster.guests().end - 1)],
        };
        for (id, node) in steps {
            self.volume.must(id, json!({"node": node_name(node)})).await?;
        }
        Ok(())
    }

    pub(super) async fn audit(&self) -> Checked {
        let (volume, expected) = (&self.volume, self.expected.borrow().clone());
        volume.detach().await?;
        volume.changed(volume.read(&format!("volume {}", volume.name), &expected).await?, 0);
        volume.audit().await
    }
}

/// Takes the snapshot [`BASE`], and waits for its backup.
pub(super) async fn back_up(site: &Site, volume: &str) -> Checked {
    let snapshot = format!("{volume}@{BASE}");
    site.must("create_snapshot", &[volume], json!({"name": BASE})).await?;
    site.must("create_backup", &[TARGET], json!({"sources": [snapshot], "name": BASE})).await?;
    site.wait_backed_up(&snapshot).await
}

/// Removes all that has [`PREFIX`], including what requests with an unknown outcome have created.
pub(super) async fn remove_all(site: &Site) -> Checked {
    let is_own = |name: &Value| text(name).starts_with(PREFIX) && !text(name).contains('@');
    for (list, remove) in [
        ("list_deleted_volumes", "purge_deleted_volume"),
        ("list_backup_targets", "remove_backup_target"),
        ("list_tokens", "revoke_token"),
        ("list_clients", "revoke_client"),
    ] {
        for it in items(&site.get(list, &[]).await?).iter().filter(|it| is_own(&it["name"])) {
            site.remove(remove, &[text(&it["name"])]).await?;
        }
    }
    for it in items(&site.get("list_volumes", &[]).await?).iter().filter(|it| is_own(&it["name"])) {
        site.delete_volume(text(&it["name"])).await?;
    }
    let stored = site.get("list_stored_volumes", &[TARGET]).await?;
    for it in items(&stored).iter().filter(|it| is_own(&it["settings"]["name"])) {
        let purge = json!({"id": it["id"], "cluster": it["owner"], "force": true});
        site.must("purge_stored_volume", &[TARGET], purge).await?;
    }
    Ok(())
}
