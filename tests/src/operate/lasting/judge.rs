//! Judges answers and reports by the fault that was injected. This does no I/O.

use super::requests::{Object, Request};
use super::subject::{ARRIVING, users};
use super::truth::{Involved, Placement, node_index, node_name};
use super::wording::fits;
use crate::cluster::api::ApiError;
use crate::operate::sickness::{SickPart, Sickness, Variant};
use crate::operate::site::{items, number, text};
use crate::operate::world::TARGET;
use holdfast_api::operation::Promise;
use serde_json::Value;
use std::time::Duration;

/// The nodes may take this long to detect a fault. Until then, any request may fail for any reason.
pub(super) const DETECTION_MAX: Duration = Duration::from_secs(20);
/// A report may be wrong for this long, because a starved node can miss a query.
const MISTAKE_MAX: Duration = Duration::from_secs(10);
/// A report may miss the fault for this long. The manual promises half as much on an idle machine.
const NAMING_MAX: Duration = Duration::from_secs(60);
/// The leader tries a target once a minute, and an attempt has its own timeout.
const TARGET_NAMING_MAX: Duration = Duration::from_secs(130);
/// The time for a request in a quiet cluster, which may wait out a sick replica twice, but no timeout.
const PROMPT_MAX: Duration = Duration::from_secs(15);
/// The causes that call a part sick. The others describe consequences, such as a rebuild.
const BLAMES: [&str; 9] = [
    "node-down",
    "network-partition",
    "slow-network",
    "disk-failed",
    "slow-disk",
    "replica-behind",
    "dependency",
    "metadata-quorum",
    "key-unavailable",
];

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// No answer has arrived within the deadline.
    Late,
    /// A request has failed although its dependencies are healthy.
    NeedlessFailure,
    /// An error does not name the fault.
    UnnamedFault,
    /// A refused request has changed something.
    RefusalChanged,
    /// A valid request is called invalid, or has met an internal error.
    WrongStatus,
    /// A change or a client fails in a healthy cluster, after an earlier change was interrupted.
    Leftover,
    /// A report lacks the fault, and does not say that it may be stale.
    Unreported,
    /// A report blames a healthy part.
    WrongBlame,
    /// A volume that has lost a replica, or cannot be attached or served, is called healthy.
    FalseHealth,
    /// A volume that is being served is called unavailable.
    FalseAlarm,
    /// A healthy replica, engine or leader has been replaced.
    NeedlessRepair,
    /// The audit log lacks a change.
    Unaudited,
    /// Upkeep neither ends nor says what it waits for.
    Stuck,
    /// A new replica is on a sick disk or node.
    Misplaced,
    /// An event, a listing or a command says something untrue.
    Misreported,
    /// A condition names the sick part, but its summary or its remedy is that of another fault.
    Misdescribed,
    /// Two views of one node, or two ways to do one thing, disagree.
    Inconsistent,
    /// A node exceeds its memory budget.
    OverBudget,
}

impl Verdict {
    /// How long a report may deserve this verdict. With `is_exact`, nothing but the fault delays it.
    pub(super) fn tolerance(self, kind: Sickness, is_exact: bool) -> Duration {
        match self {
            Self::Unreported | Self::Misdescribed if is_exact => NAMING_MAX / 2,
            Self::Unreported | Self::FalseHealth if kind.is_of_bucket() => TARGET_NAMING_MAX,
            Self::Unreported | Self::FalseHealth | Self::FalseAlarm | Self::Misdescribed => {
                NAMING_MAX
            }
            _ => MISTAKE_MAX,
        }
    }
}

/// What became of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Answer<'a> {
    /// The age of the fault when the request was sent.
    pub(super) sent: Duration,
    pub(super) took: Duration,
    /// The message and the remedy, if the request has failed.
    pub(super) error: Option<&'a str>,
    /// Whether it was refused for an earlier change, which the fault keeps from finishing.
    pub(super) is_blocked: bool,
}

pub(super) fn answer(
    part: SickPart,
    promise: Promise,
    involved: &Involved,
    answer: Answer<'_>,
) -> Option<Verdict> {
    if answer.took >= promise.deadline {
        return Some(Verdict::Late);
    }
    let error = answer.error.filter(|_| answer.sent >= DETECTION_MAX && !answer.is_blocked)?;
    if !part.has_metadata(involved.asked) && error.contains("may be out of date") {
        return None;
    }
    if !part.is_cut_off_restricted(involved.asked)
        && !promise.dependencies.iter().any(|it| part.breaks(*it, involved))
    {
        return Some(Verdict::NeedlessFailure);
    }
    (!names_fault(part, involved.asked, error)).then_some(Verdict::UnnamedFault)
}

