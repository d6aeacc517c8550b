//! A log reader, a name server, a key server or a file hangs (ADR 0108).

use super::volume::{admitted, read, wait_healthy, write, write_block};
use crate::nvme;
use crate::support::{items, soon};
use holdfast_tests::{
    cluster::{COME_UP_MAX, Cluster, Setup},
    command,
    injectors::{NameServer, start_by_name, wrap},
    small_disk::SmallDisk,
    tools,
};
use rustix::fs::OFlags;
use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpListener,
    os::unix::fs::{OpenOptionsExt as _, symlink},
    path::Path,
};

/// Waits until `status` and `explain` at `asked` name that part of the node `sick`.
fn until_named(cluster: &Cluster, asked: usize, sick: usize, part: &str) {
    let words = format!("The {part} of node {}", cluster.name(sick));
    cluster.until_at(asked, "status", |it| it["conditions"].to_string().contains(&words));
    cluster.until_at(asked, "explain", |it| it["findings"].to_string().contains(&words));
}

#[test]
fn a_stalled_log_reader_stops_no_volume_and_loses_no_audit_record() {
    let cluster = &Cluster::temporary(Setup::three());
    let path = cluster.root().join("pipe");
    tools::succeed(&mut command!("mkfifo", &path)).unwrap();
    let flags = OFlags::NONBLOCK.bits() as i32;
    let mut pipe = File::options().read(true).write(true).custom_flags(flags).open(&path).unwrap();
    let fill = |pipe: &mut File| while pipe.write_all(b"\n").is_ok() {};
    let redirect = || command!("sh", "-c", r#"exec "$@" 2>"$0""#, &path);
    let start = |node: usize| match node {
        0 => cluster.start_as(0, |it| wrap(it, redirect())),
        _ => cluster.start(node),
    };
    cluster.bootstrap(start).unwrap();
    cluster.create_volume(&["--size", "64MiB"]).unwrap();

    fill(&mut pipe);
    cluster.stop(2).unwrap();
    cluster.start(2).unwrap();
    write(cluster, 0, 0..8, 1);
    cluster.run_at(0, "volume create delayed --size 16MiB");
    until_named(cluster, 1, 0, "log reader");
    let has_record =
        |log: &str, name: &str| log.lines().any(|it| it.contains("audit") && it.contains(name));
    let mut log = Vec::new();
    soon("the audit record", || {
        // The read ends with an error when the pipe is empty.
        let _ = pipe.read_to_end(&mut log);
        has_record(&String::from_utf8_lossy(&log), "delayed")
    });
    cluster.until_status_is_healthy(1);

    fill(&mut pipe);
    cluster.run_at(0, "volume create rescued --size 16MiB");
    cluster.stop(0).unwrap();
    let rescued = fs::read_to_string(cluster.dir(0).join("unwritten.log")).unwrap();
    assert!(has_record(&rescued, "rescued"), "{rescued}");
}

#[test]
fn volumes_are_attached_while_one_or_all_name_servers_are_down() {
    let cluster = &Cluster::temporary(Setup::three().in_namespaces());
    let hosts = ["127.0.0.8", "127.0.0.9"];
    let outages =
        hosts.map(|host| [0, 1, 2].map(|node| NameServer::start(cluster, node, host).unwrap()));
    let start = |node: usize| start_by_name(cluster, node, &hosts);
    cluster.bootstrap(start).unwrap();
    cluster.create_volume(&["--size", "64MiB"]).unwrap();
    write(cluster, 0, 0..8, 1);
    for servers in &outages {
        cluster.run_at(0, "volume detach demo");
        servers.iter().for_each(|server| server.set_down(true));
        cluster.attach(0).unwrap();
        assert_eq!(read(cluster, 0, 0..8), [1; 8]);
        until_named(cluster, 1, 0, "name server");
    }
    // A new process knows no addresses, so its first lookups have to outlast the dead server.
    outages[1].iter().for_each(|server| server.set_down(false));
    cluster.kill(2).unwrap();
    start(2).unwrap();
    until_named(cluster, 2, 0, "name server");
    outages.iter().flatten().for_each(|server| server.set_down(false));
    cluster.until_status_is_healthy(0);
}

#[test]
fn a_name_server_that_answers_with_errors_is_named() {
    const HOST: &str = "127.0.0.8";
    const SERVFAIL: u8 = 2;
    const REFUSED: u8 = 5;
    let cluster = &Cluster::temporary(Setup::three().in_namespaces());
    let servers = [0, 1, 2].map(|node| NameServer::start(cluster, node, HOST).unwrap());
    cluster.bootstrap(|node| start_by_name(cluster, node, &[HOST])).unwrap();
    (0..3).for_each(|node| cluster.until_status_is_healthy(node));
    servers[0].set_response_code(SERVFAIL);
    servers[1].set_response_code(REFUSED);
    (0..2).for_each(|sick| until_named(cluster, 2, sick, "name server"));
    servers.iter().for_each(|server| server.set_response_code(0));
    cluster.until_status_is_healthy(2);
}

/// A frozen file system, which is thawed even if the test fails.
struct Frozen<'a>(&'a Path);

