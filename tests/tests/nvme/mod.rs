//! Tests the daemon's NVMe/TCP sockets with a scripted host. `tests/vm` has the kernel's host.

#[path = "../../../frontend/tests/nvme/wire.rs"]
#[allow(dead_code)]
mod wire;

use holdfast_tests::{
    Error, Result,
    cluster::{COME_UP_MAX, Cluster, Setup, VOLUME},
    fixture::Fixture,
    nvme::Controller,
    tools,
};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::MetadataExt as _,
    time::Duration,
};
use wire::{Answer, Answer::*, HOST, capsule, command, io};

/// Sends `bytes`, and returns the next answer.
fn exchange(mut queue: &TcpStream, bytes: &[u8]) -> Answer {
    queue.write_all(bytes).unwrap();
    loop {
        let mut pdu = vec![0; 8];
        queue.read_exact(&mut pdu).unwrap();
        pdu.resize(wire::dword(&pdu, 4) as usize, 0);
        queue.read_exact(&mut pdu[8..]).unwrap();
        if let Some(answer) = wire::answers(&pdu).pop() {
            return answer;
        }
    }
}

#[test]
fn the_printed_address_serves_the_volume_until_it_is_detached_or_the_cluster_is_secured() {
    let fixture = Fixture::start(["--size", "64MiB", "--nvme", "127.0.0.1:0"]).unwrap();
    let shown = fixture.holdfast(&["volume", "show", "demo"]).unwrap().out;
    let (_, line) = shown.split_once("nvme connect -t tcp -a 127.0.0.1 -s ").expect(&shown);
    let (port, nqn) = line.lines().next().unwrap().split_once(" -n ").unwrap();
    let other_id = nqn.replace(":demo:", ":demo:0");
    let connect = |nqn, queue, controller| {
        let stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        (exchange(&stream, &wire::connect(HOST, nqn, queue, controller)), stream)
    };
    assert_eq!(
        connect(&other_id, 0, 0xffff).0,
        Failed(0x182),
        "an NQN with another volume id must be refused"
    );

    let (Done(controller), mut admin) = connect(nqn, 0, 0xffff) else { panic!("refused") };
    assert_eq!(exchange(&admin, &wire::enable()), Done(0));
    exchange(&admin, &wire::read_ana_log());
    exchange(&admin, &[]);
    let (_, mut queue) = connect(nqn, 1, controller as u16);
    // Disable the keep-alive timeout, and enable ANA notices.
    exchange(&admin, &capsule(command(9, &[0x0f, 0], 0), &[]));
    exchange(&admin, &capsule(command(9, &[0x0b, 0x800], 0), &[]));
    let mut data: Vec<u8> = (0..1 << 20).map(|at| (at % 251) as u8).collect();
    assert_eq!(exchange(&queue, &capsule(io(1, 1, data.len()), &[])), Ready(0, 1 << 20));
    queue.write_all(&wire::data(0, 0, &data, true)).unwrap();
    let event_request = capsule(command(0x0c, &[], 0), &[]);
    assert_eq!(exchange(&admin, &event_request), Done(0x0c_0302));
    let unconfirmed = exchange(&queue, &capsule(io(2, 1, 512), &[]));
    assert_eq!((unconfirmed, exchange(&queue, &[])), (Data(vec![0; 512]), Done(0)));
    admin.write_all(&event_request).unwrap();
    assert_eq!(exchange(&queue, &[]), Done(0));
    let deallocate_sector = capsule(command(9, &[0, 4], 16), &wire::bytes(&[0, 1, 3, 0]));
    assert_eq!(exchange(&queue, &deallocate_sector), Done(0));
    data[1024..1536].fill(0);
    assert!(exchange(&queue, &capsule(io(2, 1, data.len()), &[])) == Data(data));

    fixture.holdfast(&["volume", "detach", "demo"]).unwrap();
    admin.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(connect(nqn, 0, 0xffff).0, Failed(0x4184));
    for change in
        [&["volume", "delete", "demo"][..], &["volume", "create", "demo", "--size", "1MiB"]]
    {
        assert_eq!(fixture.holdfast(change).unwrap().code, 0);
        assert_eq!(connect(nqn, 0, 0xffff).0, Failed(0x4184), "{change:?}");
    }
    // Linux before 6.10 ignores the refusals, and must find a subsystem without a namespace.
    assert_eq!(connect(nqn, 0, 0xffff).0, Failed(0x4184));
    let (Done(controller), admin) = connect(nqn, 0, 0xffff) else { panic!("refused") };
    exchange(&admin, &wire::enable());
    let mut namespaces = command(6, &[2], 4096);
    namespaces[1] = 0;
    assert!(exchange(&admin, &capsule(namespaces, &[])) == Data(vec![0; 4096]));
    let (_, queue) = connect(nqn, 1, controller as u16);
    assert_eq!(exchange(&queue, &capsule(io(2, 0, 512), &[])), Failed(0x400b));
    let discovery = "nqn.2014-08.org.nvmexpress.discovery";
    assert!(matches!(connect(discovery, 0, 0xffff).0, Done(_)));
    let secured = fixture.holdfast(&["cluster", "secure"]).unwrap();
    assert_eq!(connect(discovery, 0, 0xffff).0, Failed(0x4184), "{secured:?}");
}