/// Whether a request has waited for a sick disk or link that it does not need. Many requests do wait
/// for a node without the metadata to confirm them, although they succeed without it.
pub(super) fn waits_needlessly(
    part: SickPart,
    promise: Promise,
    involved: &Involved,
    took: Duration,
) -> bool {
    let is_needed = promise.dependencies.iter().any(|it| part.breaks(*it, involved));
    let is_avoidable = part.has_metadata(part.node) && !part.is_halfway() && !part.is_of_guest();
    took > PROMPT_MAX && is_avoidable && !is_needed
}

/// Whether an error puts the blame on the request or on the program, where only a fault can have it.
pub(super) fn blames_request(part: SickPart, involved: &Involved, error: &ApiError) -> bool {
    // A failover or a shutdown overrules a move to or from the sick node.
    let has_failed_over = error.is("overtaken")
        && involved.named.iter().chain(&involved.volume.engine).any(|it| part.touches(*it));
    let is_explained =
        error.status == 409 && names_fault(part, involved.asked, &error.explanation());
    let is_passing = ["in-progress", "no-place", "no-space"].iter().any(|it| error.is(it));
    !matches!(error.status, 0 | 503 | 504) && !is_passing && !has_failed_over && !is_explained
}

/// Whether the error of a repeated request shows that an earlier attempt has taken effect.
pub(super) fn shows_effect(request: &Request, error: &ApiError) -> bool {
    // The secret of a credential is shown only once.
    let is_credential = matches!(request.creates, Some((Object::Token | Object::Client, _)));
    (error.status == 404 && request.removes.is_some()) || (error.is("exists") && is_credential)
}

/// Whether an error says where the fault is, and which kind of part has it.
fn names_fault(part: SickPart, asked: usize, error: &str) -> bool {
    const SILENT: &[&str] =
        &["down", "answer", "respond", "reach", "connect", "offline", "unavailable", "network"];
    let error = error.to_lowercase();
    let has_any = |words: &[&str]| words.iter().any(|it| error.contains(it));
    let has_place = part.is_sick(asked) || part.touched().any(|it| error.contains(&node_name(it)));
    match part.kind {
        Sickness::GoneBucket | Sickness::HungBucket => has_any(&["target", TARGET]),
        kind if kind.is_of_keys() => has_place && has_any(&["key"]),
        Sickness::HungDataDirectory => has_place && has_any(&["metadata store", "data directory"]),
        Sickness::HungMetadata => has_place && has_any(&["metadata store"]),
        Sickness::FullDataDirectory | Sickness::FullDisk => {
            has_place && has_any(&["space", "full"])
        }
        kind if kind.is_of_disk() => has_place && has_any(&["disk"]),
        _ if !part.has_metadata(asked) && has_any(&["metadata group"]) => true,
        _ => has_place && has_any(SILENT),
    }
}

/// Whether a transfer may wait. Any node may run it, so it needs the key on all of them. It, or
/// one of its volume before it, must then name the fault.
pub(super) fn excuses_transfer(
    part: SickPart,
    asked: usize,
    transfer: &Value,
    all: &[Value],
) -> bool {
    let mut queue = all.iter().filter(|it| it["volume"] == transfer["volume"]);
    part.kind.is_of_keys() && queue.any(|it| names_fault(part, asked, text(&it["error"])))
}

/// Whether a condition calls a part of some node sick.
pub(super) fn is_blame(condition: &Value) -> bool {
    BLAMES.contains(&text(&condition["cause"]))
        && condition["severity"] != "info"
        && condition["symptom"] != true
        && condition["node"].is_string()
}

fn is_at_fault(part: SickPart, condition: &Value) -> bool {
    node_index(text(&condition["node"])).is_some_and(|it| part.touches(it))
}

