//! Lets nodes join and leave, with the mistakes that people make with tokens, names and data directories.
//! No mistake may cost a running node its volume, or an identity that the manual says is kept.

use super::failure::{Checked, Failure, eventually, require};
use super::guests;
use super::layout::MIB;
use super::model::{self, BLOCK_BYTES};
use super::site::{NONE, Site, items, text};
use super::volume::{serial, write_at};
use super::world::World;
use crate::Error;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::cluster::image;
use crate::daemon::Daemon;
use crate::nbd::Connection;
use serde_json::{Value, json};
use std::cell::Cell;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The nodes' flags, with which they soon forget a compute node that has left.
pub(super) const FLAGS: [&str; 2] = ["--forget-after", "60s"];
const STEPS: usize = 6;
/// A node that makes a mistake runs for this long, which exceeds the silence after which it is replaced.
const TRIAL: Duration = Duration::from_secs(25);
/// A write may wait for a failover.
const WRITE_MAX: Duration = Duration::from_secs(30);
/// The group drops a learner that has not finished joining after two minutes of silence.
const ABANDONED: Duration = Duration::from_secs(140);
const POLL: Duration = Duration::from_secs(1);
const VOLUME: &str = "guest";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The restricted node restarts without its token, or with one for another role or name.
    WrongToken,
    /// It restarts with another name.
    WrongName,
    /// It restarts with a damaged file, which is then restored.
    DamagedFile,
    /// A second process with its name starts beside it.
    Duplicate,
    /// It is removed, and tries to return with its old key and token.
    Removal,
    /// The cluster's keys are rotated while it is down.
    MissedRotation,
    /// The compute node is forgotten, and returns as a storage node.
    ChangeOfRole,
    /// A storage node loses power while it joins, and never returns.
    AbandonedJoin,
}

struct Members<'a> {
    world: &'a World<'a>,
    site: &'a Site,
    compute: usize,
    restricted: usize,
    /// The last write that the restricted node's volume has acknowledged.
    written: Cell<u32>,
}

impl World<'_> {
    pub(super) async fn change_membership(&self) -> Checked {
        use Step::{
            AbandonedJoin, ChangeOfRole, DamagedFile, Duplicate, MissedRotation, Removal,
            WrongName, WrongToken,
        };
        let (site, random) = (&self.sites[0], &self.random);
        self.start_first_cluster().await?;
        let (compute, restricted) = (site.nodes(), site.nodes() + 1);
        let members = Members { world: self, site, compute, restricted, written: Cell::new(0) };
        site.must("create_volume", &[], json!({"name": VOLUME, "size_bytes": MIB})).await?;
        members.attach().await?;
        let weights = [
            (2, WrongToken),
            (1, WrongName),
            (1, DamagedFile),
            (3, Duplicate),
            (2, Removal),
            (1, MissedRotation),
            (2, ChangeOfRole),
            (1, AbandonedJoin),
        ];
        for _ in 0..STEPS {
            let step = random.weighted(&weights);
            // A rotation needs every storage node.
            let dead = (step != MissedRotation && random.one_in(3)).then(|| random.index(compute));
            site.journal.fault(None, &format!("{step:?}, with the dead storage node {dead:?}"));
            blocking(&site.injector, move |it| dead.map_or(Ok(()), |node| it.kill(node))).await?;
            Box::pin(members.take(step)).await?;
            members.connect().await?;
            blocking(&site.injector, FaultInjector::heal).await?;
            site.wait_healthy().await?;
            site.journal.count("changes of membership compared");
        }
        Ok(())
    }
}

