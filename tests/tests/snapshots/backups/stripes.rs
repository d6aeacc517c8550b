//! Striped volumes, with every feature that has to join their stripes (ADR 0098).

mod clients;
mod conversion;
mod copies;
mod failures;
mod threads;
mod whole;

use super::{access, empty_cluster};
use crate::{
    snapshots::rig::{CliCluster, KIB, MIB},
    support::items,
};
use holdfast_testkit::nbd::{TRIM, WRITE_ZEROES, pattern};
use holdfast_tests::{cluster::Setup, s3::S3Server};
use serde_json::Value;

const UNIT: usize = 23 * 256 * KIB;
const STRIPES: usize = 3;
/// Two stripes have two units, and the last one is partial.
const BYTES: usize = 26 * MIB;
/// The flag of NBD that keeps zeroes allocated.
const NO_HOLE: u16 = 2;

fn divided(nodes: usize) -> Setup {
    Setup { nodes, ..Setup::three().striped(STRIPES) }
}

/// Like [`divided`], with a separate disk for each stripe.
fn with_disks(nodes: usize) -> Setup {
    divided(nodes).with(["--disk-parts", &STRIPES.to_string()])
}

/// Starts a cluster whose first node serves the striped volume `demo`.
fn striped_cluster(setup: Setup) -> CliCluster {
    let rig = empty_cluster(setup);
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    rig
}

impl CliCluster {
    fn add_store(&self) -> S3Server {
        let store = S3Server::start().unwrap();
        self.run(&format!("backup target add vault {}", access(&store)));
        store
    }

    /// Changes every stripe of an attached volume, with requests that span the units' borders.
    fn change_stripes(&self, node: usize, volume: &str, model: &mut [u8], round: usize) {
        let mut client = self.connect(node, volume);
        let (offset, len) = (UNIT - (64 + 4 * round) * KIB, 2 * UNIT + 128 * KIB);
        assert_eq!(client.call(TRIM, 0, offset as u64, len as u64).error, 0);
        model[offset..][..len].fill(0);
        for border in (UNIT..model.len() - MIB).step_by(UNIT) {
            let (offset, len) = (border - 300 * KIB + round * 512, 600 * KIB);
            let data = pattern((round * BYTES + offset) as u64, len);
            assert_eq!(client.write(offset as u64, &data), 0);
            model[offset..][..len].copy_from_slice(&data);
            let flags = if (round + border / UNIT).is_multiple_of(2) { NO_HOLE } else { 0 };
            assert_eq!(client.call(WRITE_ZEROES, flags, border as u64 - 4608, 9728).error, 0);
            model[border - 4608..][..9728].fill(0);
        }
    }

    /// Changes the empty volume `demo`, and returns its contents.
    fn first_contents(&self) -> Vec<u8> {
        let mut model = vec![0; BYTES];
        self.change_stripes(0, "demo", &mut model, 0);
        model
    }

    /// Waits until every stripe of `demo` has its replicas, and compares them.
    #[track_caller]
    fn check_replicas(&self) -> Value {
        let volume = self.until("volume show demo", |it| {
            let wanted = it["replicas_wanted"].as_u64().unwrap() * it["stripes"].as_u64().unwrap();
            it["health"]["state"] == "healthy" && items(&it["replicas"]).len() as u64 == wanted
        });
        assert_eq!(self.show("replica verify demo")["verdict"], "identical");
        volume
    }
}