fn cluster(dir: &tempfile::TempDir) -> Cluster {
    cluster_of(dir, Setup::three().sharded())
}

fn cluster_of(dir: &tempfile::TempDir, setup: Setup) -> Cluster {
    let setup = Setup { nvme: true, ..setup.with(["--iscsi", "127.0.0.1:0"]) };
    Cluster::with_volume(dir.path(), setup, 64 << 20).unwrap()
}

fn show(cluster: &Cluster, node: usize) -> serde_json::Value {
    let serves = |volume: &serde_json::Value| volume["state"] == "serving";
    cluster.wait(node, &["volume", "show", VOLUME], COME_UP_MAX, "a served volume", serves).unwrap()
}

pub(crate) fn nqn(cluster: &Cluster, node: usize) -> String {
    show(cluster, node)["attached"]["nvme"]["nqn"].as_str().unwrap().to_owned()
}

pub(crate) async fn connect(cluster: &Cluster, node: usize, nqn: &str) -> Result<Controller> {
    Controller::connect(|| cluster.dial_nvme(node), HOST, nqn).await
}

fn status<T>(outcome: Result<T>) -> u32 {
    match outcome {
        Ok(_) => 0,
        Err(Error::Refused { errno, .. }) => errno,
        Err(error) => panic!("{error}"),
    }
}

/// Returns the status of a write. Like any host, it retries after a path error.
async fn write(path: &mut Controller, value: u8) -> u32 {
    for _ in 0..100 {
        match status(path.write(0, &[value; 4096]).await) {
            0x300 => {}
            other => return other,
        }
    }
    panic!("the path does not recover");
}

#[tokio::test]
async fn every_node_is_a_path_but_not_for_a_former_attachment_or_reader() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(&dir);
    let former = nqn(&cluster, 0);
    for node in 0..3 {
        let mut path = connect(&cluster, node, &former).await.unwrap();
        assert_eq!(path.read(0, 4096).await.unwrap(), [node as u8; 4096]);
        assert_eq!(write(&mut path, node as u8 + 1).await, 0);
    }
    // A plain NBD client at such a path could belong to an earlier attachment.
    let admits_nbd = |node| {
        let uri = format!("nbd+unix:///{VOLUME}?socket={}/nbd.sock", cluster.dir(node).display());
        tools::run(&mut holdfast_tests::command!("nbdinfo", "--size", &uri)).unwrap().code == 0
    };
    cluster.cli(2, &["volume", "relay", VOLUME, "--node", "node3"]).unwrap();
    assert_eq!([0, 1, 2].map(admits_nbd), [true, false, true]);
    for (node, name) in [(1, "node2"), (0, "node1")] {
        cluster.cli(node, &["volume", "move", VOLUME, name]).unwrap();
        assert!(!admits_nbd(1), "the engine has moved to {name}");
    }
    cluster.cli(0, &["volume", "attach", VOLUME, "--node", "node2"]).unwrap();
    for node in 0..3 {
        let knows = |volume: &serde_json::Value| volume["attached"]["node"] == "node2";
        cluster
            .wait(node, &["volume", "show", VOLUME], COME_UP_MAX, "the takeover", knows)
            .unwrap();
        assert_eq!(status(connect(&cluster, node, &former).await), 0x4184);
    }

    cluster.cli(2, &["volume", "attach", VOLUME, "--node", "node3", "--read-only"]).unwrap();
    let (writer, reader) = (nqn(&cluster, 1), nqn(&cluster, 2));
    assert_eq!(write(&mut connect(&cluster, 2, &reader).await.unwrap(), 9).await, 0x4020);
    assert_eq!(status(connect(&cluster, 2, &writer).await), 0x181);
    cluster.cli(2, &["volume", "detach", VOLUME, "--node", "node3"]).unwrap();
    assert_eq!(status(connect(&cluster, 2, &reader).await), 0x181);
    assert_eq!(show(&cluster, 2)["relays"], serde_json::json!([]));
}

