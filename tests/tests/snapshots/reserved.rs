//! Reserved space beside a neighbour that takes all it can, and the limit on overcommitment.

use super::rig::{CliCluster, MIB};
use holdfast_testkit::nbd::{ENOSPC, TRIM};
use holdfast_tests::cluster::{Setup, VOLUME};

const DISK_MIB: usize = 256;

fn one_disk() -> Setup {
    Setup { nodes: 1, ..Setup::three().with(["--capacity", "256MiB"]) }
}

/// The thin volume `demo` is as large as the disk.
fn start(setup: Setup) -> CliCluster {
    let rig = CliCluster::prepare(setup);
    rig.serve(DISK_MIB * MIB);
    rig
}

fn create(rig: &CliCluster, name: &str, options: &str) {
    rig.run(&format!("volume create {name} {options}"));
    rig.run(&format!("volume attach {name}"));
}

/// Writes up to `mib` MiB, and returns how many of them had space.
fn fill(rig: &CliCluster, volume: &str, mib: usize, byte: u8) -> usize {
    let (mut client, data) = (rig.connect(0, volume), vec![byte; MIB]);
    let fits = |at: &usize| match client.write((at * MIB) as u64, &data) {
        0 => true,
        ENOSPC => false,
        error => panic!("error {error}"),
    };
    (0..mib).take_while(fits).count()
}

fn outlast_a_neighbour(setup: Setup, stripes: u8) {
    let rig = &start(setup);
    create(rig, "db", &format!("--size 48MiB --reserve --stripes {stripes}"));
    let compete = |byte| {
        assert!(fill(rig, VOLUME, DISK_MIB, byte) < DISK_MIB - 48);
        assert_eq!(fill(rig, "db", 48, byte), 48, "round {byte}");
    };
    assert_eq!(fill(rig, "db", 16, 1), 16);
    rig.run("snapshot create db first");
    compete(2);
    rig.try_run("snapshot create db second")
        .exits(1, "would need 48MiB more")
        .exits(1, "turn its reservation off");
    assert_eq!(rig.connect(0, "db").call(TRIM, 0, 0, 32 << 20).error, 0);
    compete(3);
    assert_eq!(rig.connect(0, "db").call(TRIM, 0, 0, 32 << 20).error, 0);
    rig.kill(0).unwrap();
    rig.start_with(0, &[]).unwrap();
    for volume in [VOLUME, "db"] {
        rig.until(&format!("volume show {volume}"), |it| it["state"] == "serving");
    }
    compete(4);
    rig.check(0, "db", &vec![4; 48 * MIB]);
    assert_eq!(rig.show("volume show db")["health"]["state"], "healthy");
}

#[test]
fn a_reserved_volume_is_filled_and_overwritten_on_a_full_disk() {
    outlast_a_neighbour(one_disk(), 1);
}

#[test]
fn reserved_stripes_keep_their_space_on_a_divided_drive() {
    outlast_a_neighbour(one_disk().striped(2), 2);
}

#[test]
fn what_would_break_a_reservation_is_refused_with_the_numbers() {
    let rig = &start(one_disk());
    create(rig, "db", "--size 128MiB --reserve");
    assert_eq!(rig.show("disk list")[0]["reserved_bytes"], 128 * MIB);
    rig.refuses("volume create other --size 120MiB --reserve", "would need 120MiB more");
    rig.refuses("volume resize db --size 250MiB", "would need 122MiB more");
    rig.refuses("volume clone db copy --reserve", "would need 128MiB more");
    rig.refuses("volume place demo --reserve true", "is free and unreserved");
    rig.run("volume resize db --size 140MiB");
    rig.run("volume place db --reserve false");
    rig.run("volume create other --size 120MiB --reserve");
}

#[test]
fn the_trash_gives_way_only_to_a_reservation_that_then_fits() {
    let rig = &start(one_disk());
    rig.run("cluster defaults --trash 1h");
    assert_eq!(fill(rig, VOLUME, 128, 1), 128);
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    rig.refuses("volume create db --size 250MiB --reserve", "would need 250MiB more");
    assert!(rig.run("volume list --deleted").contains("demo"));
    rig.run("volume create db --size 128MiB --reserve");

    rig.run("volume delete db");
    rig.until("disk list", |it| {
        it[0]["used_percent"].as_u64() < Some(20) && it[0]["fullness"] == "room"
    });
    rig.run("volume create other --size 128MiB --reserve");
    rig.run("volume undelete db");
    assert!(rig.show("volume show db")["placement"]["reserve"].is_null());
}

