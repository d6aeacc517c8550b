//! `status`, `wal dump`, `replica inspect`.

use crate::support::qemu_io;
use holdfast_tests::fixture::Fixture;
use serde_json::Value;

#[test]
fn status_describes_the_running_cluster() {
    let fixture = Fixture::start(["--size", "64MiB", "--backend", "threads"]).unwrap();
    qemu_io(fixture.unix(), &["write -P 1 0 1M", "read 0 4k", "discard 0 64k", "flush"]);
    let status = fixture.status().unwrap();
    println!("{status:#}");
    assert!(status["disks"][0]["backend"].as_str().unwrap().contains("thread pool"));
    assert_eq!(status["disks"][0]["failure"], Value::Null);
    assert_eq!(status["disks"][0]["recovery"]["suspect"], false);
    let volume = &status["volumes"][0];
    assert_eq!(volume["name"], "demo");
    assert_eq!(volume["size_bytes"], 64 << 20);
    assert_eq!(volume["state"], "serving");
    assert!(volume["epoch"].as_u64().unwrap() >= 1);
    // The 1 MiB write takes four records, the discard one, and the start of the epoch one.
    assert!(volume["commit_lsn"].as_u64().unwrap() >= 6);
    assert_eq!(volume["counters"]["write_bytes"], 1 << 20);
    assert_eq!(volume["counters"]["errors"], 0);
    let output = fixture.ask("status");
    println!("{}", output.out);
    assert_eq!(output.code, 0);
    assert!(output.out.starts_with("healthy: 1 node, 1 disk, 1 volume\n"), "{}", output.out);
    assert!(!output.out.contains("last start") && !output.out.contains("EPOCH"), "{}", output.out);
    for word in ["demo", "serving", "64MiB", "thread pool"] {
        assert!(output.out.contains(word), "{word}\n{}", output.out);
    }
}

#[test]
fn dump_and_inspect_read_a_stopped_node() {
    let mut fixture = Fixture::start(["--size", "64MiB"]).unwrap();
    qemu_io(
        fixture.unix(),
        &["write -P 1 0 256k", "write -P 2 1M 4k", "write -P 3 2M 512", "discard 0 64k"],
    );
    fixture.daemon.kill().unwrap();
    for words in [
        &["wal", "dump"][..],
        &["wal", "dump", "-o", "json"],
        &["replica", "inspect"],
        &["replica", "inspect", "--deep"],
        &["replica", "inspect", "--deep", "-o", "json"],
    ] {
        let output = fixture.holdfast(words).unwrap();
        println!("{}\n{}", words.join(" "), output.out);
        assert_eq!((output.code, output.err.as_str()), (0, ""), "{words:?}");
        assert!(!output.out.is_empty(), "{words:?}");
        if words.contains(&"json") {
            for line in output.out.lines().filter(|_| words[0] == "wal") {
                serde_json::from_str::<Value>(line).unwrap();
            }
        }
    }
    // The offline tools have changed nothing.
    fixture.start_again().unwrap();
    qemu_io(fixture.unix(), &["read -P 0 0 64k"]);
    fixture.daemon.stop().unwrap();
    assert_eq!(fixture.ask("replica inspect --deep").code, 0);
}
