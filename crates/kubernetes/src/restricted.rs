//! Gives each restricted node a join token that is bound to its machine (ADR 0115).
//!
//! The pod makes the token, and writes its hash into a ConfigMap. An admission policy allows that
//! only under the name of the pod's machine. The controller grants the token for that name, and
//! deletes the entry. No secret leaves the machine.

use crate::{Error, machines::applied, persist, repeat, tokens};
use holdfast_api::{
    client::{Client, ClientError},
    types::{CreateToken, ErrorCode, GrantStatus, Role},
};
use holdfast_trust::{Authority, Token};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams, PostParams},
};
use serde_json::json;
use std::{collections::BTreeSet, path::Path, time::Duration};
use tokio::time::sleep;

const CONFIG_MAP: &str = "holdfast-restricted";
/// The key of the CA certificate. No machine's name has an underscore.
const AUTHORITY_KEY: &str = "_ca.crt";
/// The start of the names of the tokens that the controller manages.
const TOKEN_PREFIX: &str = "kubernetes-restricted-";
/// A new machine waits this long for its token.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval of the work that asks every storage node, or lists every machine.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(30);

async fn entry(maps: &Api<ConfigMap>, key: &str) -> Result<Option<String>, Error> {
    Ok(maps.get(CONFIG_MAP).await?.data.unwrap_or_default().remove(key))
}

async fn publish(maps: &Api<ConfigMap>, key: &str, value: &str) -> Result<(), Error> {
    let patch = Patch::Merge(json!({"data": {key: value}}));
    maps.patch(CONFIG_MAP, &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Writes a new token for `machine` to `file`, and asks the controller to grant it. Only a node that
/// has yet to join waits for that, so a member restarts without the metadata quorum.
///
/// # Errors
/// There is no Kubernetes configuration, or the token cannot be made or written.
pub async fn request_token(machine: &str, file: &Path, has_joined: bool) -> Result<(), Error> {
    let maps = Api::<ConfigMap>::default_namespaced(holdfast_kubeclient::connect().await?);
    let waiting = || {
        let cause =
            "waiting for holdfast-controller, which needs a secure cluster at feature level 8";
        Error::Other(cause.to_owned())
    };
    let authority = async || entry(&maps, AUTHORITY_KEY).await?.ok_or_else(waiting);
    let pem = persist(POLL_INTERVAL, authority).await;
    let token = Authority::key_in(&pem).and_then(Token::generate);
    let token = token.map_err(|error| Error::Other(error.0))?;
    holdfast_io::crashsafe::atomic_write(file, token.reveal().as_bytes())
        .map_err(|error| Error::Other(error.to_string()))?;
    let hash = token.fingerprint().to_hex();
    persist(POLL_INTERVAL, async || publish(&maps, machine, &hash).await).await;
    if !has_joined {
        let granted = async || entry(&maps, machine).await?.map_or(Ok(()), |_| Err(waiting()));
        persist(POLL_INTERVAL, granted).await;
    }
    Ok(())
}

pub(crate) async fn run(kube: &kube::Client, client: &Client) -> ! {
    let maps = Api::<ConfigMap>::default_namespaced(kube.clone());
    let granting = repeat(POLL_INTERVAL, async || grant(&maps, client).await);
    let upkeep = async {
        loop {
            persist(POLL_INTERVAL, async || keep_up(kube, &maps, client).await).await;
            sleep(UPKEEP_INTERVAL).await;
        }
    };
    tokio::select! {
        never = granting => never,
        never = upkeep => never,
    }
}

/// Replaces the token of each machine that has asked for it.
async fn grant(maps: &Api<ConfigMap>, client: &Client) -> Result<(), Error> {
    let requests = maps.get(CONFIG_MAP).await?.data.unwrap_or_default();
    for machine in requests.keys().filter(|key| *key != AUTHORITY_KEY) {
        // The tokens are listed before the request is read, so none of them answers a later one.
        let earlier = client.tokens().await?;
        let Some(hash) = entry(maps, machine).await? else { continue };
        let create = CreateToken {
            name: Some(format!("{TOKEN_PREFIX}{}", uuid::Uuid::new_v4())),
            role: Role::Restricted,
            node: Some(machine.clone()),
            hash: Some(hash.clone()),
            lasts_s: Some(0),
            ..CreateToken::default()
        };
        match client.create_token(&create).await {
            Ok(_) => revoke(client, &earlier, |node| node == machine).await?,
            // One machine's bad request must not hold up the others.
            Err(ClientError::Refused(error)) if error.code == ErrorCode::Invalid => {
                tracing::warn!(machine, %error, "dropped a request for a token");
            }
            Err(error) => return Err(error.into()),
        }
        let mut map = maps.get(CONFIG_MAP).await?;
        if map.data.get_or_insert_default().remove(machine) == Some(hash) {
            // After a conflict, the next pass repeats this request.
            applied(maps.replace(CONFIG_MAP, &PostParams::default(), &map).await)?;
        }
    }
    Ok(())
}

/// Publishes the CA certificate, and revokes the tokens of deleted machines.
async fn keep_up(kube: &kube::Client, maps: &Api<ConfigMap>, client: &Client) -> Result<(), Error> {
    let plain = || Error::Other("restricted nodes need a secure cluster".to_owned());
    let pem = client.security().await?.authority.ok_or_else(plain)?;
    if entry(maps, AUTHORITY_KEY).await?.as_ref() != Some(&pem) {
        publish(maps, AUTHORITY_KEY, &pem).await?;
    }
    // The machines are listed last, so the list has the machine of every new token.
    let tokens = client.tokens().await?;
    if tokens.iter().all(|it| it.node.is_none()) {
        return Ok(());
    }
    let machines = Api::<Node>::all(kube.clone()).list_metadata(&ListParams::default()).await?;
    let names: BTreeSet<String> = machines.items.iter().map(|it| it.name_any()).collect();
    revoke(client, &tokens, |node| !names.contains(node)).await
}

/// Revokes the managed tokens whose node matches.
async fn revoke(
    client: &Client,
    tokens: &[GrantStatus],
    matches: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    for token in tokens {
        if token.name.starts_with(TOKEN_PREFIX) && token.node.as_deref().is_some_and(&matches) {
            tokens::revoke(client, &token.name).await?;
        }
    }
    Ok(())
}
