//! The clients of a quiet cluster, whose pauses and whose reports are compared with the manual.

use super::Trial;
use super::clients::write_block;
use super::judge::{self, Verdict};
use super::subject::{Subject, users};
use super::truth::{Placement, Use, node_name};
use crate::nbd::Connection;
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::model::{self, BLOCK_BYTES};
use crate::operate::sickness::Sickness;
use crate::operate::site::items;
use crate::simulation::is_simulated;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_millis(400);
/// A real machine may be starved, so a pause there may exceed the manual's figure by this much.
const NOISE_MAX: Duration = Duration::from_secs(15);
/// A client has this long to get an answer after any repair.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// Reports must agree with a client whose experience has been the same for this long.
const SETTLED: Duration = Duration::from_secs(30);
/// A client that gets its answers within this time counts as served.
const SERVED_MAX: Duration = Duration::from_secs(2);
/// Some clients send their first request only when the nodes know the fault.
const LATE_START: Duration = Duration::from_secs(30);
/// A set of two gives a replica less than its usual 5 s if the path to it is known to drop large packets.
const KNOWN_PATH_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Load {
    Idle,
    Reads,
    Writes,
}

/// A client at depth 1, which reconnects like a device.
pub(super) struct User<'a> {
    subject: &'a Subject,
    at: Use,
    /// The name that the client asks for.
    export: String,
    connection: RefCell<Option<Connection>>,
    /// When the outstanding request was sent.
    sent: Cell<Option<Instant>>,
    /// Whether the node has closed or refused a connection since then.
    is_refused: Cell<bool>,
    /// Since when all requests have been answered promptly.
    served_since: Cell<Instant>,
}

impl std::fmt::Display for User<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (name, node) = (&self.subject.volume.name, node_name(self.at.node));
        write!(f, "the client of {name} at {node} with {}", self.at.volume)
    }
}

