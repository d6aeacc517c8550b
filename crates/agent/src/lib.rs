//! A restricted node (ADR 0115). It offers the Unix sockets of a node to its machine, and forwards
//! their connections to storage nodes. It runs no other part of the daemon.

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

mod detour;
mod identity;
mod local_api;
mod nbd;
mod paths;
mod uplink;

pub use identity::Identity;

use holdfast_cluster::{Ready, uri};
use holdfast_io::net::Address;
use holdfast_local::{
    Config, DataDir, NodeError,
    listen::{listen, open_to_group},
    own_record::{OwnRecord, name_of_restricted},
};
use local_api::LocalApi;
use std::{future::pending, sync::Arc};
use uplink::Uplink;

/// Runs a restricted node until the future is dropped. It calls `on_ready` when a storage node has
/// first accepted its key.
///
/// # Errors
/// The data directory belongs to a storage node or cannot be used, or a new node has no token.
pub async fn run_restricted(config: Config, on_ready: fn(&Ready)) -> Result<(), NodeError> {
    let data = DataDir::open_or_create(&config.data_dir)?;
    let identity = Identity::load(&config, &data)?;
    let nbd = Address::Unix(config.nbd_socket.clone().unwrap_or_else(|| data.join("nbd.sock")));
    let api = Address::Unix(data.join(holdfast_api::SOCKET_NAME));
    let (clients, callers) =
        (listen(&nbd, "--nbd-socket").await?, listen(&api, "--data-dir").await?);
    if let Some(group) = &config.socket_group {
        open_to_group(group, &[&clients, &callers])?;
    }
    let name = name_of_restricted(&config)?;
    let data_dir = config.data_dir.clone();
    let uplink = Arc::new(Uplink::new(config.clone(), name, identity));
    // A restricted node listens only on Unix sockets.
    let tls = uri::TlsPolicy::default();
    let listener = tls.nbd_listener(clients.local_addr());
    let service = Arc::new(LocalApi { uplink: uplink.clone(), listener });
    let announce = async {
        let (node, name) = uplink.accepted().await.map_err(NodeError::Security)?;
        OwnRecord::store(&config, &name).await;
        let (nbd, api, backend) = (vec![nbd], vec![api], String::new());
        on_ready(&Ready { data_dir, node, name, nbd, api, tls, peer: None, backend, volume: None });
        pending::<Result<(), NodeError>>().await
    };
    tokio::select! {
        refused = announce => refused,
        never = uplink.keep_reporting() => never,
        never = uplink.keep_renewing() => never,
        never = paths::keep_probing(uplink.clone()) => never,
        never = nbd::accept(clients, uplink.clone()) => never,
        served = holdfast_api::server::serve(callers, service, pending()) => {
            served.map_err(|source| NodeError::System { what: "the management API stopped", source })
        }
    }
}
