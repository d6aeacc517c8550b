//! PostgreSQL loses a table and then its whole cluster, and is restored from SeaweedFS.

use super::databases::{check_postgres, load};
use super::kinds::POSTGRES;
use super::{
    client::{Database, Progress},
    striped_volume,
};
use super::{in_scratch, started, until};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster, Setup, wrapping_key};
use holdfast_tests::device::Device;
use holdfast_tests::seaweedfs::{ACCESS_KEY_ID, SECRET_ACCESS_KEY, SeaweedFs};
use holdfast_tests::{command, tools};
use jiff::Timestamp;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// The minimum number of rows that are inserted before the restore point.
const ROWS: u64 = 50;

/// Starts a cluster in `dir/name` that has the store as its target.
fn cluster(dir: &Path, name: &str, store: &SeaweedFs, setup: &Setup) -> Cluster {
    fs::create_dir(dir.join(name)).unwrap();
    let cluster = started(Cluster::prepare(&dir.join(name), setup.clone()).unwrap());
    cluster.until_at(0, "status", |status| status["feature_level"]["current"].as_u64() >= Some(5));
    let [key, secret] = ["key", "secret"].map(|file| dir.join(file).display().to_string());
    let add = ["backup", "target", "add", "vault", "s3://backups", "--key-file", &key];
    let access = ["--access-key-id", ACCESS_KEY_ID, "--secret-access-key-file", &secret];
    cluster.cli(0, &[&add[..], &["--endpoint", &store.endpoint], &access].concat()).unwrap();
    cluster
}

#[test]
fn a_dropped_table_is_restored_to_the_second_before_in_a_new_cluster() {
    restore_dropped_table(&Setup::with_defaults(), 1);
}

#[test]
fn a_dropped_table_on_stripes_is_restored_to_the_second_before() {
    restore_dropped_table(&Setup::three().divided(4), 4);
}

fn restore_dropped_table(setup: &Setup, stripes: usize) {
    in_scratch(|dir| {
        // The user postgres has to reach its directory.
        tools::succeed(&mut command!("chmod", "a+x", dir)).unwrap();
        fs::write(dir.join("key"), wrapping_key()).unwrap();
        fs::write(dir.join("secret"), SECRET_ACCESS_KEY).unwrap();
        let store = SeaweedFs::start(&dir.join("store"), "backups").unwrap();
        let (old, mount) = (cluster(dir, "old", &store, setup), dir.join("mount"));
        let (name, mounted) =
            (striped_volume(&old, "pitr", "1GiB", stripes), ["--mount", mount.to_str().unwrap()]);
        let device = Device::attach(&old, 0, &name, &mounted).unwrap();
        let mut database = Database::make(&POSTGRES, &mount);
        old.run_at(0, &format!("volume protect {name} --keep 7d"));
        database.start();
        let pgbench = load(&database.dir);
        let protection = |what, is_done: &dyn Fn(&Value) -> bool| {
            old.wait(0, &["volume", "protection", &name], COME_UP_MAX, what, is_done).unwrap()
        };
        protection("a base backup", &|status| status["restorable"][0].is_object());

        // The client's count is read just before the second begins, and again just after.
        let (stop, progress) = (AtomicBool::new(false), Progress::default());
        let acknowledged = || progress.acknowledged.load(SeqCst);
        let (second, before, after) = std::thread::scope(|scope| {
            scope.spawn(|| database.store(&stop, &progress));
            until("rows", || acknowledged() >= ROWS);
            let second = Timestamp::from_second(Timestamp::now().as_second() + 2).unwrap();
            let mut before = 0;
            while let count = acknowledged()
                && Timestamp::now() < second
            {
                before = count;
                std::thread::sleep(Duration::from_millis(1));
            }
            std::thread::sleep(Duration::from_millis(5));
            let after = acknowledged();
            until("later rows", || acknowledged() > after + 1);
            stop.store(true, SeqCst);
            (second, before, after)
        });
        let mut psql = (POSTGRES.client)(&database.dir);
        tools::succeed(psql.args(["-c", "DROP TABLE numbers"])).unwrap();
        let dropped_ms = Timestamp::now().as_millisecond();
        protection("the shipped DROP TABLE", &|status| {
            status["restorable"][0]["until_ms"].as_i64() > Some(dropped_ms)
        });

        (0..old.len()).for_each(|node| old.kill(node).unwrap());
        drop((pgbench, device));
        drop(database);
        let unmount = || {
            let is_mounted =
                || tools::run(&mut command!("findmnt", "-M", &mount)).unwrap().code == 0;
            until("the unmount", || {
                tools::run(&mut command!("umount", "--no-canonicalize", &mount)).unwrap();
                !is_mounted()
            });
        };
        unmount();
        drop(old);
        fs::remove_dir_all(dir.join("old")).unwrap();

        let (new, at) =
            (cluster(dir, "new", &store, setup), second.strftime("%F %T UTC").to_string());
        new.cli(0, &["volume", "restore", "--all", "--at", &at]).unwrap();
        let device = Device::attach(&new, 0, &name, &mounted).unwrap();
        let mut database = Database::existing(&POSTGRES, &mount);
        database.start();
        let found = database.count();
        println!("{before} rows were acknowledged before {at}, and {found} are restored");
        assert!((before..=after + 1).contains(&found), "{before} <= {found} <= {after} + 1");
        check_postgres(&database.dir);
        drop(database);
        unmount();
        drop(device);
    });
}
