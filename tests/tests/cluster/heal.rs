//! Rebuilds of lost replicas and drains of nodes, for both attached and detached volumes.

use crate::on_cluster;
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, VOLUME};
use holdfast_tests::nbd::{Connection, Request, wire};
use holdfast_tests::verify::Load;
use holdfast_tests::verify::faults::{self, Fault, OPERATIONS_MIN};
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

fn quick(nodes: usize) -> Setup {
    Setup { nodes, ..Setup::five_that_heal_soon() }
}

/// Returns whether the volume is healthy with three replicas, none of them on `node`.
fn healthy_without(volume: &Value, node: &str) -> bool {
    let all = volume["replicas"].as_array();
    let good = |replica: &Value| replica["voter"] == true && replica["node"] != node;
    volume["health"]["state"] == "healthy"
        && all.is_some_and(|all| all.len() == 3 && all.iter().all(good))
}

fn wait_without(cluster: &Cluster, asked: usize, node: &str) {
    let show = ["volume", "show", VOLUME];
    let is_healthy = |volume: &Value| healthy_without(volume, node);
    cluster.wait(asked, &show, COME_UP_MAX, "three replicas elsewhere", is_healthy).unwrap();
}

/// Writes the first `mib` MiB of the volume.
fn write(cluster: &Cluster, mib: u64) {
    const LEN: u32 = 1 << 20;
    let target = cluster.target(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let connection = Connection::open(&target.endpoints[0], VOLUME).await.unwrap();
        for number in 0..mib {
            let data = vec![number as u8 + 1; LEN as usize];
            let (flags, offset) = (0, number * u64::from(LEN));
            let write = Request { command: wire::CMD_WRITE, flags, offset, len: LEN, data: &data };
            connection.call(write).await.unwrap();
        }
    });
}

#[test]
fn the_replica_of_a_lost_node_is_rebuilt_elsewhere() {
    on_cluster(quick(4), |cluster, dir| {
        let sequence = [Fault::ReplaceReplica, Fault::ReplaceReplica];
        let outcome = faults::run_alone(cluster, Load { seed: 15, ..Load::default() }, &sequence);
        let (report, seen) = outcome
            .unwrap_or_else(|error| panic!("{error}\nin {}\n{}", dir.display(), cluster.logs()));
        let verdict = report.verdict(OPERATIONS_MIN * sequence.len() as u64);
        assert!(verdict.is_ok(), "{verdict:?}\nin {}\n{}", dir.display(), cluster.logs());
        assert!(seen.iter().all(|one| one.errors == 0 && one.blocks_compared > 0), "{seen:?}");
    });
}

#[test]
fn a_detached_volume_is_rebuilt_too() {
    on_cluster(quick(4), |cluster, _| {
        cluster.cli(0, &["volume", "detach", VOLUME]).unwrap();
        let lost = cluster.holders(0).unwrap().into_iter().find(|holder| *holder != 0).unwrap();
        cluster.kill(lost).unwrap();
        wait_without(cluster, 0, cluster.name(lost));
        let state = cluster.json(0, &["volume", "show", VOLUME]).unwrap()["state"].clone();
        assert_eq!(state, "detached");
        cluster.start(lost).unwrap();
        cluster.attach(0).unwrap();
        cluster.identical(0).unwrap();
    });
}

