//! One node's wall clock jumps by years while the node runs.

use super::rig::{SecureCluster, expect_failure, expect_success, plain, with_clock_offset};

/// Starts the cluster with a last node whose clock offset the returned function sets.
fn with_jumping_clock(nodes: usize) -> (SecureCluster, impl Fn(&str)) {
    let rig = SecureCluster::prepare(plain(nodes));
    let file = rig.path("offset");
    let jump = {
        let file = file.clone();
        move |by: &str| {
            std::fs::write(format!("{file}.new"), by).unwrap();
            std::fs::rename(format!("{file}.new"), &file).unwrap();
        }
    };
    jump("+0");
    let start = |node| match node + 1 == nodes {
        true => rig.start_as(node, |command| {
            let from_file = [("FAKETIME_TIMESTAMP_FILE", &*file), ("FAKETIME_NO_CACHE", "1")];
            with_clock_offset(command, "").env_remove("FAKETIME").envs(from_file)
        }),
        false => rig.start(node),
    };
    rig.bootstrap(start).unwrap();
    (rig, jump)
}

#[test]
fn a_clock_that_jumps_deletes_no_token_and_no_client() {
    for nodes in [1, 3] {
        let (rig, jump) = with_jumping_clock(nodes);
        let wrong = nodes - 1;
        rig.run_ok("volume create demo --size 16MiB");
        let admin = rig.run_ok("cluster secure");
        rig.client("app", "");
        // This opens the node's connections to its peers, which would refuse new ones after the jump.
        expect_success(rig.ask(wrong, "token create grafana --role viewer"));
        for (by, name) in [("+730d", "ahead"), ("-730d", "behind")] {
            jump(by);
            expect_success(rig.ask(wrong, &format!("token create {name} --role viewer")));
            expect_failure(rig.ask(wrong, "token create grafana --role viewer"), "revoke it");
        }
        jump("+0");
        expect_success(rig.with_token(&admin, "volume list"));
        assert_eq!(rig.run_json("client list")[0]["name"], "app");
        let tokens = rig.run_json("token list");
        let expired = tokens.as_array().unwrap().iter().filter(|token| token["expired"] == true);
        assert_eq!(
            expired.count(),
            usize::from(nodes == 1),
            "only a single node may expire a token by its own clock: {tokens:#}"
        );
    }
}
