//! Pins the method, path, operation id, roles and auditing of every released operation. The tests
//! observe them over HTTP, so they do not depend on how operations are declared.

use crate::{raw, raw_as, served::Served};
use holdfast_api::types::{NodeDuty, NodeStatus, SetDuty};
use serde_json::json;

/// The flags are `p` for public, `u`, `v` and `o` for the roles besides `admin`, and `A` for audited.
const RELEASED: &str = "
    GET    /healthz                     healthz            puvo
    GET    /readyz                      readyz             puvo
    GET    /metrics                     metrics            vo
    GET    /v1/version                  version            uvo
    GET    /v1/status                   status             uvo
    GET    /v1/events                   events             vo
    GET    /v1/cluster/export           export_cluster     A
    POST   /v1/cluster/rebalance        rebalance          oA
    GET    /v1/volumes                  list_volumes       vo
    POST   /v1/volumes                  create_volume      oA
    GET    /v1/volumes/{name}           show_volume        uvo
    DELETE /v1/volumes/{name}           delete_volume      oA
    POST   /v1/volumes/{name}/resize    resize_volume      oA
    POST   /v1/volumes/{name}/attach    attach_volume      uoA
    POST   /v1/volumes/{name}/detach    detach_volume      uoA
    POST   /v1/volumes/{name}/share     share_volume       uoA
    POST   /v1/volumes/{name}/release   release_volume     uoA
    POST   /v1/volumes/{name}/move      move_volume        oA
    POST   /v1/volumes/{name}/relay     relay_volume       oA
    POST   /v1/volumes/{name}/replicas  set_replicas       oA
    POST   /v1/volumes/{name}/placement set_placement      oA
    GET    /v1/volumes/{name}/recover   show_recovery      vo
    POST   /v1/volumes/{name}/recover   recover_volume     A
    POST   /v1/volumes/{name}/scrub     scrub_volume       oA
    POST   /v1/volumes/{name}/verify    verify_volume      oA
    GET    /v1/strays                   list_strays        vo
    POST   /v1/strays/{volume}          adopt_volume       A
    GET    /v1/nodes                    list_nodes         vo
    POST   /v1/nodes/join               join_cluster       A
    DELETE /v1/nodes/{node}             remove_node        A
    POST   /v1/nodes/{node}/duty        set_duty           oA
    POST   /v1/nodes/{node}/tags        tag_node           oA
    GET    /v1/nodes/{node}/drain       preview_drain      vo
    GET    /v1/disks                    list_disks         vo
    POST   /v1/disks                    add_disk           A
    DELETE /v1/disks/{disk}             remove_disk        A
    POST   /v1/disks/{disk}/tags        tag_disk           oA
    POST   /v1/disks/{disk}/limits      set_disk_limits    oA
    GET    /v1/disks/{disk}/drain       preview_disk_drain vo
    POST   /v1/disks/{disk}/drain       drain_disk         oA
    DELETE /v1/disks/{disk}/drain       cancel_disk_drain  oA
    POST   /v1/cluster/secure           secure_cluster     A
    POST   /v1/cluster/rotate-keys      rotate_keys        A
    POST   /v1/cluster/rewrap           rewrap             A
    GET    /v1/tokens                   list_tokens        -
    POST   /v1/tokens                   create_token       A
    DELETE /v1/tokens/{name}            revoke_token       A
    GET    /v1/clients                  list_clients       -
    POST   /v1/clients                  create_client      A
    DELETE /v1/clients/{name}           revoke_client      A
    GET    /v1/audit                    audit              -
";

#[tokio::test]
async fn released_operations_keep_their_routes_roles_and_auditing() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    let document = raw(&served.address, "GET", "/openapi.json", "").await.1;
    let document: serde_json::Value = serde_json::from_str(&document).unwrap();
    for line in RELEASED.trim().lines() {
        let [method, template, id, flags] =
            line.split_whitespace().collect::<Vec<_>>().try_into().unwrap();
        assert_eq!(document["paths"][template][method.to_lowercase()]["operationId"], id);
        let status = async |token: &str, volume: &str| {
            let path = template.replace("{name}", volume).replace(['{', '}'], "");
            raw_as(token, &served.address, method, &path, "").await.0
        };
        for (token, flag) in [("join", 'p'), ("user", 'u'), ("viewer", 'v'), ("operator", 'o')] {
            assert_eq!(status(token, "mine").await != 403, flags.contains(flag), "{token}: {line}");
        }
        assert_eq!(status("unknown", "mine").await != 401, flags.contains('p'), "{line}");
        if template.contains("{name}") {
            assert_eq!(status("user", "other").await, 403, "{line}");
        }
        served.fake.audited.lock().unwrap().clear();
        assert!(![401, 403].contains(&status("admin", "mine").await), "{line}");
        let entries = served.fake.audited.lock().unwrap().len();
        assert_eq!(entries, usize::from(flags.contains('A')), "{line}");
    }
    served.stop().await;
}

#[tokio::test]
async fn a_refusal_names_the_roles_that_suffice() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    for (path, roles) in
        [("/v1/volumes", "role operator or admin\""), ("/v1/disks", "role admin\"")]
    {
        let (status, text) = raw_as("viewer", &served.address, "POST", path, "").await;
        assert!(status == 403 && text.contains(roles), "{text}");
    }
    served.stop().await;
}

#[test]
fn a_released_response_gains_the_standard_names_and_keeps_its_own() {
    let released = json!({
        "id": "1", "name": "n", "zone": "", "peer": "", "api": "", "nbd": "", "role": "voter",
        "duty": "full", "online": true, "ailing": "no space",
    });
    let node: NodeStatus = serde_json::from_value(released.clone()).unwrap();
    let current = json!(node);
    for (field, value) in released.as_object().unwrap() {
        assert_eq!(&current[field], value);
    }
    assert_eq!(current["scheduling_state"], "schedulable");
    assert_eq!(current["metadata_fault"], "no space");
    let document: serde_json::Value = serde_json::from_str(holdfast_api::OPENAPI).unwrap();
    let described = document["components"]["schemas"]["NodeStatus"]["properties"].as_object();
    assert!(described.unwrap().keys().eq(current.as_object().unwrap().keys()));
    assert_eq!(serde_json::from_value::<NodeStatus>(current).unwrap(), node);
}

#[tokio::test]
async fn standard_routes_and_request_fields_mean_the_same_as_released_ones() {
    let served = Served::on(&"127.0.0.1:0".parse().unwrap()).await;
    for (method, path, body) in [
        ("GET", "/v1/orphans", ""),
        ("POST", "/v1/orphans/db", ""),
        ("POST", "/v1/nodes/n/scheduling-state", r#"{"scheduling_state":"schedulable"}"#),
    ] {
        assert_eq!(raw_as("user", &served.address, method, path, body).await.0, 403);
        raw(&served.address, method, path, body).await;
    }
    let calls = served.fake.asked.lock().unwrap().clone();
    let set = r#"set_scheduling_state("n", SetDuty { duty: Full })"#;
    assert_eq!(calls, ["orphans", r#"adopt_volume("db")"#, set]);
    // Released nodes reject unknown fields, so the client must send only the released names.
    assert_eq!(json!(SetDuty { duty: NodeDuty::Full }), json!({ "duty": "full" }));
    served.stop().await;
}
