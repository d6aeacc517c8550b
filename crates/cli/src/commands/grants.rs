//! `holdfast token …` and `holdfast client …`

use super::{show, unless_gone, warn_offline};
use crate::{
    args::{ClientCommand, DurationArg, GrantCommand, TokenCommand},
    failure::Failure,
    print::remark,
    table::{Table, or_blank},
};
use holdfast_api::{
    GrantKind,
    types::{CreateClient, CreateToken, GrantStatus, NewClient, Reason, Role},
};
use holdfast_io::crashsafe;
use std::{fs::DirBuilder, io, os::unix::fs::DirBuilderExt as _, path::Path, slice};

fn lasts_s(expires: Option<DurationArg>) -> Option<u64> {
    expires.map(|DurationArg(ms)| if ms == u64::MAX { 0 } else { ms.div_ceil(1000) })
}

pub(crate) async fn token(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create { name, role, volume, node, expires, call } => {
            let (role, volume, lasts_s) = (role, volume.map(Into::into), lasts_s(expires));
            let create = CreateToken { name, role, volume, lasts_s, node, hash: None };
            let new = call.client().await?.create_token(&create).await?;
            show(&new, call.output, |new| format!("{}\n", new.token.0))?;
            let (name, expires) =
                (new.grant.name, new.grant.expires.unwrap_or_else(|| "never".to_owned()));
            let how = if matches!(role, Role::Join | Role::Restricted) {
                "--join-token-file or HOLDFAST_JOIN_TOKEN"
            } else {
                "--token-file or HOLDFAST_TOKEN"
            };
            remark(&format!(
                "token {name} is shown only once, and expires {expires}; pass it with {how}"
            ));
        }
        TokenCommand::Other(command) => other(GrantKind::Token, command).await?,
    }
    Ok(())
}

pub(crate) async fn client(command: ClientCommand) -> Result<(), Failure> {
    match command {
        ClientCommand::Create { name, volume, read_only, expires, out, call } => {
            let (volumes, lasts_s) =
                (volume.into_iter().map(Into::into).collect(), lasts_s(expires));
            let client = call.client().await?;
            let new =
                client.create_client(&CreateClient { name, volumes, read_only, lasts_s }).await?;
            if let Err(error) = write_certificates(&out, &new) {
                // The key was not saved, so the client is revoked to free its name for a retry.
                let _ = client.revoke(GrantKind::Client, &new.grant.name).await;
                return Err(format!("cannot write to {}: {error}", out.display()).into());
            }
            show(&new.grant, call.output, |grant| table(slice::from_ref(grant)))?;
        }
        ClientCommand::Other(command) => other(GrantKind::Client, command).await?,
    }
    Ok(())
}

/// Writes a client's files under the names that QEMU and libnbd expect.
pub(super) fn write_certificates(dir: &Path, client: &NewClient) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let files = [
        ("ca-cert.pem", &client.authority),
        ("client-cert.pem", &client.certificate),
        ("client-key.pem", &client.key.0),
    ];
    files
        .into_iter()
        .try_for_each(|(name, text)| crashsafe::atomic_write(&dir.join(name), text.as_bytes()))
}

async fn other(kind: GrantKind, command: GrantCommand) -> Result<(), Failure> {
    match command {
        GrantCommand::List(call) => {
            show(&call.client().await?.grants(kind).await?, call.output, |all| table(all))
        }
        GrantCommand::Revoke { name, api } => {
            let client = api.client().await?;
            unless_gone(client.revoke(kind, &name).await, &[Reason::Other])?;
            warn_offline(&client, "the revocation takes effect there when it reconnects").await;
            Ok(())
        }
    }
}

fn table(grants: &[GrantStatus]) -> String {
    let access = |it: &GrantStatus| if it.read_only { "read-only" } else { "read-write" };
    let expires = |it: &GrantStatus| {
        let time = it.expires.as_deref().unwrap_or("never");
        format!("{time}{}", if it.expired { " (expired)" } else { "" })
    };
    Table::of(grants)
        .text("NAME", |it| &it.name)
        .text("ROLE", |it| it.role.map_or(access(it), Role::as_str))
        .text("VOLUMES", |it| it.volumes.join(","))
        .number("GENERATION", |it| it.generation)
        .text("CREATED", |it| &it.created)
        .text("EXPIRES", expires)
        .text("NODE", |it| or_blank(&it.node))
        .to_string()
}
