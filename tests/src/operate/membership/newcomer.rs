//! A node of any role joins a plain or a secure cluster, after a mistake and against an obstacle. It is
//! then restarted or reinstalled, and removed.

use super::machine::{Flag, Machine, votes};
use super::starting::Stuck;
use crate::Error;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::cluster::PEER_PORT;
use crate::daemon::Daemon;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::guests;
use crate::operate::site::{NONE, text};
use serde_json::json;

/// The last needs a secure cluster.
const ROLES: [&str; 5] = ["storage", "storage", "tie-breaker", "compute", "restricted"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Obstacle {
    DeadSeed,
    CutOffSeed,
    /// No other node than the seed is running, and too few for a quorum.
    NoQuorum,
    /// A firewall admits no connection to the new node.
    Unreachable,
}

struct Newcomer<'a> {
    machine: Machine<'a>,
    role: &'static str,
    seed: Machine<'a>,
}

impl Machine<'_> {
    /// The machine must be erased and its name unused, as they are afterwards.
    pub(super) async fn come_and_go(self) -> Checked {
        let Machine { site, random, .. } = self;
        let role = ROLES[random.index(ROLES.len() - usize::from(!site.injector.campaign.secure))];
        let seed = Machine { index: random.index(site.nodes()), ..self };
        let newcomer = Newcomer { machine: self, role, seed };
        if random.one_in(2) {
            newcomer.make_mistake().await?;
        }
        let mut daemon = Box::pin(newcomer.join()).await?;
        // A single storage node has no quorum while its second voter is away.
        if site.nodes() > 1 && random.one_in(2) {
            daemon = Box::pin(newcomer.come_back(daemon)).await?;
        }
        let is_asked = role != "restricted" && random.one_in(2);
        let removed = self.remove_through(if is_asked { self.index } else { seed.index }).await;
        let log = self.end(daemon).await?;
        removed?;
        let is_told = log.contains("was removed") || log.contains("revoked");
        let is_listed = !self.listed().await?.is_null();
        require!(is_told || is_listed, Truth, "a removed {role} node does not say so: {log}");
        site.journal.count("nodes that came and went");
        self.erase()
    }
}

