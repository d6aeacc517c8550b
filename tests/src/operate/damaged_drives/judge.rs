//! Compares reports with the model. This module performs no I/O.
//!
//! A report may lag, but one that hides a loss gets no second attempt.

use super::model::{Damage, Harm, Incident, Prospect, stripes, voters};
use crate::operate::failure::{Checked, require};
use crate::operate::site::{items, number, text};
use serde_json::Value;
use std::collections::BTreeSet;

/// The causes that can follow from a failed drive or a dead node.
const CONSEQUENCES: [&str; 7] =
    ["replica", "replica-quorum", "not-serving", "rebuild", "placement", "stalled", "snapshot"];
/// The causes that `explain` may measure in any cluster.
const OF_LOAD: [&str; 3] = ["cpu", "slow-disk", "slow-network"];
/// The states of a replica that is in sync on a working drive.
const CURRENT: [&str; 2] = ["streaming", "idle"];

fn problems(conditions: &Value) -> impl Iterator<Item = &Value> {
    items(conditions).iter().filter(|it| it["severity"] != "info")
}

fn names(message: &Value, name: &Value) -> bool {
    text(message).split(|it: char| !it.is_alphanumeric() && it != '-').any(|it| name == it)
}

/// The cause and the subject of the condition that must report an incident.
fn root<'a>(incident: &'a Incident, status: &'a Value) -> (&'static str, &'a str) {
    let disk = items(&status["disks"]).iter().find(|it| it["id"] == incident.disk);
    match incident.harm {
        Harm::NodeLost => ("node-down", disk.map_or("", |it| text(&it["node"]))),
        _ => ("disk-failed", &incident.disk),
    }
}

/// The same of a condition, or of the one that it follows.
fn source(condition: &Value) -> (&str, &str) {
    (text(&condition["cause"]), text(&condition["subject"]["name"]))
}

pub(super) fn root_condition<'a>(incident: &Incident, status: &'a Value) -> Option<&'a Value> {
    items(&status["conditions"]).iter().find(|it| source(it) == root(incident, status))
}

pub(super) fn status(damage: &Damage, status: &Value) -> Checked {
    for disk in items(&status["disks"]) {
        let incident = damage.of_disk(&disk["id"]).filter(|it| it.harm != Harm::NodeLost);
        let failure = text(&disk["failure"]);
        require!(incident.is_none() || !failure.is_empty(), Truth, "a failure is hidden: {disk}");
        require!(incident.is_some() || failure.is_empty(), Progress, "a working disk has {disk}");
        let has_intact_part = incident.is_some_and(|it| !it.spared.is_empty());
        let advises_format = ["format", "overwrite"].iter().any(|it| failure.contains(it));
        require!(!has_intact_part || !advises_format, Truth, "a format is advised for {disk}");
    }
    items(&status["volumes"]).iter().try_for_each(|it| volume(damage, status, it))?;
    conditions(damage, status, &status["conditions"])
}

/// Each incident must be reported once, and nothing else may be blamed.
pub(super) fn causes(damage: &Damage, status: &Value, conditions: &Value) -> Checked {
    let roots = Vec::from_iter(damage.0.iter().map(|it| root(it, status)));
    for root in &roots {
        let count = problems(conditions).filter(|it| source(it) == *root).count();
        require!(count == 1, Progress, "{root:?} is reported {count} times in {conditions}");
    }
    for it in problems(conditions).filter(|it| !roots.contains(&source(it))) {
        let cause = text(&it["cause"]);
        let is_plausible = CONSEQUENCES.contains(&cause) || OF_LOAD.contains(&cause);
        let follows_root = it["follows"].is_null() || roots.contains(&source(&it["follows"]));
        require!(is_plausible && follows_root, Progress, "a wrong cause is blamed: {it}");
    }
    Ok(())
}

