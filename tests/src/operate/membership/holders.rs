//! Gives a volume or a snapshot to nodes of any role. A refusal must then name a node that really holds it
//! and a way out that works, and the restricted node must learn nothing that is not its own.

use super::{Members, SECRET, VOLUME};
use crate::cluster::api::ApiError;
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, Site, items, text};
use crate::operate::volume::serial;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// What is attached, and where.
struct Held {
    volume: String,
    /// The volume, or its snapshot.
    export: String,
    holders: Vec<usize>,
}

impl Held {
    fn is_snapshot(&self) -> bool {
        self.export != self.volume
    }
}

impl Site {
    /// Runs the first command in backticks, which must succeed. Returns whether `advice` has one.
    pub(super) async fn obey(&self, advice: &str) -> Checked<bool> {
        let Some(command) = advice.split('`').nth(1) else { return Ok(false) };
        let words = Vec::from_iter(command.split(' ').skip(1));
        eventually(async || {
            let output = self.run_command(&words).await?;
            require!(output.code == 0, Progress, "the advised `{command}` fails: {}", output.err);
            Ok(())
        })
        .await?;
        self.journal.count("commands of refusals obeyed");
        Ok(true)
    }
}

impl Members<'_> {
    /// Draws a storage node, the compute node and the restricted node equally often.
    fn draw_node(&self) -> usize {
        let storage = self.random.index(self.site.nodes());
        [storage, self.compute.index, self.restricted.index][self.random.index(3)]
    }

    pub(super) async fn hold(&self) -> Checked {
        let (site, held) = (self.site, self.attach_somewhere().await?);
        let is_own = held.holders.contains(&self.restricted.index);
        self.check_privacy(&[VOLUME, &held.export][..=usize::from(is_own)]).await?;
        let snapshot = format!("{}@s", held.volume);
        let changes: &[(&'static str, &str)] = match held.is_snapshot() {
            true => &[("delete_snapshot", &snapshot)],
            false => &[
                ("delete_volume", &held.volume),
                ("trash_volume", &held.volume),
                ("revert_snapshot", &snapshot),
            ],
        };
        for (id, object) in changes {
            let said = self.refusal(id, object).await?.explanation();
            let named = (0..=self.restricted.index).filter(|it| said.contains(site.node_name(*it)));
            let named = Vec::from_iter(named);
            let is_true = named.iter().all(|it| held.holders.contains(it))
                && (held.is_snapshot() || !named.is_empty());
            require!(
                is_true,
                Truth,
                "the nodes {:?} hold {object}, but {id} says: {said}",
                held.holders
            );
            site.journal.count("holders in refusals compared");
        }
        if held.is_snapshot() {
            let shown = site.get("show_snapshot", &[&snapshot]).await?;
            let is_true = shown["attached"].to_string().contains(site.node_name(held.holders[0]));
            require!(is_true, Truth, "the nodes {:?} hold the snapshot {shown}", held.holders);
        }
        self.remove_holder(&held).await?;
        self.discard(&held).await
    }

    async fn attach_somewhere(&self) -> Checked<Held> {
        let (site, random, volume) = (self.site, self.random, format!("held{}", serial()));
        let create = match random.index(3) {
            0 => json!({"name": volume, "size_bytes": 0, "source": {"volume": SECRET}}),
            1 => json!({"name": volume, "size_bytes": MIB, "encrypted": true}),
            _ => json!({"name": volume, "size_bytes": 8 * MIB, "stripes": 2}),
        };
        site.must("create_volume", &[], create).await?;
        site.wait_healthy().await?;
        site.must("create_snapshot", &[&volume], json!({"name": "s"})).await?;
        let (id, export, count) = match random.index(3) {
            0 => ("attach_volume", volume.clone(), 1),
            1 => ("share_volume", volume.clone(), 2),
            _ => ("attach_snapshot", format!("{volume}@s"), 1),
        };
        let holders = Vec::from_iter((0..count).map(|_| self.draw_node()));
        for holder in &holders {
            site.must(id, &[&export], json!({"node": site.node_name(*holder)})).await?;
        }
        site.wait_healthy().await?;
        Ok(Held { volume, export, holders })
    }

    /// Sends a request that must be refused with a conflict to any node that takes changes.
    async fn refusal(&self, id: &'static str, object: &str) -> Checked<ApiError> {
        eventually(async || {
            let asked = self.random.index(self.restricted.index);
            let answer = self.site.call_at(asked, id, &[object], NONE).await;
            require!(answer.is_err(), Truth, "{id} of {object} succeeds although it is in use");
            match answer.err() {
                Some(error) if error.status == 409 && !error.is("in-progress") => Ok(error),
                other => Err(Failure::Progress(format!("{id} answers {other:?}"))),
            }
        })
        .await
    }

    /// Does what the refusal to remove a holder says, after which the attachment must be no obstacle.
    async fn remove_holder(&self, held: &Held) -> Checked {
        let (site, holder) = (self.site, self.machine(held.holders[0]));
        let said = self.refusal("remove_node", holder.name()).await?.explanation();
        if !said.contains(&held.export) {
            let is_true = said.contains(VOLUME) && holder.index != self.compute.index;
            require!(
                is_true,
                Truth,
                "{} holds {}, but its removal says: {said}",
                holder.name(),
                held.export
            );
            return Ok(());
        }
        if !site.obey(&said).await? {
            let other = json!({"node": site.node_name((holder.index + 1) % site.nodes())});
            let (id, body) =
                match (said.contains("elsewhere") && self.random.one_in(2), held.is_snapshot()) {
                    (true, true) => ("attach_snapshot", other),
                    (true, false) => ("attach_volume", other),
                    (false, true) => ("detach_snapshot", NONE),
                    (false, false) => ("detach_volume", NONE),
                };
            site.must(id, &[&held.export], body).await?;
        }
        site.journal.count("ways out of refusals taken");
        if holder.index == self.compute.index {
            holder.stop().await?;
            site.must("remove_node", &[holder.name()], NONE).await?;
            return self.replace_compute_node().await;
        }
        eventually(async || {
            let again = self.refusal("remove_node", holder.name()).await?.explanation();
            require!(again != said, Progress, "a refusal outlasts its remedy: {said}");
            Ok(())
        })
        .await
    }

    /// The snapshot or the trash keeps the deleted volume's replicas, and refusals then name that volume.
    async fn discard(&self, held: &Held) -> Checked {
        let site = self.site;
        let detach = if held.is_snapshot() { "detach_snapshot" } else { "detach_volume" };
        site.remove(detach, &[&held.export]).await?;
        let id = site.get("show_volume", &[&held.volume]).await?["id"].take();
        let delete = if self.random.one_in(2) { "delete_volume" } else { "trash_volume" };
        site.remove(delete, &[&held.volume]).await?;
        // A wrong name fails only at its repetition.
        for node in (0..site.nodes()).flat_map(|it| [it; 2]) {
            let removed = site.call("remove_node", &[site.node_name(node)], NONE).await;
            require!(removed.is_err(), Truth, "a node was removed with its replicas");
        }
        site.attempt("purge_deleted_volume", &[text(&id)], NONE).await;
        site.delete_volume(&held.volume).await
    }

    /// The restricted node must see exactly its `own` exports, and nothing of other users.
    pub(super) async fn check_privacy(&self, own: &[&str]) -> Checked {
        let (site, me) = (self.site, self.restricted);
        let ask = async |id, args: &[&str]| site.call_at(me.index, id, args, NONE).await;
        let others = (0..me.index).map(|it| format!("{}/", self.machine(it).dir().display()));
        let secrets = Vec::from_iter(others.chain([SECRET.to_owned()]));
        let check = |answer: &Value, volumes: &[Value]| {
            let shown = answer.to_string();
            let users = volumes.iter().flat_map(|it| it["attached"]["users"].as_object()).flatten();
            let mut names = users
                .map(|it| it.0.as_str())
                .chain(items(&answer["nodes"]).iter().map(|it| text(&it["name"])));
            let leak = secrets.iter().map(String::as_str).find(|it| shown.contains(it));
            let leak = leak.or_else(|| names.find(|it| *it != me.name()));
            require!(leak.is_none(), Truth, "a restricted node learns {leak:?}: {shown}");
            Ok(())
        };
        eventually(async || {
            let status = ask("status", &[]).await?;
            check(&status, items(&status["volumes"]))?;
            let seen =
                BTreeSet::from_iter(items(&status["volumes"]).iter().map(|it| text(&it["name"])));
            require!(
                seen == own.iter().copied().collect(),
                Progress,
                "a restricted node sees {seen:?}, not {own:?}"
            );
            for export in own {
                let volume = ask("show_volume", &[export]).await?;
                check(&volume, std::slice::from_ref(&volume))?;
            }
            let mut refusals = Vec::new();
            for name in [SECRET, "absent"] {
                let answer = ask("show_volume", &[name]).await;
                require!(answer.is_err(), Truth, "a restricted node is shown {answer:?}");
                refusals
                    .extend(answer.err().map(|it| (it.status, it.explanation().replace(name, ""))));
            }
            require!(
                refusals[0] == refusals[1],
                Progress,
                "a refusal reveals a volume: {refusals:?}"
            );
            Ok(())
        })
        .await?;
        site.journal.count("views of restricted nodes compared");
        Ok(())
    }
}
