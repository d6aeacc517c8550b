//! Clones with other stripes than their source, which copy its data.

use super::{STRIPES, divided, striped_cluster};
use crate::{
    snapshots::{
        backups::number,
        rig::{CliCluster, MIB},
    },
    support::items,
};
use holdfast_tests::cluster::Setup;

impl CliCluster {
    fn wait_for_copy(&self, volume: &str) {
        self.until(&format!("volume show {volume}"), |it| it["backups"]["restoring"] != true);
    }

    fn wait_for_replicas(&self, count: usize) {
        self.until("disk list", |disks| {
            items(disks).map(|it| number(&it["replicas"])).sum::<usize>() == count
        });
    }
}

#[test]
fn a_clone_takes_any_number_of_stripes() {
    let rig = striped_cluster(divided(1));
    let mut model = rig.first_contents();
    assert_eq!(rig.show("volume clone demo plain --stripes 1")["origin"]["volume"], "demo");
    rig.change_stripes(0, "demo", &mut model.clone(), 1);
    rig.wait_for_copy("plain");
    rig.run("snapshot create plain kept");
    assert_eq!(rig.show("volume clone plain@kept wide --stripes 4 --size 40MiB")["stripes"], 4);
    rig.run("volume attach wide");
    model.resize(40 * MIB, 0);
    rig.change_stripes(0, "wide", &mut model, 2);
    rig.wait_for_copy("wide");
    rig.check(0, "wide", &model);
    assert_eq!(rig.names("snapshot list"), ["kept"]);
    rig.wait_for_replicas(STRIPES + 1 + 4);
}

#[test]
fn an_encrypted_copy_is_used_and_survives_a_crash_and_the_deletion_of_its_source() {
    // The slow disks keep the copy running for several seconds.
    let rig = striped_cluster(Setup { secure: true, ..divided(3).with(["--fault", "rate=1000"]) });
    let mut model = holdfast_testkit::nbd::pattern(1, super::BYTES);
    assert_eq!(rig.connect(0, "demo").write(0, &model), 0);
    rig.run("snapshot create demo first");
    rig.run("volume detach demo");
    assert!(rig.show("volume clone demo@first copy --stripes 1")["wrapped_by"].is_string());
    rig.refuses("snapshot delete demo@first", "is still copying");
    rig.run("volume delete demo");
    rig.run("volume attach copy --node node2");
    model[25 * MIB + 512..][..512].fill(7);
    assert_eq!(rig.connect(1, "copy").write(25 * MIB as u64 + 512, &[7; 512]), 0);
    assert_eq!(rig.show("volume show copy")["backups"]["restoring"], true);
    for node in 0..3 {
        rig.kill(node).unwrap();
        rig.start_with(node, &[]).unwrap();
    }
    rig.until("volume show copy", |it| it["state"] == "serving");
    rig.change_stripes(1, "copy", &mut model, 1);
    rig.wait_for_copy("copy");
    rig.run("snapshot delete demo@first");
    rig.wait_for_replicas(3);
    rig.check(1, "copy", &model);
}

#[test]
fn a_clone_with_other_stripes_starts_while_a_node_is_cordoned_or_down() {
    let rig = striped_cluster(divided(3));
    let model = rig.first_contents();
    rig.run("snapshot create demo first");
    rig.run(&format!("node cordon {}", rig.name(2)));
    rig.refuses("volume clone demo@first full --stripes 2 --replicas 3", "3 replicas need 3 nodes");
    rig.try_run("volume clone demo@first copy --stripes 2").exits(0, "starts degraded");
    rig.check_attached("copy", &model);

    rig.run(&format!("node uncordon {}", rig.name(2)));
    rig.stop(2).unwrap();
    let output = rig.try_run("volume clone demo@first full --stripes 2 --replicas 3");
    assert_eq!(output.err.matches("2 of 3 replicas are ready").count(), 1, "{output:?}");
}