/// Whether a condition names the sick part. Either end stands for a link.
fn is_named_by(part: SickPart, condition: &Value) -> bool {
    let (cause, summary) = (text(&condition["cause"]), text(&condition["summary"]));
    let fits = match part.kind {
        Sickness::StalledLog if part.is_of_audit() => {
            cause == "dependency" && summary.contains("data directory")
        }
        Sickness::HungLink if part.variant == Variant::Mild => cause == "slow-network",
        Sickness::HungLink if part.variant == Variant::Congested => {
            matches!(cause, "slow-network" | "network-partition")
        }
        Sickness::GoneBucket | Sickness::HungBucket => return cause == "backup-target",
        Sickness::HungDisk | Sickness::SlowDisk => cause == "slow-disk",
        Sickness::FailedDisk => cause == "disk-failed",
        Sickness::FullDisk => cause == "disk-full",
        Sickness::FullDataDirectory => {
            cause == "metadata-quorum" || (cause == "dependency" && summary.contains("full"))
        }
        kind if kind.is_of_keys() => cause == "key-unavailable",
        Sickness::HungDataDirectory => cause == "dependency",
        Sickness::HungMetadata => cause == "dependency" && summary.contains("metadata store"),
        Sickness::StalledLog => cause == "dependency" && summary.contains("log reader"),
        Sickness::IsolatedNode => matches!(cause, "node-down" | "network-partition"),
        kind if kind.is_of_process() => cause == "node-down",
        _ => cause == "network-partition",
    };
    fits && is_at_fault(part, condition)
}

/// Whether the manual promises a report of the fault. `status` is that of a healthy node.
pub(super) fn must_report(part: SickPart, has_writes: bool, status: &Value) -> bool {
    let is_in_use = items(&status["volumes"])
        .iter()
        .any(|it| users(it).contains(&part.node) || Placement::of(it).engine == Some(part.node));
    let is_written = |node| {
        let mut attached = items(&status["volumes"])
            .iter()
            .filter(|it| !users(it).is_empty() && number(&it["stripes"]) < 2);
        attached.any(|it| Placement::of(it).voters[0].contains(&node))
    };
    let leader = node_index(text(&status["cluster"]["leader"]));
    match part.kind {
        // A node needs no wrapping key until it has to serve an encrypted volume.
        kind if kind.is_of_keys() => false,
        Sickness::SlowDisk if part.variant == Variant::TwoDisks => {
            has_writes && part.sick_nodes().all(is_written)
        }
        Sickness::SlowDisk => has_writes,
        // A disk that completes writes is not hung, and only `explain` measures round trips.
        _ if matches!(part.variant, Variant::OnlyReads | Variant::Mild) => false,
        // A restricted node only logs its detours, and an idle compute node talks only to the leader.
        kind if kind.is_of_link() && part.is_of_restricted() => false,
        Sickness::HungLink | Sickness::OneWayLink | Sickness::LargePackets
            if leader == Some(part.engine) =>
        {
            true
        }
        _ => !part.is_of_guest() || is_in_use,
    }
}

/// Judges the conditions of `status`, or the findings of `explain`.
pub(super) fn conditions(
    part: SickPart,
    must_report: bool,
    all: &[Value],
) -> Vec<(Verdict, String)> {
    let describe = |it: &Value| format!("{}: {}", text(&it["cause"]), text(&it["summary"]));
    // The sick node's replicas may well fall behind.
    let is_effect = |it: &Value| it["cause"] == "replica-behind" && is_at_fault(part, it);
    let mistakes = all.iter().filter(|it| is_blame(it) && !is_effect(it) && !is_named_by(part, it));
    let mut found: Vec<_> = mistakes.map(|it| (Verdict::WrongBlame, describe(it))).collect();
    let mut named = all.iter().filter(|it| is_named_by(part, it));
    if let Some(it) = named.clone().next().filter(|_| !named.clone().any(|it| fits(part, it))) {
        found.push((Verdict::Misdescribed, format!("{} {}", describe(it), text(&it["remedy"]))));
    }
    let is_complete = match part.kind.is_of_disk() || part.kind.is_of_process() {
        true => part.sick_nodes().all(|node| named.clone().any(|it| it["node"] == node_name(node))),
        false => named.next().is_some(),
    };
    if must_report && !is_complete {
        let causes = all.iter().filter(|it| it["subject"]["kind"] != "volume").map(describe);
        found.push((Verdict::Unreported, format!("it has only {:?}", Vec::from_iter(causes))));
    }
    found
}

/// Whether a node rightly says that it does not know. It cannot tell its own isolation from the
/// loss of all others.
pub(super) fn admits_ignorance(part: SickPart, asked: usize, status: &Value) -> bool {
    part.kind == Sickness::IsolatedNode
        && part.is_sick(asked)
        && status["cluster"]["stale"].is_string()
}