/// With as many nodes as replicas, the replica is rebuilt on the node that lost its disk.
#[test]
fn a_disk_that_was_exchanged_for_an_empty_one_is_filled() {
    on_cluster(quick(3), |cluster, dir| {
        write(cluster, 24);
        let empty = dir.join("another-disk");
        std::fs::create_dir(&empty).unwrap();
        cluster.stop(2).unwrap();
        let other: &Path = &empty;
        // The new disk is slow, so that the test can observe the rebuild.
        let slow = "slow-write=1/1,hold=200";
        let args = ["--disk".into(), other.into(), "--fault".into(), slow.into()];
        cluster.start_with(2, &args).unwrap();
        let old = cluster.json(0, &["volume", "show", VOLUME]).unwrap();
        let old: Vec<Value> =
            old["replicas"].as_array().unwrap().iter().map(|r| r["id"].clone()).collect();
        let renewed = |volume: &Value| {
            let all = volume["replicas"].as_array();
            let new = |replica: &Value| !old.contains(&replica["id"]);
            healthy_without(volume, "")
                && all.is_some_and(|all| all.iter().filter(|r| new(r)).count() == 1)
        };
        let show = ["volume", "show", VOLUME];
        let filled = |volume: &Value| {
            let all = volume["replicas"].as_array();
            let far = |replica: &Value| {
                let fill = &replica["fill"];
                fill["copied_bytes"].as_u64() > Some(0) && fill["percent"].as_u64() < Some(100)
            };
            all.is_some_and(|all| all.iter().any(far))
        };
        cluster.wait(0, &show, COME_UP_MAX, "a replica that is being filled", filled).unwrap();
        cluster.wait(0, &show, COME_UP_MAX, "a new replica", renewed).unwrap();
        cluster.identical(0).unwrap();
    });
}

#[test]
fn a_node_is_drained_and_removed() {
    on_cluster(quick(4), |cluster, _| {
        let leaves = cluster.holders(0).unwrap().into_iter().find(|holder| *holder != 0).unwrap();
        let name = cluster.name(leaves);
        let said = cluster.try_cli(0, &["node", "drain", name]).unwrap();
        assert!(
            said.code == 0 && said.err.contains("it can be removed"),
            "{} {}",
            said.out,
            said.err
        );
        wait_without(cluster, 0, name);
        let nodes = cluster.json(0, &["node", "list"]).unwrap();
        let duty =
            nodes.as_array().unwrap().iter().find(|node| node["name"] == name).unwrap()["duty"]
                .clone();
        assert_eq!(duty, "draining");
        cluster.identical(0).unwrap();
        // Any node reports the events of all nodes.
        let events = cluster.cli(leaves, &["events"]).unwrap();
        for what in [
            "volume demo: building a new replica on node",
            &format!("replica on {name}, which is no longer needed"),
        ] {
            assert!(events.contains(what), "{what}: {events}");
        }
        cluster.stop(leaves).unwrap();
        cluster.cli(0, &["node", "remove", name]).unwrap();
    });
}

#[test]
fn an_engine_leaves_a_node_that_is_drained_and_its_clients_may_stay() {
    on_cluster(quick(4), |cluster, _| {
        let name = cluster.name(0);
        let target = cluster.target(0);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let connection = Connection::open(&target.endpoints[0], VOLUME).await.unwrap();
            for round in 0..2 {
                let (command, data) = (wire::CMD_WRITE, vec![round + 1; 4096]);
                let offset = u64::from(round) * 4096;
                connection
                    .call(Request { command, flags: 0, offset, len: 4096, data: &data })
                    .await
                    .unwrap();
                if round == 0 {
                    cluster.cli(1, &["node", "drain", name, "--no-wait"]).unwrap();
                    let gone = |volume: &Value| {
                        volume["state"] == "serving" && volume["attached"]["node"] != name
                    };
                    let show = ["volume", "show", VOLUME];
                    cluster.wait(1, &show, COME_UP_MAX, "an engine elsewhere", gone).unwrap();
                    let volume = cluster.json(1, &show).unwrap();
                    assert_eq!(volume["clients"][0]["through"], name, "{volume}");
                }
            }
            let found = connection.read(0, 8192).await.unwrap();
            assert!(found[..4096].iter().all(|b| *b == 1) && found[4096..].iter().all(|b| *b == 2));
            // The drain reports that the node still has clients, and waits for them.
            let asks = cluster.clone();
            let drain = tokio::task::spawn_blocking(move || {
                asks.try_cli(1, &["node", "drain", asks.name(0)]).unwrap()
            });
            wait_without(cluster, 1, name);
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert!(!drain.is_finished());
            drop(connection);
            let said = drain.await.unwrap();
            let heard =
                said.err.contains("clients of demo") && said.err.contains("it can be removed");
            assert!(said.code == 0 && heard, "{} {}", said.out, said.err);
        });
        cluster.stop(0).unwrap();
        cluster.cli(1, &["node", "remove", name]).unwrap();
    });
}

