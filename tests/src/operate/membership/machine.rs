//! One machine of a cluster, on which nodes are started with unusual flags, stopped and erased.

use crate::Error;
use crate::chaos::injector::blocking;
use crate::cluster::{PEER_PORT, image};
use crate::daemon::Daemon;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::scenario::Random;
use crate::operate::site::{NONE, Site, items};
use crate::operate::volume::serial;
use crate::simulation::is_simulated;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A node that makes a mistake runs for this long, which exceeds the silence after which it is replaced.
pub(super) const TRIAL: Duration = Duration::from_secs(25);
/// A clean stop may wait for a few queries to dead nodes, but not for a proposal without a quorum.
const STOP_MAX: Duration = Duration::from_secs(9);

/// A flag and its value, which replaces the usual ones.
pub(super) type Flag = (&'static str, OsString);

pub(super) fn votes(node: &Value) -> bool {
    node["role"] == "voter" || node["role"] == "leader"
}

/// The error with which a process has exited, if any.
fn last_words(daemon: &Daemon) -> String {
    daemon.log().lines().rfind(|it| it.starts_with("holdfast: ")).unwrap_or_default().to_owned()
}

#[derive(Clone, Copy)]
pub(super) struct Machine<'a> {
    pub(super) site: &'a Site,
    pub(super) random: &'a Random,
    pub(super) index: usize,
}

impl<'a> Machine<'a> {
    pub(super) fn new(site: &'a Site, random: &'a Random, index: usize) -> Self {
        Machine { site, random, index }
    }

    pub(super) fn name(self) -> &'a str {
        self.site.node_name(self.index)
    }

    pub(super) fn address(self) -> String {
        self.site.injector.cluster.at(self.index, PEER_PORT)
    }

    pub(super) fn dir(self) -> &'a Path {
        self.site.injector.cluster.dir(self.index)
    }

    pub(super) fn fresh_path(self) -> PathBuf {
        self.dir().with_extension(serial().to_string())
    }

    pub(super) async fn copy_dir(self) -> Checked<PathBuf> {
        let (from, to) = (self.dir().to_owned(), self.fresh_path());
        Ok(blocking(&self.site.injector, move |_| image::copy(&from, &to).map(|()| to)).await?)
    }

    pub(super) fn erase(self) -> Checked {
        if self.dir().exists() {
            std::fs::remove_dir_all(self.dir()).map_err(Error::io("erase a node"))?;
        }
        Ok(())
    }

    /// The node with this machine's name, or null.
    pub(super) async fn listed(self) -> Checked<Value> {
        let all = self.site.get("list_nodes", &[]).await?;
        Ok(items(&all).iter().find(|it| it["name"] == self.name()).cloned().unwrap_or_default())
    }

    /// Waits until the node is ready, and is listed in this role.
    pub(super) async fn wait_joined(self, daemon: &Daemon, role: &str) -> Checked {
        eventually(async || {
            let refusal = last_words(daemon);
            require!(
                refusal.is_empty(),
                Truth,
                "a {role} node exits instead of joining: {refusal}"
            );
            self.site.call_at(self.index, "readyz", &[], NONE).await?;
            let (node, disks) = (self.listed().await?, self.site.get("list_disks", &[]).await?);
            let found = match ["restricted", "compute", "tie_breaker"]
                .into_iter()
                .find(|it| node[it] == true)
            {
                Some(field) => field.replace('_', "-"),
                None if items(&disks).iter().any(|it| it["node"] == self.name()) => {
                    "storage".to_owned()
                }
                None => String::new(),
            };
            require!(
                node["online"] == true && found == role,
                Progress,
                "no {role} node joins: {node}"
            );
            Ok(())
        })
        .await
    }

    /// Removes the running node. If it is asked itself, it must answer before it exits.
    pub(super) async fn remove_through(self, asked: usize) -> Checked {
        // The node becomes a voter meanwhile, if the group wants one more.
        sleep(TRIAL).await;
        let answer = self.site.call_at(asked, "remove_node", &[self.name()], NONE).await;
        // It may have received a replica.
        let is_clear = answer.as_ref().map_or_else(|error| error.status == 409, |_| true);
        require!(is_clear, Truth, "the removal of a running node answers {answer:?}");
        // The others revoke its key and the join tokens only after it has left their group.
        sleep(TRIAL).await;
        Ok(())
    }

    /// Stops the usual process, or cuts its power.
    pub(super) async fn stop(self) -> Checked {
        let index = self.index;
        match self.random.one_in(2) {
            true => self.stop_cleanly().await,
            false => Ok(blocking(&self.site.injector, move |it| it.kill(index)).await?),
        }
    }

    pub(super) async fn stop_cleanly(self) -> Checked {
        let (began, index) = (Instant::now(), self.index);
        blocking(&self.site.injector, move |it| it.stop(index)).await?;
        self.check_stop(began)
    }

    fn check_stop(self, began: Instant) -> Checked {
        let took = began.elapsed();
        self.site.record(&format!("# {} has stopped within {took:?}", self.site.path(self.index)));
        require!(
            took <= STOP_MAX || !is_simulated(),
            Truth,
            "{} stops after {took:?}",
            self.name()
        );
        self.site.journal.count("clean stops timed");
        Ok(())
    }

    pub(super) fn spawn(self, flags: &[Flag]) -> Checked<Daemon> {
        self.site.record(&format!("# {} starts with {flags:?}", self.site.path(self.index)));
        let flags = Vec::from_iter(flags.iter().map(|it| (it.0, it.1.as_os_str())));
        Ok(self.site.injector.cluster.start_guest_with(self.index, &flags)?)
    }

    /// Stops a process of [`Self::spawn`] cleanly.
    pub(super) async fn terminate(self, mut daemon: Daemon) -> Checked {
        let began = Instant::now();
        let daemon = blocking(&self.site.injector, move |_| daemon.stop().map(|()| daemon)).await?;
        self.check_stop(began)?;
        self.end(daemon).await.map(drop)
    }

    /// Kills a process of [`Self::spawn`], unless it has ended, and returns its log.
    pub(super) async fn end(self, mut daemon: Daemon) -> Checked<String> {
        let log = blocking(&self.site.injector, move |_| {
            if !daemon.has_ended()? {
                daemon.kill()?;
            }
            Ok(daemon.log())
        })
        .await?;
        self.site.journal.trace(None, &format!("# its log: {log}"));
        require!(!log.contains("panicked"), Truth, "a node panicked: {log}");
        Ok(log)
    }

    /// Starts a node that must exit, with a last line that contains `reason`. Returns that line.
    pub(super) async fn refused_start(self, flags: &[Flag], reason: &str) -> Checked<String> {
        let mut daemon = self.spawn(flags)?;
        let ended = eventually(async || {
            require!(daemon.has_ended()?, Progress, "a node runs by mistake, with {flags:?}");
            let last = last_words(&daemon);
            self.site.check_words("a start", &json!({"message": last}));
            require!(
                last.contains(reason),
                Progress,
                "a node exits without naming {reason}: {last}"
            );
            Ok(last)
        })
        .await;
        self.site.journal.count("refused starts explained");
        self.end(daemon).await.and(ended)
    }
}