impl<'a> Frozen<'a> {
    fn new(mount: &'a SmallDisk) -> Self {
        tools::succeed(&mut command!("fsfreeze", "--freeze", mount.path())).unwrap();
        Self(mount.path())
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = tools::run(&mut command!("fsfreeze", "--unfreeze", self.0));
    }
}

#[test]
fn a_leader_whose_data_directory_hangs_is_named_and_keeps_serving() {
    let dir = tempfile::tempdir().unwrap();
    let mounts = ["a", "b", "c"].map(|name| SmallDisk::new(dir.path(), name, 64 << 20).unwrap());
    let cluster = &Cluster::temporary(Setup::three());
    for (node, mount) in mounts.iter().enumerate() {
        let (data, disk) = (mount.path().join("data"), cluster.root().join(format!("disk{node}")));
        fs::create_dir(&data).unwrap();
        fs::create_dir(&disk).unwrap();
        symlink(data, cluster.dir(node)).unwrap();
        cluster.exchange_disk(node, disk);
    }
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    let status =
        cluster.until_at(0, "status", |it| items(&it["nodes"]).any(|it| it["role"] == "leader"));
    let leader = items(&status["nodes"]).find(|it| it["role"] == "leader").unwrap();
    let sick = (0..3).find(|node| leader["name"] == cluster.name(*node)).unwrap();
    let other = (sick + 1) % 3;
    cluster.create_volume(&["--size", "64MiB"]).unwrap();
    cluster.run_at(0, "volume detach demo");
    cluster.attach(sick).unwrap();
    cluster.wait_healthy(sick).unwrap();

    let frozen = Frozen::new(&mounts[sick]);
    until_named(cluster, other, sick, "metadata store");
    until_named(cluster, sick, sick, "data directory");
    cluster.run_at(other, &format!("node tag {} changed", cluster.name(other)));
    write(cluster, sick, 0..8, 1);
    assert_eq!(read(cluster, sick, 0..8), [1; 8]);
    drop(frozen);
    cluster.until_status_is_healthy(sick);

    cluster.stop(other).unwrap();
    let frozen = Frozen::new(&mounts[other]);
    cluster.start(other).unwrap();
    cluster.until_at(sick, "status", |it| it["conditions"].to_string().contains("node-down"));
    write(cluster, sick, 0..8, 2);
    drop(frozen);
    cluster.until_status_is_healthy(other);
}

#[test]
fn a_hung_access_file_is_named_and_leaves_the_node_manageable() {
    let cluster = &Cluster::formed(Setup { nodes: 1, nvme: true, ..Setup::three() });
    let (file, pipe) = (cluster.dir(0).with_extension("hosts"), cluster.root().join("pipe"));
    tools::succeed(&mut command!("mkfifo", &pipe)).unwrap();
    fs::rename(pipe, file).unwrap();
    until_named(cluster, 0, 0, "key or access file");
}

#[test]
fn a_silent_key_server_fails_the_request_and_is_named() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let source =
        format!("--wrapping-key=vault:http://{}/v1/transit/keys/a", server.local_addr().unwrap());
    let cluster = &Cluster::temporary(Setup { nodes: 1, ..Setup::three().with([source]) });
    cluster.bootstrap(|node| cluster.start_as(node, |it| it.env("VAULT_TOKEN", "test"))).unwrap();
    cluster.ask(0, "volume create db --size 16MiB --encrypted").exits(1, "no answer within");
    until_named(cluster, 0, 0, "key server");
}

#[test]
fn a_node_starts_without_a_hung_disk_and_opens_it_later() {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "hung", 512 << 20).unwrap();
    let cluster = &Cluster::formed(Setup { nodes: 1, ..Setup::three() });
    cluster.run_at(0, "volume create demo --size 16MiB --replicas 1");
    cluster.attach(0).unwrap();
    write(cluster, 0, 0..8, 1);
    cluster.run_at(0, &format!("disk add {}", mount.disk().display()));
    cluster.stop(0).unwrap();

    let frozen = Frozen::new(&mount);
    cluster.start(0).unwrap();
    cluster.until_at(0, "disk list", |it| it.to_string().contains("did not answer within"));
    cluster.wait_served(0).unwrap();
    assert_eq!(read(cluster, 0, 0..8), [1; 8]);
    drop(frozen);
    cluster.until_at(0, "disk list", |it| items(it).all(|disk| disk["failure"].is_null()));
}

