//! Makes volumes in every way while a fault lasts, and keeps their parts off a broken link.

use super::Trial;
use super::judge::Verdict;
use super::subject::{BASE, PREFIX};
use super::truth::{Involved, Placement, node_name};
use crate::operate::failure::Checked;
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, items, text};
use crate::operate::volume::serial;
use crate::operate::world::TARGET;
use serde_json::{Value, json};
use std::time::Instant;

/// Whether an answer has the same remark twice.
fn repeats_itself(answer: &Value) -> bool {
    let remarks = Vec::from_iter(text(&answer["notice"]).split(['.', ';']).map(str::trim));
    remarks.iter().enumerate().any(|(at, it)| !it.is_empty() && remarks[..at].contains(it))
}

impl Trial<'_> {
    /// If an empty volume can be created, so can each copy of `source`, also while a node is cordoned.
    pub(super) async fn make_volumes(&self, source: &str) -> Checked {
        let (site, node) = (self.site, node_name(self.nearest()));
        let shown = self.observe("show_volume", &[source]).await?;
        let volume = Placement { engine: None, ..Placement::of(&shown) };
        for (duty, replicas) in [("cordoned", NONE), ("full", json!(3))] {
            site.turn.set(self.witness);
            site.must("set_duty", &[&node], json!({"duty": duty})).await?;
            let snapshot = json!({"snapshot": format!("{source}@{BASE}")});
            let ways = [
                ("create_volume", None, json!({"size_bytes": MIB})),
                ("create_volume", None, json!({"size_bytes": 0, "source": snapshot})),
                ("create_volume", None, json!({"size_bytes": 0, "source": snapshot, "stripes": 2})),
                ("restore_volume", Some(TARGET), json!({"source": source, "backup": BASE})),
            ];
            for (at, (id, target, mut body)) in ways.into_iter().enumerate() {
                let name = format!("{PREFIX}-{}", serial());
                (body["name"], body["replicas"]) = (json!(name), replicas.clone());
                let involved =
                    Involved { volume: volume.clone(), new_replicas: 3, ..Involved::default() };
                let began = Instant::now();
                let answer = self.ask(id, target.as_slice(), body.clone(), involved).await;
                site.journal.trace(None, &format!("# {name} took {:.1?}", began.elapsed()));
                let _ = site.call_at(self.witness, "delete_volume", &[&name], NONE).await;
                match answer {
                    Err(_) if at == 0 => break,
                    Err(error) if error.is("no-place") || error.is("no-space") => {
                        let detail = format!("only {body} meets {error}, with {node} {duty}");
                        self.convict(Verdict::Inconsistent, id, &detail);
                    }
                    Ok(answer) if repeats_itself(&answer) => {
                        self.convict(Verdict::Misreported, id, text(&answer["notice"]));
                    }
                    _ => site.journal.count("creations compared"),
                }
            }
        }
        Ok(())
    }

    /// Gives the cluster each chance to put an engine and a replica on the two ends of the broken link.
    pub(super) async fn tempt_link(&self) -> Checked {
        let (part, ends) = (self.part, [self.part.engine, self.part.node]);
        for (near, replicas) in ends.into_iter().flat_map(|it| [(it, 2), (it, 1)]) {
            let name = format!("{PREFIX}-{}", serial());
            let create = json!({
                "name": name, "size_bytes": MIB, "replicas": replicas, "near": node_name(near),
            });
            let involved = Involved { new_replicas: replicas, ..Involved::default() };
            let Ok(created) = self.ask("create_volume", &[], create, involved).await else {
                continue;
            };
            let volume = Placement::of(&created["volume"]);
            if ends.iter().all(|it| volume.voters[0].contains(it)) {
                self.convict(Verdict::Misplaced, "a new volume", &format!("{name} has {volume}"));
            } else if volume.voters[0] == [near] {
                self.tempt_attached(&name, volume, near, part.engine + part.node - near).await?;
            }
            self.site.turn.set(self.witness);
            self.site.delete_volume(&name).await?;
            self.site.journal.count("placements beside a link compared");
        }
        Ok(())
    }

    /// Neither the engine nor a further replica of a volume on `near` may go to `far`.
    async fn tempt_attached(
        &self,
        name: &str,
        volume: Placement,
        near: usize,
        far: usize,
    ) -> Checked {
        let at = |node| json!({"node": node_name(node)});
        let involved = Involved { named: Some(near), volume, ..Involved::default() };
        if self.ask("attach_volume", &[name], at(near), involved).await.is_err() {
            return Ok(());
        }
        let before = self.observe("list_volumes", &[]).await?;
        if self.site.call_at(self.witness, "move_volume", &[name], at(far)).await.is_ok() {
            return self.check_engines(&before).await;
        }
        self.check_engines(&before).await?;
        let involved = Involved { new_replicas: 2, ..Involved::default() };
        if self.ask("set_replicas", &[name], json!({"replicas": 2}), involved).await.is_ok() {
            let is_far =
                |it: &Value| items(&it["replicas"]).iter().any(|it| it["node"] == node_name(far));
            let has_ended = |it: &Value| is_far(it) || Placement::of(it).voters[0].len() > 1;
            let shown = self.await_end("a rebuild", Some(name), has_ended).await?;
            if shown.as_ref().is_some_and(is_far) && self.part.blocks(near, far) {
                let detail = format!("{name} on {} copies to {}", node_name(near), node_name(far));
                self.convict(Verdict::Misplaced, "a rebuild", &detail);
            }
        }
        Ok(())
    }

    /// No engine that had a quorum in the listing `before` has moved to where the network leaves it none.
    pub(super) async fn check_engines(&self, before: &Value) -> Checked {
        let (part, now) = (self.part, self.observe("list_volumes", &[]).await?);
        for old in items(before) {
            let Some(new) = items(&now).iter().find(|it| it["id"] == old["id"]) else { continue };
            let (name, old, new) = (&new["name"], Placement::of(old), Placement::of(new));
            if let Some((from, to)) = old.engine.zip(new.engine)
                && part.has_quorum(&old, from)
                && [&old, &new].iter().all(|it| part.cuts_off(it, to))
            {
                self.convict(
                    Verdict::Misplaced,
                    "an engine",
                    &format!("{name}: {old} has become {new}"),
                );
            }
        }
        Ok(())
    }
}
