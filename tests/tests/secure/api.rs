//! Authentication and authorisation in the management API.

use super::rig::{
    SecureCluster, assert_contains, expect_failure, expect_success, mistyped, run, secure,
};
use crate::support::soon;
use holdfast_tests::cluster::API_PORT;
use holdfast_tests::command;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

/// Returns a curl command that prints the HTTP status after the body.
pub(crate) fn curl(rig: &SecureCluster, authority: &str, token: &str, path: &str) -> Command {
    let mut curl =
        command!("curl", "-sS", "--noproxy", "*", "--cacert", authority, "-w", "%{http_code}");
    if !token.is_empty() {
        curl.args(["--oauth2-bearer", token]);
    }
    curl.arg(format!("https://{}{path}", rig.at(0, API_PORT)));
    curl
}

#[track_caller]
pub(crate) fn status(curl: &mut Command) -> u16 {
    let out = expect_success(run(curl));
    out[out.len() - 3..].parse().unwrap()
}

#[test]
fn each_role_has_exactly_its_permissions() {
    let rig = SecureCluster::serving(secure(1));
    rig.run_ok("volume create other --size 1MiB --replicas 1");
    let token = |role| rig.run_ok(&format!("token create --role {role}"));
    let tokens = ["join", "user --volume demo", "viewer", "operator", "admin"].map(token);
    for (line, may) in [
        ("volume show demo", "-uvoa"),
        ("volume show other", "--voa"),
        ("volume list", "--voa"),
        ("node list", "--voa"),
        ("events", "--voa"),
        ("volume attach demo", "-u-oa"),
        ("volume detach other", "---oa"),
        ("volume resize demo --size 32MiB", "---oa"),
        ("node uncordon node1", "---oa"),
        ("token create --role viewer", "----a"),
        ("token revoke nodes", "----a"),
        ("client list", "----a"),
        ("cluster rewrap", "----a"),
        ("audit", "----a"),
        (&format!("cluster export {}", rig.path("export")), "----a"),
    ] {
        for (token, may) in tokens.iter().zip(may.chars()) {
            let output = rig.with_token(token, line);
            let is_forbidden = output.code != 0 && output.err.contains("has the role");
            assert!(
                if may == '-' { is_forbidden } else { output.code == 0 },
                "{line}, {may}: {output:?}"
            );
        }
    }
    let user = &tokens[1];
    assert!(!expect_success(rig.with_token(user, "status -o json")).contains("\"other\""));
    rig.run_ok("volume detach demo");
    rig.run_ok("volume delete demo");
    soon("its name", || rig.ask(0, "volume create demo --size 1MiB --replicas 1").code == 0);
    expect_failure(rig.with_token(user, "volume show demo"), "was deleted");
}

/// The routes come from the API's own list, so new ones are tested too.
#[test]
fn no_route_is_open_without_a_token_and_none_lets_a_viewer_change_anything() {
    let rig = SecureCluster::founded(secure(1));
    let (authority, viewer) = (rig.authority(), rig.run_ok("token create --role viewer"));
    let document =
        expect_success(run(curl(&rig, &authority, "", "/openapi.json").args(["-w", ""])));
    let document: Value = serde_json::from_str(&document).unwrap();
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.contains_key("/v1/tokens"));
    for (path, methods) in
        paths.iter().filter(|(path, _)| !["/healthz", "/readyz"].contains(&path.as_str()))
    {
        for method in methods.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
            let path = path.replace(['{', '}'], "");
            let with = |token| status(curl(&rig, &authority, token, &path).args(["-X", &method]));
            assert_eq!(with(""), 401, "{method} {path}");
            assert!(method == "GET" || with(&viewer) == 403, "{method} {path}");
        }
    }
    expect_failure(
        run(curl(&rig, &authority, &viewer, "/v1/status").args(["--tls-max", "1.2"])),
        "alert",
    );
    let in_the_clear = format!("http://{}/v1/status", rig.at(0, API_PORT));
    assert_contains(
        &expect_success(run(&mut command!(
            "curl",
            "--noproxy",
            "*",
            "--oauth2-bearer",
            &viewer,
            in_the_clear
        ))),
        "needs TLS",
    );
}

#[test]
fn bad_tokens_get_a_reason_until_they_are_rate_limited() {
    let rig = SecureCluster::founded(secure(1));
    let token = |further| rig.run_ok(&format!("token create --role viewer {further}"));
    let [brief, gone, used, unused] = ["brief --expires 1s", "gone", "used", "unused"].map(token);
    std::fs::write(rig.path("token"), format!("{used}\n")).unwrap();
    expect_success(run(rig.remote("status").args(["--token-file", &rig.path("token")])));
    expect_success(rig.with_token(&gone, "status"));
    rig.run_ok("token revoke gone");
    expect_failure(rig.with_token(&gone, "status"), "was revoked");
    expect_failure(rig.with_token(&mistyped(&used), "status"), "unknown to this cluster");
    expect_failure(rig.with_token(&used[..50], "status"), "is not a valid token");
    soon("its end", || rig.with_token(&brief, "status").err.contains("brief expired"));

    assert!((0..10).any(|_| rig.with_token(&gone, "status").err.contains("too many tries")));
    expect_failure(rig.with_token(&unused, "status"), "too many tries");
    expect_success(rig.with_token(&used, "status"));
    let mut elsewhere = curl(&rig, &rig.authority(), &unused, "/v1/status");
    assert_eq!(status(elsewhere.args(["--interface", "127.0.0.2"])), 200);
}

#[test]
fn the_socket_group_can_use_the_api_but_not_read_the_keys() {
    let rig = SecureCluster::founded(secure(1).with(["--socket-group", "47110"]));
    for dir in [rig.root(), rig.dir(0)] {
        std::fs::set_permissions(dir, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let of = |group| command!("setpriv", "--reuid", "65534", "--regid", group, "--clear-groups");
    let revoke = |group| {
        let curl =
            ["curl", "-fsS", "-X", "DELETE", "http://localhost/v1/tokens/nodes", "--unix-socket"];
        run(of(group).args(curl).arg(rig.dir(0).join("api.sock")))
    };
    expect_failure(revoke("47111"), "connect");
    expect_success(revoke("47110"));
    assert_contains(&rig.run_ok("audit"), "uid 65534");
    expect_failure(run(of("47110").arg("cat").arg(rig.dir(0).join("keys"))), "Permission denied");
}
