//! `holdfast explain` against real faults. Each case injects one fault, and asks exactly once.

mod cases;
mod scene;

use cases::{CASES, Case};
use scene::Scene;
use serde_json::Value;

/// How an explanation compares with a case.
struct Verdict {
    /// The first finding names the injected cause and its node.
    is_right: bool,
    /// The problems that are neither the cause nor one of its known consequences.
    invented: Vec<String>,
}

fn judge(case: &Case, explanation: &Value) -> Verdict {
    let findings = explanation["findings"].as_array().unwrap();
    let is_cause = |finding: &Value| {
        case.cause.is_some_and(|(cause, node)| {
            finding["cause"] == cause && node.is_none_or(|node| finding["node"] == node)
        })
    };
    let problems = findings.iter().filter(|finding| finding["severity"] != "info");
    let invented = problems.filter(|finding| {
        let name = format!(
            "{} {}",
            finding["cause"].as_str().unwrap(),
            finding["node"].as_str().unwrap_or("-")
        );
        !is_cause(finding) && !case.consequences.contains(&name.as_str())
    });
    let invented: Vec<String> = invented.map(|finding| finding["summary"].to_string()).collect();
    let is_right = match case.cause {
        Some(_) => findings.first().is_some_and(is_cause),
        None => invented.is_empty(),
    };
    Verdict { is_right, invented }
}

/// Asserts that the case's volume and the cluster are both explained correctly.
fn check(fault: &str) -> Scene {
    let case = CASES.iter().find(|case| case.fault == fault).unwrap();
    let scene = (case.inject)();
    for explanation in [scene.explain(&["demo"]), scene.explain(&[])] {
        let Verdict { is_right, invented } = judge(case, &explanation);
        assert!(is_right && invented.is_empty(), "{invented:?} in {explanation:#}");
    }
    scene
}

#[test]
fn a_killed_node_is_named_and_status_points_to_the_explanation() {
    let scene = check("node3 is killed");
    assert!(scene.cluster.cli(0, &["status"]).unwrap().contains("`holdfast explain [VOLUME]`"));
    let text = scene.cluster.cli(0, &["explain", "demo"]).unwrap();
    assert!(
        text.starts_with("WARNING: Node node3 is down") && text.contains("What to do"),
        "{text}"
    );
    let unknown = scene.cluster.try_cli(0, &["explain", "other"]).unwrap();
    assert_eq!(unknown.code, 1, "{unknown:?}");
}

#[test]
fn a_slow_disk_is_named() {
    check("node2's disk takes up to 400 ms per write");
}

/// `EXPLAIN_CASES` selects the cases whose description contains its text.
#[test]
#[ignore = "takes minutes; makes the table in docs/troubleshooting.md"]
fn fault_table() {
    let only = std::env::var("EXPLAIN_CASES").unwrap_or_default();
    let (mut wrong, mut invented) = (0, 0);
    println!("| Injected fault | Answer | Result |\n|---|---|---|");
    for case in CASES.iter().filter(|case| only.split('|').any(|text| case.fault.contains(text))) {
        let scene = (case.inject)();
        let explanation = scene.explain(&["demo"]);
        let verdict = judge(case, &explanation);
        let answer = explanation["summary"].as_str().unwrap();
        let answer = answer.replace(scene.cluster.root().to_str().unwrap(), "…");
        let mut result = if verdict.is_right { "right" } else { "WRONG" }.to_owned();
        result.extend(verdict.invented.iter().map(|summary| format!(", INVENTED {summary}")));
        println!("| {} | {answer} | {result} |", case.fault);
        if result != "right" {
            eprintln!("{explanation}");
        }
        wrong += usize::from(!verdict.is_right);
        invented += verdict.invented.len();
    }
    assert!(wrong <= 1 && invented == 0, "{wrong} wrong answers, {invented} invented causes");
}
