//! What `status` must report once the cluster has come to rest. This module performs no I/O.

use super::NODES;
use super::model::{Held, Model, State};
use super::settings::{GROUP, LOCAL, RESERVE, TAGS};
use crate::operate::failure::{Checked, Failure, require};
use crate::operate::scarcity::is_in_sync;
use crate::operate::site::{items, number, text};
use holdfast_types::STRIPE_UNIT_BYTES;
use serde_json::Value;
use std::collections::BTreeSet;

/// The live, deleted and temporary volumes in a status.
pub(super) fn volumes(status: &Value) -> impl Iterator<Item = &Value> {
    items(&status["volumes"]).iter().chain(items(&status["internal_volumes"]))
}

pub(super) fn shown<'a>(status: &'a Value, held: &Held) -> &'a Value {
    volumes(status).find(|it| it["id"] == held.volume.id).unwrap_or(&Value::Null)
}

pub(super) fn nodes(volume: &Value) -> BTreeSet<&str> {
    items(&volume["replicas"]).iter().map(|it| text(&it["node"])).collect()
}

pub(super) fn is_on_few_nodes(volume: &Value) -> bool {
    volume["replicas_wanted"] == nodes(volume).len()
}

/// The data that a replica holds when its volume is full.
fn share_bytes(held: &Held, replica: &Value) -> u64 {
    let size_bytes = held.size_bytes() as u64;
    let units = (number(&replica["stripe"])..).step_by(held.settings.stripes() as usize);
    let rests = units.map_while(|unit| size_bytes.checked_sub(unit * STRIPE_UNIT_BYTES));
    rests.map(|it| it.min(STRIPE_UNIT_BYTES)).sum()
}

impl Model {
    pub(super) fn check_rest(&self, status: &Value) -> Checked {
        for (at, held) in self.held.iter().enumerate().filter(|it| it.1.state != State::Purged) {
            let volume = shown(status, held);
            if let Some(flaw) = self.flaw(at, volume) {
                return Err(Failure::Progress(format!("{}: {flaw}: {volume}", held.handle())));
            }
        }
        self.check_group(status)?;
        let stray = volumes(status).find(|it| self.placed().all(|own| it["id"] != own.volume.id));
        require!(stray.is_none(), Progress, "a volume is left over: {}", stray.unwrap_or(status));
        for it in items(&status["conditions"]) {
            require!(self.is_true_note(status, it), Progress, "a condition has no cause: {it}");
        }
        items(&status["disks"]).iter().try_for_each(|disk| self.check_disk(status, disk))
    }

    fn flaw(&self, at: usize, volume: &Value) -> Option<String> {
        let (held @ Held { settings, .. }, replicas) = (&self.held[at], items(&volume["replicas"]));
        let is_live = held.state == State::Live;
        let is_suitable = |it: &Value| self.suitable(settings).any(|disk| it["disk"] == disk.id);
        let of = |stripe| replicas.iter().filter(move |it| number(&it["stripe"]) == stripe);
        let is_whole = |stripe| {
            let nodes = BTreeSet::from_iter(of(stripe).map(|it| text(&it["node"])));
            [nodes.len(), of(stripe).count()] == [settings.replicas() as usize; 2]
                && of(stripe).all(is_in_sync)
        };
        let user = &volume["attached"]["home"];
        let is_near = |stripe| of(stripe).any(|it| it["node"] == *user);
        let must_be_near = settings.has(LOCAL)
            && !settings.has(GROUP)
            && self.suitable(settings).any(|it| *user == it.node);
        let own = u64::from(held.snapshot.is_some());
        let snapshots = own..=own + u64::from(self.first_backup(at).is_some());
        let rules = [
            (volume["name"] == held.handle(), "it has another name"),
            (volume["size_bytes"] == held.size_bytes(), "it has another size"),
            (volume["stay"].is_null() == is_live, "it is on the wrong side of the trash"),
            (!is_live || volume["health"]["state"] == "healthy", "it is not healthy"),
            (user.is_null() || volume["state"] == "serving", "it is not served"),
            (volume["backups"]["restoring"] != true, "its copy does not end"),
            ((0..settings.stripes()).all(is_whole), "a stripe has the wrong replicas"),
            (replicas.iter().all(is_suitable), "a replica is on a disk without its tag"),
            (!must_be_near || (0..settings.stripes()).all(is_near), "it has no local replica"),
            (snapshots.contains(&number(&volume["snapshots"])), "it has the wrong snapshots"),
            (volume["placement"]["problem"].is_null(), "it reports a problem with its rules"),
        ];
        let broken = rules.into_iter().find(|it| !it.0).map(|it| it.1.to_owned());
        broken.or_else(|| settings.difference(volume, false))
    }

