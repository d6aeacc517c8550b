//! A damaged disk can look unformatted. It is neither formatted nor advised to be (ADR 0101).

use super::divided::{only_disk, start};
use crate::support::{items, qemu_io};
use holdfast_tests::{
    cluster::{Cluster, Setup},
    loop_device::LoopDevice,
};
use std::{fs::File, os::unix::fs::FileExt as _, path::Path};

const MIB: u64 = 1 << 20;

/// Writes a page, and returns what it held.
fn replace(file: &Path, offset: u64, page: &[u8]) -> Vec<u8> {
    let (file, mut old) =
        (File::options().read(true).write(true).open(file).unwrap(), page.to_vec());
    file.read_exact_at(&mut old, offset).unwrap();
    file.write_all_at(page, offset).and_then(|()| file.sync_all()).unwrap();
    old
}

/// Writes to three volumes, stops the node, and returns their ids and URIs.
fn fill(cluster: &Cluster) -> [(String, String); 3] {
    let volumes = ["a", "b", "c"].map(|name| {
        let volume = cluster.show_at(0, &format!("volume create {name} --size 64MiB"));
        cluster.run_at(0, &format!("volume attach {name}"));
        qemu_io(&cluster.unix(0, name), &["write -P 7 0 1M"]);
        (volume["id"].as_str().unwrap().to_owned(), cluster.unix(0, name))
    });
    cluster.stop(0).unwrap();
    volumes
}

fn restart(cluster: &Cluster, served: usize) {
    cluster.start(0).unwrap();
    cluster.until_at(0, "volume list", |all| {
        items(all).filter(|it| it["state"] == "serving").count() == served
    });
}

#[test]
fn the_intact_parts_of_a_device_serve_and_leave_the_damaged_one_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 1 << 30).unwrap();
    let (path, cluster) = (device.path(), &start(Some(device.path()), "--rebalance asked"));
    let volumes = fill(cluster);
    for (pages, cause) in [
        ([48 * MIB + 4096, 56 * MIB + 4096], "extent table"),
        ([32 * MIB, 32 * MIB + 4096], "superblocks"),
        ([0, 4096], "superblocks"),
    ] {
        let saved = pages.map(|at| (at, replace(path, at, &[0; 4096])));
        let found =
            cluster.ask(0, &format!("replica inspect --disk {}", path.display())).exits(1, cause);
        let intact: Vec<_> = volumes.iter().filter(|(id, _)| found.out.contains(id)).collect();
        assert_eq!(intact.len(), 2, "{}", found.out);
        restart(cluster, 2);
        for (_, uri) in intact {
            qemu_io(uri, &["read -P 7 0 1M"]);
        }
        let said = only_disk(cluster)["failure"].to_string();
        assert!(
            said.contains(cause) && !said.contains("format") && !said.contains("overwrite"),
            "{said}"
        );
        let status = cluster.show_at(0, "status");
        let failed = items(&status["conditions"]).find(|it| it["cause"] == "disk-failed");
        let remedy = failed.unwrap()["remedy"].to_string();
        assert!(remedy.contains("only current copy of a, b, c."), "{remedy}");
        assert!(remedy.contains("Keep the disk") && !remedy.contains("replace"), "{remedy}");
        cluster.stop(0).unwrap();
        saved.iter().for_each(|(at, page)| drop(replace(path, *at, page)));
    }
    restart(cluster, 3);
    for (_, uri) in &volumes {
        qemu_io(uri, &["read -P 7 0 1M"]);
    }
}

