//! A striped volume beside one with a single stripe, on the same nodes.

use super::{Options, Scenario, Table, both};
use crate::fio::{Figures, Fio, FioTarget, Job, Length, UNLIMITED_S};
use crate::nodes::{Nodes, SMALL_LOG_MIB, with_log};
use crate::sampling::{Process, usage, wait};
use holdfast_api::client::{Client, ClientError};
use holdfast_api::types::{AttachVolume, CreateSnapshot, CreateVolume, VolumeState};
use holdfast_tests::{Error, Result};
use holdfast_types::STRIPE_UNIT_BYTES;
use std::path::Path;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "stripes",
    about: "Compare a striped volume with an ordinary one, on new nodes or on your own cluster",
    options: "rows=cpu,latency,pause,disks area stripes node node_args",
    run,
};

const SIDES: [&str; 2] = ["One stripe", "Striped"];
/// The throughput of each slow disk, in blocks of 4 KiB a second.
const SLOW_DISK: &str = "rate=1500";
const SNAPSHOTS: u32 = 3;

fn run(options: &Options, dir: &Path, table: &mut Table) -> Result<()> {
    if let Some(node) = &options.node {
        return measure(options, &Volume::pair(node, options)?, &[], table);
    }
    let count = options.stripes;
    let memory_mib = (64 * u32::from(count)).max(512).to_string();
    // Each shard has a log of the same size on both kinds of node.
    let setup = |parts: u64| {
        with_log(parts * SMALL_LOG_MIB / u64::from(count.div_ceil(4)), &options.node_args)
            .with(["--client-memory-mib", &memory_mib])
    };
    {
        let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a directory"))?;
        let nodes = Nodes::start(dir.path(), setup(count.into()).striped(count.into()), None)?;
        measure(
            options,
            &Volume::pair(nodes.cluster.dir(0), options)?,
            &nodes.processes()?,
            table,
        )?;
    }
    if options.wants("disks") {
        slow_disks(options, &Nodes::start(dir, setup(1).divided(count.into()), None)?, table)?;
    }
    Ok(())
}

fn slow_disks(options: &Options, Nodes { cluster, .. }: &Nodes, table: &mut Table) -> Result<()> {
    let volumes = Volume::pair(cluster.dir(0), options)?;
    (0..cluster.len()).try_for_each(|node| cluster.stop(node))?;
    let slow = ["--fault".into(), SLOW_DISK.into()];
    (0..cluster.len()).try_for_each(|node| cluster.start_with(node, &slow))?;
    cluster.wait_formed()?;
    volumes.iter().try_for_each(Volume::settle)?;
    for rw in ["randread", "randwrite"] {
        for round in options.rounds_of("disks") {
            let rates = both(round, |side| {
                Ok(volumes[usize::from(side)].load(deep(rw, options), options)?.iops())
            })?;
            table.compare(&format!("4k-{rw}-qd32 on slow disks, IOPS"), &SIDES, &rates);
        }
    }
    Ok(())
}

fn deep(rw: &'static str, options: &Options) -> Job {
    Job { connections: options.stripes.into(), ..Job::small(rw, 32) }
}

fn measure(
    options: &Options,
    volumes: &[Volume; 2],
    processes: &[Process],
    table: &mut Table,
) -> Result<()> {
    for rw in ["randwrite", "randread"] {
        for round in options.rounds_of("cpu") {
            let sides = both(round, |side| {
                let (figures, [busiest, all]) =
                    volumes[usize::from(side)].cpu_us(deep(rw, options), options, processes)?;
                Ok([figures.iops(), busiest, all, 1e6 / busiest])
            })?;
            for (at, unit) in ["IOPS", "busiest shard µs", "all threads µs", "calculated ceiling"]
                .iter()
                .enumerate()
            {
                table.compare(&format!("4k-{rw}-qd32, {unit}"), &SIDES, &sides.map(|it| it[at]));
            }
        }
        for (connections, label) in [(1, ""), (options.stripes.into(), " on each connection")] {
            let job = Job { connections, ..Job::small(rw, 1) };
            for round in options.rounds_of("latency") {
                let us = both(round, |side| {
                    Ok(volumes[usize::from(side)].load(job, options)?.latency_us("mixed", 50.0))
                })?;
                table.compare(&format!("4k-{rw}-qd1{label}, p50 µs"), &SIDES, &us);
            }
        }
    }
    for round in options.rounds_of("pause") {
        let ms = both(round, |side| volumes[usize::from(side)].snapshot_pause_ms(round))?;
        table.compare("Longest write during snapshots, ms", &SIDES, &ms);
    }
    Ok(())
}

/// Compares the CPU times and the throughput, including those of a client with a single queue.
pub(super) fn costs(
    options: &Options,
    nodes: &Nodes,
    columns: &[&str; 2],
    table: &mut Table,
) -> Result<()> {
    const UNITS: [&str; 3] = ["MB/s", "busiest shard µs", "all threads µs"];
    let (volumes, processes) = (Volume::pair(nodes.cluster.dir(0), options)?, nodes.processes()?);
    for (name, job, units) in [
        ("4k-randwrite-qd32 on each connection", deep("randwrite", options), &UNITS[1..]),
        ("1m-write-qd8", Job::large("write"), &UNITS[..1]),
        ("1m-read-qd8", Job::large("read"), &UNITS[..1]),
        ("4k-randwrite-qd128", Job::small("randwrite", 128), &UNITS[1..2]),
    ] {
        for round in 0..options.rounds {
            let sides = both(round, |side| {
                let (figures, [busiest, all]) =
                    volumes[usize::from(side)].cpu_us(job, options, &processes)?;
                Ok([figures.megabytes_per_s(), busiest, all])
            })?;
            for (at, unit) in UNITS.into_iter().enumerate().filter(|it| units.contains(&it.1)) {
                let row = format!("Stripes to one: {name}, {unit}");
                table.compare(&row, columns, &sides.map(|it| it[at]));
            }
        }
    }
    Ok(())
}

