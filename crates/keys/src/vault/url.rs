//! The address of a transit key.

use crate::BadKeySource::{self, VaultUrl};
use holdfast_http::Uri;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The maximum length of a transit key's name, which must fit in a wrapped key.
const NAME_BYTES_MAX: usize = 100;

/// The URL of a transit key in Vault's API: `https://HOST:PORT/v1/MOUNT/keys/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transit {
    pub(super) tls: bool,
    /// Host and port as they were written.
    pub(super) authority: String,
    /// The host, without the brackets of an IPv6 address.
    pub(super) host: String,
    pub(super) port: u16,
    mount: String,
    name: String,
}

/// Returns whether `name` is a valid key name or segment of a mount path.
pub(crate) fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first| first != '.')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}

impl Transit {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The path of an operation on the key, as policies name it.
    pub(super) fn path(&self, verb: &str) -> String {
        format!("{}/{verb}/{}", self.mount, self.name)
    }

    fn parse(url: &str) -> Option<Transit> {
        let uri: Uri = url.parse().ok()?;
        let (tls, usual_port) = match uri.scheme_str()? {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        let (authority, host) = (uri.authority()?.as_str(), uri.host()?);
        let port = if authority == host { usual_port } else { uri.port_u16()? };
        let (mount, name) = uri.path().strip_prefix("/v1/")?.rsplit_once("/keys/")?;
        (!host.is_empty() && mount.split('/').all(is_name) && is_name(name)).then(|| Transit {
            tls,
            authority: authority.into(),
            host: host.trim_matches(['[', ']']).into(),
            port,
            mount: mount.into(),
            name: name.into(),
        })
    }

    fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl FromStr for Transit {
    type Err = BadKeySource;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        if url.contains(['@', '?', '#']) {
            return Err(VaultUrl(
                "Vault's URL takes no user or query; use VAULT_TOKEN_FILE or VAULT_TOKEN",
            ));
        }
        let transit = Transit::parse(url).ok_or(VaultUrl(
            "name a key in Vault as vault:https://HOST:8200/v1/transit/keys/NAME",
        ))?;
        if !transit.tls && !transit.is_loopback() {
            return Err(VaultUrl(
                "keys would cross the network in the clear; use https beyond loopback",
            ));
        }
        Ok(transit)
    }
}

impl fmt::Display for Transit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}/v1/{}", self.authority, self.path("keys"))
    }
}
