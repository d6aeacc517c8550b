//! Crashes under a volume that has a stripe on each part of a divided drive.

use crate::support::{demo_cluster, in_scratch};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::loop_device::LoopDevice;
use holdfast_tests::verify::Load;
use holdfast_tests::verify::faults::{self, Fault, OPERATIONS_MIN};
use std::sync::Arc;

const FAULTS: [Fault; 5] =
    [Fault::KillAll, Fault::KillReplica, Fault::KillAll, Fault::KillEngine, Fault::KillAll];

/// Each kill loses the writes that were not flushed.
fn setup() -> Setup {
    Setup::three().striped(3).with(["--fault", "withhold"])
}

fn survive(cluster: &Arc<Cluster>) {
    let (report, _) = faults::run_blocking(cluster, Load::default(), &FAULTS).unwrap();
    report.verdict(OPERATIONS_MIN * FAULTS.len() as u64).unwrap();
}

#[test]
fn power_cuts_lose_nothing_on_divided_directories() {
    survive(&demo_cluster(setup()));
}

#[test]
fn power_cuts_lose_nothing_on_divided_raw_devices() {
    in_scratch(|dir| {
        let devices = ["a", "b", "c"].map(|it| LoopDevice::new(&dir.join(it), 2 << 30).unwrap());
        let cluster = Cluster::prepare(dir, setup()).unwrap();
        for (node, device) in devices.iter().enumerate() {
            cluster.exchange_disk(node, device.path().to_owned());
        }
        cluster.bootstrap(|node| cluster.start(node)).unwrap();
        cluster.create_volume(&["--size", "64MiB"]).unwrap();
        survive(&Arc::new(cluster));
    });
}
