//! The entries about disks and drains.

use super::Incident;
use crate::support::{nbd, soon};
use holdfast_tests::cluster::Setup;
use std::fs;

#[test]
fn a_disk_has_failed() {
    let it = Incident::new("A disk has failed", 3);
    it.start_application(0);
    let (failed, spare) = (it.cluster.dir(1).join("disk"), it.spare("spare"));
    fs::remove_dir_all(&failed).unwrap();
    it.shows(0, "disk list", "FAILED");
    it.shows(0, "events", "node2");
    it.run(0, "volume show db");
    it.shows(0, "explain -o json", "Keep the disk");
    it.ask(1, "disk add PATH", &[("PATH", &spare)]).exits(0, "");
    it.shows(0, "volume list", "healthy");
    // The command takes the name by which `status` calls the disk.
    let name = format!("{} on node2", failed.display());
    it.shows(0, "status", &format!("failed disks: {name}"));
    soon("the removal", || it.ask(0, "disk remove DISK", &[("DISK", &name)]).code == 0);
    it.cluster.stop(1).unwrap();
    it.cluster.exchange_disk(1, spare.into());
    it.cluster.start(1).unwrap();
    it.end();
}

#[test]
fn a_disk_is_missing() {
    let it = Incident::new("A disk is missing", 3);
    it.start_application(0);
    let (id, path) = (it.disk(1), it.cluster.dir(1).join("disk").display().to_string());
    let unmount = || {
        it.cluster.stop(1).unwrap();
        fs::rename(&path, it.spare("away")).unwrap();
        it.cluster.start(1).unwrap();
        it.shows(0, "disk list", "FAILED");
    };
    unmount();
    it.shows(0, "events", &path);
    fs::rename(it.spare("away"), &path).unwrap();
    it.shows(0, "status", "healthy: ");

    unmount();
    it.ask(1, "disk add PATH", &[("PATH", &path)]).exits(0, "");
    it.shows(0, "volume list", "healthy");
    it.ask(0, "disk remove DISK", &[("DISK", &path)]).exits(1, &id);
    soon("the removal", || it.ask(0, "disk remove DISK", &[("DISK", &id)]).code == 0);
    it.end();
}

#[test]
fn a_disk_is_full() {
    let it = Incident::with(
        "A disk is full",
        Setup { nodes: 1, ..Setup::three().with(["--capacity", "96MiB"]) },
    );
    it.start_application(0);
    it.run(0, "volume create filler --size 128MiB");
    it.run(0, "volume attach filler");
    let mut client = nbd(&it.cluster, 0, "filler");
    let full_at = (0..128).find(|mib| client.write(mib << 20, &vec![1; 1 << 20]) != 0).unwrap();
    it.shows(0, "status", "full disks");
    for line in ["disk list", "volume list", "volume list --deleted", "node list"] {
        it.run(0, line);
    }
    it.ask(0, "disk add PATH --capacity 1GiB", &[("PATH", &it.spare("spare"))]).exits(0, "");
    soon("space for the refused write", || client.write(full_at << 20, &vec![1; 1 << 20]) == 0);
    it.end();
}

#[test]
fn a_drain_is_blocked() {
    let it = Incident::new("A drain is blocked", 3);
    it.start_application(0);
    it.ask(0, "node drain node2", &[]).exits(1, "cannot finish");
    it.shows(0, "node drain node2 --dry-run", "db");
    it.run(0, "events");
    it.ask(0, "node uncordon NODE", &[("NODE", "node2")]).exits(0, "");

    let disk = it.disk(1);
    let on_disk = |line| it.ask(0, line, &[("DISK", &disk)]);
    on_disk("disk drain DISK").exits(1, "cannot finish");
    it.ask(1, "disk add PATH", &[("PATH", &it.spare("spare"))]).exits(0, "");
    on_disk("disk drain DISK").exits(0, "");
    on_disk("disk undrain DISK").exits(0, "");
    it.end();
}
