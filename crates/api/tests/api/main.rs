//! Server and client over real sockets, and both against the OpenAPI document.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod released;
mod served;

use holdfast_api::{
    client::{Client, ClientError},
    types::{
        AddDisk, AttachVolume, CreateVolume, ErrorCode, Expect, JoinCluster, NodeDuty,
        RecoverVolume, ResizeVolume, SetDuty, SetReplicas,
    },
};
use holdfast_io::net::{Address, Stream};
use holdfast_testkit::Wait;
use served::{Served, status, volume};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

fn code<T>(result: Result<T, ClientError>) -> ErrorCode {
    match result {
        Err(ClientError::Refused(error)) => {
            assert_eq!((&*error.message, &*error.remedy), ("the cause", "the remedy"));
            error.code
        }
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("the request succeeded, but a refusal was expected"),
    }
}

#[tokio::test]
async fn every_request_reaches_the_service_unchanged() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    let client = &served.client;
    assert_eq!(code(client.ready().await), ErrorCode::Unavailable);
    assert_eq!(client.version().await.unwrap().protocol, 7);
    assert_eq!(client.status().await.unwrap(), status());
    assert_eq!(client.events(7).await.unwrap(), []);
    assert_eq!(client.export_cluster().await.unwrap().text, "{}");
    assert_eq!(client.volumes().await.unwrap(), [volume("demo")]);
    assert_eq!(code(client.volume("a/b").await), ErrorCode::NotFound);
    let create = CreateVolume {
        name: "pg".to_owned(),
        size_bytes: 8192,
        logical_block_bytes: Some(4096),
        settings: holdfast_api::types::VolumePatch { min_replicas: Some(2), ..Default::default() },
        ..CreateVolume::default()
    };
    assert_eq!(client.create_volume(&create).await.unwrap().volume.name, "pg");
    assert_eq!(code(client.delete_volume("pg").await), ErrorCode::Conflict);
    client.resize_volume("pg", &ResizeVolume { size_bytes: 12288 }).await.unwrap();
    let attach = AttachVolume { node: Some("node2".to_owned()), read_only: true };
    client.attach_volume("pg", &attach).await.unwrap();
    let expect = Expect {
        if_id: Some("a b".to_owned()),
        if_free: true,
        if_node: Some("n&1=2".to_owned()),
        if_attachment: Some(7),
        if_epoch: Some(9),
    };
    let only = client.expecting(expect.clone());
    assert_eq!(only.detach_volume("pg").await.unwrap().notice.as_deref(), Some("so"));
    let set = SetReplicas { replicas: 2, min_replicas: None };
    client.set_replicas("pg", &set).await.unwrap();
    assert_eq!(code(client.recovery("pg").await), ErrorCode::NotFound);
    let recover = RecoverVolume {
        accept_data_loss: true,
        from: "node2".to_owned(),
        ..RecoverVolume::default()
    };
    client.recover_volume("pg", &recover).await.unwrap();
    assert!(client.orphans().await.unwrap().is_empty());
    assert_eq!(code(client.adopt_volume("p g").await), ErrorCode::NotFound);
    assert_eq!(code(client.scrub_volume("pg").await), ErrorCode::Conflict);
    assert_eq!(code(client.verify_volume("pg").await), ErrorCode::Timeout);
    assert_eq!(client.nodes().await.unwrap(), []);
    client.join(&JoinCluster { seed: "h:1".to_owned() }).await.unwrap();
    assert_eq!(
        code(client.set_scheduling_state("node 3", &SetDuty { duty: NodeDuty::Draining }).await),
        ErrorCode::NotFound
    );
    client.remove_node("node 3", true).await.unwrap();
    client.remove_node("node3", false).await.unwrap();
    assert_eq!(client.disks().await.unwrap(), []);
    let add = AddDisk {
        node: None,
        path: "/d".to_owned(),
        capacity_bytes: None,
        overwrite: None,
        take_over: true,
    };
    assert_eq!(code(client.add_disk(&add).await), ErrorCode::Internal);
    assert_eq!(code(client.remove_disk("x").await), ErrorCode::Invalid);
    let asked = served.fake.asked.lock().unwrap().clone();
    let expected = format!(
        r#"ready; status; events(7); export_cluster; volumes; volume("a/b");
        create_volume({create:?}); delete_volume("pg");
        resize_volume("pg", ResizeVolume {{ size_bytes: 12288 }}); attach_volume("pg", {attach:?});
        detach_volume("pg", {expect:?}); set_replicas("pg", {set:?}); recovery("pg");
        recover_volume("pg", {recover:?}); orphans; adopt_volume("p g"); scrub_volume("pg");
        verify_volume("pg"); nodes; join(JoinCluster {{ seed: "h:1" }});
        set_scheduling_state("node 3", SetDuty {{ duty: Draining }}); remove_node("node 3", true);
        remove_node("node3", false); disks; add_disk({add:?}); remove_disk("x")"#
    );
    assert_eq!(asked, Vec::from_iter(expected.split(';').map(str::trim)));
    served.stop().await;
}

