//! What a delay between the nodes costs. The client is on the engine's node.

use super::heal::{rebuild, wait_healthy};
use super::{Options, Scenario, Table, both, timed};
use crate::delay::Delays;
use crate::fio::{Fio, Job, Length};
use crate::install::IPTABLES;
use crate::nodes::{Nodes, SMALL_LOG_MIB, defaults, setup};
use crate::report::median;
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::netns::Network;
use holdfast_tests::{Error, Result};
use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "network",
    about: "Measure writes, reads and rebuilds with a delay between the nodes; needs root",
    options: "rows=latency,far,large,rebuild area=512MiB fast_drives no_install node_args",
    run,
};

const SIDES: [&str; 2] = ["Baseline", "Delayed"];
/// The round-trip times of the three nodes in milliseconds, for each side.
type Distances = [[u64; 3]; 2];
const NEAR: Distances = [[0; 3], [1; 3]];
const ONE_FAR: Distances = [[1; 3], [1, 1, 20]];
const PINGS: usize = 200;

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    IPTABLES.ensure(!options.no_install)?;
    let args = &options.node_args;
    let nodes = match options.fast_drives {
        true => Nodes::on_fast_drives(dir, defaults().with(args).in_namespaces())?,
        false => Nodes::start(dir, setup(SMALL_LOG_MIB, args).in_namespaces(), None)?,
    };
    nodes.create(VOLUME, options.area.as_u64(), 0, &[])?;
    nodes.fill(VOLUME)?;
    let delays = Delays::start(nodes.cluster.network(), nodes.cluster.len())?;
    let sides = |round, distances: Distances, measure: &dyn Fn() -> Result<f64>| {
        both(round, |side| {
            delays.set(&distances[usize::from(side)].map(Duration::from_millis))?;
            measure()
        })
    };
    let fio = |job| Fio::run(job, &nodes.target(VOLUME, 0)?, Length::Seconds(options.seconds));
    let latency = |rw, percentile| {
        Ok(fio(Job::small(rw, 1))?.latency_us(rw.trim_start_matches("rand"), percentile))
    };
    for round in options.rounds_of("latency") {
        let pings = sides(round, NEAR, &|| ping_us(nodes.cluster.network()))?;
        SIDES.iter().zip(pings).for_each(|(side, us)| table.record("Round trip, µs", side, us));
        for rw in ["randread", "randwrite"] {
            let us = sides(round, NEAR, &|| latency(rw, 50.0))?;
            let added = (us[1] - us[0]) / (pings[1] - pings[0]);
            table.compare(&format!("4k-{rw}-qd1, p50 µs"), &SIDES, &us);
            table.record(&format!("4k-{rw}-qd1, round trips added"), SIDES[1], added);
        }
        nodes.settle()?;
    }
    for round in options.rounds_of("far") {
        let us = sides(round, ONE_FAR, &|| latency("randwrite", 99.0))?;
        table.compare("Third replica at 20 ms, write p99 µs", &SIDES, &us);
    }
    for round in options.rounds_of("large") {
        let rates = sides(round, NEAR, &|| Ok(fio(Job::large("write"))?.megabytes_per_s()))?;
        table.compare("1m-write-qd8, MB/s", &SIDES, &rates);
    }
    for round in options.rounds_of("rebuild") {
        let rates = sides(round, NEAR, &|| {
            nodes.cluster.cli(0, &["volume", "replicas", VOLUME, "2"])?;
            wait_healthy(&nodes, 2)?;
            nodes.settle()?;
            Ok(options.area.as_u64() as f64 / 1e3 / rebuild(&nodes)?)
        })?;
        table.compare("Rebuild, MB/s", &SIDES, &rates);
    }
    Ok(())
}

/// Returns the median round-trip time of a datagram between the first two nodes.
fn ping_us(network: &Network) -> Result<f64> {
    let open = |node| {
        let socket = network.within(node, || UdpSocket::bind((network.address(node), 0)));
        socket.map_err(Error::io("open a socket in a namespace"))
    };
    let (near, far) = (open(0)?, open(1)?);
    let pass = |(from, to): (&UdpSocket, &UdpSocket)| {
        to.set_read_timeout(Some(Duration::from_secs(10)))?;
        from.send_to(&[0], to.local_addr()?)?;
        to.recv(&mut [0]).map(drop)
    };
    let ping = || [(&near, &far), (&far, &near)].into_iter().try_for_each(pass);
    let times = (0..PINGS).map(|_| Ok(timed(|| ping().map_err(Error::io("ping a node")))?.1 * 1e3));
    Ok(median(&times.collect::<Result<Vec<_>>>()?))
}