#[test]
fn detached_volumes_leave_the_intact_parts_of_a_damaged_device() {
    let dir = tempfile::tempdir().unwrap();
    let device = LoopDevice::new(&dir.path().join("device"), 1 << 30).unwrap();
    let new = LoopDevice::new(&dir.path().join("new"), 1 << 30).unwrap();
    let cluster = &start(Some(device.path()), "--rebalance asked");
    fill(cluster);
    restart(cluster, 3);
    for name in ["a", "b", "c"] {
        cluster.run_at(0, &format!("volume detach {name}"));
    }
    cluster.stop(0).unwrap();
    replace(device.path(), 32 * MIB, &[0; 8192]);
    cluster.start(0).unwrap();
    cluster.until_at(0, "volume list", |all| {
        items(all).filter(|it| it["replicas"][0]["state"] == "at-risk").count() == 2
    });
    cluster.run_at(0, &format!("disk add {}", new.path().display()));
    let all = cluster.until_at(0, "volume list", |all| {
        items(all).filter(|it| it["health"]["state"] == "healthy").count() == 2
    });
    for volume in items(&all).filter(|it| it["health"]["state"] == "healthy") {
        let name = volume["name"].as_str().unwrap();
        cluster.run_at(0, &format!("volume attach {name}"));
        qemu_io(&cluster.unix(0, name), &["read -P 7 0 1M"]);
    }
}

#[test]
fn another_node_does_not_take_a_disk_without_superblocks_for_an_empty_one() {
    let other = Cluster::formed(Setup { nodes: 1, first_address: 1, ..Setup::three() });
    for (is_device, shards) in [(true, 1), (true, 3), (false, 1), (false, 3)] {
        let dir = tempfile::tempdir().unwrap();
        let device = LoopDevice::new(&dir.path().join("device"), 1 << 30).unwrap();
        let path = if is_device { device.path().to_owned() } else { dir.path().join("disk") };
        let file = if is_device { path.clone() } else { path.join("superblock") };
        let cluster =
            &Cluster::temporary(Setup { nodes: 1, disk_shards: Some(shards), ..Setup::three() });
        cluster.exchange_disk(0, path.clone());
        cluster.bootstrap(|node| cluster.start(node)).unwrap();
        let volumes = fill(cluster);
        let saved = replace(&file, 0, &[0; 8192]);
        other.ask(0, &format!("disk add {}", path.display())).exits(1, "superblocks");
        replace(&file, 0, &saved);
        restart(cluster, 3);
        for (_, uri) in &volumes {
            qemu_io(uri, &["read -P 7 0 1M"]);
        }
    }
}

#[test]
fn the_intact_parts_of_a_device_outlive_its_data_directory() {
    for (offset, has_export) in [(0, true), (16 * MIB, true), (0, false)] {
        let dir = tempfile::tempdir().unwrap();
        let device = LoopDevice::new(&dir.path().join("device"), 1 << 30).unwrap();
        let (path, cluster) = (device.path(), &start(Some(device.path()), "--rebalance asked"));
        let (volumes, export) = (fill(cluster), dir.path().join("export"));
        let (disk, export) = (path.display(), export.display());
        restart(cluster, 3);
        for name in ["a", "b", "c"] {
            cluster.run_at(0, &format!("volume detach {name}"));
        }
        cluster.run_at(0, &format!("cluster export {export}"));
        cluster.stop(0).unwrap();
        replace(path, offset, &[0; 8192]);
        let found = cluster.ask(0, &format!("replica inspect --disk {disk}")).out;
        std::fs::remove_dir_all(cluster.dir(0)).unwrap();
        let recover = format!("cluster recover --majority-is-lost --disk {disk}");
        if has_export {
            cluster.run_at(0, &format!("{recover} --from {export}"));
            cluster.exchange_disk(0, dir.path().join("new"));
            cluster.start(0).unwrap();
            cluster.until_at(0, "disk list", |all| items(all).count() == 2);
            cluster.ask(0, &format!("disk add {disk}")).exits(1, "--take-over");
            let said = cluster.run_at(0, &format!("disk add {disk} --take-over"));
            assert!(said.contains("superblocks") && !said.contains("--take-over"), "{said}");
        } else {
            cluster.run_at(0, &recover);
            cluster.start(0).unwrap();
            cluster.until_at(0, "disk list", |all| all[0]["replicas"] == 2);
        }
        let named = ["a", "b", "c"].into_iter().zip(&volumes);
        let intact: Vec<_> = named.filter(|(_, (id, _))| found.contains(id)).collect();
        assert_eq!(intact.len(), 2, "{found}");
        for (name, (_, uri)) in intact {
            cluster.run_at(0, &format!("volume attach {name}"));
            qemu_io(uri, &["read -P 7 0 1M"]);
        }
    }
}
