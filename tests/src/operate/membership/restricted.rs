//! The mistakes and changes that concern the restricted node, which must keep its volume.

use super::machine::TRIAL;
use super::{Members, guests};
use crate::Error;
use crate::chaos::injector::blocking;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::site::{NONE, items, text};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const POLL: Duration = Duration::from_secs(1);
/// The cluster's secrets in the data directory of a compute node.
const SECRET_FILES: [&str; 2] = ["keys", "meta"];

impl Members<'_> {
    /// A node that has its key needs no token.
    pub(super) async fn use_wrong_token(&self) -> Checked {
        let (node, random) = (self.restricted, self.random);
        let roles = [json!({"role": "join"}), json!({"role": "restricted", "node": "stranger"})];
        let created = self.site.must("create_token", &[], roles[random.index(2)].clone()).await?;
        let (path, token) =
            (node.fresh_path(), [text(&created["token"]), "", "not a token"][random.index(3)]);
        std::fs::write(&path, token).map_err(Error::io("write a token"))?;
        node.stop().await?;
        let daemon = node.spawn(&[("--join-token-file", path.into())])?;
        sleep(TRIAL).await;
        let served = self.connect().await;
        node.end(daemon).await.and(served).map(drop)
    }

    pub(super) async fn use_wrong_name(&self) -> Checked {
        let node = self.restricted;
        node.stop().await?;
        node.refused_start(&[("--name", "stranger".into())], node.name()).await.map(drop)
    }

    pub(super) async fn damage_file(&self) -> Checked {
        self.restricted.stop().await?;
        let path = self.restricted.dir().join("restricted");
        let intact = std::fs::read(&path).map_err(Error::io("read a file"))?;
        let damaged = intact[..self.random.index(intact.len())].to_vec();
        std::fs::write(&path, &damaged).map_err(Error::io("damage a file"))?;
        self.restricted.refused_start(&[], &path.display().to_string()).await?;
        let found = std::fs::read(&path).unwrap_or_default();
        require!(found == damaged, Truth, "a node has overwritten its damaged file");
        let repaired = match self.random.one_in(2) {
            true => std::fs::write(&path, intact),
            false => std::fs::remove_file(&path),
        };
        Ok(repaired.map_err(Error::io("repair a file"))?)
    }

    /// The second process has a copy of the data directory, or only the token.
    pub(super) async fn duplicate(&self) -> Checked {
        let (node, connection) = (self.restricted, self.connect().await?);
        let dir = if self.random.one_in(2) { node.copy_dir().await? } else { node.fresh_path() };
        let daemon = node.spawn(&[("--data-dir", dir.into())])?;
        let began = Instant::now();
        while began.elapsed() < TRIAL {
            self.write(&connection).await?;
            sleep(POLL).await;
        }
        eventually(async || {
            let status = self.site.call("status", &[], NONE).await?;
            let is_reported = items(&status["conditions"])
                .iter()
                .any(|it| it["cause"] == "duplicate-node" && it["subject"]["name"] == node.name());
            require!(is_reported, Progress, "a duplicate is unreported");
            Ok(())
        })
        .await?;
        self.write(&connection).await?;
        node.end(daemon).await.map(drop)
    }

    pub(super) async fn remove(&self) -> Checked {
        let (site, node, guest) = (self.site, self.restricted, self.restricted.index);
        let (copy, connection) = (node.copy_dir().await?, self.connect().await?);
        site.remove("remove_node", &[node.name(), "force=true"]).await?;
        if self.random.one_in(2) {
            sleep(TRIAL).await;
            require!(connection.read(0, 4096).await.is_err(), Truth, "a removed node still reads");
            let probe = site.call_at(guest, "readyz", &[], NONE).await;
            require!(probe.is_err(), Truth, "a removed node is still ready");
        }
        // The removed node may have exited by itself.
        let _ = blocking(&site.injector, move |it| it.kill(guest)).await;
        let daemon = node.spawn(&[])?;
        sleep(TRIAL).await;
        let found = node.listed().await?;
        require!(found.is_null(), Truth, "a removed node has returned with its old token: {found}");
        let old_token = node.fresh_path();
        std::fs::rename(site.injector.cluster.guest_token(guest), &old_token)
            .map_err(Error::io("keep a token"))?;
        // It reads the new token without a restart.
        guests::give_token(site, guest).await?;
        node.wait_joined(&daemon, "restricted").await?;
        self.attach().await?;
        node.end(daemon).await?;

        // The old key must stay revoked, even while its successor is down.
        let daemon =
            node.spawn(&[("--data-dir", copy.into()), ("--join-token-file", old_token.into())])?;
        sleep(TRIAL).await;
        let found = node.listed().await?;
        require!(found["online"] == false, Truth, "a revoked key is accepted: {found}");
        node.end(daemon).await?;
        guests::start(site, guest).await
    }

    /// The volume stays attached through both changes, and the second deletes the cluster's secrets.
    pub(super) async fn convert(&self) -> Checked {
        let (site, node) = (self.site, self.restricted);
        node.stop().await?;
        for role in ["compute", "restricted"] {
            guests::give_token_as(site, node.index, role == "restricted").await?;
            let mut flags =
                vec![("--role", role.into()), ("--seed", self.compute.address().into())];
            if role == "compute" {
                flags.extend([
                    ("--listen", node.address().into()),
                    ("--api", "none".into()),
                    ("--nbd", "none".into()),
                ]);
            }
            let daemon = node.spawn(&flags)?;
            let served =
                async { node.wait_joined(&daemon, role).await.and(self.connect().await) }.await;
            served.and(node.terminate(daemon).await)?;
        }
        guests::start(site, node.index).await?;
        eventually(async || {
            let kept = SECRET_FILES.into_iter().find(|it| node.dir().join(it).exists());
            require!(kept.is_none(), Progress, "a restricted node keeps its former {kept:?}");
            Ok(())
        })
        .await?;
        site.journal.count("conversions of restricted nodes");
        Ok(())
    }
}