#[test]
fn a_stalled_standard_output_is_named_and_the_node_can_stop() {
    let cluster = &Cluster::formed(Setup { nodes: 1, ..Setup::three() });
    let path = cluster.root().join("pipe");
    tools::succeed(&mut command!("mkfifo", &path)).unwrap();
    let flags = OFlags::NONBLOCK.bits() as i32;
    let mut pipe = File::options().read(true).write(true).custom_flags(flags).open(&path).unwrap();
    while pipe.write_all(b"\n").is_ok() {}
    cluster.stop(0).unwrap();
    let redirect = command!("sh", "-c", r#"exec "$@" >"$0""#, &path);
    cluster.start_as(0, |it| wrap(it, redirect)).unwrap();
    until_named(cluster, 0, 0, "log reader");
    cluster.stop(0).unwrap();
}

#[test]
fn an_audit_log_that_refuses_entries_is_named() {
    let cluster = &Cluster::formed(Setup::three());
    let file = cluster.dir(0).join("audit/changes.0.jsonl");
    cluster.run_at(0, "node tag node1 first");
    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    cluster.run_at(0, "node tag node1 delayed");
    until_named(cluster, 1, 0, "data directory");
    let partial = cluster.ask(1, "audit").exits(0, "its audit entries are missing");
    assert!(partial.err.contains("node1") && !partial.err.contains("node2"), "{partial:?}");
    fs::remove_dir(&file).unwrap();
    cluster.until_status_is_healthy(0);
    soon("every node's entries", || !cluster.ask(1, "audit").err.contains("missing"));
    cluster.until_at(0, "audit", |it| it.to_string().contains("delayed"));
}

#[test]
fn a_hung_audit_log_is_named_and_holds_up_no_change() {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "audit", 64 << 20).unwrap();
    let cluster = &Cluster::formed(Setup { nodes: 1, ..Setup::three() });
    let audit = cluster.dir(0).join("audit");
    // The directory exists only after the first record.
    let _ = fs::remove_dir_all(&audit);
    symlink(mount.path(), audit).unwrap();
    let frozen = Frozen::new(&mount);
    cluster.run_at(0, "volume create delayed --size 16MiB --replicas 1");
    until_named(cluster, 0, 0, "data directory");
    drop(frozen);
    cluster.until_at(0, "audit", |it| it.to_string().contains("delayed"));
}

/// Returns a cluster whose first node keeps its data directory, but not its disk, on `mount`.
fn with_data_on(mount: &SmallDisk, setup: Setup) -> Cluster {
    let cluster = Cluster::temporary(setup);
    let (data, disk) = (mount.path().join("data"), cluster.root().join("disk0"));
    fs::create_dir(&data).unwrap();
    fs::create_dir(&disk).unwrap();
    symlink(data, cluster.dir(0)).unwrap();
    cluster.exchange_disk(0, disk);
    cluster.bootstrap(|node| cluster.start(node)).unwrap();
    cluster
}

#[test]
fn a_snapshot_whose_intent_timed_out_does_not_block_its_volume() {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "a", 64 << 20).unwrap();
    let cluster = &with_data_on(&mount, Setup { nodes: 1, ..Setup::three() });
    cluster.run_at(0, "volume create demo --size 8MiB --replicas 1");
    cluster.attach(0).unwrap();
    cluster.run_at(0, "snapshot create demo kept");
    // If another write hangs first, the request fails before it proposes its intent.
    soon("a timeout", || {
        cluster.run_at(0, "node tag node1 before");
        let _frozen = Frozen::new(&mount);
        cluster.ask(0, "snapshot create demo late").err.contains("may have been made")
    });
    // The intent is committed before this change. The wait is shorter than the leader's 90 s.
    cluster.run_at(0, "node tag node1 after");
    cluster.until_at(0, "snapshot list", |list| items(list).all(|it| it["name"] == "kept"));
    cluster.run_at(0, "volume detach demo");
    cluster.run_at(0, "snapshot revert demo@kept --accept-data-loss");
}

#[test]
fn a_replica_set_changes_promptly_while_the_engines_metadata_hangs() {
    // The engine gives the disk 5 s, and a wait for the local catalogue would add 10 s.
    lose_a_disk_while_metadata_hangs(14, |_| ());
}

#[test]
fn a_rejected_set_change_is_repeated_while_the_engines_metadata_hangs() {
    lose_a_disk_while_metadata_hangs(40, |cluster| {
        // The new learner advances the set's generation, and the engine does not learn of it.
        cluster.run_at(2, "node uncordon node3");
        cluster.run_at(2, "node drain node2 --no-wait");
        cluster.until_volume(2, |volume| items(&volume["replicas"]).count() == 3);
    });
}

