//! `holdfast cluster secure|rotate-keys|rewrap|authority`

use super::show;
use crate::{
    args::KeysCommand,
    failure::Failure,
    print::{print, remark},
    table::{Table, or_blank},
};
use holdfast_api::{GrantKind, types::Rewrapped};

pub(crate) async fn run(command: KeysCommand) -> Result<(), Failure> {
    match command {
        KeysCommand::Secure(call) => {
            let secured = call.client().await?.secure_cluster().await?;
            show(&secured, call.output, |it| {
                it.token.iter().map(|token| format!("{}\n", token.0)).collect()
            })?;
            remark(match secured.token {
                Some(_) => {
                    "the cluster is secure; this admin token is shown only once; pass it with --token-file or HOLDFAST_TOKEN"
                }
                None => {
                    "the cluster is secure; `holdfast token create --role admin` on a node creates an API token"
                }
            });
            remark(
                "clients on other machines stay connected; to reconnect, they need a certificate for NBD (holdfast client create) or a secret for iSCSI or NVMe",
            );
            secured.security.warnings.iter().for_each(|warning| remark(warning));
        }
        KeysCommand::RotateKeys(call) => {
            let client = call.client().await?;
            let held =
                [client.grants(GrantKind::Token).await?, client.grants(GrantKind::Client).await?];
            let rotated = client.rotate_keys().await?;
            show(&rotated, call.output, |it| {
                format!(
                    "the nodes and the certificate authority have new keys, of generation {}\n",
                    it.security.generation
                )
            })?;
            let older: Vec<_> =
                held.iter().flatten().filter(|it| !it.expired).map(|it| it.name.as_str()).collect();
            if !older.is_empty() {
                remark(&format!(
                    "these tokens and clients trust an earlier certificate authority and stay valid for five rotations; if a key was stolen, replace them now: {}",
                    older.join(", ")
                ));
            }
        }
        KeysCommand::Rewrap(call) => {
            let all = call.client().await?.rewrap().await?;
            show(&all, call.output, |all| table(all))?;
            if let Some(cause) = all.iter().find_map(|it| it.failure.as_ref()) {
                return Err(format!(
                    "keep the old wrapping key, which some volumes still need: {cause}"
                )
                .into());
            }
        }
        KeysCommand::Authority(api) => {
            let none = "the cluster is not secure; run `holdfast cluster secure` first";
            let authority = api.client().await?.status().await?.security.authority.ok_or(none)?;
            print(|out| out.write_all(authority.as_bytes()))?;
        }
    }
    Ok(())
}

fn table(all: &[Rewrapped]) -> String {
    Table::of(all)
        .text("VOLUME", |it| &it.volume)
        .text("WRAPPED BY", |it| &it.wrapped_by)
        .text("FAILURE", |it| or_blank(&it.failure))
        .to_string()
}
