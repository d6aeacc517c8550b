//! Moves engines and makes them fail over while a fault lasts, and watches their clients.

use super::Trial;
use super::caller::is_refusal;
use super::clients::write_block;
use super::judge::Verdict;
use super::subject::{Kind, Subject, users};
use super::truth::{Involved, Placement, Use, node_index, node_name};
use super::upkeep::{POLL, SERVICE_MAX};
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, blocking};
use crate::cluster::api::ApiError;
use crate::operate::failure::{Checked, Failure, eventually};
use crate::operate::sickness::{Sickness, set_health};
use crate::operate::site::{NONE, items, text};
use crate::simulation::is_simulated;
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// A move that is refused pauses clients for at most the second in which their requests must complete.
const REFUSAL_MAX: Duration = Duration::from_secs(2);
/// A handover adds the release of the old engine, and 5 s for a sick holder of the longest log.
const HANDOVER_MAX: Duration = Duration::from_secs(9);
const WRITE_PAUSE: Duration = Duration::from_millis(250);
/// A client with this pause is likely to have a request in flight when its engine is fenced.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

impl Trial<'_> {
    /// Whether a new client gets a write through at `node` in time.
    pub(super) async fn is_served(
        &self,
        subject: &Subject,
        node: usize,
        within: Duration,
    ) -> Checked<bool> {
        let write = async || {
            write_block(&self.connect(node, &subject.volume.name).await?, subject.base[0], 0).await
        };
        Ok(timeout(within, eventually(write)).await.ok().transpose()?.is_some())
    }

    /// A move or a takeover may be refused, but must not stop a volume that is being served.
    pub(super) async fn move_engine(&self, subject: &Subject) -> Checked {
        let (part, random, name) = (self.part, &self.world.random, subject.volume.name.as_str());
        let shown = self.observe("show_volume", &[name]).await?;
        let Some(&user) = users(&shown).first() else { return Ok(()) };
        if !part.is_connected(user) || !self.is_served(subject, user, POLL).await? {
            return Ok(());
        }
        // The engine of a restricted node runs only on a storage node.
        let candidates = if user > part.nodes { part.nodes } else { part.nodes + 1 };
        let to = random.weighted(&[(2, part.node), (1, part.nodes), (1, random.index(candidates))])
            % candidates;
        let is_absent = part.is_cut_off_restricted(part.node) && random.one_in(2);
        let to = if is_absent { part.node } else { to };
        let (volume, is_encrypted) = (Placement::of(&shown), shown["wrapped_by"].is_string());
        let involved = Involved { named: Some(to), volume, is_encrypted, ..Involved::default() };
        // A takeover would disconnect the clients, unless it is refused.
        let is_takeover = is_absent || !part.has_metadata(to) && random.one_in(2);
        let id = if is_takeover { "attach_volume" } else { "move_volume" };
        let (args, body) = ([name], json!({"node": node_name(to)}));
        let after = Placement { engine: Some(to), ..involved.volume.clone() };
        self.watch_move(subject, user, after, self.ask(id, &args, body, involved)).await
    }

    /// The leader hangs or is cut off during a move. Slow metadata stores draw the steps of the handover
    /// apart, so that the fault can fall between any two. The move may fail, but no client may.
    pub(super) async fn interrupt_move(&self, subject: &Subject) -> Checked {
        let (part, site, random) = (self.part, self.site, &self.world.random);
        let name = subject.volume.name.as_str();
        let shown = self.observe("show_volume", &[name]).await?;
        let leader = node_index(text(&self.observe("status", &[]).await?["cluster"]["leader"]));
        let (volume, leader) = (Placement::of(&shown), leader.unwrap_or(part.node));
        let (Some(engine), Some(&user)) = (volume.engine, users(&shown).first()) else {
            return Ok(());
        };
        let is_fit = |it: &usize| *it <= part.nodes && !part.touches(*it);
        let targets = (0..=part.nodes).filter(|it| *it != engine && is_fit(it));
        let Some(&to) = random.pick(&Vec::from_iter(targets)) else { return Ok(()) };
        let is_safe = is_simulated() && !part.kind.is_of_link() && is_fit(&user) && is_fit(&engine);
        if !is_safe || !part.has_quorum(&volume, to) || !self.is_served(subject, user, POLL).await?
        {
            return Ok(());
        }
        let can_lose_leader = ![user, engine, to].contains(&leader)
            && self.can_spare(leader)
            && part.survives(&volume, leader, to);
        let (cluster, is_over) = (&site.injector.cluster, &Cell::new(false));
        let mut others = (0..cluster.guests().end).filter(|it| *it != leader && !part.touches(*it));
        site.journal.fault(None, &format!("the metadata stores are slow while {name} moves"));
        set_health(cluster.root(), "slow")?;
        let fault = async {
            sleep(Duration::from_millis(random.within(0..4000))).await;
            if can_lose_leader && random.one_in(2) {
                site.journal.fault(None, &format!("{} freezes", site.path(leader)));
                let freeze = FaultKind::Pause(leader);
                blocking(&site.injector, move |it| it.apply_edge(&freeze, FaultEdge::Begins))
                    .await?;
            } else if can_lose_leader {
                site.journal.fault(None, &format!("{} is cut off", site.path(leader)));
                others.clone().try_for_each(|it| cluster.network().cut(leader, it))?;
            }
            sleep(Duration::from_millis(random.within(1000..6000))).await;
            site.injector.thaw(leader)?;
            others.try_for_each(|it| cluster.network().join(leader, it))?;
            Checked::Ok(set_health(cluster.root(), "working")?)
        };
        let (args, body) = ([name], json!({"node": node_name(to)}));
        let events = async {
            let ended = tokio::join!(site.call_at(engine, "move_volume", &args, body), fault).1;
            sleep(POLL).await;
            is_over.set(true);
            ended
        };
        let (ended, waited) =
            tokio::join!(events, self.longest_wait(subject, user, Some(BUSY_PAUSE), is_over));
        let (longest, is_dropped) = ended.and(waited)?;
        if is_dropped || longest >= SERVICE_MAX {
            let verdict = if is_dropped { Verdict::NeedlessFailure } else { Verdict::Late };
            let (user, to) = (node_name(user), node_name(to));
            let detail =
                format!("{name} at {user} with {volume} waits {longest:.1?} in a move to {to}");
            self.convict(verdict, "a client", &detail);
        }
        site.journal.count("interrupted moves judged");
        sleep(SERVICE_MAX / 3).await;
        Ok(())
    }

    /// An idle compute node probes no paths, so a move has to find out that it reaches only the leader.
    pub(super) async fn move_to_idle_guest(&self, subject: &Subject) -> Checked {
        let (site, guest, name) = (self.site, self.part.nodes, subject.volume.name.as_str());
        let status = self.observe("status", &[]).await?;
        let all = items(&status["volumes"]);
        let hosts =
            all.iter().map(Placement::of).flat_map(|it| it.engine.into_iter().chain(it.relays));
        let is_idle = !hosts.chain(all.iter().flat_map(users)).any(|it| it == guest);
        let shown = self.observe("show_volume", &[name]).await?;
        let user = users(&shown).into_iter().find(|it| *it < guest && self.part.has_metadata(*it));
        let Some(user) = user.filter(|_| is_idle) else { return Ok(()) };
        if !self.is_served(subject, user, POLL).await? {
            return Ok(());
        }
        let mut others = (0..guest).filter(|it| node_name(*it) != status["cluster"]["leader"]);
        let network = site.injector.cluster.network();
        site.journal.fault(None, &format!("{} reaches only the leader", site.path(guest)));
        others.clone().try_for_each(|it| network.cut(guest, it))?;
        let (args, body) = ([name], json!({"node": node_name(guest)}));
        let moved = site.call_at(self.witness, "move_volume", &args, body);
        self.watch_move(subject, user, Placement::of(&shown), moved).await?;
        site.journal.count("moves to idle nodes judged");
        Ok(others.try_for_each(|it| network.join(guest, it))?)
    }

    /// One client at `node` stays connected during the request, and another keeps connecting anew.
    /// `volume` is the placement that the request should leave.
    async fn watch_move(
        &self,
        subject: &Subject,
        node: usize,
        volume: Placement,
        request: impl Future<Output = Result<Value, ApiError>>,
    ) -> Checked {
        let (part, is_over) = (self.part, &Cell::new(false));
        let request = async {
            sleep(WRITE_PAUSE).await;
            let error = request.await.err();
            sleep(POLL).await;
            is_over.set(true);
            error
        };
        let client = |stays| self.longest_wait(subject, node, stays, is_over);
        let (error, old, new) = tokio::join!(request, client(Some(WRITE_PAUSE)), client(None));
        let ((old, is_dropped), (new, _)) = (old?, new?);
        let name = &subject.volume.name;
        let what = format!("{name} at {} in a move to {volume}: {error:?}", node_name(node));
        if error.as_ref().is_some_and(is_refusal) {
            let shown = self.observe("show_volume", &[name]).await?;
            if volume.engine.is_some_and(|it| shown["moves_to"] == node_name(it)) {
                self.convict(Verdict::RefusalChanged, "move_volume", &format!("it moves {what}"));
            }
        }
        let may_need_detour = node > part.nodes || (part.kind.is_of_link() && part.touches(node));
        let usual = part.pause_max(&Use { node, volume, writes: true, is_alone: false });
        let most = match error {
            _ if !self.is_exact || part.is_halfway() || may_need_detour => SERVICE_MAX,
            Some(it) if is_refusal(&it) => REFUSAL_MAX,
            _ => usual.map_or(SERVICE_MAX, |it| SERVICE_MAX.min(it + HANDOVER_MAX)),
        };
        if old.max(new) >= most {
            let detail = format!("an old one waits {old:.1?} and a new one {new:.1?} for {what}");
            self.convict(Verdict::Late, "a client", &detail);
        } else if is_dropped && node <= part.nodes && part.has_metadata(node) {
            self.convict(Verdict::NeedlessFailure, "a client", &format!("it loses {what}"));
        }
        self.site.journal.count("moves judged");
        Ok(())
    }

    /// Writes until `is_over`. Returns the longest wait, and whether an open connection has failed.
    /// With `stays`, the client keeps its connection, and pauses for that long between writes.
    async fn longest_wait(
        &self,
        subject: &Subject,
        node: usize,
        stays: Option<Duration>,
        is_over: &Cell<bool>,
    ) -> Checked<(Duration, bool)> {
        let (mut longest, mut is_dropped, mut open, mut sent) =
            (Duration::ZERO, false, None, Instant::now());
        while longest < SERVICE_MAX {
            let (was_open, is_last) = (open.is_some(), is_over.get());
            let attempt = async {
                let connection = match open.take() {
                    Some(it) => it,
                    None => self.connect(node, &subject.volume.name).await?,
                };
                write_block(&connection, subject.base[0], 0).await.map(|()| connection)
            };
            let outcome = timeout(SERVICE_MAX, attempt).await;
            longest = longest.max(sent.elapsed());
            sleep(stays.unwrap_or(WRITE_PAUSE)).await;
            match outcome {
                Ok(Ok(_)) if is_last => break,
                Ok(Ok(connection)) => (open, sent) = (stays.and(Some(connection)), Instant::now()),
                Ok(Err(Failure::Other(_))) => is_dropped |= was_open,
                Ok(Err(failure)) => return Err(failure),
                Err(_) => {}
            }
        }
        Ok((longest, is_dropped))
    }

    /// Freezes the node of an engine that has a relay. The volume fails over, or the status says why not.
    pub(super) async fn fail_over(&self, subjects: &[Subject]) -> Checked {
        let (part, site, random) = (self.part, self.site, &self.world.random);
        let encrypted =
            subjects.iter().find(|it| it.kind == Kind::Encrypted && part.kind.is_of_keys());
        let subject = encrypted.unwrap_or(&subjects[random.index(subjects.len())]);
        let name = subject.volume.name.as_str();
        let volume = Placement::of(&self.observe("show_volume", &[name]).await?);
        let engine = volume.engine.filter(|it| part.has_metadata(*it) && self.can_spare(*it));
        let Some(engine) = engine else { return Ok(()) };
        let relays = (0..part.nodes).filter(|it| *it != engine && part.has_metadata(*it));
        let Some(&relay) = random.pick(&Vec::from_iter(relays)) else { return Ok(()) };
        let involved = Involved { named: Some(relay), volume, ..Involved::default() };
        let at = node_name(relay);
        let is_relayed =
            self.ask("relay_volume", &[name], json!({"node": at}), involved).await.is_ok();
        if !is_relayed || !self.is_served(subject, relay, SERVICE_MAX).await? {
            return Ok(());
        }
        let volume = Placement::of(&self.observe("show_volume", &[name]).await?);
        let freeze = FaultKind::Pause(engine);
        site.journal.fault(None, &format!("{} freezes", site.path(engine)));
        blocking(&site.injector, move |it| it.apply_edge(&freeze, FaultEdge::Begins)).await?;
        let is_served = self.is_served(subject, relay, SERVICE_MAX).await?;
        let all = site.call_at(relay, "status", &[], NONE).await?["conditions"].take();
        let explained = site.call_at(relay, "explain_volume", &[name], NONE).await;
        site.injector.thaw(engine)?;
        site.journal.count(if is_served { "failovers judged" } else { "blocked failovers judged" });
        let own = items(&all).iter().filter(|it| it["subject"]["name"] == name);
        let critical = own.filter(|it| it["severity"] == "critical");
        let causes = Vec::from_iter(critical.map(|it| text(&it["cause"])));
        let what = format!("{name} with {volume} is not served at {at}, which reports {causes:?}");
        let lacks_key = encrypted.is_some() && part.lacks_key(relay);
        let must_name_key = lacks_key && part.kind == Sickness::LostKeys;
        let is_named = causes.iter().any(|it| !must_name_key || *it == "key-unavailable");
        if !is_served && part.survives(&volume, engine, relay) && !lacks_key {
            self.convict(Verdict::Stuck, "a failover", &what);
        } else if !is_served && !is_named {
            self.convict(Verdict::Unreported, "a failover", &what);
        }
        // The frozen node is only half of the reason.
        let is_blocker = |it: &Value| match lacks_key {
            true => it["cause"] == "key-unavailable",
            false => it["severity"] == "critical",
        };
        let findings = explained?["findings"].take();
        if !is_served && !items(&findings).iter().any(is_blocker) {
            let found = Vec::from_iter(items(&findings).iter().map(|it| text(&it["summary"])));
            self.convict(Verdict::Unreported, "explain_volume", &format!("{what}, and {found:?}"));
        }
        Ok(())
    }
}
