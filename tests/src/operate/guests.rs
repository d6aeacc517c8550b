//! Lets a compute node and a restricted node join a cluster, and leave it.

use crate::Error;
use crate::chaos::injector::blocking;
use crate::operate::failure::{Checked, eventually};
use crate::operate::site::{NONE, Site, text};
use serde_json::json;

pub(super) async fn join(site: &Site) -> Checked {
    for guest in site.injector.cluster.guests() {
        if site.injector.campaign.secure {
            give_token(site, guest).await?;
        }
        start(site, guest).await?;
    }
    Ok(())
}

pub(super) async fn give_token(site: &Site, guest: usize) -> Checked {
    give_token_as(site, guest, site.injector.cluster.is_restricted(guest)).await.map(drop)
}

/// Returns the token's name.
pub(super) async fn give_token_as(
    site: &Site,
    guest: usize,
    is_restricted: bool,
) -> Checked<String> {
    let cluster = &site.injector.cluster;
    let create = match is_restricted {
        true => json!({"role": "restricted", "node": cluster.name(guest)}),
        false => json!({"role": "join"}),
    };
    let created = site.must("create_token", &[], create).await?;
    std::fs::write(cluster.guest_token(guest), text(&created["token"]))
        .map_err(Error::io("write a token"))?;
    Ok(text(&created["grant"]["name"]).to_owned())
}

pub(super) async fn start(site: &Site, guest: usize) -> Checked {
    blocking(&site.injector, move |it| it.start(guest, None)).await?;
    eventually(async || Ok(site.call_at(guest, "readyz", &[], NONE).await?)).await.map(drop)
}

pub(super) async fn leave(site: &Site) -> Checked {
    let cluster = &site.injector.cluster;
    for guest in cluster.guests() {
        blocking(&site.injector, move |it| it.stop(guest)).await?;
        cluster.keep_log(guest)?;
        std::fs::remove_dir_all(cluster.dir(guest)).map_err(Error::io("erase a guest"))?;
    }
    for guest in cluster.guests() {
        // The removal of a compute node would revoke the join tokens.
        let id = if cluster.is_restricted(guest) { "remove_node" } else { "forget_node" };
        site.remove(id, &[cluster.name(guest)]).await?;
    }
    Ok(())
}
