//! Clean-up commands are idempotent, and files that were saved on Windows are accepted.

use super::rig::{SecureCluster, assert_contains, expect_failure, expect_success, run, secure};
use crate::support::holdfast;
use holdfast_tests::cluster::API_PORT;
use std::fs;

#[test]
fn clean_up_commands_succeed_when_their_object_is_gone() {
    let rig = SecureCluster::serving(secure(1));
    let disk = rig.run_json("disk list")[0]["id"].as_str().unwrap().to_owned();
    let gone = "0123abcd-0000-4000-8000-000000000000";
    rig.run_ok("volume create idle --size 1MiB --replicas 1");
    for (line, output) in [
        ("volume delete gone", "no volume gone"),
        (&format!("volume delete demo --if-id {gone}"), "with the id"),
        ("volume detach gone", "no volume gone"),
        ("volume detach idle", "not attached"),
        ("volume detach idle --node node1", "not attached"),
        ("volume detach demo --node gone", "no node gone"),
        ("volume relay gone node1 --end", "no volume gone"),
        ("volume relay demo gone --end", "no node gone"),
        ("volume unrelay idle --node node1", "not attached"),
        ("node remove gone", "no node gone"),
        ("node uncordon gone", "no node gone"),
        ("node uncordon node1", "not cordoned"),
        ("node untag gone ssd", "no node gone"),
        ("node untag node1 ssd", "did not have"),
        (&format!("disk remove {gone}"), "no disk"),
        (&format!("disk untag {gone} ssd"), "no disk"),
        (&format!("disk untag {disk} ssd"), "did not have"),
        ("token revoke gone", "no token gone"),
        ("client revoke gone", "no client gone"),
    ] {
        rig.ask(0, line).exits(0, output);
    }
    // These commands must fail, because what the user wanted to remove may still exist.
    expect_failure(rig.ask(0, "volume detach demo --if-node gone"), "no node gone");
    expect_failure(rig.ask(0, "disk remove /dev/sdz"), "no disk");
    assert_eq!(rig.run_json("volume show demo")["state"], "serving");
}

#[test]
fn files_are_read_as_powershell_saves_them() {
    let rig = SecureCluster::serving(secure(1));
    let save = |name: &str, text: &str| {
        let text = format!("\u{feff}{text}\n\n").replace('\n', "\r\n");
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(rig.path(name), bytes).unwrap();
        rig.path(name)
    };
    let token = save("token", &rig.run_ok("token create --role viewer"));
    expect_success(run(&mut rig.remote(&format!("status --token-file {token}"))));
    // A shell keeps the carriage returns of a file that it sources.
    let variables = [("HOLDFAST_API", rig.at(0, API_PORT)), ("HOLDFAST_TOKEN_FILE", token)];
    expect_success(run(
        holdfast("status").envs(variables.map(|(name, value)| (name, value + "\r")))
    ));

    let config = save("node.toml", "# A comment\nno_such_key = 1");
    expect_failure(run(&mut holdfast(&format!("node --config {config}"))), "no_such_key");

    let export = save("export", &rig.run_ok("cluster export"));
    rig.stop(0).unwrap();
    assert_contains(&rig.ask(0, &format!("cluster recover --from {export}")).out, "node1");
}
