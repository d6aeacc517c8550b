//! Time in which the engine does not run is no member's fault.

use super::rig::TestEngine;
use std::time::Duration;

/// Commits a write without member 2, and lets `before_ack` pass until that acknowledges too.
fn write(rig: &mut TestEngine, before_ack: Duration) {
    rig.send_write(1, 0, 4096, 7);
    let lsn = rig.core.last_lsn().get();
    rig.acks(0..2, lsn);
    rig.turn();
    rig.tick(before_ack);
    rig.ack(2, lsn);
    rig.turn();
}

#[test]
fn rests_of_any_length_make_no_member_slow() {
    for rest_ms in [600, 1000, 5000, 33_000] {
        let mut rig = TestEngine::serving(3);
        for _ in 0..60 {
            write(&mut rig, Duration::from_millis(1));
            assert!(rig.core.is_idle());
            rig.tick(Duration::from_millis(rest_ms));
            assert!(rig.core.status().all(|member| !member.slow), "rests of {rest_ms} ms");
        }
    }
}

#[test]
fn a_pause_of_the_engines_process_makes_no_member_slow() {
    let mut rig = TestEngine::serving(3);
    write(&mut rig, Duration::from_secs(40));
    assert!(rig.core.status().all(|member| !member.slow));
}
