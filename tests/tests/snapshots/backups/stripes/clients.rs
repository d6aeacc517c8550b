//! What clients and operators see of a striped volume.

use super::{BYTES, NO_HOLE, STRIPES, UNIT, divided, striped_cluster, with_disks};
use crate::{
    snapshots::{
        backups::{has, number},
        rig::MIB,
    },
    support::{assert_same, items, run_with},
};
use holdfast_testkit::nbd::WRITE_ZEROES;
use holdfast_tests::{command, tools};
use holdfast_types::SLOT_BYTES;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

#[test]
fn the_stripes_take_different_disks_of_the_same_nodes_and_are_listed_as_one_volume() {
    let rig = striped_cluster(with_disks(4));
    rig.check(0, "demo", &rig.first_contents());
    let volume = rig.check_replicas();
    let distinct = |field| {
        BTreeSet::from_iter(items(&volume["replicas"]).map(|it| it[field].to_string())).len()
    };
    assert_eq!(["node", "disk", "stripe"].map(distinct), [3, 3 * STRIPES, STRIPES]);
    assert_eq!(rig.names("volume list"), ["demo"]);
    has(&rig.run("volume list"), &[" 3/3 "]);
    has(&rig.run("volume show demo"), &["stripes    3", "STRIPE", "3 of 3 in sync"]);
    assert_eq!(items(&rig.show("status")["volumes"]).len(), 1);
    let exports = run_with(command!("nbdinfo", "--list", rig.unix(0, "")), "--json");
    assert_eq!(exports.matches("export-name").count(), 1, "{exports}");
    let mut curl = command!("curl", "-sS", "http://localhost/metrics", "--unix-socket");
    let page = tools::succeed(curl.arg(rig.dir(0).join("api.sock"))).unwrap();
    let series: Vec<_> = page
        .lines()
        .filter(|it| !it.starts_with('#'))
        .map(|it| it.rsplit_once(' ').unwrap().0)
        .collect();
    assert_eq!(BTreeSet::from_iter(&series).len(), series.len(), "{page}");
    has(
        &page,
        &[&format!("holdfast_volume_bytes_total{{volume=\"demo\",operation=\"read\"}} {BYTES}\n")],
    );
    rig.run("volume scrub demo");
    rig.until("volume show demo", |it| {
        it["scrub"]["percent"].is_null() && it["scrub"]["blocks"].as_u64() >= Some(590)
    });

    rig.refuses("volume create demo --size 26MiB --stripes 2", "another number of stripes");
    rig.refuses("volume create wide --size 26MiB --stripes 33", "32");
    let warned = rig.try_run("volume create huge --size 60TiB");
    has(&(warned.out + &warned.err), &["--stripes"]);
    rig.run("volume delete huge");
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    rig.until("disk list", |disks| items(disks).all(|it| it["replicas"] == 0));
}

#[test]
fn a_request_may_cover_several_units_of_each_stripe() {
    let rig = striped_cluster(divided(1));
    let (mut client, mut model) =
        (rig.connect(0, "demo"), holdfast_testkit::nbd::pattern(1, BYTES));
    let allocated = || {
        let map: Value = serde_json::from_str(&run_with(
            command!("nbdinfo", "--map", rig.unix(0, "demo")),
            "--json",
        ))
        .unwrap();
        Vec::from_iter(
            items(&map)
                .filter(|it| it["type"] == 0)
                .map(|it| (number(&it["offset"]), number(&it["length"]))),
        )
    };
    let (offset, len) = (MIB + 512, BYTES - 2 * MIB - 1024);
    // The slots of the two partial blocks stay allocated.
    let edges = [(0, MIB + SLOT_BYTES), (BYTES - MIB - SLOT_BYTES, MIB + SLOT_BYTES)];
    for (flags, expected) in [(NO_HOLE, &[(0, BYTES)][..]), (0, &edges)] {
        model.rotate_left(5 * MIB);
        assert_eq!(client.write(0, &model), 0);
        assert_same("all", &client.read(512, BYTES as u64 - 512), &model[512..]);
        assert_eq!(client.call(WRITE_ZEROES, flags, offset as u64, len as u64).error, 0);
        model[offset..][..len].fill(0);
        rig.check(0, "demo", &model);
        assert_eq!(allocated(), expected);
    }
    rig.run("volume resize demo --size 40MiB");
    model.resize(40 * MIB, 0);
    rig.change_stripes(0, "demo", &mut model, 1);
    rig.check(0, "demo", &model);
}

#[test]
fn connections_on_all_shards_survive_moves_and_share_one_limit() {
    let rig = striped_cluster(divided(3));
    let job = "--rw=randwrite --bsrange=4k-128k --iodepth=4 --numjobs=4 --size=6M --offset_increment=6M --verify=crc32c --verify_state_save=0";
    std::thread::scope(|scope| {
        // The limit keeps fio running until the moves have ended.
        rig.run("volume qos demo --max-iops 10");
        let fio = command!("fio", "--name=client", "--ioengine=nbd", "--uri", rig.unix(0, "demo"));
        let client = scope.spawn(|| run_with(fio, &format!("{job} --loops=8")));
        rig.until("volume show demo", |it| it["counters"]["writes"].as_u64() > Some(4));
        for node in ["node2", "node3", "node1", "node2"] {
            rig.run(&format!("volume move demo {node}"));
        }
        assert!(!client.is_finished());
        rig.run("volume qos demo --max-iops none");
    });
    rig.run("volume qos demo --max-iops 20");
    rig.run("volume move demo node1");
    let (mut client, began) = (rig.connect(0, "demo"), Instant::now());
    (0..30).for_each(|number| drop(client.read((number % STRIPES * UNIT) as u64, 4096)));
    assert!(began.elapsed() > Duration::from_secs(1), "each stripe has a limit of its own");
    rig.check_replicas();
}

#[test]
fn a_busy_stripe_does_not_starve_the_others_under_a_limit() {
    let rig = &striped_cluster(divided(1));
    rig.run("volume qos demo --max-iops 100");
    for busy in 0..STRIPES {
        let mut client = rig.connect(0, "demo");
        std::thread::scope(|scope| {
            let floods = [(); 8].map(|()| {
                let mut flood = rig.connect(0, "demo");
                scope.spawn(move || {
                    (0..60).for_each(|_| drop(flood.read((busy * UNIT) as u64, 4096)))
                })
            });
            (0..12).for_each(|number| drop(client.read((number % STRIPES * UNIT) as u64, 4096)));
            assert!(!floods.iter().all(|it| it.is_finished()), "reads waited for stripe {busy}");
        });
    }
}
