//! Google Cloud Storage, Azure, proxies and regions. Every target has a loopback endpoint and explicit
//! credentials, so no client turns to a provider's default address or to a metadata service.

use super::{empty_cluster, has, stores::exercise};
use crate::snapshots::rig::{BYTES, CliCluster, nodes};
use holdfast_tests::s3::{BUCKET, S3Server};
use holdfast_tests::seaweedfs::SeaweedFs;
use holdfast_tests::{command, tools};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::{env, fs, sync::mpsc, thread};

fn current_cluster() -> CliCluster {
    let rig = empty_cluster(nodes(1));
    rig.until("status", |status| status["feature_level"]["current"].as_u64() >= Some(6));
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    rig
}

/// Starts a proxy that connects every tunnel to `store`. Returns its address and the requests' heads.
fn start_proxy(store: &S3Server) -> (String, mpsc::Receiver<String>) {
    let (listener, (heads, seen)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let (address, store) = (listener.local_addr().unwrap(), store.endpoint.replace("https://", ""));
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let _ = heads.send(lines.take_while(|line| !line.is_empty()).collect());
            let _ = client.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
            let server = TcpStream::connect(&store).unwrap();
            for pair in [[&client, &server], [&server, &client]] {
                let [mut from, mut to] = pair.map(|it| it.try_clone().unwrap());
                to.set_nodelay(true).unwrap();
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    (address.to_string(), seen)
}

#[test]
fn google_cloud_storage_works_with_the_key_of_a_service_account() {
    let (rig, store) = (current_cluster(), S3Server::start().unwrap());
    // The client signs its own token with this key.
    let pem = tools::succeed(&mut command!("openssl", "genrsa", "2048")).unwrap();
    let key =
        serde_json::json!({ "private_key": pem, "private_key_id": "1", "client_email": "a@b" });
    fs::write(rig.root().join("account"), key.to_string()).unwrap();
    let access = format!(
        "gs://{BUCKET}/holdfast --key-file key --endpoint {} --credentials-file account",
        store.endpoint
    );
    let add = format!("backup target add vault {access}");
    rig.refuses(&add.replace("file account", "file secret"), "JSON key of a service account");
    rig.refuses(&format!("{add} --region eu"), "only an s3:// target has a region");
    assert_eq!(store.counts().requests, 0);
    rig.run(&add);
    exercise(&rig, &access);
}

#[test]
#[ignore = "needs Azurite: run tests/run services"]
fn azure_works_with_an_account_key_and_with_a_shared_access_signature() {
    let port: u16 = env::var("AZURITE_PORT").unwrap().parse().unwrap();
    let rig = current_cluster();
    for (file, variable) in [("account", "AZURITE_KEY"), ("sas", "AZURITE_SAS")] {
        fs::write(rig.root().join(file), env::var(variable).unwrap()).unwrap();
    }
    let access = format!(
        "azure://holdfast/backups/site --key-file key --credentials-file account \
         --endpoint http://127.0.0.1:{port}/holdfast"
    );
    let add = format!("backup target add vault {access}");
    rig.refuses(&add.replace("file account", "file key"), "was denied");
    rig.refuses(&add.replace("/backups/", "/absent/"), "create the bucket");
    rig.run(&add);
    exercise(&rig, &access);
    // Azurite does not implement batch deletions under an account SAS, which therefore only reads.
    rig.run(&add.replace("file account", "file sas --read-only"));
    rig.run("backup verify demo@two");
}

#[test]
fn a_node_uses_its_own_region_and_proxy_unless_the_target_has_one() {
    let rig = empty_cluster(nodes(1));
    let store = S3Server::start_with_tls(&rig.root().join("ca.pem")).unwrap();
    store.set(|faults| faults.region = Some("eu-north-1"));
    let ((node_proxy, by_node), (target_proxy, by_target)) =
        (start_proxy(&store), start_proxy(&store));
    let (node_proxy, elsewhere) = (format!("http://{node_proxy}"), S3Server::start().unwrap());
    let variables = [
        ("AWS_REGION", "eu-north-1"),
        ("AWS_ENDPOINT_URL_S3", &elsewhere.endpoint),
        ("HTTPS_PROXY", &node_proxy),
        ("NO_PROXY", ""),
    ];
    rig.kill(0).unwrap();
    rig.bootstrap(|node| {
        rig.start_as(node, |it| it.envs(SeaweedFs::credentials()).envs(variables))
    })
    .unwrap();
    rig.create_volume(&["--size", &BYTES.to_string()]).unwrap();
    let line = format!(
        "backup target add vault s3://{BUCKET} --key-file key --endpoint {} --ca-file ca.pem \
         --node-credentials",
        store.endpoint
    );
    let mut add = rig.command(&line);
    tools::succeed(add.env_remove("AWS_REGION").env_remove("AWS_DEFAULT_REGION")).unwrap();
    rig.refuses(&format!("{line} --region us-west-2"), "The region is wrong");
    assert!(by_node.try_iter().count() > 0);

    let with_password = format!("http://user:hush@{target_proxy}");
    rig.refuses(&format!("{line} --proxy {with_password}"), "HOLDFAST_BACKUP_PROXY");
    rig.refuses(&format!("{line} --proxy {target_proxy}"), "a proxy is http://");
    tools::succeed(add.env("HOLDFAST_BACKUP_PROXY", with_password)).unwrap();
    by_target.try_iter().chain(by_node.try_iter()).for_each(drop);
    rig.run("backup create demo");
    has(&by_target.try_iter().collect::<String>(), &["CONNECT", "Basic dXNlcjpodXNo"]);
    assert_eq!((by_node.try_iter().count(), elsewhere.counts().requests), (0, 0));
    assert!(
        !(rig.run("cluster export") + &rig.run("backup target list") + &rig.logs())
            .contains("hush")
    );
}