#[test]
fn a_restore_under_the_same_name_keeps_the_group_and_the_reservation() {
    let rig = &start(one_disk());
    let vault = rig.root().join("vault");
    std::fs::create_dir(&vault).unwrap();
    std::fs::write(rig.root().join("key"), super::backups::KEY).unwrap();
    rig.run(&format!("backup target add vault file://{} --key-file key", vault.display()));
    create(rig, "db", "--size 8MiB --reserve --spread-group pg");
    rig.run("backup create db --name one");
    rig.run("volume detach db");
    rig.run("volume delete db");
    for (name, inherits) in [("copy", false), ("db", true)] {
        rig.run(&format!("volume restore db@one --as {name} --wait"));
        let placement = &rig.show(&format!("volume show {name}"))["placement"];
        assert_eq!(placement["reserve"] == true, inherits, "{placement}");
        assert_eq!(placement["spread_group"] == "pg", inherits, "{placement}");
    }

    rig.run("volume resize db --size 128MiB");
    rig.run("backup create db --name two");
    rig.run("volume delete db");
    rig.until("disk list", |it| it[0]["used_percent"].as_u64() < Some(20));
    rig.run("volume create other --size 128MiB --reserve");
    rig.try_run("backup restore --all --backup two").exits(0, "no longer reserved");
    rig.try_run("volume restore db@two").exits(0, "left as it is; its space is no longer reserved");
}

#[test]
fn the_limit_on_overcommitment_refuses_creations_clones_and_growth() {
    let rig = &start(one_disk());
    assert_eq!(rig.show("cluster defaults --overcommit 150")["overcommit_percent"], 150);
    for line in ["create big --size 200MiB", "clone demo copy", "resize demo --size 1GiB"] {
        rig.refuses(&format!("volume {line}"), "limit on overcommitment");
    }
    rig.run("volume create small --size 64MiB");
    rig.run("cluster defaults --overcommit none");
    rig.run("volume create big --size 200MiB");
}

#[test]
fn reserved_stripes_revert_without_the_space_for_another_snapshot() {
    let rig = &start(one_disk());
    create(rig, "db", "--size 144MiB --reserve --stripes 2");
    assert_eq!(fill(rig, "db", 8, 1), 8);
    rig.run("snapshot create db first");
    assert_eq!(fill(rig, "db", 144, 2), 144);
    rig.run("volume detach db");
    let mut neighbour = rig.connect(0, VOLUME);
    std::thread::scope(|threads| {
        threads.spawn(move || {
            let data = vec![7; MIB / 4];
            for at in 0..100 {
                assert_eq!(neighbour.write((at * data.len()) as u64, &data), 0);
                std::thread::sleep(std::time::Duration::from_millis(30));
            }
        });
        rig.run("snapshot revert db@first --accept-data-loss");
    });
    rig.run("volume attach db");
    let mut expected = vec![1; 8 * MIB];
    expected.resize(144 * MIB, 0);
    rig.check(0, "db", &expected);
    assert_eq!(fill(rig, "db", 144, 3), 144);
}

#[test]
fn the_largest_reported_size_counts_the_trash_and_can_be_reserved() {
    for stripes in [1, 2] {
        let rig = &start(if stripes == 1 { one_disk() } else { one_disk().striped(2) });
        rig.run("cluster defaults --trash 1h");
        assert_eq!(fill(rig, VOLUME, 128, 1), 128);
        rig.run("volume detach demo");
        let path = format!("/v1/capacity?reserve=true&stripes={stripes}");
        let largest =
            || crate::cluster::top::api(rig.dir(0), "GET", &path, "")["largest_bytes"].as_u64();
        let before = largest().unwrap();
        rig.run("volume delete demo");
        rig.until("disk list", |_| largest() > Some(before + 96 * MIB as u64));
        rig.run(&format!(
            "volume create db --size {} --reserve --stripes {stripes}",
            largest().unwrap()
        ));
    }
}