    /// The members of the spread group share no node if nothing is in the way of that.
    fn check_group(&self, status: &Value) -> Checked {
        let members =
            || self.placed().filter(|it| it.state == State::Live && it.settings.has(GROUP));
        let is_free = |it: &Held| {
            it.settings.stripes() == 1 && !it.settings.has(TAGS) && !it.settings.has(LOCAL)
        };
        let replicas = members().map(|it| it.settings.replicas() as usize).sum();
        let used = BTreeSet::from_iter(members().flat_map(|it| nodes(shown(status, it))));
        let is_apart = used.len() == NODES.min(replicas) || !members().all(is_free);
        require!(is_apart, Progress, "the {replicas} replicas of a spread group stay on {used:?}");
        Ok(())
    }

    /// Whether a condition is one that needs no fault, and applies.
    pub(super) fn is_true_note(&self, status: &Value, condition: &Value) -> bool {
        let subject = self.named(text(&condition["subject"]["name"])).map(|at| &self.held[at]);
        let is_fellow = |own: &Held, other: &Held| {
            other.volume.id != own.volume.id
                && other.state == State::Live
                && other.settings.has(GROUP)
                && !nodes(shown(status, own)).is_disjoint(&nodes(shown(status, other)))
        };
        condition["severity"] == "info"
            && match (text(&condition["cause"]), subject) {
                ("spread-group", Some(own)) => {
                    own.settings.has(GROUP) && self.placed().any(|it| is_fellow(own, it))
                }
                ("locality", Some(own)) => {
                    own.settings.has(LOCAL) && !shown(status, own)["attached"].is_null()
                }
                (cause, _) => cause == "cpu",
            }
    }

    fn check_disk(&self, status: &Value, disk: &Value) -> Checked {
        let (mut count, mut provisioned_bytes, mut reserved_bytes, mut kept_bytes) = (0, 0, 0, 0);
        for held in self.placed() {
            let replicas = items(&shown(status, held)["replicas"]).iter();
            for replica in replicas.filter(|it| it["disk"] == disk["id"]) {
                count += 1;
                // The catalogue's sums divide a volume evenly among its stripes.
                let even_bytes = (held.size_bytes() as u64).div_ceil(held.settings.stripes());
                if held.state == State::Live {
                    provisioned_bytes += even_bytes;
                }
                if held.state == State::Live && held.settings.has(RESERVE) {
                    reserved_bytes += even_bytes;
                    kept_bytes += share_bytes(held, replica);
                }
            }
        }
        let limit = self.overcommit_percent.map(|it| number(&disk["capacity_bytes"]) * it / 100);
        let left_bytes = limit.map(|it| it.saturating_sub(provisioned_bytes));
        require!(
            disk["replicas"] == count
                && number(&disk["reserved_bytes"]) == reserved_bytes
                && number(&disk["used_bytes"]) >= kept_bytes
                && disk["provisionable_bytes"].as_u64() == left_bytes,
            Progress,
            "a disk has {count} replicas, {reserved_bytes} bytes reserved and {left_bytes:?} below the limit, but reports {disk}"
        );
        Ok(())
    }
}
