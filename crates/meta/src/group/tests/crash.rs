//! Kills a process while it proposes, and checks that all acknowledged commands survive.

use super::*;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command as Process, Stdio};

/// Tells the test binary that it is the child, and where its data is.
const DIR: &str = "HOLDFAST_META_CRASH_DIR";
/// How often the child is killed.
const ROUNDS: u128 = 12;

fn host(dir: &std::path::Path) -> Host {
    let mut host = Host::new(&Arc::default(), 1);
    // Low thresholds interleave snapshots and purges with the proposals.
    host.tuning = Tuning { snapshot_logs: 30, keep_logs: 5, ..host.tuning };
    std::os::unix::fs::symlink(dir, host.dir.path().join("meta")).unwrap();
    host
}

#[ignore = "is killed; started by the test below"]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn child() {
    let dir = std::env::var_os(DIR).unwrap();
    let mut host = host(dir.as_ref());
    host.join(&[]).await;
    propose(&host, put_node(1)).await.unwrap();
    let first = marks(host.group()).last().map_or(1, |last| last + 1);
    for number in first..u128::MAX {
        propose(&host, mark(number)).await.unwrap();
        println!("answered {number}");
    }
}

fn start(dir: &std::path::Path) -> Child {
    Process::new(std::env::current_exe().unwrap())
        .args(["--exact", "group::tests::crash::child", "--ignored", "--nocapture"])
        .env(DIR, dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_commands_survive_a_kill() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("meta");
    std::fs::create_dir(&data).unwrap();
    let mut answered = 0;
    for round in 0..ROUNDS {
        let mut child = start(&data);
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // Each round runs longer, so that kills happen before, during and after snapshots.
        let enough = 5 + 7 * round as usize;
        let numbers = lines.map_while(Result::ok).filter_map(|line| {
            line.split_once("answered ").and_then(|(_, number)| number.parse::<u128>().ok())
        });
        let mut seen = 0;
        for number in numbers {
            assert_eq!(number, if answered == 0 { 1 } else { answered.max(number) });
            answered = number;
            seen += 1;
            if seen == enough {
                child.kill().unwrap();
            }
        }
        assert!(seen >= enough, "the child ended by itself in round {round}");
        child.wait().unwrap();
    }
    let mut host = host(&data);
    host.join(&[]).await;
    host.group().read_barrier(LONG).await.unwrap();
    let marks = marks(host.group());
    assert_eq!(
        marks,
        (1..=marks.len() as u128).collect::<Vec<_>>(),
        "the recovered commands have a gap"
    );
    assert!(
        marks.len() as u128 >= answered,
        "only {} of {answered} acknowledged commands survived",
        marks.len()
    );
    host.stop().await;
}