/// Asks a disk of `gib` for its largest reservation, in several layouts, and then makes it.
fn reserve_the_largest_size(gib: u64, neighbour_gib: u64, has_trash: bool) {
    for (parts, stripes) in [(1, 1), (2, 1), (2, 2), (4, 1), (4, 4)] {
        let setup = Setup { nodes: 1, ..Setup::three().with(["--capacity", &format!("{gib}GiB")]) };
        let rig = &start(if parts == 1 { setup } else { setup.striped(parts) });
        let path = format!("/v1/capacity?reserve=true&stripes={stripes}");
        let largest = || {
            let capacity = crate::cluster::top::api(rig.dir(0), "GET", &path, "");
            capacity["largest_bytes"].as_u64().unwrap() / MIB as u64
        };
        // Maps take a ninth, and each part may keep up to 128 MiB for itself.
        let least = (gib << 10) * 8 / 9 - (neighbour_gib << 10) - 128 * parts as u64;
        if neighbour_gib > 0 {
            // A large part keeps large steps of growth, which it must return.
            rig.run(&format!("volume create neighbour --size {neighbour_gib}GiB --reserve"));
        }
        if has_trash {
            rig.run("cluster defaults --trash 1h");
            assert_eq!(fill(rig, VOLUME, 192, 1), 192);
            rig.run("volume detach demo");
            rig.run("volume delete demo");
        }
        rig.until("disk list", |_| largest() >= least);
        rig.run(&format!("volume create db --size {}MiB --reserve --stripes {stripes}", largest()));
    }
}

#[test]
fn the_largest_reported_size_of_an_empty_disk_can_be_reserved() {
    reserve_the_largest_size(1, 0, false);
    reserve_the_largest_size(4, 0, false);
}

#[test]
fn a_small_trash_gives_way_to_a_large_reservation() {
    reserve_the_largest_size(4, 0, true);
}

#[test]
fn a_reservation_gets_the_space_that_another_part_keeps_ahead() {
    reserve_the_largest_size(4, 1, false);
    reserve_the_largest_size(4, 1, true);
}

#[test]
fn a_reservation_that_has_waited_too_long_for_a_move_takes_effect_only_when_repeated() {
    let rig = &CliCluster::prepare(Setup { nodes: 4, ..one_disk() });
    rig.bootstrap(|index| rig.start(index)).unwrap();
    for command in [
        "node cordon node4",
        "volume create db --size 100MiB --replicas 3",
        "node cordon node2",
        "node cordon node3",
        "volume create filler --size 150MiB --replicas 1 --reserve",
        "node uncordon node4",
    ] {
        rig.run(command);
    }
    let is_reserved = || rig.show("volume show db")["placement"]["reserve"] == true;
    // The replica on node1 has to move to node4, and that move ends only when node3 is back.
    rig.kill(2).unwrap();
    rig.until("node list", |it| it[2]["online"] == false);
    rig.try_run("volume place db --reserve true")
        .exits(1, "repeat the request when they have moved");
    rig.start(2).unwrap();
    rig.until("volume show db", |it| {
        let replicas = it["replicas"].as_array().unwrap();
        it["health"]["state"] == "healthy" && replicas.iter().all(|it| it["node"] != "node1")
    });
    assert!(!is_reserved());
    rig.run("volume place db --reserve true");
    assert!(is_reserved());
}

#[test]
fn one_of_two_reservations_that_exclude_each_other_gets_the_space_of_the_trash() {
    let rig = &start(one_disk());
    rig.run("cluster defaults --trash 1h");
    assert_eq!(fill(rig, VOLUME, 128, 1), 128);
    rig.run("volume detach demo");
    rig.run("volume delete demo");
    let create = |name| rig.try_run(&format!("volume create {name} --size 160MiB --reserve")).code;
    let mut codes = std::thread::scope(|threads| {
        ["one", "two"].map(|name| threads.spawn(move || create(name))).map(|it| it.join().unwrap())
    });
    codes.sort_unstable();
    assert_eq!(codes, [0, 1]);
}
