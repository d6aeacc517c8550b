//! Power cuts on a file system that ignores the sync flag of an individual write.
//!
//! On FUSE, and on virtiofs which shares its kernel code, an `io_uring` write with `RWF_DSYNC`
//! completes before it has been synced.

use crate::support::in_scratch;
use holdfast_tests::Result;
use holdfast_tests::daemon::{DaemonServer, Options};
use holdfast_tests::power_cut_fs::PowerCutFs;
use holdfast_tests::verify::{self, Load, Plan, Server, client::Target};
use std::time::Duration;

const ROUNDS: u64 = 10;
/// The minimum number of operations for a meaningful test.
const OPERATIONS_MIN: u64 = 50 * ROUNDS;

/// A daemon whose disk is on such a file system. Ending the daemon also cuts the power.
struct PowerCutDaemon {
    daemon: DaemonServer,
    file_system: PowerCutFs,
}

impl Server for PowerCutDaemon {
    fn start(&mut self) -> Result<()> {
        self.daemon.start()
    }

    async fn ready(&mut self) -> Result<Target> {
        self.daemon.ready().await
    }

    fn kill(&mut self) -> Result<()> {
        self.daemon.kill()?;
        self.file_system.cut_power()
    }

    async fn stop(&mut self) -> Result<()> {
        self.daemon.stop().await?;
        self.file_system.cut_power()
    }
}

fn survives_on(backend: &str, parts: &str, seed: u64) {
    in_scratch(|dir| {
        let file_system = PowerCutFs::new(dir, "disk").unwrap();
        let args = ["--lease-ms", "100", "--size", "64MiB", "--backend", backend, "--disk"];
        let options = Options::new(dir.join("data")).with_small_log().with(args);
        let daemon =
            DaemonServer::new(options.with([file_system.path()]).with(["--disk-shards", parts]));
        let mut server = PowerCutDaemon { daemon, file_system };
        let plan = Plan {
            rounds: ROUNDS,
            operations_min: OPERATIONS_MIN,
            load: Load { seed, ..Load::default() },
            round_max: Duration::from_millis(500),
            progress_every: 0,
        };
        let outcome = verify::run_blocking(&mut server, plan).map_err(|error| error.to_string());
        let outcome = outcome.and_then(|report| {
            println!(
                "{backend}: {report}, writes and syncs {:?}",
                server.file_system.write_and_sync_counts()
            );
            report.verdict(OPERATIONS_MIN)
        });
        if let Err(message) = outcome {
            panic!("{backend}: {message}\nlog of the last process:\n{}", server.daemon.log());
        }
    });
}

#[test]
fn power_loss_loses_nothing_on_fuse_with_io_uring() {
    survives_on("uring", "1", 11);
}

#[test]
fn power_loss_loses_nothing_on_fuse_with_threads() {
    survives_on("threads", "1", 12);
}

#[test]
fn power_loss_loses_nothing_on_a_divided_drive() {
    survives_on("uring", "3", 13);
}
