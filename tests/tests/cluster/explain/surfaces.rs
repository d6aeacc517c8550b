//! Compares every report of health with the conditions in `status`. The console shows
//! `/v1/health`, and the CSI driver shows the conditions of `volume show`.

use super::{cases::Case, scene::Scene};
use crate::cluster::top::api;
use crate::support::items;
use holdfast_tests::{cluster::COME_UP_MAX, command, daemon::binary, tools};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Only `explain` measures performance, so only it has to find these causes.
const MEASURED: [&str; 6] =
    ["slow-disk", "slow-network", "cpu", "log-full", "noisy-neighbour", "client"];
/// The values of `holdfast_volume_health`.
const HEALTH: [&str; 4] = ["healthy", "rebuilding", "degraded", "in-danger"];

/// The reports are taken one after another while the cluster reacts, and the metrics are some
/// seconds old, so the comparison is repeated until they are all of the same state.
pub(super) fn assert_agreement(scene: &Scene, case: &Case) {
    let deadline = Instant::now() + COME_UP_MAX;
    while let Err(difference) = compare(scene, case) {
        assert!(Instant::now() < deadline, "{}: {difference}", case.fault);
        std::thread::sleep(Duration::from_millis(300));
    }
}

fn text<'a>(item: &'a Value, field: &str) -> &'a str {
    item[field].as_str().unwrap()
}

fn set<'a>(items: impl Iterator<Item = &'a Value>, field: &str) -> BTreeSet<&'a str> {
    items.map(|item| text(item, field)).collect()
}

fn same<T: PartialEq + std::fmt::Debug>(surface: &str, found: T, status: T) -> Result<(), String> {
    if found == status {
        Ok(())
    } else {
        Err(format!("{surface} has {found:?}, but status has {status:?}"))
    }
}

fn compare(scene: &Scene, case: &Case) -> Result<(), String> {
    let (cluster, asked) = (&scene.cluster, scene.asked);
    let status = cluster.show_at(asked, "status");
    let all = || items(&status["conditions"]);
    for it in all() {
        let is_complete =
            it["since_ms"] != 0 && it["remedy"] != "" && it["evidence"][0].is_object();
        assert!(is_complete, "{it:#}");
    }
    // `status` must list the injected cause, unless only `explain` measures it, or it is a rebuild,
    // which may have ended by now.
    if let Some((cause, _)) =
        case.cause.filter(|(it, _)| !MEASURED.contains(it) && *it != "rebuild")
    {
        same("the case", Some(&cause), set(all(), "cause").get(cause))?;
    }
    let table = scene.run("status");
    let problems = table.lines().next().unwrap().strip_prefix("NOT HEALTHY: ");
    let headings =
        problems.into_iter().flat_map(|it| it.split("; ")).filter_map(|it| it.split(':').next());
    same(
        "the verdict",
        headings.collect(),
        set(all().filter(|it| it["severity"] != "info"), "category"),
    )?;
    let health = api(cluster.dir(asked), "GET", "/v1/health", "");
    same("/v1/health", set(items(&health["conditions"]), "summary"), set(all(), "summary"))?;

    // The leader exports the cluster's series, and so does a node that has lost contact with it.
    let page = |node| api(cluster.dir(node), "GET", "/metrics", "").as_str().unwrap().to_owned();
    let is_online = |node: &usize| {
        items(&status["nodes"]).any(|it| it["name"] == cluster.name(*node) && it["online"] == true)
    };
    let mut pages = [asked].into_iter().chain((0..cluster.len()).filter(is_online)).map(page);
    let page =
        pages.find(|it| it.contains("holdfast_cluster_volumes{")).ok_or("no node surveys")?;
    let series = page.lines().filter_map(|it| it.strip_prefix("holdfast_conditions{cause=\""));
    same("/metrics", series.filter_map(|it| it.split('"').next()).collect(), set(all(), "cause"))?;
    for volume in items(&status["volumes"]).filter(|it| it["phase"] == "active") {
        let (name, state) = (text(volume, "name"), text(&volume["health"], "state"));
        let shown = cluster.show_at(asked, &format!("volume show {name}"));
        let own =
            all().filter(|it| it["subject"]["kind"] == "volume" && it["subject"]["name"] == name);
        same("volume show", set(items(&shown["conditions"]), "summary"), set(own, "summary"))?;
        same("volume show", &shown["health"], &volume["health"])?;
        let series = format!("holdfast_volume_health{{volume=\"{name}\"}} ");
        let value = page.lines().find_map(|it| it.strip_prefix(&series)?.parse().ok());
        same(&series, value, HEALTH.iter().position(|it| *it == state))?;
    }

    let causes = || all().filter(|it| it["symptom"] == false);
    // `doctor` gets no network, because the peers' addresses may belong to other namespaces.
    let mut doctor = command!("unshare", "--net", binary().unwrap(), "doctor", "-o", "json");
    let doctor = tools::run(doctor.arg("--data-dir").arg(cluster.dir(asked))).unwrap();
    let doctor: Value = serde_json::from_str(&doctor.out).unwrap();
    let of_cluster = items(&doctor["findings"]).filter(|it| it["check"] == "cluster");
    same("doctor", set(of_cluster, "message"), set(causes(), "summary"))?;
    let explanation = scene.explain(&[]);
    let (mut explained, mut known) =
        (set(items(&explanation["findings"]), "cause"), set(causes(), "cause"));
    // A measurement can also reveal why a replica is not in sync, which turns the replica's
    // condition into a symptom.
    let is_measured = case.cause.is_some_and(|(it, _)| MEASURED.contains(&it));
    for causes in [&mut explained, &mut known] {
        causes.retain(|it| {
            !(MEASURED.contains(it) || is_measured && ["replica", "rebuild"].contains(it))
        });
    }
    same("explain", explained, known)
}
