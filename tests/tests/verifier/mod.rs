//! Tests the verifying client itself: a correct server passes, and each injected bug is detected.

use crate::support::block_on;
use holdfast_testkit::Wait;
use holdfast_tests::faulty_server::{FaultyServer, ServerBug};
use holdfast_tests::nbd::Endpoint;
use holdfast_tests::verify::client::Target;
use holdfast_tests::verify::{self, Load, Plan, Report, Server};
use holdfast_tests::{Error, Result, command};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

const VOLUME_BYTES: usize = 8 << 20;
/// The minimum number of operations for a meaningful test of a correct server.
const OPERATIONS_MIN: u64 = 1000;

fn verify(bug: ServerBug, rounds: u64, seed: u64) -> Report {
    let dir = tempfile::tempdir().unwrap();
    let plan = Plan {
        rounds,
        operations_min: OPERATIONS_MIN,
        load: Load {
            seed,
            // This is much longer than the server's delays, but short enough for a test.
            hang: Duration::from_secs(2),
            ..Load::default()
        },
        round_max: Duration::from_millis(60),
        progress_every: 0,
    };
    let mut server = FaultyServer::new(bug, VOLUME_BYTES, dir.path().join("nbd.sock"), seed);
    let report = verify::run_blocking(&mut server, plan).unwrap();
    println!("{bug:?}, seed {seed}: {report}");
    report
}

/// Tries up to three seeds, because some bugs show only by chance.
fn finds(bug: ServerBug) -> Report {
    for seed in 1..=3 {
        let report = verify(bug, 40, seed);
        if report.verdict(1).is_err() {
            return report;
        }
    }
    panic!("{bug:?} was not found");
}

#[test]
fn a_correct_server_passes() {
    let report = verify(ServerBug::Honest, 60, 7);
    report.verdict(OPERATIONS_MIN).unwrap();
    assert!(report.verdict(u64::MAX).unwrap_err().contains("fewer than"));
    assert!(report.crashes > 20 && report.crashes_starting > 0 && report.stops > 0, "{report}");
    assert!(report.unanswered > 100, "too few operations were interrupted: {report}");
    assert!(report.discards > 0 && report.zeroes > 0 && report.flushes > 0, "{report}");
}

macro_rules! bugs {
    ($($test:ident: $bug:ident, $count:ident;)*) => {$(
        #[test]
        fn $test() {
            assert!(finds(ServerBug::$bug).$count > 0);
        }
    )*};
}

bugs! {
    finds_a_lost_acknowledged_write: LosesTheLastAcknowledgedWrite, violations;
    finds_an_old_image: RestoresAnOldImage, violations;
    finds_a_value_that_changes_back_later: ChangesBackLater, violations;
    finds_torn_sectors: TearsSectors, violations;
    finds_misplaced_writes: Misplaces, violations;
    finds_stale_reads: ReadsTheOldValue, violations;
    finds_discards_of_too_much: DiscardsTooMuch, violations;
    finds_forgotten_zeroes: ForgetsZeroes, violations;
    finds_failing_requests: FailsRequests, errors;
    finds_hanging_requests: Hangs, errors;
}

/// nbdkit on a file: a kill loses nothing that the kernel has.
struct Nbdkit {
    file: PathBuf,
    socket: PathBuf,
    child: Option<Child>,
}

impl Server for Nbdkit {
    fn start(&mut self) -> Result<()> {
        let _ = std::fs::remove_file(&self.socket);
        let mut nbdkit = command!("nbdkit", "--foreground", "--unix", &self.socket);
        // Requests are serialised, because a concurrent read of a file can see half of a write.
        nbdkit.arg("--filter=noparallel").arg("file").arg(&self.file);
        nbdkit.arg("serialize=all-requests").stdin(Stdio::null());
        self.child = Some(nbdkit.spawn().map_err(Error::io("start nbdkit"))?);
        Ok(())
    }

    async fn ready(&mut self) -> Result<Target> {
        let connect = async || UnixStream::connect(&self.socket);
        Wait::new(Duration::from_secs(20), 2).until_ok("nbdkit to listen", connect).await;
        Ok(Target { endpoints: vec![Endpoint::Unix(self.socket.clone())], name: String::new() })
    }

    fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill().and_then(|()| child.wait()).map_err(Error::io("kill nbdkit"))?;
        }
        Ok(())
    }

    async fn stop(&mut self) -> Result<()> {
        self.kill()
    }
}

impl Drop for Nbdkit {
    fn drop(&mut self) {
        self.kill().unwrap();
    }
}

/// An independent server shows that the client interprets the protocol as others do.
#[test]
fn an_independent_server_passes() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("disk");
    std::fs::File::create(&file).unwrap().set_len(VOLUME_BYTES as u64).unwrap();
    let mut server = Nbdkit { file, socket: dir.path().join("nbd.sock"), child: None };
    let plan = Plan {
        rounds: 12,
        operations_min: OPERATIONS_MIN,
        // nbdkit zeroes all that it discards, also parts of blocks.
        load: Load { seed: 5, discard: false, ..Load::default() },
        round_max: Duration::from_millis(200),
        progress_every: 0,
    };
    let report = verify::run_blocking(&mut server, plan).unwrap();
    println!("{report}");
    report.verdict(OPERATIONS_MIN).unwrap();
}

/// A client that changes servers in the middle of a message must send nothing that the old server
/// could take for the rest of it.
#[test]
fn a_client_that_moves_constantly_reports_no_violation() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let mut server =
            FaultyServer::new(ServerBug::Honest, VOLUME_BYTES, dir.path().join("nbd.sock"), 9);
        server.start().unwrap();
        let here = server.ready().await.unwrap();
        let other = dir.path().join("other.sock");
        std::os::unix::fs::symlink(dir.path().join("nbd.sock"), &other).unwrap();
        let there = Target { endpoints: vec![Endpoint::Unix(other)], ..here.clone() };
        let client = verify::Client::new(Load { seed: 9, depth: 16, ..Load::default() });
        for round in 0..150 {
            client.serve(if round % 2 == 0 { here.clone() } else { there.clone() });
            assert!(client.answers(20, Duration::from_secs(30)).await);
        }
        client.pause().await;
        assert!(client.sweep(&here).await);
        client.report().verdict(OPERATIONS_MIN).unwrap();
        server.kill().unwrap();
    });
}