/// Sends a request without the client, and returns the response's status and body.
async fn raw(address: &Address, method: &str, path: &str, body: &str) -> (u16, String) {
    raw_as("admin", address, method, path, body).await
}

async fn raw_as(
    token: &str,
    address: &Address,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, String) {
    let mut stream = Stream::connect(address).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         authorization: Bearer {token}\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    let status = answer.split(' ').nth(1).unwrap().parse().unwrap();
    (status, answer.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// The letters are the roles that are admitted: join, user (of the volume `mine`), viewer, operator
/// and admin.
#[tokio::test]
async fn only_operators_delete_revert_and_clone_and_a_user_snapshots_only_its_volume() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    for (method, path, admitted) in [
        ("POST", "/v1/volumes/mine/snapshots", "-u-oa"),
        ("POST", "/v1/volumes/other/snapshots", "---oa"),
        ("GET", "/v1/volumes/mine/snapshots", "-uvoa"),
        ("GET", "/v1/volumes/other/snapshots", "--voa"),
        ("GET", "/v1/snapshots", "--voa"),
        ("GET", "/v1/snapshots/mine@a", "--voa"),
        ("GET", "/v1/snapshots/mine@a/diff", "--voa"),
        ("GET", "/v1/snapshot-deletions/preview", "--voa"),
        ("DELETE", "/v1/snapshots/mine@a", "---oa"),
        ("POST", "/v1/snapshots/mine@a/revert", "---oa"),
        ("POST", "/v1/snapshots/mine@a/attach", "---oa"),
        ("POST", "/v1/snapshots/mine@a/detach", "---oa"),
        ("POST", "/v1/volumes/mine@a/attach", "---oa"),
        ("POST", "/v1/volumes/mine/deletion-protection", "---oa"),
        // This route also creates clones.
        ("POST", "/v1/volumes", "---oa"),
        ("POST", "/v1/snapshot-groups", "---oa"),
        ("GET", "/v1/snapshot-groups", "--voa"),
        ("GET", "/v1/snapshot-groups/mine", "--voa"),
        ("DELETE", "/v1/snapshot-groups/mine", "---oa"),
        ("GET", "/v1/schedules", "--voa"),
        ("POST", "/v1/volumes/mine/schedules", "---oa"),
        ("DELETE", "/v1/volumes/mine/schedules/mine", "---oa"),
        ("GET", "/v1/schedules/drill", "--voa"),
        ("POST", "/v1/schedules/drill", "---oa"),
        ("DELETE", "/v1/schedules/drill/mine", "---oa"),
        ("GET", "/v1/drills", "--voa"),
        ("POST", "/v1/volumes/mine/drills/vault", "---oa"),
        ("DELETE", "/v1/volumes/mine/drills/vault", "---oa"),
    ] {
        let mut found = String::new();
        for role in ["join", "user", "viewer", "operator", "admin"] {
            let (status, text) = raw_as(role, &served.address, method, path, "").await;
            assert_ne!(status, 401, "{role}: {text}");
            found += if status == 403 { "-" } else { &role[..1] };
        }
        assert_eq!(found, admitted, "{method} {path}");
    }
    served.stop().await;
}

#[tokio::test]
async fn the_document_and_the_server_agree() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    let (status, text) = raw(&served.address, "GET", "/openapi.json", "").await;
    assert_eq!(status, 200);
    let document: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert!(document["openapi"].as_str().unwrap().starts_with("3."));
    let mut ids = std::collections::BTreeSet::new();
    for (template, methods) in document["paths"].as_object().unwrap() {
        let path = template.replace(['{', '}'], "");
        for (method, operation) in methods.as_object().unwrap() {
            let (_, text) = raw(&served.address, &method.to_uppercase(), &path, "").await;
            assert!(!text.contains("no such path"), "{method} {path}: {text}");
            assert!(!text.contains("does not support this method"), "{method} {path}: {text}");
            assert!(operation["summary"].is_string(), "{method} {path} has no summary");
            assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{method} {path}");
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let in_path = parameters.filter(|parameter| parameter["in"] == "path");
            let declared: Vec<_> = in_path.map(|it| it["name"].as_str().unwrap()).collect();
            let used: Vec<_> = template.split(['{', '}']).skip(1).step_by(2).collect();
            assert_eq!(declared, used, "the path arguments of {method} {template}");
        }
    }
    assert!(ids.len() >= holdfast_api::operations::all().count());
    let schemas = document["components"]["schemas"].as_object().unwrap();
    for part in text.split("#/components/schemas/").skip(1) {
        let name = part.split('"').next().unwrap();
        assert!(schemas.contains_key(name), "the document has no schema for {name}");
    }
    assert!(schemas.contains_key("ErrorBody") && schemas.contains_key("Difference"));
    served.stop().await;
}