/// The condition of a failed drive must also name the volumes that depend on it.
pub(super) fn conditions(damage: &Damage, status: &Value, conditions: &Value) -> Checked {
    causes(damage, status, conditions)?;
    for condition in problems(conditions).filter(|it| it["cause"] == "disk-failed") {
        let disk = &condition["subject"]["name"];
        for volume in items(&status["volumes"]).iter().filter(|it| it["phase"] == "active") {
            let is_here = |replica: &Value| replica["disk"] == *disk;
            let depends = stripes(volume)
                .any(|it| voters(&it, is_here) > 0 && voters(&it, |it| damage.is_sound(it)) == 0);
            let is_named = names(&condition["remedy"], &volume["name"]);
            require!(
                is_named == depends && (!depends || condition["severity"] == "critical"),
                Progress,
                "{condition} is wrong about the only copy of {volume}"
            );
        }
    }
    Ok(())
}

pub(super) fn volume(damage: &Damage, status: &Value, shown: &Value) -> Checked {
    if shown["phase"] != "active" {
        return Ok(());
    }
    let (health, replicas) = (text(&shown["health"]["state"]), items(&shown["replicas"]));
    require!(damage.is_whole(shown) || health != "healthy", Truth, "false health: {shown}");
    for replica in replicas {
        let (Some(incident), state) = (damage.of_disk(&replica["disk"]), text(&replica["state"]))
        else {
            continue;
        };
        require!(!CURRENT.contains(&state), Truth, "{replica} is on a damaged drive: {shown}");
        let is_right = match damage.is_readable(replica) {
            true => state == "at-risk" || replica["voter"] == false || incident.is_still_open,
            false => ["lost", "down", "unreachable"].contains(&state),
        };
        require!(is_right, Progress, "the state of {replica} is wrong: {shown}");
        let root = root(incident, status);
        let is_explained = problems(&shown["conditions"]).any(|it| source(&it["follows"]) == root);
        require!(
            is_explained || damage.is_whole(shown) || damage.0.len() > 1,
            Progress,
            "no condition follows {root:?}: {shown}"
        );
    }
    availability(damage, status, shown)
}

fn availability(damage: &Damage, status: &Value, shown: &Value) -> Checked {
    let (sound, is_attached) = (damage.sound_voters(shown), !shown["attached"].is_null());
    let is_down = |it: &Value| it["name"] == shown["attached"]["node"] && it["online"] == false;
    let is_stranded = items(&status["nodes"]).iter().any(is_down);
    let is_in_danger = 2 * sound <= number(&shown["replicas_wanted"]) || is_stranded;
    let is_below_minimum = sound < number(&shown["min_replicas"]);
    let is_right = match text(&shown["health"]["state"]) {
        "in-danger" => is_in_danger || is_below_minimum,
        "unknown" => false,
        _ => !(is_in_danger || is_below_minimum && is_attached),
    };
    require!(is_right, Progress, "the health is wrong: {shown}");

    let has = |cause| problems(&shown["conditions"]).any(|it| it["cause"] == cause);
    let is_at_risk = |it: &Value| !damage.is_sound(it) && damage.is_readable(it);
    let prospect = damage.prospect(shown);
    let is_right = match prospect {
        Prospect::Served => {
            (shown["state"] == "serving") == (is_attached && !is_stranded)
                && has("not-serving") == is_stranded
                && (!has("replica-quorum") || items(&shown["replicas"]).iter().any(is_at_risk))
        }
        Prospect::BelowMinimum => true,
        Prospect::Recoverable | Prospect::Lost => {
            has("replica-quorum") && has("not-serving") == is_attached
        }
    };
    require!(is_right, Progress, "a volume should be {prospect:?}: {shown}");
    Ok(())
}

/// The explanation of a volume must name each incident that has hit one of its voters.
pub(super) fn explanation(
    damage: &Damage,
    status: &Value,
    shown: &Value,
    findings: &Value,
) -> Checked {
    for root in damage.0.iter().filter(|it| it.holds_voter(shown)).map(|it| root(it, status)) {
        let is_found = problems(findings).any(|it| source(it) == root);
        require!(is_found, Progress, "{findings} lack {root:?} for {shown}");
    }
    Ok(())
}

