//! Drains, rebalances and the loss of a node, whose reports must name only what really is affected.

use super::model::{Disk, Held, State};
use super::rest::{is_on_few_nodes, nodes, shown, volumes};
use super::settings::{TAG, TAGS};
use super::{CAPACITY_BYTES, NODES, Plenty};
use crate::Error;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::operate::advice::Command;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::site::{NONE, items, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// What is drained.
struct Target {
    /// `node` or `disk`, as in commands.
    kind: &'static str,
    /// The node's name, or the disk's id.
    name: String,
}

impl Target {
    fn covers(&self, disk: &Disk) -> bool {
        [&disk.id, &disk.node].contains(&&self.name)
    }

    fn holds(&self, volume: &Value) -> bool {
        depends_on(volume, &self.name)
            || items(&volume["replicas"]).iter().any(|it| it["disk"] == self.name)
    }
}

fn depends_on(volume: &Value, node: &str) -> bool {
    nodes(volume).contains(node) || volume["attached"]["node"] == node
}

fn mentions(message: &str, held: &Held) -> bool {
    message.split(|it: char| !it.is_alphanumeric() && it != '-').any(|it| it == held.handle())
}

impl Plenty<'_> {
    pub(super) async fn add_disk(&mut self, node: String, is_tagged: bool) -> Checked {
        let path = tempfile::tempdir_in(self.world.dir).map_err(Error::io("create a disk"))?.keep();
        let add = json!({"node": node, "path": path, "capacity_bytes": CAPACITY_BYTES});
        let id = text(&self.site.must("add_disk", &[], add).await?["id"]).to_owned();
        if is_tagged {
            self.site.must("tag_disk", &[&id], json!({"add": [TAG]})).await?;
        }
        self.model.disks.push(Disk { id, node, is_tagged, is_added: true });
        Ok(())
    }

    fn draw_target(&self) -> Target {
        let disk = &self.model.disks[self.random.index(self.model.disks.len())];
        match self.random.one_in(2) {
            true => Target { kind: "node", name: disk.node.clone() },
            false => Target { kind: "disk", name: disk.id.clone() },
        }
    }

    /// The volumes that cannot do without the target.
    fn blockers(&self, target: &Target) -> Vec<&Held> {
        let placed = self.model.placed();
        placed.filter(|it| !self.model.fits(&it.settings, |disk| target.covers(disk))).collect()
    }

    /// The dry run lists each volume that blocks a drain, and no cause that does not apply.
    async fn preview(&self, target: &Target) -> Checked {
        let down = self.model.down.as_deref();
        let id = if target.kind == "node" { "preview_drain" } else { "preview_disk_drain" };
        eventually(async || {
            let status = self.site.call("status", &[], NONE).await?;
            let plan = self.site.call(id, &[&target.name], NONE).await?;
            let (stuck, blockers) = (items(&plan["stuck"]), self.blockers(target));
            let is_listed = |held: &&Held| stuck.iter().any(|it| it["volume"] == held.handle());
            require!(blockers.iter().all(is_listed), Progress, "a blocker is missing in {plan}");
            for entry in stuck {
                let is_true = |held: &Held| {
                    let (volume, reason) = (shown(&status, held), text(&entry["reason"]));
                    let is_hit = down.is_some_and(|it| depends_on(volume, it));
                    let is_closed = |it: &Disk| target.covers(it) || self.model.is_down(it);
                    let causes = [
                        ("tagged", held.settings.has(TAGS)),
                        ("trash", held.state == State::Trash),
                        ("is unavailable", down.is_some()),
                        ("are unavailable", down.is_some()),
                        ("free space", down.is_some()),
                        ("unfit", false),
                        ("overcommitment", false),
                        ("too full", false),
                    ];
                    entry["volume"] == held.handle()
                        && target.holds(volume)
                        && (is_hit || !self.model.fits(&held.settings, is_closed))
                        && causes.iter().all(|(words, applies)| *applies || !reason.contains(words))
                };
                require!(self.model.placed().any(is_true), Progress, "a false obstacle: {entry}");
            }
            Ok(())
        })
        .await?;
        self.site.journal.count("previews of drains compared");
        Ok(())
    }

    /// The command succeeds exactly if no volume blocks the drain, and only when the target is empty.
    pub(super) async fn drain(&mut self) -> Checked {
        let (site, target) = (self.site, self.draw_target());
        self.preview(&target).await?;
        let (before, blockers) = (site.get("status", &[]).await?, self.blockers(&target));
        let output = site.run_command(&[target.kind, "drain", &target.name]).await?;
        let last = output.err.lines().last().unwrap_or_default();
        let is_right = match output.code {
            0 => blockers.is_empty(),
            _ => blockers.iter().any(|it| mentions(last, it)),
        };
        require!(is_right, Truth, "{} volumes block a drain, but: {last}", blockers.len());
        if output.code != 0 {
            return self.cancel_stuck_drain(&target, &blockers).await;
        }
        let after = site.get("status", &[]).await?;
        let left = volumes(&after).find(|it| target.holds(it));
        require!(left.is_none(), Truth, "a drain has ended, and left {}", left.unwrap_or(&NONE));
        self.wait_gathered(|it| is_on_few_nodes(shown(&before, it))).await?;
        site.journal.count("drains to the end");
        let replaced = self.model.disks.iter().position(|it| it.is_added && it.id == target.name);
        if let Some(at) = replaced {
            self.accepted("remove_disk", &[&target.name], &NONE).await?;
            let Disk { node, is_tagged, .. } = self.model.disks.remove(at);
            self.add_disk(node, is_tagged).await
        } else if target.kind == "node" {
            site.must("set_duty", &[&target.name], json!({"duty": "full"})).await.map(drop)
        } else {
            site.must("cancel_disk_drain", &[&target.name], NONE).await.map(drop)
        }
    }

    /// All other volumes leave, the condition names a blocker, and its advice ends the drain.
    async fn cancel_stuck_drain(&self, target: &Target, blockers: &[&Held]) -> Checked {
        let site = self.site;
        let remedy = eventually(async || {
            let status = site.call("status", &[], NONE).await?;
            let is_blocker =
                |volume: &Value| blockers.iter().any(|it| volume["id"] == it.volume.id);
            let left = volumes(&status).find(|it| target.holds(it) && !is_blocker(it));
            require!(left.is_none(), Progress, "a drain leaves {}", left.unwrap_or(&NONE));
            let conditions = &status["conditions"];
            let stuck = items(conditions).iter().find(|it| {
                it["cause"] == "drain-stuck"
                    && it["subject"]["name"] == target.name
                    && blockers.iter().any(|held| mentions(&it["evidence"].to_string(), held))
            });
            require!(stuck.is_some(), Progress, "no condition names a blocker: {conditions}");
            Ok(stuck.map(|it| text(&it["remedy"]).to_owned()).unwrap_or_default())
        });
        let advised = Command::all_in(&remedy.await?);
        let removal = if target.kind == "node" { "remove_node" } else { "remove_disk" };
        let why = self.refused(removal, &[&target.name], &NONE).await?;
        require!(blockers.iter().any(|it| mentions(&why, it)), Truth, "no blocker is in: {why}");
        let followed = site.follow_advice(self.random, |it| advised.contains(it)).await?;
        require!(followed.is_some(), Truth, "{advised:?} does not cancel a drain");
        site.journal.count("blocked drains explained");
        Ok(())
    }

    /// Waits until the stripes of the `chosen` volumes share their nodes, unless they have a reason not to.
    async fn wait_gathered(&self, chosen: impl Fn(&Held) -> bool) -> Checked {
        eventually(async || {
            let status = self.site.call("status", &[], NONE).await?;
            for held in self.model.placed().filter(|it| it.prefers_few_nodes() && chosen(it)) {
                let volume = shown(&status, held);
                require!(is_on_few_nodes(volume), Progress, "the stripes stay apart: {volume}");
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn rebalance(&self) -> Checked {
        let site = self.site;
        eventually(async || {
            let plan = site.call("rebalance", &[], json!({})).await?;
            require!(items(&plan["moves"]).is_empty(), Progress, "a rebalance goes on: {plan}");
            Ok(())
        })
        .await?;
        self.wait_gathered(|it| it.state == State::Live).await?;
        site.journal.count("rebalances to the end");
        Ok(())
    }

    /// A node loses power. New volumes avoid it, and only those that use it are reported.
    pub(super) async fn lose_node(&mut self) -> Checked {
        let (site, node) = (self.site, self.random.index(NODES));
        let down = site.node_name(node);
        site.journal.fault(None, &format!("{} loses power", site.path(node)));
        blocking(&site.injector, move |it| it.kill(node)).await?;
        self.model.down = Some(down.to_owned());
        site.turn.set(node + 1 + self.random.index(NODES - 1));
        // The others have not noticed the loss yet.
        if self.random.one_in(3) {
            self.create().await?;
        }
        eventually(async || self.check_outage(&site.ask(site.node(), "status").await?, down))
            .await?;
        site.journal.count("outages compared");
        let target = self.draw_target();
        self.preview(&target).await?;
        self.add_volume_without(down).await?;
        self.model.down = None;
        site.record(&format!("# {} returns", site.path(node)));
        blocking(&site.injector, FaultInjector::heal).await?;
        // This list waits until the node has applied all changes.
        self.decide_at(node, ("list_deleted_volumes", &[], &NONE)).await.map(drop)
    }

    async fn add_volume_without(&mut self, down: &str) -> Checked {
        let status = self.site.get("status", &[]).await?;
        let mut sources = self.model.all(State::Live);
        sources.retain(|at| {
            let (held, volume) = (&self.model.held[*at], shown(&status, &self.model.held[*at]));
            let has_quorum = held.settings.replicas() >= 3 && volume["attached"]["node"] != down;
            has_quorum || !depends_on(volume, down)
        });
        match (self.random.index(4), self.random.pick(&sources)) {
            (0 | 1, Some(&at)) => self.clone_volume(at).await,
            (2, _) => self.restore(None).await,
            _ => self.create().await,
        }
    }

    fn check_outage(&self, status: &Value, down: &str) -> Checked {
        let (mut hit, mut moving) = (BTreeSet::new(), BTreeSet::new());
        for volume in items(&status["volumes"]) {
            let replicas = items(&volume["replicas"]);
            let wanted = volume["replicas_wanted"].as_u64().unwrap_or(0)
                * volume["stripes"].as_u64().unwrap_or(1);
            let is_hit = depends_on(volume, down);
            // The health and the conditions of such a volume may concern either end of its move.
            let is_moving = replicas.len() as u64 > wanted;
            moving.extend(is_moving.then(|| text(&volume["name"])));
            let is_right = is_moving || is_hit != (volume["health"]["state"] == "healthy");
            require!(is_right, Progress, "{down} is down, but: {volume}");
            let is_relayed = items(&volume["relays"]).iter().any(|it| it == down);
            hit.extend((is_hit || is_relayed).then(|| text(&volume["name"])));
        }
        let (conditions, mut seen) = (items(&status["conditions"]), BTreeSet::new());
        let is_reported = conditions.iter().any(|it| it["cause"] == "node-down");
        require!(is_reported, Progress, "{down} is not reported: {conditions:?}");
        for it in conditions.iter().filter(|it| !self.model.is_true_note(status, it)) {
            let (subject, named) = (text(&it["subject"]["name"]), items(&it["volumes"]));
            let distinct = BTreeSet::from_iter(named.iter().map(text));
            let blames_no_other =
                it["node"].is_null() || it["node"] == down || it["symptom"] == true;
            let is_true = (subject == down || hit.contains(subject))
                && (blames_no_other || moving.contains(subject))
                && distinct.is_subset(&hit);
            let key = (subject, ["cause", "category", "node"].map(|field| text(&it[field])));
            let is_once = distinct.len() == named.len() && seen.insert(key);
            require!(is_true && is_once, Progress, "only {down} is down, but: {it}");
        }
        Ok(())
    }
}