impl Trial<'_> {
    /// Connects a client on each node that uses or relays a subject, unless the fault will stop that node.
    pub(super) async fn connect_users<'a>(
        &self,
        subjects: &'a [Subject],
        status: &Value,
        load: Load,
    ) -> Checked<Vec<User<'a>>> {
        let mut all = Vec::new();
        for subject in subjects.iter().filter(|_| load != Load::Idle) {
            let name = &subject.volume.name;
            let Some(shown) = items(&status["volumes"]).iter().find(|it| it["name"] == *name)
            else {
                continue;
            };
            let mut nodes = [Placement::of(shown).relays, users(shown)].concat();
            nodes.sort_unstable();
            nodes.dedup();
            for node in nodes.iter().copied().filter(|it| self.part.runs(*it)) {
                // Kubernetes, for which restricted nodes exist, names the attachment.
                let export = match node > self.part.nodes {
                    true => format!("{name}@{}", shown["attached"]["users"][node_name(node)]),
                    false => name.clone(),
                };
                let connection = eventually(async || self.connect(node, &export).await).await?;
                let (volume, writes) = (Placement::of(shown), load == Load::Writes);
                all.push(User {
                    subject,
                    at: Use { node, volume, writes, is_alone: nodes.len() == 1 },
                    export,
                    connection: Some(connection).into(),
                    sent: None.into(),
                    is_refused: false.into(),
                    served_since: Instant::now().into(),
                });
            }
        }
        Ok(all)
    }

    /// Sends requests until the repair. Upkeep may move engines, so the pauses during it are not judged.
    pub(super) async fn work(&self, user: &User<'_>, has_upkeep: bool) -> Checked {
        let noise = if is_simulated() { Duration::ZERO } else { NOISE_MAX };
        let mut pause_max = self.part.pause_max(&user.at);
        // A slow disk shows only while it is used.
        if self.part.kind != Sickness::SlowDisk && self.world.random.one_in(4) {
            user.served_since.set(Instant::now() + LATE_START);
            sleep(LATE_START).await;
            if self.part.kind == Sickness::LargePackets
                && user.at.volume.engine == Some(user.at.node)
            {
                pause_max = pause_max.map(|it| it.min(KNOWN_PATH_MAX));
            }
        }
        let pause_max = pause_max.map(|it| it + noise);
        let resume_max = self.part.resume_max(&user.at).map_or(RECOVERY_MAX, |it| it + noise);
        let is_over = || self.repaired.get().is_some() || (has_upkeep && !self.lasts());
        while !is_over() {
            let (sent, mut answered) = (Instant::now(), pin!(self.exchange(user)));
            user.sent.set(Some(sent));
            let mut is_judged = false;
            while timeout(PAUSE / 4, &mut answered).await.ok().transpose()?.is_none() {
                if has_upkeep && is_over() {
                    return Ok(());
                }
                if let Some(repaired) = self.repaired.get() {
                    let waited = repaired.max(sent).elapsed();
                    require!(
                        waited < resume_max,
                        Progress,
                        "{self} has been over for {waited:.1?}, but {user} waits"
                    );
                } else if let Some(most) = pause_max.filter(|it| !is_judged && sent.elapsed() > *it)
                {
                    self.convict(
                        Verdict::Late,
                        "a client",
                        &format!("{user} waits for over {most:?}"),
                    );
                    is_judged = true;
                }
            }
            if sent.elapsed() > SERVED_MAX {
                user.served_since.set(Instant::now());
            }
            user.sent.set(None);
            user.is_refused.set(false);
            self.site.journal.count("pauses judged");
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Repeats one request until it is answered. A write repeats what the first block already holds.
    async fn exchange(&self, user: &User<'_>) -> Checked {
        let (name, write) = (&user.export, user.subject.base[0]);
        loop {
            let attempt = async {
                let connection = match user.connection.take() {
                    Some(open) => open,
                    None => self.connect(user.at.node, name).await?,
                };
                if user.at.writes {
                    write_block(&connection, write, 0).await?;
                } else {
                    let found = connection.read(0, BLOCK_BYTES as u32).await?;
                    require!(
                        found == model::encode(write, 0..1),
                        Bytes,
                        "{user} has read wrong data"
                    );
                }
                user.connection.replace(Some(connection));
                Ok(())
            };
            match attempt.await {
                Err(Failure::Other(error)) => {
                    user.is_refused.set(true);
                    self.site.journal.trace(None, &format!("# {user} reconnects: {error}"));
                    sleep(PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Asks the nodes in turn whether they agree with what the clients experience.
    pub(super) async fn compare_reports(&self, nodes: &[usize], users: &[User<'_>]) {
        let nodes = nodes.iter().copied().cycle();
        for node in nodes.take_while(|_| !users.is_empty() && self.lasts()) {
            sleep(SETTLED / 8).await;
            let first = self.disagreements(node, users).await;
            if first.is_empty() {
                continue;
            }
            // A node that probes no paths finds their faults only once it has been asked.
            sleep(SETTLED / 8).await;
            let again = self.disagreements(node, users).await;
            for (verdict, what) in again.iter().filter(|it| first.contains(it) && self.lasts()) {
                self.convict(*verdict, "status", &format!("at {}, {what}", node_name(node)));
            }
        }
    }

    async fn disagreements(&self, node: usize, users: &[User<'_>]) -> Vec<(Verdict, String)> {
        let asked = Instant::now();
        let Some(status) = self.report(node, "status").await else { return Vec::new() };
        let disagreement = |user: &User<'_>| {
            let sent = user.sent.get();
            let is_prompt = sent.is_none_or(|it| it.elapsed() < SERVED_MAX);
            let is_served = match sent {
                // A node without the catalogue tells the client why, and holds no request to report.
                Some(_) if user.is_refused.get() && !self.part.has_metadata(user.at.node) => {
                    return None;
                }
                Some(sent) if asked - sent > SETTLED => false,
                // The report concerns the whole volume, so no other client or request may have a reason to wait.
                _ if !is_prompt || !user.at.is_alone || !user.at.writes => return None,
                _ if asked - user.served_since.get().max(self.began.get()) > SETTLED => true,
                _ => return None,
            };
            self.site.journal.count("reports compared with clients");
            let (name, at) = (&user.subject.volume.name, user.at.node);
            let (verdict, what) = judge::experience(self.part, node, &status, name, at, is_served)?;
            Some((verdict, format!("{what}, for {user}")))
        };
        let found: Vec<_> = users.iter().filter_map(disagreement).collect();
        if !found.is_empty() {
            self.site.journal.trace(None, &format!("# {status}"));
        }
        found
    }
}