impl Newcomer<'_> {
    fn is_secure(&self) -> bool {
        self.machine.site.injector.campaign.secure
    }

    fn can_vote(&self) -> bool {
        ["storage", "tie-breaker"].contains(&self.role)
    }

    fn flags(&self, more: Option<Flag>) -> Vec<Flag> {
        let usual = [("--role", self.role.into()), ("--seed", self.seed.address().into())];
        let is_kept = |flag: &Flag| more.as_ref().is_none_or(|it| it.0 != flag.0);
        usual.into_iter().filter(is_kept).chain(more.clone()).collect()
    }

    /// Returns the token's name. The seed gets this request and the next, so it knows their changes.
    async fn give_token(&self) -> Checked<String> {
        let Machine { site, index, .. } = self.machine;
        site.turn.set(self.seed.index);
        match self.is_secure() {
            true => guests::give_token_as(site, index, self.role == "restricted").await,
            false => Ok(String::new()),
        }
    }

    /// Starts with a name that is in use, or with a token that is revoked or has another role.
    async fn make_mistake(&self) -> Checked {
        let Machine { site, random, index } = self.machine;
        let token = self.give_token().await?;
        let (flag, reason) = match random.index(if self.is_secure() { 3 } else { 1 }) {
            0 => (Some(("--name", self.seed.name().into())), self.seed.name()),
            1 => {
                // The seed may be the last to learn of it.
                site.turn.set(random.index(site.nodes()));
                site.remove("revoke_token", &[&token]).await?;
                (None, "revoked")
            }
            _ => {
                let created = site.must("create_token", &[], json!({"role": "admin"})).await?;
                std::fs::write(site.injector.cluster.guest_token(index), text(&created["token"]))
                    .map_err(Error::io("write a token"))?;
                (None, "role")
            }
        };
        let (flags, before) = (self.flags(flag), self.seed.listed().await?);
        if self.role == "restricted" {
            // It waits for a better token.
            let daemon = self.machine.spawn(&flags)?;
            let outcome =
                self.machine.check_starting(Stuck::Restricted, reason, || daemon.log()).await;
            self.machine.terminate(daemon).await.and(outcome)?;
        } else {
            self.machine.refused_start(&flags, reason).await?;
        }
        // A rejected node that has become a voter would now cost a small cluster its quorum.
        site.must("set_duty", &[self.seed.name()], json!({"duty": "full"})).await?;
        let (own, seed) = (self.machine.listed().await?, self.seed.listed().await?);
        let is_unchanged = own.is_null() && seed["id"] == before["id"];
        require!(is_unchanged, Truth, "a refused node has changed the nodes: {own}, {seed}");
        if random.one_in(2) { self.machine.erase() } else { Ok(()) }
    }

    async fn join(&self) -> Checked<Daemon> {
        let (machine, Machine { site, random, index }) = (self.machine, self.machine);
        self.give_token().await?;
        // A plain cluster has told a rejected node of all its members, so that node needs no seed.
        let needs_seed = self.is_secure() || !machine.dir().exists();
        let is_small = site.nodes() == 1;
        let obstacle = random.weighted(&[
            (usize::from(needs_seed), Obstacle::DeadSeed),
            (usize::from(needs_seed), Obstacle::CutOffSeed),
            (2 * usize::from(!is_small || !needs_seed), Obstacle::NoQuorum),
            (2 * usize::from(self.can_vote()), Obstacle::Unreachable),
        ]);
        let (seed, role) = (self.seed.index, self.role);
        site.journal.fault(None, &format!("a {role} node meets {obstacle:?}"));
        blocking(&site.injector, move |it| match obstacle {
            Obstacle::DeadSeed => it.kill(seed),
            Obstacle::CutOffSeed => it.cluster.network().cut(seed, index),
            Obstacle::NoQuorum => (0..it.cluster.len())
                .filter(|node| is_small || *node != seed)
                .try_for_each(|node| it.kill(node)),
            Obstacle::Unreachable => it.cluster.network().drop_at(index, "tcp flags == syn"),
        })
        .await?;
        let reason = match obstacle {
            Obstacle::DeadSeed | Obstacle::CutOffSeed => self.seed.address(),
            Obstacle::NoQuorum => "metadata group".to_owned(),
            Obstacle::Unreachable => format!("at {}", machine.address()),
        };
        let stuck = if role == "restricted" { Stuck::Restricted } else { Stuck::New };
        let mut daemon = machine.spawn(&self.flags(None))?;
        machine.check_starting(stuck, &reason, || daemon.log()).await?;
        if obstacle == Obstacle::Unreachable {
            site.must("set_duty", &[self.seed.name()], json!({"duty": "full"})).await?;
            let listed = machine.listed().await?;
            require!(!votes(&listed), Truth, "a node that has not joined is a voter: {listed}");
        }
        if random.one_in(3) {
            machine.terminate(daemon).await?;
            daemon = machine.spawn(&self.flags(None))?;
        }
        blocking(&site.injector, FaultInjector::heal).await?;
        machine.wait_joined(&daemon, role).await?;
        site.wait_healthy().await?;
        Ok(daemon)
    }

    /// Stops the node, and returns with its data directory, or reinstalled at the same or another address.
    async fn come_back(&self, daemon: Daemon) -> Checked<Daemon> {
        let (machine, Machine { site, random, index }) = (self.machine, self.machine);
        let old = machine.listed().await?["id"].take();
        machine.terminate(daemon).await?;
        let (is_reinstalled, mut address) = (!random.one_in(3), None);
        if is_reinstalled {
            machine.erase()?;
            address = random
                .one_in(2)
                .then(|| ("--listen", site.injector.cluster.at(index, PEER_PORT + 1).into()));
        } else if self.role == "storage" {
            let role = if self.is_secure() && random.one_in(2) { "restricted" } else { "compute" };
            machine
                .refused_start(&self.flags(Some(("--role", role.into()))), "storage node")
                .await?;
        }
        let (has_moved, flags) = (address.is_some(), self.flags(address));
        if has_moved && self.can_vote() {
            let refusal = machine.refused_start(&flags, machine.name()).await?;
            require!(
                site.obey(&refusal).await?,
                Truth,
                "a reinstalled node gets no command: {refusal}"
            );
        }
        let daemon = machine.spawn(&flags)?;
        machine.wait_joined(&daemon, self.role).await?;
        let keeps_id = !is_reinstalled || self.role == "restricted";
        eventually(async || {
            let now = machine.listed().await?;
            require!((now["id"] == old) == keeps_id, Progress, "node {old} has returned as {now}");
            Ok(())
        })
        .await?;
        if is_reinstalled && self.can_vote() {
            site.must("remove_node", &[&format!("lost-{}", text(&old)), "force=true"], NONE)
                .await?;
        }
        site.journal.count("returns of stopped and reinstalled nodes");
        Ok(daemon)
    }
}