#[tokio::test]
async fn invalid_requests_get_the_standard_error_body() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    for (method, path, body, expected, says) in [
        ("GET", "/v2/status", "", 404, "openapi.json"),
        ("PUT", "/v1/status", "", 400, "does not support this method"),
        ("POST", "/v1/volumes", "{", 400, "body is invalid"),
        ("POST", "/v1/volumes", r#"{"name":"x","size":1}"#, 400, "size"),
        ("POST", "/v1/volumes/x/attach", r#"{"nod":"n"}"#, 400, "nod"),
        ("GET", "/v1/events?since_ms=soon", "", 400, "since_ms=MILLI"),
        ("DELETE", "/v1/nodes/n?force=perhaps", "", 400, "force=true"),
        ("DELETE", "/v1/volumes/x", "", 409, "conflict"),
        ("DELETE", "/v1/volumes/x?if_fre=true", "", 400, "if_free=true"),
        ("POST", "/v1/volumes/x/attach?if_attachment=seven", "", 400, "if_attachment="),
        ("DELETE", "/v1/volumes/x?ifid=1", "", 400, "if_id="),
        ("POST", "/v1/volumes/x/scrub?trace=1&if_fre=true", "", 400, "if_free=true"),
        ("GET", "/v1/volumes?limit=0", "", 400, "limit=NUMBER"),
        ("GET", "/v1/disks?continue=x", "", 400, "limit=NUMBER"),
        ("POST", "/healthz", "", 400, "does not support this method"),
        ("GET", "/v1/volumes/%ff", "", 400, "UTF-8"),
        ("GET", "/v1/events?until_ms=1", "", 400, "since_ms=MILLI"),
        ("GET", "/readyz", "", 503, "the remedy"),
    ] {
        let (status, text) = raw(&served.address, method, path, body).await;
        assert_eq!(status, expected, "{method} {path}: {text}");
        assert!(text.contains(says), "{text}");
        let error: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert!(error["code"].is_string() && error["message"].is_string(), "{text}");
    }
    assert_eq!(raw(&served.address, "GET", "/healthz", "").await.0, 200);
    let (status, _) = raw(&served.address, "POST", "/v1/volumes/x/attach", "").await;
    assert_eq!(status, 200, "a missing body is treated as an empty one");
    let (status, text) =
        raw(&served.address, "POST", "/v1/volumes/x/scrub?trace=1&if_epoch=2", "").await;
    assert!(text.contains("the cause"), "release 0.6 ignored this query: {status} {text}");
    served.stop().await;
}

/// Controllers time out after seconds and retry, so a change must outlive its connection.
#[tokio::test]
async fn a_change_completes_after_its_caller_disconnects() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    let asked = || served.fake.asked.lock().unwrap().clone();
    let soon = async |what: &str| {
        let has = async || asked().into_iter().find(|it| it.starts_with(what)).ok_or_else(asked);
        Wait::new(std::time::Duration::from_secs(5), 10).until_ok(what, has).await;
    };
    let mut caller = Stream::connect(&served.address).await.unwrap();
    let ask = "POST /v1/volumes/slow/move HTTP/1.1\r\nhost: x\r\ncontent-length: 12\r\n\r\n{\"node\":\"a\"}";
    caller.write_all(ask.as_bytes()).await.unwrap();
    soon("move_volume").await;
    drop(caller);
    // Gives the server time to notice the disconnect.
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    served.fake.gate.notify_one();
    soon("done").await;
    served.stop().await;
}

#[tokio::test]
async fn an_unreachable_node_is_distinguished_from_a_refusal() {
    let dir = tempfile::tempdir().unwrap();
    let absent = Client::of_dir(dir.path()).status().await.unwrap_err();
    assert!(matches!(absent, ClientError::NotRunning { .. }), "{absent}");
    assert!(absent.to_string().contains("is `holdfast` running"), "{absent}");
    let path = dir.path().join(holdfast_api::SOCKET_NAME);
    let served = Served::on(&Address::Unix(path)).await;
    assert_eq!(Client::of_dir(dir.path()).status().await.unwrap(), status());
    let refused = served.client.delete_volume("x").await.unwrap_err();
    assert_eq!(refused.to_string(), "the cause; the remedy");
    served.stop().await;
}

#[tokio::test]
async fn a_partial_request_does_not_block_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let served = Served::on(&Address::Unix(dir.path().join("api"))).await;
    let mut client = Stream::connect(&served.address).await.unwrap();
    client.write_all(b"GET /he").await.unwrap();
    // Gives the server time to read the partial request.
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    served.stop().await;
}