pub(super) fn recovery(damage: &Damage, shown: &Value, recovery: &Value) -> Checked {
    for replica in items(&recovery["replicas"]) {
        let is_offered = !replica["loss"].is_null() || replica["id"] == recovery["best"];
        let is_readable = damage.is_readable(replica);
        require!(is_readable || !is_offered, Truth, "a lost replica is offered: {recovery}");
        require!(
            is_readable == replica["error"].is_null() || damage.0.iter().any(|it| it.is_still_open),
            Progress,
            "{replica} is misreported: {recovery}"
        );
    }
    // A recovery of other stripes would discard writes in vain, so a lost stripe comes first.
    let prospect = damage.prospect(shown);
    require!(
        recovery["needed"] == (prospect >= Prospect::Recoverable)
            && recovery["best"].is_null() == (prospect == Prospect::Lost),
        Progress,
        "a volume is {prospect:?}, but {recovery}"
    );
    Ok(())
}

pub(super) fn events(incident: &Incident, node: &str, events: &Value) -> Checked {
    let reports = |event: &Value| match incident.harm {
        Harm::NodeLost => names(&event["what"], &node.into()),
        _ => {
            event["node"] == node
                && text(&event["what"]).contains(&*incident.path.to_string_lossy())
        }
    };
    require!(
        items(events).iter().any(reports),
        Progress,
        "no event reports {incident:?}: {events}"
    );
    Ok(())
}

/// Judges the dry run of a drain of the incident's drive.
pub(super) fn drain(
    damage: &Damage,
    incident: &Incident,
    volumes: &[Value],
    plan: &Value,
) -> Checked {
    let is_useless = |step: &Value| damage.of_disk(&step["to_disk"]).is_some();
    require!(!items(&plan["moves"]).iter().any(is_useless), Progress, "a useless move: {plan}");
    for volume in volumes {
        let is_here = |replica: &Value| replica["disk"] == incident.disk;
        let has_no_source =
            stripes(volume).any(|it| voters(&it, is_here) > 0 && !damage.has_copy(&it));
        let is_it = |it: &Value| it["volume"] == volume["name"] || it["deleted_id"] == volume["id"];
        let is_stuck = items(&plan["stuck"]).iter().any(is_it);
        require!(is_stuck || !has_no_source, Progress, "{plan} promises to move {volume}");
    }
    Ok(())
}

/// Nothing may remain of the incidents, or of the volumes that have been deleted.
pub(super) fn quiet(status: &Value, volumes: &[Value], strays: &Value) -> Checked {
    let conditions = &status["conditions"];
    require!(problems(conditions).count() == 0, Progress, "conditions remain: {conditions}");
    require!(items(strays).is_empty(), Progress, "deleted replicas stay: {strays}");
    for volume in volumes {
        let wanted = number(&volume["replicas_wanted"]);
        let is_settled = stripes(volume).all(|stripe| {
            let nodes = BTreeSet::from_iter(stripe.iter().map(|it| text(&it["node"])));
            let current = voters(&stripe, |it| CURRENT.contains(&text(&it["state"])));
            [current, stripe.len() as u64, nodes.len() as u64] == [wanted; 3]
        });
        require!(is_settled, Progress, "a volume does not settle: {volume}");
    }
    let (disks, expected) =
        (&status["disks"], volumes.iter().map(|it| items(&it["replicas"]).len()));
    let replicas: u64 = items(disks).iter().map(|it| number(&it["replicas"])).sum();
    require!(
        items(disks).len() == items(&status["nodes"]).len()
            && replicas as usize == expected.sum::<usize>(),
        Progress,
        "disks or replicas are left over: {disks}"
    );
    Ok(())
}