/// Judges the status of a storage node or a compute node.
pub(super) fn status(
    part: SickPart,
    must_report: bool,
    asked: usize,
    status: &Value,
) -> Vec<(Verdict, String)> {
    if admits_ignorance(part, asked, status) {
        return Vec::new();
    }
    let mut found = conditions(part, must_report, items(&status["conditions"]));
    let has_unknown = items(&status["volumes"]).iter().any(|it| it["health"]["state"] == "unknown");
    match status["cluster"]["stale"].as_str() {
        // A node also says so while it calls a volume's health unknown.
        Some(reason) if part.has_metadata(asked) && !(part.kind.is_of_network() && has_unknown) => {
            found.push((Verdict::WrongBlame, format!("it calls itself stale: {reason}")));
        }
        None if part.kind == Sickness::LostMetadataQuorum => {
            found.push((Verdict::Unreported, "it does not call itself stale".to_owned()));
        }
        _ => {}
    }
    found.extend(volumes(part, status));
    found
}

/// Finds the volumes that are called healthy although they have lost something that serving them needs.
pub(super) fn volumes(part: SickPart, status: &Value) -> Vec<(Verdict, String)> {
    let is_lost =
        |node| !part.runs(node) || (part.kind == Sickness::IsolatedNode && part.is_sick(node));
    let healthy = items(&status["volumes"]).iter().filter(|it| it["health"]["state"] == "healthy");
    let loss = |it: &Value| {
        let is_detached = it["attached"].is_null();
        let lost = match part.kind {
            Sickness::LostKeys if is_detached && it["wrapped_by"].is_string() => "its key",
            Sickness::LostMetadataQuorum if is_detached => "the metadata group",
            kind if kind.is_of_bucket() && text(&it["name"]).ends_with(ARRIVING) => "its source",
            _ if Placement::of(it).nodes().any(is_lost) => "a node",
            _ => return None,
        };
        Some((Verdict::FalseHealth, format!("{} has lost {lost}", it["name"])))
    };
    healthy.filter(|it| it["phase"] == "active").filter_map(loss).collect()
}

/// Whether the node `asked` contradicts the witness on a volume's health, instead of calling it unknown.
pub(super) fn contradiction(
    part: SickPart,
    asked: usize,
    volume: &Value,
    witnessed: &[Value],
) -> Option<(Verdict, String)> {
    let other = witnessed.iter().find(|it| it["id"] == volume["id"])?;
    let verdict = match [volume, other].map(|it| text(&it["health"]["state"])) {
        // A node that is cut off can still serve the replicas that only it has.
        ["healthy", "in-danger"] if part.is_connected(asked) => Verdict::FalseHealth,
        // It also cannot serve its own clients, and does not know that the engine has left.
        ["in-danger", "healthy"]
            if part.has_metadata(asked) || Placement::of(volume).engine != Some(asked) =>
        {
            Verdict::FalseAlarm
        }
        _ => return None,
    };
    Some((
        verdict,
        format!(
            "{} is {}, but a healthy node says {}",
            volume["name"], volume["health"], other["health"]
        ),
    ))
}

/// Compares the status of the node `asked` with what a client of the volume `name` experiences at `user`.
pub(super) fn experience(
    part: SickPart,
    asked: usize,
    status: &Value,
    name: &str,
    user: usize,
    is_served: bool,
) -> Option<(Verdict, String)> {
    let volume = items(&status["volumes"]).iter().find(|it| it["name"] == name)?;
    let health = &volume["health"];
    if health["state"] == "unknown" || admits_ignorance(part, asked, status) {
        return None;
    }
    if is_served {
        let alarm = items(&volume["conditions"]).iter().find(|it| it["cause"] == "not-serving");
        let is_claim = |it: &&Value| !text(&it["summary"]).contains("it is unknown whether");
        let alarm = alarm.filter(is_claim).filter(|_| part.has_metadata(asked))?;
        return Some((Verdict::FalseAlarm, format!("it says {}", alarm["summary"])));
    }
    // A restricted node shows no conditions of the cluster, and nothing of other users.
    let is_restricted = asked > part.nodes;
    if health["state"] == "healthy" {
        return (!is_restricted || asked == user)
            .then(|| (Verdict::FalseHealth, format!("{name} is healthy")));
    }
    let is_critical = items(&status["conditions"])
        .iter()
        .any(|it| it["severity"] == "critical" && it["symptom"] != true);
    (!is_restricted && !is_critical)
        .then(|| (Verdict::Unreported, "no cause is critical".to_owned()))
}

