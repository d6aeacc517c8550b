//! This release reaches the same catalogue as release 0.7 from that release's metadata log.

use super::{V0_7, formed};
use crate::cluster::differential::{run_script, setup};
use crate::support::soon;

fn replay(stripes: usize) {
    let cluster = formed(setup(stripes), V0_7);
    cluster.until_at(0, "status", |it| it["feature_level"]["current"] == 7);
    cluster.stop(1).unwrap();
    // A change needs a leader, which is then a node of the earlier release.
    soon("a leader", || cluster.ask(0, "node cordon node1").code == 0);
    cluster.run_at(0, "node uncordon node1");
    cluster.set_program(1, None);
    cluster.start(1).unwrap();
    cluster.wait_formed().unwrap();
    run_script("replay.py", &[(&cluster, stripes)]);
}

#[test]
#[ignore = "needs release 0.7: run tests/upgrade"]
fn a_log_of_plain_volumes_gives_the_same_catalogue() {
    replay(1);
}

#[test]
#[ignore = "needs release 0.7: run tests/upgrade"]
fn a_log_of_stripes_and_divided_drives_gives_the_same_catalogue() {
    replay(3);
}
