//! Finds flaws in the errors, conditions, findings, notices and events of an answer. Each rule needs
//! only that answer, so no race can mislead it.

use crate::operate::site::{items, text};
use serde_json::Value;
use std::collections::BTreeSet;

/// Parts of Rust's debug output, and of the errors of libraries that mean nothing to a user.
const INTERNALS: [&str; 11] = [
    "Some(",
    ": None",
    "Err(",
    "Id(",
    " { ",
    "forward request",
    "deadline has elapsed",
    "channel closed",
    "early eof",
    "openraft",
    "when Read ",
];
/// What an empty name, an empty clause or a broken line of source code leaves in a text.
const GAPS: [&str; 9] = ["  ", " ,", " ;", " : ", " . ", " ()", "``", ": ;", "{}"];
/// The fields with sentences that the product has composed.
const PROSE: [&str; 4] = ["message", "remedy", "notice", "summary"];
/// The fields that may quote the operating system or a bucket.
const QUOTES: [&str; 4] = ["reason", "error", "stale", "failure"];
/// The causes that concern a whole volume, however many stripes and replicas it has.
const ONCE_PER_VOLUME: [&str; 4] = ["not-serving", "replica-quorum", "no-space", "key-unavailable"];

/// What is wrong, and the text that shows it.
type Flaw = (String, String);

fn internals(words: &str) -> Option<Flaw> {
    let found = INTERNALS.iter().find(|it| words.contains(**it))?;
    Some((format!("shows internals ({found:?})"), words.to_owned()))
}

fn gap(words: &str) -> Option<Flaw> {
    // A bucket's own error follows its URL, and can have any form.
    let own = words.split("://").next().unwrap_or_default();
    let found = GAPS.iter().find(|it| own.contains(**it)).copied();
    let found = found.or_else(|| own.ends_with(" .").then_some(" ."))?;
    Some((format!("has a gap ({found:?})"), words.to_owned()))
}

fn has_repetition<'a>(mut all: impl Iterator<Item = &'a str>) -> bool {
    let mut seen = BTreeSet::new();
    all.any(|it| !seen.insert(it))
}

/// The rule that also holds for earlier releases.
pub(super) fn of_error(answer: &Value) -> Vec<Flaw> {
    ["message", "remedy"].iter().filter_map(|it| internals(text(&answer[it]))).collect()
}

pub(super) fn of_answer(answer: &Value) -> Vec<Flaw> {
    let (mut flaws, mut values) = (Vec::new(), vec![answer]);
    while let Some(value) = values.pop() {
        values.extend(items(value));
        for (field, inner) in value.as_object().into_iter().flatten() {
            let Some(words) = inner.as_str() else {
                values.push(inner);
                continue;
            };
            // An entry of the audit log has the same field as an event, but quotes a request.
            let is_event = field == "what" && value["who"].is_null();
            let is_prose = is_event || PROSE.contains(&field.as_str());
            if is_prose || QUOTES.contains(&field.as_str()) {
                flaws.extend(internals(words));
            }
            flaws.extend(is_prose.then(|| gap(words)).flatten());
        }
    }
    let conditions = [items(&answer["conditions"]), items(&answer["findings"])];
    for (all, (at, it)) in
        conditions.iter().flat_map(|all| all.iter().enumerate().map(move |it| (all, it)))
    {
        let is_repeated = ONCE_PER_VOLUME.contains(&text(&it["cause"])) && all[..at].contains(it);
        let flaw =
            is_repeated.then_some("repeats a condition").or_else(|| of_condition(it, answer));
        flaws.extend(flaw.map(|flaw| (flaw.to_owned(), it.to_string())));
        flaws.extend(items(&it["evidence"]).iter().filter_map(|it| internals(text(&it["value"]))));
    }
    flaws
}

/// Judges a condition or a finding by itself, and by the nodes and volumes that `answer` lists.
fn of_condition(condition: &Value, answer: &Value) -> Option<&'static str> {
    let (summary, remedy) = (text(&condition["summary"]), text(&condition["remedy"]));
    let is_whole = |words: &str| {
        words.starts_with(|it: char| !it.is_lowercase())
            && words.ends_with('.')
            && words.matches('`').count().is_multiple_of(2)
    };
    let repeats = |words: &str| has_repetition(words.trim_end_matches('.').split(". "));
    let (volumes, subject) = (items(&condition["volumes"]), &condition["subject"]);
    // The name of a replaced node contains its id.
    let shows_id = |node: &Value| {
        summary
            .split([' ', ',', '.', ':'])
            .chain([text(&condition["node"])])
            .any(|it| node["id"] == it)
    };
    let is_uninvolved = |volume: &Value| {
        let mut nodes =
            items(&volume["replicas"]).iter().map(|it| &it["node"]).chain(items(&volume["relays"]));
        volumes.contains(&volume["name"])
            && volume["phase"] == "active"
            && volume["attached"]["node"] != subject["name"]
            && !nodes.any(|it| *it == subject["name"])
    };
    let rules = [
        (!is_whole(summary) || !is_whole(remedy), "has a condition without whole sentences"),
        (repeats(summary) || repeats(remedy), "repeats a sentence"),
        (has_repetition(volumes.iter().map(text)), "names a volume twice"),
        (items(&answer["nodes"]).iter().any(shows_id), "names a node by its id"),
        (
            subject["kind"] == "node" && items(&answer["volumes"]).iter().any(is_uninvolved),
            "names a volume that does not use the node",
        ),
        (
            subject["kind"] == "volume"
                && answer["volume"].as_str().is_some_and(|it| subject["name"] != it),
            "explains another volume",
        ),
    ];
    rules.into_iter().find_map(|(is_broken, flaw)| is_broken.then_some(flaw))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    #[test]
    fn each_flaw_of_a_condition_is_found() {
        let flaws = |field: &str, value: Value| {
            let mut condition = json!({
                "subject": {"kind": "node", "name": "n1"}, "volumes": ["db"],
                "summary": "Node n1 is down.", "remedy": "Run `holdfast status`.",
            });
            condition[field] = value;
            let on =
                |name, node| json!({"name": name, "phase": "active", "replicas": [{"node": node}]});
            let (nodes, volumes) = ([json!({"id": "0a-1"})], [on("db", "n1"), on("web", "n2")]);
            super::of_answer(
                &json!({"conditions": [condition], "nodes": nodes, "volumes": volumes}),
            )
        };
        assert_eq!(flaws("summary", json!("Node lost-0a-1 is down.")), []);
        for (field, value) in [
            ("summary", json!("Node 0a-1 is down.")),
            ("summary", json!("Node  is down.")),
            ("remedy", json!("Wait. Wait.")),
            ("remedy", json!("")),
            ("volumes", json!(["db", "db"])),
            ("volumes", json!(["web"])),
            ("evidence", json!([{"value": "Some(1)"}])),
        ] {
            assert_eq!(flaws(field, value.clone()).len(), 1, "{value}");
        }
    }
}
