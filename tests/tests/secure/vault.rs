//! Tests a keyring against the mock Vault, the real one, and servers that misbehave.

use super::rig::assert_contains;
use crate::support::soon;
use holdfast_keys::{KeyError, Keyring, wrapped_by};
use holdfast_tests::command;
use holdfast_tests::daemon::Daemon;
use holdfast_tests::vault::{Request, TOKEN, Vault, answer};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;

const KEY: [u8; 32] = [9; 32];

fn keyring(source: &str, variables: &[(&'static str, &str)]) -> Keyring {
    let all: BTreeMap<_, _> =
        variables.iter().map(|&(name, value)| (name, value.to_owned())).collect();
    Keyring::with_environment(vec![source.parse().unwrap()], move |name| all.get(name).cloned())
}

async fn refusal(keys: &Keyring) -> String {
    keys.wrap(1, &KEY).await.unwrap_err().to_string()
}

async fn wraps_rotates_and_refuses(vault: &Vault, dir: &Path) {
    let (source, token) = (vault.source(), dir.join("token"));
    let variables = [
        ("VAULT_TOKEN_FILE", token.to_str().unwrap()),
        ("VAULT_CACERT", vault.authority.to_str().unwrap()),
    ];
    let keys = keyring(&source, &variables);
    assert_contains(&refusal(&keyring(&source, &[])).await, "there is no token");
    assert_contains(&refusal(&keys).await, "VAULT_TOKEN_FILE: No such file");
    std::fs::write(&token, "wrong").unwrap();
    assert_contains(&refusal(&keys).await, "`update` on transit/encrypt/holdfast");
    std::fs::write(&token, format!("{TOKEN}\r\n")).unwrap();
    assert_contains(
        &refusal(&keyring(&source, &variables[..1])).await,
        "no trusted authority has signed it; the file VAULT_CACERT",
    );
    assert_contains(
        &refusal(&keyring(&source.replace("transit", "other"), &variables)).await,
        "answers 404 no handler",
    );

    let old = keys.wrap(1, &KEY).await.unwrap();
    assert_eq!(keys.unwrap(2, &old).await, Err(KeyError::Changed));
    let changed = keys.unwrap(1, &old.replace(":v1:", ":v1:AAAA")).await;
    assert_contains(&changed.unwrap_err().to_string(), "authentication failed");

    vault.post("transit/keys/holdfast/rotate", "{}").unwrap();
    let new = keys.wrap(1, &keys.unwrap(1, &old).await.unwrap()).await.unwrap();
    assert_eq!([wrapped_by(&old), wrapped_by(&new)], ["vault:holdfast:v1", "vault:holdfast:v2"]);
    vault.post("transit/keys/holdfast/config", r#"{"min_decryption_version":2}"#).unwrap();
    assert_contains(&keys.unwrap(1, &old).await.unwrap_err().to_string(), "too old");
    assert_eq!(*keys.unwrap(1, &new).await.unwrap(), KEY);

    vault.post("sys/seal", "{}").unwrap();
    assert_contains(&refusal(&keys).await, "503 Vault is sealed; unseal it");
}

#[tokio::test]
async fn the_mock_vault_wraps_rotates_and_refuses() {
    let dir = tempfile::tempdir().unwrap();
    wraps_rotates_and_refuses(&Vault::start(dir.path()).unwrap(), dir.path()).await;
}

#[tokio::test]
#[ignore = "needs Vault: run tests/run services"]
async fn the_real_vault_wraps_rotates_and_refuses() {
    let dir = tempfile::tempdir().unwrap();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mut server = command!("vault", "server", "-dev-tls", "-dev-tls-cert-dir", dir.path());
    server.args([
        "-dev-no-store-token",
        "-dev-root-token-id",
        TOKEN,
        "-dev-listen-address",
        &address,
    ]);
    let _server = Daemon::spawn_command(server).unwrap();
    let vault =
        Vault { url: format!("https://{address}"), authority: dir.path().join("vault-ca.pem") };
    soon("Vault", || vault.post("sys/mounts/transit", r#"{"type":"transit"}"#).is_ok());
    vault.post("transit/keys/holdfast", "{}").unwrap();
    wraps_rotates_and_refuses(&vault, dir.path()).await;
}

/// Returns the error for a server that sends this reply and then stalls.
async fn error_for(reply: fn(Request) -> Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let source = format!("vault:http://{}/v1/transit/keys/a", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        let reply = reply(Request::read(&mut stream)?);
        stream.write_all(&reply)?;
        stream.read(&mut [0])
    });
    refusal(&keyring(&source, &[("VAULT_TOKEN", TOKEN), ("VAULT_NAMESPACE", "team")])).await
}

#[tokio::test]
async fn a_misbehaving_server_causes_an_error_that_contains_no_secret() {
    let echo = |Request { headers, body, .. }| {
        answer(
            400,
            &json!({ "errors": [headers["x-vault-namespace"], headers["x-vault-token"], body["plaintext"]] }),
        )
    };
    assert_contains(&error_for(echo).await, "400 team … …;");
    assert_contains(&error_for(|_| answer(307, &json!(null))).await, "name the active server");
    assert_contains(
        &error_for(|_| answer(200, &json!("a page"))).await,
        "must name a transit engine",
    );
    assert_contains(&error_for(|_| answer(200, &json!("x".repeat(1 << 20)))).await, "length limit");
    let long =
        |_| answer(200, &json!({ "data": { "ciphertext": format!("vault:v1:{:A<344}", "") } }));
    assert_contains(&error_for(long).await, "aes256-gcm96");
    assert_contains(&error_for(|_| Vec::new()).await, "no answer within");
}