impl Members<'_> {
    async fn take(&self, step: Step) -> Checked {
        let name = self.site.node_name(self.restricted);
        let before = self.listed(name).await?;
        match step {
            Step::WrongToken => self.use_wrong_token().await?,
            Step::WrongName => self.refused_start(&[("--name", "stranger".into())]).await?,
            Step::DamagedFile => self.damage_file().await?,
            Step::Duplicate => self.duplicate().await?,
            Step::Removal => return self.remove().await,
            Step::MissedRotation => self.miss_rotation().await?,
            Step::ChangeOfRole => self.change_role().await?,
            Step::AbandonedJoin => self.abandon_join().await?,
        }
        guests::start(self.site, self.restricted).await?;
        let (now, stranger) = (self.listed(name).await?, self.listed("stranger").await?);
        require!(now["id"] == before["id"], Truth, "{step:?} has turned {before} into {now}");
        require!(stranger.is_null(), Truth, "{step:?} has admitted {stranger}");
        Ok(())
    }

    /// The node with this name, or null.
    async fn listed(&self, name: &str) -> Checked<Value> {
        let all = self.site.get("list_nodes", &[]).await?;
        Ok(items(&all).iter().find(|it| it["name"] == name).cloned().unwrap_or_default())
    }

    async fn attach(&self) -> Checked {
        let node = json!({"node": self.site.node_name(self.restricted)});
        self.site.must("attach_volume", &[VOLUME], node).await?;
        self.connect().await.map(drop)
    }

    async fn open(&self) -> Checked<Connection> {
        let target = self.site.injector.cluster.target(self.restricted);
        let opened = timeout(WRITE_MAX, Connection::open(&target.endpoints[0], VOLUME)).await;
        Ok(opened.map_err(|_| Failure::Progress("a client cannot connect".to_owned()))??)
    }

    /// Waits until the restricted node serves its volume.
    async fn connect(&self) -> Checked<Connection> {
        eventually(async || {
            let connection = self.open().await?;
            self.write(&connection).await.map(|()| connection)
        })
        .await
    }

    /// Reads the last acknowledged write, and makes another. Two blocks take turns, so that a write
    /// with an unknown outcome harms nothing.
    async fn write(&self, connection: &Connection) -> Checked {
        let at = |write: u32| {
            let block = write as usize % 2;
            (block, model::encode(write, block..block + 1))
        };
        let last = self.written.get();
        let exchange = async {
            let (block, data) = at(last);
            let found = connection.read((block * BLOCK_BYTES) as u64, BLOCK_BYTES as u32).await?;
            require!(last == 0 || found == data, Bytes, "the volume lacks write {last}");
            let (block, data) = at(last + 1);
            connection.call(write_at(block * BLOCK_BYTES, &data)).await?;
            self.written.set(last + 1);
            Ok(())
        };
        let late = |_| Failure::Progress(format!("a client waits for {WRITE_MAX:?}"));
        timeout(WRITE_MAX, exchange).await.map_err(late)?
    }

    /// Stops a guest, or cuts its power.
    async fn stop(&self, guest: usize) -> Checked {
        let is_clean = self.world.random.one_in(2);
        let stop = move |it: &FaultInjector| if is_clean { it.stop(guest) } else { it.kill(guest) };
        Ok(blocking(&self.site.injector, stop).await?)
    }

    fn spawn(&self, guest: usize, changes: &[(&'static str, OsString)]) -> Checked<Daemon> {
        self.site.record(&format!("# {} starts with {changes:?}", self.site.path(guest)));
        let changes = Vec::from_iter(changes.iter().map(|it| (it.0, it.1.as_os_str())));
        Ok(self.site.injector.cluster.start_guest_with(guest, &changes)?)
    }

    /// Kills a process of [`Self::spawn`]. Returns whether it had ended by itself.
    async fn end(&self, mut daemon: Daemon) -> Checked<bool> {
        let (has_ended, log) = blocking(&self.site.injector, move |_| {
            let has_ended = daemon.has_ended()?;
            if !has_ended {
                daemon.kill()?;
            }
            Ok((has_ended, daemon.log()))
        })
        .await?;
        self.site.journal.trace(None, &format!("# its log: {log}"));
        require!(!log.contains("panicked"), Truth, "a node panicked: {log}");
        Ok(has_ended)
    }

    fn dir(&self, guest: usize) -> &Path {
        self.site.injector.cluster.dir(guest)
    }

    fn fresh_path(&self) -> PathBuf {
        self.dir(self.restricted).with_extension(serial().to_string())
    }

    async fn copy_dir(&self) -> Checked<PathBuf> {
        let (from, to) = (self.dir(self.restricted).to_owned(), self.fresh_path());
        Ok(blocking(&self.site.injector, move |_| image::copy(&from, &to).map(|()| to)).await?)
    }

    fn erase(&self, guest: usize) -> Checked {
        Ok(std::fs::remove_dir_all(self.dir(guest)).map_err(Error::io("erase a node"))?)
    }

    /// A node that has its key needs no token.
    async fn use_wrong_token(&self) -> Checked {
        let (path, random) = (self.fresh_path(), &self.world.random);
        let roles = [json!({"role": "join"}), json!({"role": "restricted", "node": "stranger"})];
        let created = self.site.must("create_token", &[], roles[random.index(2)].clone()).await?;
        let token = [text(&created["token"]), "", "not a token"][random.index(3)];
        std::fs::write(&path, token).map_err(Error::io("write a token"))?;
        self.stop(self.restricted).await?;
        let daemon = self.spawn(self.restricted, &[("--join-token-file", path.into())])?;
        sleep(TRIAL).await;
        self.end(daemon).await.map(drop)
    }

    async fn refused_start(&self, changes: &[(&'static str, OsString)]) -> Checked {
        self.stop(self.restricted).await?;
        let daemon = self.spawn(self.restricted, changes)?;
        sleep(TRIAL).await;
        require!(self.end(daemon).await?, Truth, "a node starts by mistake, with {changes:?}");
        Ok(())
    }

    async fn damage_file(&self) -> Checked {
        self.stop(self.restricted).await?;
        let path = self.dir(self.restricted).join("restricted");
        let intact = std::fs::read(&path).map_err(Error::io("read a file"))?;
        let damaged = intact[..self.world.random.index(intact.len())].to_vec();
        std::fs::write(&path, &damaged).map_err(Error::io("damage a file"))?;
        self.refused_start(&[]).await?;
        let found = std::fs::read(&path).unwrap_or_default();
        require!(found == damaged, Truth, "a node has overwritten its damaged file");
        Ok(std::fs::write(&path, intact).map_err(Error::io("restore a file"))?)
    }

    /// The second process has a copy of the data directory, or only the token.
    async fn duplicate(&self) -> Checked {
        let connection = self.connect().await?;
        let dir =
            if self.world.random.one_in(2) { self.copy_dir().await? } else { self.fresh_path() };
        let daemon = self.spawn(self.restricted, &[("--data-dir", dir.into())])?;
        let began = Instant::now();
        while began.elapsed() < TRIAL {
            self.write(&connection).await?;
            sleep(POLL).await;
        }
        eventually(async || {
            let status = self.site.call("status", &[], NONE).await?;
            let mut causes = items(&status["conditions"]).iter().map(|it| text(&it["cause"]));
            require!(
                causes.any(|it| it == "duplicate-node"),
                Progress,
                "a duplicate is unreported"
            );
            Ok(())
        })
        .await?;
        self.write(&connection).await?;
        self.end(daemon).await.map(drop)
    }

    async fn remove(&self) -> Checked {
        let (site, guest) = (self.site, self.restricted);
        let (name, copy) = (site.node_name(guest), self.copy_dir().await?);
        site.remove("remove_node", &[name, "force=true"]).await?;
        if self.world.random.one_in(2) {
            sleep(TRIAL).await;
        }
        // The removed node may have exited by itself.
        let _ = blocking(&site.injector, move |it| it.kill(guest)).await;
        let daemon = self.spawn(guest, &[])?;
        sleep(TRIAL).await;
        let found = self.listed(name).await?;
        require!(found.is_null(), Truth, "a removed node has returned with its old token: {found}");
        self.end(daemon).await?;
        let old_token = self.fresh_path();
        std::fs::rename(site.injector.cluster.guest_token(guest), &old_token)
            .map_err(Error::io("keep a token"))?;
        guests::give_token(site, guest).await?;
        guests::start(site, guest).await?;
        self.attach().await?;

        // The old key must stay revoked, even while its successor is down.
        self.stop(guest).await?;
        let changes = [("--data-dir", copy.into()), ("--join-token-file", old_token.into())];
        let daemon = self.spawn(guest, &changes)?;
        sleep(TRIAL).await;
        let found = self.listed(name).await?;
        require!(found["online"] == false, Truth, "a revoked key is accepted: {found}");
        self.end(daemon).await?;
        guests::start(site, guest).await
    }

    async fn miss_rotation(&self) -> Checked {
        self.stop(self.restricted).await?;
        for _ in 0..=self.world.random.index(3) {
            self.site.must("rotate_keys", &[], NONE).await?;
        }
        // The rotation does not replace the tokens that it has outdated.
        for guest in [self.compute, self.restricted] {
            guests::give_token(self.site, guest).await?;
        }
        Ok(())
    }

    async fn forget_compute_node(&self) -> Checked {
        self.stop(self.compute).await?;
        eventually(async || {
            let found = self.listed(self.site.node_name(self.compute)).await?;
            require!(found.is_null(), Progress, "an idle compute node is not forgotten: {found}");
            Ok(())
        })
        .await
    }

    /// Removes the storage node that has the compute node's name, if any, and lets a compute node take it.
    async fn replace_storage_node(&self) -> Checked {
        let (site, name) = (self.site, self.site.node_name(self.compute));
        site.remove("remove_node", &[name, "force=true"]).await?;
        self.erase(self.compute)?;
        guests::give_token(site, self.compute).await?;
        guests::start(site, self.compute).await
    }

    async fn change_role(&self) -> Checked {
        let (site, name) = (self.site, self.site.node_name(self.compute));
        match self.world.random.one_in(2) {
            true => self.forget_compute_node().await?,
            false => self.stop(self.compute).await?,
        }
        let daemon = self.spawn(self.compute, &[("--role", "storage".into())])?;
        let joined = eventually(async || {
            let (node, disks) = (self.listed(name).await?, site.get("list_disks", &[]).await?);
            let has_disk = items(&disks).iter().any(|it| it["node"] == name);
            let is_storage = node["online"] == true && node["compute"] != true && has_disk;
            require!(is_storage, Progress, "a compute node does not become a storage node: {node}");
            Ok(())
        });
        let mut outcome = joined.await;
        if outcome.is_ok() && self.world.random.one_in(2) {
            outcome = self.remove_itself(name).await;
        }
        self.end(daemon).await.and(outcome)?;
        self.replace_storage_node().await
    }

    /// A node that is asked to remove itself must answer before it exits.
    async fn remove_itself(&self, name: &str) -> Checked {
        // The node becomes a voter meanwhile, if the group wants one more.
        sleep(TRIAL).await;
        let answer = self.site.call_at(self.compute, "remove_node", &[name], NONE).await;
        // It may have received a replica.
        let is_clear = answer.as_ref().map_or_else(|error| error.status == 409, |_| true);
        require!(is_clear, Truth, "a node that removes itself answers {answer:?}");
        // The others revoke its key and the join tokens only after it has left their group.
        sleep(TRIAL).await;
        Ok(())
    }

    async fn abandon_join(&self) -> Checked {
        let (site, random) = (self.site, &self.world.random);
        self.forget_compute_node().await?;
        self.erase(self.compute)?;
        std::fs::create_dir(self.dir(self.compute)).map_err(Error::io("create a directory"))?;
        let daemon = self.spawn(self.compute, &[("--role", "storage".into())])?;
        let range_ms = 4 << random.index(9);
        sleep(Duration::from_millis(random.within(range_ms / 2..range_ms))).await;
        self.end(daemon).await?;
        // Its last request may still be committed.
        sleep(TRIAL).await;
        if random.one_in(2) && self.listed(site.node_name(self.compute)).await?.is_null() {
            // Nothing can remove a node that is not listed, so it must leave no trace.
            sleep(ABANDONED).await;
            blocking(&site.injector, FaultInjector::heal).await?;
            site.wait_healthy().await?;
            site.must("rotate_keys", &[], NONE).await?;
        }
        self.replace_storage_node().await
    }
}
