//! `holdfast explain` against real faults. Each case injects one fault, and asks exactly once.
//! It then requires every other report of health to agree.

mod cases;
mod scene;
mod surfaces;
mod work;

use cases::{CASES, Case};
use holdfast_tests::cluster::COME_UP_MAX;
use scene::Scene;
use serde_json::Value;
use std::time::Instant;

/// How an explanation compares with a case.
struct Verdict {
    /// The first finding names the injected cause and its node.
    is_right: bool,
    /// The problems that are neither the cause nor one of its known consequences.
    spurious: Vec<String>,
}

fn judge(case: &Case, explanation: &Value) -> Verdict {
    let findings = explanation["findings"].as_array().unwrap();
    let is_cause = |finding: &Value| {
        case.cause.is_some_and(|(cause, node)| {
            finding["cause"] == cause && node.is_none_or(|node| finding["node"] == node)
        })
    };
    let problems = findings.iter().filter(|finding| finding["severity"] != "info");
    let spurious = problems.filter(|finding| {
        let name = format!(
            "{} {}",
            finding["cause"].as_str().unwrap(),
            finding["node"].as_str().unwrap_or("-")
        );
        !is_cause(finding) && !case.consequences.contains(&name.as_str())
    });
    let spurious: Vec<String> = spurious.map(|finding| finding["summary"].to_string()).collect();
    let is_right = match case.cause {
        Some(_) => {
            // Skip the note about CPU load that a busy test machine puts before other notes.
            let is_load = |it: &&Value| it["cause"] == "cpu" && it["severity"] == "info";
            findings.iter().find(|it| !is_load(it)).is_some_and(is_cause)
        }
        None => spurious.is_empty(),
    };
    Verdict { is_right, spurious }
}

/// Asserts that the case's volume and the cluster are both explained correctly.
fn check(fault: &str) -> Scene {
    let case = CASES.iter().chain(work::CASES).find(|case| case.fault == fault).unwrap();
    let scene = (case.inject)();
    // Other processes can really starve a node for a second. Such a measurement is not one of the
    // case, so it is repeated. A finding that the case itself causes persists, and fails the test.
    let is_disturbed = |explanation: &Value| {
        judge(case, explanation).spurious.iter().any(|it| it.contains("is starved of CPU"))
    };
    let deadline = Instant::now() + COME_UP_MAX;
    let explanations = loop {
        let explanations = std::thread::scope(|threads| {
            let (cluster, asked) = (&scene.cluster, scene.asked);
            let whole = threads.spawn(move || cluster.show_at(asked, "explain"));
            [scene.explain(case.volume), whole.join().unwrap()]
        });
        if !explanations.iter().any(is_disturbed) || Instant::now() >= deadline {
            break explanations;
        }
    };
    for explanation in explanations {
        let Verdict { is_right, spurious } = judge(case, &explanation);
        assert!(is_right && spurious.is_empty(), "{spurious:?} in {explanation:#}");
    }
    surfaces::assert_agreement(&scene, case);
    scene
}

#[test]
fn a_killed_node_is_named_and_status_points_to_the_explanation() {
    let scene = check("node3 is killed");
    assert!(scene.cluster.run_at(0, "status").contains("`holdfast explain [VOLUME]`"));
    let text = scene.cluster.run_at(0, "explain demo");
    assert!(
        text.starts_with("WARNING: Node node3 is down") && text.contains("What to do"),
        "{text}"
    );
    scene.cluster.ask(0, "explain other").exits(1, "");
    scene.wait_for_event("Node node3 is down");
    scene.cluster.start(2).unwrap();
    scene.wait_for_event("resolved: Node node3 is down");
}

#[test]
fn a_slow_disk_is_named() {
    check("node2's disk takes up to 400 ms per write");
}

#[test]
fn a_failed_disk_raises_an_event_and_degrades_the_volume() {
    let scene = check("node2's disk fails writes with EIO");
    scene.wait_for_event("on node2 has failed");
    let health = &scene.cluster.show_at(0, "volume show demo")["health"];
    let reason = health["reason"].as_str().unwrap();
    assert!(health["state"] == "degraded" && reason.contains("failed or missing disk"), "{health}");
}

#[test]
fn a_stuck_drain_is_reported_until_it_is_cancelled() {
    let scene = check("node2 is drained, and its replica has nowhere to go");
    let drain = scene.wait_for_condition("drains that cannot finish");
    assert_eq!(drain["progress"], serde_json::json!({"done": 0, "total": 1}));
    // Another node learns the start time from the leader.
    scene.cluster.until_at(2, "status", |it| {
        it["conditions"][0]["since_ms"]
            == scene.wait_for_condition("drains that cannot finish")["since_ms"]
    });
    scene.run("node uncordon node2");
    assert!(!scene.run("status").contains("drains that"));
    scene.cluster.until_status_is_healthy(0);
}

#[test]
fn a_seed_that_never_started_is_reported() {
    check("the third seed never starts");
}

#[test]
fn a_lost_store_is_reported_for_its_target_and_its_volume() {
    check("the store of a protected volume goes away");
}

/// `EXPLAIN_CASES` selects the cases whose description contains its text.
#[test]
#[ignore = "takes minutes; prints the diagnosis of each fault"]
fn fault_table() {
    let only = std::env::var("EXPLAIN_CASES").unwrap_or_default();
    let (mut wrong, mut spurious) = (0, 0);
    println!("| Injected fault | Answer | Result |\n|---|---|---|");
    for case in CASES
        .iter()
        .chain(work::CASES)
        .filter(|case| only.split('|').any(|text| case.fault.contains(text)))
    {
        let scene = (case.inject)();
        let explanation = scene.explain(case.volume);
        let verdict = judge(case, &explanation);
        let answer = explanation["summary"].as_str().unwrap();
        let answer = answer.replace(scene.cluster.root().to_str().unwrap(), "…");
        let mut result = if verdict.is_right { "right" } else { "WRONG" }.to_owned();
        result.extend(verdict.spurious.iter().map(|summary| format!(", INVENTED {summary}")));
        println!("| {} | {answer} | {result} |", case.fault);
        if result != "right" {
            eprintln!("{explanation}");
        }
        surfaces::assert_agreement(&scene, case);
        wrong += usize::from(!verdict.is_right);
        spurious += verdict.spurious.len();
    }
    assert!(wrong <= 1 && spurious == 0, "{wrong} wrong answers, {spurious} spurious causes");
}