#[tokio::test]
async fn a_reservation_restricts_other_hosts_and_iscsi_on_every_node() {
    reserve_and_preempt(Setup::three().sharded()).await;
}

#[tokio::test]
async fn a_reservation_covers_all_stripes() {
    reserve_and_preempt(Setup::three().striped(2)).await;
}

async fn reserve_and_preempt(setup: Setup) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster_of(&dir, setup);
    let (nqn, url) = (nqn(&cluster, 0), show(&cluster, 0)["attached"]["iscsi"].take());
    let iscsi_writes = || {
        let url = url.as_str().unwrap();
        let mut qemu = holdfast_tests::command!("qemu-io", "-f", "raw", "-c", "write 8M 4k", url);
        tools::run(&mut qemu).unwrap().code == 0
    };
    std::fs::write(cluster.dir(2).with_extension("hosts"), "nqn.other *").unwrap();
    let mut other = Controller::connect(|| cluster.dial_nvme(2), "nqn.other", &nqn).await.unwrap();
    let mut holder = connect(&cluster, 1, &nqn).await.unwrap();
    assert_eq!(write(&mut other, 1).await, 0);
    holder.reserve(0x0d, 0, &[0, 1]).await.unwrap();
    holder.reserve(0x11, 0x100, &[1, 0]).await.unwrap();
    assert_eq!(write(&mut connect(&cluster, 0, &nqn).await.unwrap(), 2).await, 0);
    assert_eq!((write(&mut other, 3).await, iscsi_writes()), (0x4083, false));

    other.reserve(0x0d, 0, &[0, 2]).await.unwrap();
    other.reserve(0x11, 0x101, &[2, 1]).await.unwrap();
    assert_eq!(write(&mut holder, 4).await, 0x4083);
    assert_eq!(holder.read(0, 4096).await.unwrap(), [2; 4096]);
    other.reserve(0x15, 0x100, &[2]).await.unwrap();
    assert_eq!((write(&mut holder, 5).await, iscsi_writes()), (0, true));
}

#[tokio::test]
async fn the_local_host_needs_the_secret_in_the_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(&dir);
    let file = cluster.dir(0).join("nvme.local");
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    let line = std::fs::read_to_string(file).unwrap();
    let host = format!("nqn.2014-08.org.nvmexpress:uuid:{}", line.split(' ').nth(1).unwrap());
    for (node, expected) in [(0, 0x4191), (1, 0x4184)] {
        let connected =
            Controller::connect(|| cluster.dial_nvme(node), &host, &nqn(&cluster, 0)).await;
        assert_eq!(status(connected), expected);
    }
}

#[tokio::test]
async fn subsystems_differ_in_their_identifiers_and_their_paths_do_not() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(&dir);
    let id_at = async |node| connect(&cluster, node, &nqn(&cluster, node)).await.unwrap().nguid;
    let mut ids = Vec::new();
    for writer in ["node1", "node2", "node1"] {
        cluster.run_at(0, &format!("volume attach demo --node {writer}"));
        cluster.run_at(2, "volume attach demo --node node3 --read-only");
        assert_eq!(id_at(0).await, id_at(1).await);
        ids.extend([id_at(0).await, id_at(2).await]);
    }
    assert_eq!(
        format!("{:032x}", ids[0]),
        show(&cluster, 0)["id"].as_str().unwrap().replace('-', "")
    );
    assert_eq!(std::collections::BTreeSet::from_iter(&ids).len(), 6, "{ids:x?}");
}

#[tokio::test]
async fn hosts_on_two_nodes_count_with_compare_and_write_and_lose_no_increment() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = cluster(&dir);
    std::fs::write(cluster.dir(2).with_extension("hosts"), "nqn.other *").unwrap();
    let count = async |node, host| {
        let mut path =
            Controller::connect(|| cluster.dial_nvme(node), host, &nqn(&cluster, 0)).await.unwrap();
        let mut won = Vec::new();
        for value in 0..100 {
            match status(path.compare_and_write(512, &[value; 512], &[value + 1; 512]).await) {
                0 => won.push(value),
                lost => assert_eq!(lost, 0x4285),
            }
        }
        won
    };
    let mut won = <[_; 2]>::from(tokio::join!(count(1, HOST), count(2, "nqn.other"))).concat();
    won.sort_unstable();
    assert_eq!(won, Vec::from_iter(0..100));
}