fn lose_a_disk_while_metadata_hangs(pause_max_s: u64, before: fn(&Cluster)) {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "a", 64 << 20).unwrap();
    let cluster = &with_data_on(&mount, Setup::three());
    cluster.kill(1).unwrap();
    let fault = ["--fault", "slow-write=1000..1000000,hold=100000000"];
    cluster.start_with(1, &fault.map(Into::into)).unwrap();
    // The engine's node must lead, because it then never learns of its successor.
    let began = std::time::Instant::now();
    loop {
        cluster.until_status_is_healthy(0);
        let nodes = cluster.show_at(0, "node list");
        let leads =
            |name: &str| items(&nodes).any(|it| it["name"] == name && it["role"] == "leader");
        let Some(leader) = (1..3).find(|node| leads(cluster.name(*node))) else { break };
        assert!(began.elapsed() < 3 * COME_UP_MAX, "node1 wins no election: {nodes:#}");
        // A process draws its election timeout once, and the longest of the three never wins.
        cluster.kill(0).and_then(|()| cluster.start(0)).unwrap();
        cluster.until_status_is_healthy(0);
        cluster.kill(leader).unwrap();
        soon("a leader", || cluster.ask(0, "node tag node1 elected").code == 0);
        let args = fault.map(Into::into);
        cluster.start_with(leader, if leader == 1 { &args } else { &[] }).unwrap();
    }
    cluster.run_at(0, "node cordon node3");
    cluster.run_at(0, "volume create demo --size 64MiB --replicas 2");
    cluster.attach(0).unwrap();
    wait_healthy(cluster, 0, 2);

    let _frozen = Frozen::new(&mount);
    until_named(cluster, 2, 0, "metadata store");
    cluster.run_at(2, "node tag node3 changed");
    before(cluster);
    tools::block_on(async {
        let client = admitted(cluster, 0, "demo").await;
        let pause_max = std::time::Duration::from_secs(pause_max_s);
        for block in 0..1200 {
            let written = tokio::time::timeout(pause_max, write_block(&client, block, 7)).await;
            written.expect("the write hangs").unwrap();
        }
    });
    cluster.until_volume(2, |volume| {
        items(&volume["replicas"]).all(|it| it["voter"] == (it["node"] == "node1"))
    });
}

#[test]
fn a_reservation_is_enforced_through_another_path_while_the_engines_metadata_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "a", 64 << 20).unwrap();
    let cluster = &with_data_on(&mount, Setup { nvme: true, ..Setup::three() });
    cluster.run_at(0, "volume create demo --size 64MiB");
    cluster.attach(0).unwrap();
    cluster.run_at(0, "volume relay demo node2");
    wait_healthy(cluster, 0, 3);
    let nqn = nvme::nqn(cluster, 0);
    let _frozen = Frozen::new(&mount);
    until_named(cluster, 1, 0, "metadata store");
    cluster.run_at(1, "node tag node2 changed");
    tools::block_on(async {
        let mut host = nvme::connect(cluster, 1, &nqn).await.unwrap();
        host.reserve(0x0d, 0, &[0, 1]).await.unwrap();
        // The command is committed, but may time out before the engine has moved.
        let _ = host.reserve(0x11, 0x100, &[1, 0]).await;
        cluster.until_volume(1, |it| it["attached"]["node"] == "node2" && it["state"] == "serving");
        let mut host = nvme::connect(cluster, 1, &nqn).await.unwrap();
        host.reserve(0x11, 0x100, &[1, 0]).await.unwrap();
    });
}

#[test]
fn a_resize_names_the_hung_metadata_store_that_it_waits_for() {
    let dir = tempfile::tempdir().unwrap();
    let mount = SmallDisk::new(dir.path(), "a", 64 << 20).unwrap();
    let cluster = &with_data_on(&mount, Setup::three());
    cluster.run_at(0, "volume create demo --size 64MiB");
    cluster.attach(0).unwrap();
    wait_healthy(cluster, 0, 3);
    let frozen = Frozen::new(&mount);
    until_named(cluster, 1, 0, "metadata store");
    cluster.run_at(1, "node tag node2 changed");
    let said = cluster.root().join("said");
    let mut resize =
        cluster.cli_command(1, &["volume", "resize", "demo", "--size", "128MiB"]).unwrap();
    let mut resize = resize.stderr(File::create(&said).unwrap()).spawn().unwrap();
    soon("the remark", || fs::read_to_string(&said).unwrap().contains("this: The metadata store"));
    drop(frozen);
    assert!(resize.wait().unwrap().success());
}
