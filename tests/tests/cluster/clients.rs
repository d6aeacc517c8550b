//! Tests clients of an unavailable volume, and the cleanup of clients that vanish.

use crate::support::{demo_cluster, items, soon};
use holdfast_tests::cluster::{Setup, VOLUME};
use holdfast_tests::device::Process;
use holdfast_tests::{command, tools};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Stdio};
use std::time::{Duration, Instant};

#[test]
fn a_volume_without_a_quorum_refuses_clients_with_the_reason_until_it_recovers() {
    let cluster = &demo_cluster(Setup::three());
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    cluster.start(0).unwrap();
    let socket = cluster.dir(0).join("nbd.sock");
    let uri = format!("nbd+unix:///{VOLUME}?socket={}", socket.display());
    soon("the socket", || std::os::unix::net::UnixStream::connect(&socket).is_ok());
    let output = tools::run(&mut command!("qemu-img", "info", &uri)).unwrap();
    println!("{}", output.err);
    assert_ne!(output.code, 0);
    let reason = "is waiting for a majority of its replicas: node2, node3 are unavailable";
    assert!(output.err.contains(reason), "{output:?}\n{}", cluster.logs());
    // The volume's state also shows the reason, without any client.
    cluster.until_volume(0, |volume| volume["state"].as_str().is_some_and(|s| s.contains(reason)));

    // A client that connects just before the quorum returns is served as soon as it does.
    cluster.start(1).unwrap();
    soon("a read", || {
        let output =
            tools::run(&mut command!("qemu-io", "-f", "raw", "-c", "read 0 4k", &uri)).unwrap();
        // A client may be refused in the handshake, but gets no I/O error once it is admitted.
        assert!(output.code == 0 || output.err.contains("server reported"), "{output:?}");
        output.code == 0
    });
    cluster.start(2).unwrap();
}

/// A client in a namespace, which reads for each line that it is sent.
struct Idle(Process, BufReader<ChildStdout>);

impl Idle {
    fn start(mut command: std::process::Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let mut idle = Self(Process(child), output);
        idle.has_read();
        idle
    }

    fn has_read(&mut self) {
        let mut line = String::new();
        self.1.read_line(&mut line).unwrap();
        assert_eq!(line, "read\n");
    }

    fn ask(&mut self) {
        self.0.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    }
}

#[test]
fn an_unreachable_client_survives_a_short_partition_and_is_dropped_after_a_long_one() {
    let cluster = &demo_cluster(Setup::three().in_namespaces());
    let network = cluster.network();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients/crowd.py");
    let uri = format!("nbd://{}:10809/{VOLUME}", network.address(0));
    let client = |space| {
        let mut command = network.command(space, "/usr/bin/python3");
        command.arg("-B").arg(&file).args(["idle", &uri]);
        Idle::start(command)
    };
    let sessions = || {
        let volume = cluster.show_at(0, "volume show demo");
        volume["sessions"].as_u64().unwrap()
    };
    let (mut stays, mut vanishes, mut idle) = (client(1), client(2), client(2));
    assert_eq!(sessions(), 3);
    // The volume's status lists both client machines.
    let volume = cluster.show_at(0, "volume show demo");
    let machines: Vec<_> = items(&volume["clients"]).collect();
    let has = |space, connections: u64| {
        let address = network.address(space).to_string();
        machines.iter().any(|c| c["machine"] == *address && c["connections"] == connections)
    };
    assert!(machines.len() == 2 && has(1, 1) && has(2, 2), "{machines:?}");
    assert!(cluster.logs().contains("clients on several machines can write to this volume"));

    network.cut(0, 2).unwrap();
    // One client sends a request during the partition. The other, on the same machine, stays
    // idle.
    vanishes.ask();
    std::thread::sleep(Duration::from_secs(10));
    network.join(0, 2).unwrap();
    vanishes.has_read();
    idle.ask();
    idle.has_read();
    assert_eq!(sessions(), 3);

    network.cut(0, 2).unwrap();
    let began = Instant::now();
    vanishes.ask();
    while sessions() > 1 {
        assert!(began.elapsed() < Duration::from_secs(60), "{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(200));
    }
    println!("gone after {:?}", began.elapsed());
    assert!(began.elapsed() > Duration::from_secs(15), "the clients were dropped too early");
    stays.ask();
    stays.has_read();
}