/// Compares two states of a volume that no request has changed.
pub(super) fn needless_repair(part: SickPart, before: &Value, now: &Value) -> Option<String> {
    let (old, new) = (Placement::of(before), Placement::of(now));
    let stripes = old.voters.iter().zip(&new.voters);
    let mut dropped = stripes.flat_map(|(old, new)| old.iter().filter(|it| !new.contains(it)));
    // An engine without large packets has a reason to drop every other replica.
    let reaches_none = part.kind == Sickness::LostQuorum && old.engine == Some(part.node);
    if let Some(node) = dropped.find(|it| !part.harms_replicas(**it) && !reaches_none) {
        return Some(format!("its replica on {} no longer votes", node_name(*node)));
    }
    let is_unharmed = old.engine.is_some_and(|it| part.has_quorum(&old, it));
    (is_unharmed && before["epoch"] != now["epoch"]).then(|| "its engine has restarted".to_owned())
}

/// Compares the part `cluster` of two statuses.
pub(super) fn needless_election(part: SickPart, before: &Value, now: &Value) -> Option<String> {
    let leader = node_index(text(&before["leader"]))?;
    // A voter that misses the leader's heartbeats campaigns.
    let is_behind_fault =
        part.kind == Sickness::LostQuorum || (part.kind.is_of_link() && part.touches(leader));
    let has_cause = !part.has_metadata(leader) || is_behind_fault;
    (!has_cause && before["term"] != now["term"]).then(|| format!("{before} has become {now}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operate::coverage::operation;
    use serde_json::json;

    fn at_node2(kind: Sickness) -> SickPart {
        SickPart { kind, variant: Variant::Plain, node: 1, engine: 0, nodes: 3 }
    }

    fn volume(voters: &[usize]) -> Value {
        let replicas = voters.iter().map(|it| json!({"node": node_name(*it), "voter": true}));
        json!({
            "attached": {"node": "node1"}, "replicas": Vec::from_iter(replicas),
            "phase": "active", "health": {"state": "healthy"},
        })
    }

    #[test]
    fn only_a_broken_dependency_excuses_a_failure_and_nothing_excuses_a_delay() {
        let snapshot = |voters: &[usize], took_s, error| {
            let involved =
                Involved { volume: Placement::of(&volume(voters)), ..Default::default() };
            let took = Duration::from_secs(took_s);
            let seen = Answer { sent: DETECTION_MAX, took, error, is_blocked: false };
            answer(
                at_node2(Sickness::HungDisk),
                operation("create_snapshot").promise,
                &involved,
                seen,
            )
        };
        let named = Some("the disk of node2 hangs");
        assert_eq!(snapshot(&[0, 1, 2], 1, None), None);
        assert_eq!(snapshot(&[0, 1, 2], 1, named), Some(Verdict::NeedlessFailure));
        assert_eq!(snapshot(&[1], 1, named), None);
        assert_eq!(snapshot(&[1], 100, named), Some(Verdict::Late));
        for vague in ["node2 is late", "the disk of node3 hangs"] {
            assert_eq!(snapshot(&[1], 1, Some(vague)), Some(Verdict::UnnamedFault));
        }
    }

    #[test]
    fn a_status_names_the_fault_or_admits_that_it_does_not_know() {
        let verdicts = |asked, down: &str, stale: Option<&str>, voters: &[usize]| {
            let report = json!({
                "conditions": [{"cause": "node-down", "node": down, "summary": "is cut", "remedy": "network"}],
                "cluster": {"stale": stale}, "volumes": [volume(voters)],
            });
            let found = status(at_node2(Sickness::IsolatedNode), true, asked, &report);
            Vec::from_iter(found.into_iter().map(|it| it.0))
        };
        assert_eq!(verdicts(0, "node2", None, &[0]), []);
        assert_eq!(verdicts(0, "node2", None, &[0, 1]), [Verdict::FalseHealth]);
        assert_eq!(verdicts(0, "node2", Some("no leader"), &[0]), [Verdict::WrongBlame]);
        assert_eq!(verdicts(1, "node1", Some("no leader"), &[0]), []);
        assert_eq!(verdicts(1, "node1", None, &[0]), [Verdict::WrongBlame, Verdict::Unreported]);
    }

    #[test]
    fn only_the_sick_part_may_be_replaced() {
        let is_needless = |kind, left: &[usize]| {
            needless_repair(at_node2(kind), &volume(&[0, 1, 2]), &volume(left)).is_some()
        };
        assert!(!is_needless(Sickness::DeadNode, &[0, 2]));
        assert!(is_needless(Sickness::DeadNode, &[0, 1]));
        assert!(is_needless(Sickness::StalledLog, &[0, 2]));
        let [before, now] = [1, 2].map(|term| json!({"leader": "node2", "term": term}));
        assert!(needless_election(at_node2(Sickness::DeadLeader), &before, &now).is_none());
        assert!(needless_election(at_node2(Sickness::HungDisk), &before, &now).is_some());
    }
}
