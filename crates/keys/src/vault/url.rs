//! The address of a transit key.

use crate::BadKeySource::{self, VaultUrl};
use std::fmt;
use std::str::FromStr;
use url::{Host, Url};

/// The maximum length of a transit key's name, which must fit in a wrapped key.
const NAME_BYTES_MAX: usize = 100;

/// The URL of a transit key in Vault's API: `https://HOST:PORT/v1/MOUNT/keys/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transit {
    /// The scheme, the host and the port.
    server: Url,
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

    /// The URL of an operation on the key.
    pub(super) fn url(&self, verb: &str) -> String {
        format!("{}v1/{}", self.server, self.path(verb))
    }

    pub(super) fn has_tls(&self) -> bool {
        self.server.scheme() == "https"
    }

    fn parse(text: &str) -> Option<Transit> {
        let mut server =
            Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?;
        let path = server.path().to_owned();
        // The parser resolves `..`, which would name another key than the one that was written.
        let (mount, name) = path.strip_prefix("/v1/")?.rsplit_once("/keys/")?;
        let is_valid = text.ends_with(&path) && mount.split('/').all(is_name) && is_name(name);
        server.set_path("/");
        is_valid.then(|| Transit { server, mount: mount.into(), name: name.into() })
    }

    fn is_loopback(&self) -> bool {
        match self.server.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        }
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
        if !transit.has_tls() && !transit.is_loopback() {
            return Err(VaultUrl(
                "keys would cross the network in the clear; use https beyond loopback",
            ));
        }
        Ok(transit)
    }
}

impl fmt::Display for Transit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url("keys"))
    }
}