#[test]
fn a_volume_gets_more_replicas_and_fewer_while_it_is_used() {
    on_cluster(quick(3), |cluster, _| {
        let count = |wanted: usize| {
            move |volume: &Value| {
                volume["health"]["state"] == "healthy"
                    && volume["replicas"].as_array().is_some_and(|all| all.len() == wanted)
            }
        };
        let show = ["volume", "show", VOLUME];
        for wanted in [1, 2, 3] {
            cluster.cli(0, &["volume", "replicas", VOLUME, &wanted.to_string()]).unwrap();
            cluster.wait(0, &show, COME_UP_MAX, "so many replicas", count(wanted)).unwrap();
        }
        cluster.identical(0).unwrap();
    });
}

/// Clients notice nothing, unless they were connected to the node that is killed.
#[test]
fn nodes_and_disks_are_replaced_and_restarted_in_turn() {
    on_cluster(Setup::five_that_heal_soon(), |cluster, dir| {
        let work = [Fault::ReplaceNode, Fault::ExchangeDisk, Fault::Service];
        let outcome = faults::run_alone(cluster, Load { seed: 17, ..Load::default() }, &work);
        let (report, seen) = outcome
            .unwrap_or_else(|error| panic!("{error}\nin {}\n{}", dir.display(), cluster.logs()));
        let verdict = report.verdict(OPERATIONS_MIN * work.len() as u64);
        assert!(verdict.is_ok(), "{verdict:?}\nin {}\n{}", dir.display(), cluster.logs());
        for one in seen {
            assert!(one.fault == Fault::ReplaceNode || one.unanswered == 0, "{one}");
        }
    });
}

/// A replica whose disk is much slower than the others is demoted, so that it cannot delay writes.
#[test]
fn a_replica_on_a_slow_disk_is_demoted() {
    let soon = ["--replace-after", "2s", "--shrink-after-ms", "500", "--rebalance", "asked"];
    let setup = Setup { nodes: 4, ..Setup::three().with(soon) };
    on_cluster(setup, |cluster, dir| {
        let slow = cluster.holders(0).unwrap().into_iter().find(|holder| *holder != 0).unwrap();
        let name = cluster.name(slow);
        cluster.stop(slow).unwrap();
        // Nearly every write takes longer than a tenth of --shrink-after-ms.
        let fault = "slow-write=1/1,hold=1000";
        cluster.start_with(slow, &["--fault".into(), fault.into()]).unwrap();
        let done = AtomicBool::new(false);
        let noticed = std::thread::scope(|scope| {
            scope.spawn(|| write_until(cluster, &done));
            let wanted = format!("the replica on {name} is too slow to vote");
            let deadline = Instant::now() + COME_UP_MAX;
            let said = || cluster.cli(0, &["events"]).unwrap_or_default().contains(&wanted);
            let noticed = loop {
                if said() || Instant::now() > deadline {
                    break said();
                }
                std::thread::sleep(Duration::from_millis(200));
            };
            done.store(true, Ordering::Relaxed);
            noticed
        });
        assert!(noticed, "in {}\n{}", dir.display(), cluster.logs());
    });
}

/// Writes a block now and then.
fn write_until(cluster: &Cluster, done: &AtomicBool) {
    let target = cluster.target(0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let connection = Connection::open(&target.endpoints[0], VOLUME).await.unwrap();
        while !done.load(Ordering::Relaxed) {
            let (command, data) = (wire::CMD_WRITE, vec![1; 4096]);
            let write = Request { command, flags: 0, offset: 0, len: 4096, data: &data };
            connection.call(write).await.unwrap();
            // At a higher rate, the slow replica would fall behind altogether.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}
