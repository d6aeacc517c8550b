//! PostgreSQL on a striped device, whose disks all lose their power at once.

use super::{
    client::{Database, Progress},
    databases::{check_postgres, load, unmount},
    in_scratch,
    kinds::POSTGRES,
    striped_volume, until,
};
use holdfast_tests::{
    cluster::{COME_UP_MAX, Cluster, Setup},
    command,
    device::Device,
    power_cut_fs::PowerCutFs,
    tools,
};
use rustix::process::{Pid, Signal, kill_process};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

#[test]
fn postgres_on_stripes_loses_no_row_through_a_power_cut() {
    survives_a_power_cut(&["a", "b", "c"], 1);
}

#[test]
fn postgres_on_a_divided_drive_loses_no_row_through_a_power_cut() {
    survives_a_power_cut(&["a"], 3);
}

/// Gives the volume a stripe on each of the `parts` of each drive.
fn survives_a_power_cut(drives: &[&str], parts: usize) {
    in_scratch(|dir| {
        tools::succeed(&mut command!("chmod", "a+x", dir)).unwrap();
        let disks: Vec<_> = drives.iter().map(|name| PowerCutFs::new(dir, name).unwrap()).collect();
        let paths =
            Vec::from_iter(disks.iter().map(|it| it.path().display().to_string())).join(",");
        let setup = Setup {
            nodes: 1,
            disk_shards: Some(parts),
            ..Setup::three().with(["--shards", "3", "--disk", &paths])
        };
        let cluster = &Cluster::prepare(dir, setup).unwrap();
        cluster.start(0).unwrap();
        until("a ready node", || cluster.log(0).contains("ready node"));
        let (name, mount) =
            (striped_volume(cluster, "power", "512MiB", disks.len() * parts), dir.join("mount"));
        let (args, mounts) =
            (["--mount", mount.to_str().unwrap(), "--take-over"], [(name.clone(), mount.clone())]);
        let device = Device::attach(cluster, 0, &name, &args).unwrap();
        let mut database = Database::make(&POSTGRES, &mount);
        database.start();
        let (pgbench, stop, progress) =
            (load(&database.dir), AtomicBool::new(false), Progress::default());
        std::thread::scope(|scope| {
            scope.spawn(|| database.store(&stop, &progress));
            until("rows", || progress.acknowledged.load(SeqCst) >= 200);
            stop.store(true, SeqCst);
        });

        // pgbench is still writing.
        cluster.kill(0).unwrap();
        disks.iter().for_each(|disk| disk.cut_power().unwrap());
        kill_process(Pid::from_raw(device.helper().unwrap().cast_signed()).unwrap(), Signal::INT)
            .unwrap();
        device.wait("over", COME_UP_MAX).unwrap();
        database.kill();
        unmount(&mounts);
        drop((pgbench, device));

        cluster.start(0).unwrap();
        cluster.until_at(0, &format!("volume show {name}"), |it| it["state"] == "serving");
        let device = Device::attach(cluster, 0, &name, &args).unwrap();
        database.start();
        assert_eq!(database.count(), progress.acknowledged.load(SeqCst));
        check_postgres(&database.dir);
        drop(database);
        unmount(&mounts);
        drop(device);
    });
}