/// A filled volume of a running node. It is deleted when this is dropped.
struct Volume {
    name: String,
    target: [FioTarget; 1],
    api: Client,
    runtime: Runtime,
}

impl Volume {
    fn pair(node: &Path, options: &Options) -> Result<[Self; 2]> {
        // Each connection has its own part of the volume, which has to cover all stripes equally.
        let bytes = options
            .area
            .as_u64()
            .next_multiple_of(STRIPE_UNIT_BYTES * u64::from(options.stripes).pow(2));
        Ok([Self::create(node, bytes, 1)?, Self::create(node, bytes, options.stripes)?])
    }

    fn create(node: &Path, size_bytes: u64, stripes: u8) -> Result<Self> {
        let name = format!("bench-{}", holdfast_types::VolumeId::random());
        let uri = format!("nbd+unix:///{name}?socket={}/nbd.sock", node.display());
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(Error::io("start a runtime"))?;
        let create = CreateVolume {
            name: name.clone(),
            size_bytes,
            stripes: Some(stripes),
            ..CreateVolume::default()
        };
        let volume = Self {
            name,
            target: [FioTarget::nbd(&uri, size_bytes)],
            api: Client::of_dir(node),
            runtime,
        };
        volume.call(volume.api.create_volume(&create))?;
        volume.call(volume.api.attach_volume(&volume.name, &AttachVolume::default()))?;
        Fio::run(Job::large("write"), &volume.target, Length::Once)?;
        volume.settle().map(|()| volume)
    }

    fn call<T>(
        &self,
        call: impl Future<Output = std::result::Result<T, ClientError>>,
    ) -> Result<T> {
        self.runtime.block_on(call).map_err(|error| Error::Server(error.to_string()))
    }

    /// Runs a job, and waits until its writes are applied.
    fn load(&self, job: Job, options: &Options) -> Result<Figures> {
        let figures = Fio::run(job, &self.target, Length::Seconds(options.seconds))?;
        self.settle().map(|()| figures)
    }

    /// Like [`Self::load`], with the CPU time per request of the busiest shard and of `processes`.
    fn cpu_us(
        &self,
        job: Job,
        options: &Options,
        processes: &[Process],
    ) -> Result<(Figures, [f64; 2])> {
        let before = self.shard_seconds()?;
        let (figures, used) = usage(processes, || self.load(job, options))?;
        let shards =
            self.shard_seconds()?.into_iter().zip(before).map(|(now, before)| now - before);
        let us = [shards.fold(0.0, f64::max), used.cpu_s].map(|it| it * 1e6 / figures.requests());
        Ok((figures, us))
    }

    fn settle(&self) -> Result<()> {
        /// Queries are rare, because the CPU time that answers them counts as the load's.
        const PAUSE: Duration = Duration::from_millis(500);
        wait("applied logs", || {
            let volume = self.call(self.api.volume(&self.name))?;
            let applied: u64 = volume.replicas.iter().filter_map(|it| it.applied_lsn).sum();
            let done = volume.state == VolumeState::Serving
                && applied == volume.commit_lsn * u64::from(volume.replicas_wanted);
            std::thread::sleep(if done { Duration::ZERO } else { PAUSE });
            Ok(done)
        })
    }

    /// The CPU time of each shard of the node, which runs the engines and so is the busiest.
    fn shard_seconds(&self) -> Result<Vec<f64>> {
        let page = self.call(self.api.metrics())?;
        let series = page.lines().filter(|it| it.starts_with("holdfast_shard_cpu_seconds_total"));
        Ok(series.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect())
    }

    fn snapshot_pause_ms(&self, round: u32) -> Result<f64> {
        let writes = || self.call(self.api.volume(&self.name)).map(|it| it.counters.writes);
        let before = writes()?;
        let mut fio =
            Fio::start(Job::small("randwrite", 1), &self.target, Length::Seconds(UNLIMITED_S))?;
        wait("fio's first write", || Ok(writes()? > before || fio.has_ended()?))?;
        let take = |number| {
            let create =
                CreateSnapshot { name: format!("s{round}-{number}"), ..CreateSnapshot::default() };
            self.call(self.api.create_snapshot(&self.name, &create))
        };
        let snapshots: Vec<_> = (0..SNAPSHOTS).map(take).collect();
        let figures = fio.stop();
        snapshots.into_iter().try_for_each(|it| self.call(self.api.delete_snapshot(&it?.id)))?;
        self.settle().and(figures).map(|it| it.longest_ms())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let detached = self.call(self.api.detach_volume(&self.name));
        if let Err(error) = detached.and_then(|_| self.call(self.api.delete_volume(&self.name))) {
            eprintln!("cannot delete volume {}: {error}", self.name);
        }
    }
}
