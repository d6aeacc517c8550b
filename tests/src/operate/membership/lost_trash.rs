//! A storage node is lost with the only replica of a volume in the trash. Its removal must purge that
//! volume, and a refused removal must purge nothing.

use super::machine::Machine;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, items};
use serde_json::json;

/// Only the lost node has this tag.
const TAG: &str = "doomed";

impl Machine<'_> {
    /// The machine must be erased and its name unused, as they are afterwards. The cluster is plain, and
    /// its trash is empty.
    pub(super) async fn be_lost_with_trash(self) -> Checked {
        let (Machine { site, random, .. }, name) = (self, self.name());
        let seed = Machine { index: 0, ..self }.address();
        let daemon = self.spawn(&[("--role", "storage".into()), ("--seed", seed.into())])?;
        self.wait_joined(&daemon, "storage").await?;
        site.must("tag_node", &[name], json!({"add": [TAG]})).await?;
        for volume in ["deleted", "live"] {
            let create = json!({"name": volume, "size_bytes": MIB, "replicas": 1, "tags": [TAG]});
            site.must("create_volume", &[], create).await?;
        }
        site.wait_healthy().await?;
        site.must("trash_volume", &["deleted"], json!({})).await?;
        self.end(daemon).await?;

        let (removal, args) = match random.one_in(2) {
            true => ("remove_node", vec![name, "force=true"]),
            false => ("forget_node", vec![name]),
        };
        self.check_kept(removal, &args, 1).await?;
        site.must("trash_volume", &["live"], json!({})).await?;
        self.check_kept("remove_node", &[name], 2).await?;
        site.remove(removal, &args).await?;
        let trash = site.get("list_deleted_volumes", &[]).await?;
        require!(items(&trash).is_empty(), Truth, "the trash of a removed node stays: {trash}");
        site.journal.count("nodes removed with their trash");
        self.erase()
    }

    /// The removal must be refused, and leave `count` volumes in the trash.
    async fn check_kept(self, removal: &'static str, args: &[&str], count: usize) -> Checked {
        eventually(async || {
            let answer = self.site.call(removal, args, NONE).await;
            require!(answer.is_err(), Truth, "{removal} {args:?} takes a node that is needed");
            let is_refused = answer.as_ref().is_err_and(|it| it.is("in-use"));
            require!(is_refused, Progress, "{removal} answers {answer:?}");
            Ok(())
        })
        .await?;
        let trash = self.site.get("list_deleted_volumes", &[]).await?;
        require!(items(&trash).len() == count, Truth, "a refused removal has purged: {trash}");
        Ok(())
    }
}
