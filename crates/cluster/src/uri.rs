//! Formats addresses as URIs for other programs. No other module writes a scheme.
//!
//! The NBD URI specification follows RFC 3986: characters without a special meaning appear
//! literally, and all others are percent-encoded. A URI therefore contains no space or quote, and
//! an ordinary path stays readable.

use holdfast_frontend::iscsi::Target;
use holdfast_io::net::Address;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_encode};
use std::{net::SocketAddr, os::unix::ffi::OsStrExt as _, path::Path};

/// Decides which addresses need TLS (docs/security.md), and so which scheme their URIs have. The
/// default is that of a plain cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TlsPolicy {
    /// Whether the cluster is secure.
    pub is_secure: bool,
    /// Whether `--nbd-plain` allows NBD without TLS nevertheless.
    pub nbd_plain: bool,
}

impl TlsPolicy {
    /// Whether an NBD client that connects to `HOST:PORT` must use TLS. A connection to a wildcard
    /// address comes from loopback.
    #[must_use]
    pub fn nbd_needs_tls(self, address: &str) -> bool {
        let is_local = match address.parse::<SocketAddr>() {
            Ok(it) => it.ip().to_canonical().is_loopback() || it.ip().is_unspecified(),
            Err(_) => address.starts_with("localhost:"),
        };
        self.is_secure && !self.nbd_plain && !is_local
    }

    /// The URI of the NBD export `export` at `HOST:PORT`, unless that address is empty.
    #[must_use]
    pub fn advertised_export(self, address: &str, export: &str) -> Option<String> {
        (!address.is_empty()).then(|| format!("{}/{export}", self.nbd_over_tcp(address)))
    }

    /// The URI of the NBD export `export` at `address`.
    #[must_use]
    pub fn export(self, address: &Address, export: &str) -> String {
        match address {
            Address::Tcp(_) => format!("{}/{export}", self.nbd_listener(address)),
            Address::Unix(path) => format!("nbd+unix:///{export}?socket={}", escaped(path)),
        }
    }

    /// The URI of an NBD listener, without an export.
    #[must_use]
    pub fn nbd_listener(self, address: &Address) -> String {
        match address {
            Address::Tcp(address) => self.nbd_over_tcp(&address.to_string()),
            Address::Unix(path) => format!("nbd+unix://?socket={}", escaped(path)),
        }
    }

    /// The URL of an API listener, which also serves the console.
    #[must_use]
    pub fn api_listener(self, address: &Address) -> String {
        match address {
            Address::Tcp(address) if self.is_secure => format!("https://{address}"),
            Address::Tcp(address) => format!("http://{address}"),
            Address::Unix(path) => format!("http+unix://?socket={}", escaped(path)),
        }
    }

    /// The URI of the NBD listener at `HOST:PORT`.
    #[must_use]
    pub fn nbd_over_tcp(self, address: &str) -> String {
        let scheme = if self.nbd_needs_tls(address) { "nbds" } else { "nbd" };
        format!("{scheme}://{address}")
    }
}

/// The URL that libiscsi and QEMU take for a volume, at the first of its portals.
#[must_use]
pub fn of_target(target: &Target) -> Option<String> {
    let portal = target.portals.first()?;
    Some(format!("iscsi://{}/{}/0", portal.address, target.name))
}

/// The bytes to escape in a query value (RFC 3986 §3.4). They include `&`, `=`, `;` and `+`, which
/// are legal in a query but which its parsers interpret.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/')
    .remove(b':')
    .remove(b'@')
    .remove(b',');

fn escaped(path: &Path) -> PercentEncode<'_> {
    percent_encode(path.as_os_str().as_bytes(), ESCAPED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_in_a_uri_are_percent_encoded() {
        let plain = TlsPolicy::default();
        let unix = |path: &str| Address::Unix(path.into());
        for (path, text) in [
            ("./holdfast-data/node1/nbd.sock", "./holdfast-data/node1/nbd.sock"),
            ("/srv/a b's 100%?#x&y=z/s", "/srv/a%20b%27s%20100%25%3F%23x%26y%3Dz/s"),
            ("/ä", "/%C3%A4"),
        ] {
            let export = plain.export(&unix(path), "demo");
            assert_eq!(export, format!("nbd+unix:///demo?socket={text}"));
            assert_eq!(plain.api_listener(&unix(path)), format!("http+unix://?socket={text}"));
        }
    }

    #[test]
    fn a_uri_names_tls_exactly_where_a_client_needs_it() {
        for (address, is_secure, nbd_plain, nbd, api) in [
            ("10.0.0.1:7", false, false, "nbd", "http"),
            ("10.0.0.1:7", true, false, "nbds", "https"),
            ("[fd00::1]:7", true, false, "nbds", "https"),
            ("n1.test:7", true, false, "nbds", "https"),
            ("10.0.0.1:7", true, true, "nbd", "https"),
            ("127.0.0.2:7", true, false, "nbd", "https"),
            ("[::1]:7", true, false, "nbd", "https"),
            ("0.0.0.0:7", true, false, "nbd", "https"),
            ("localhost:7", true, false, "nbd", "https"),
        ] {
            let (policy, uri) = (TlsPolicy { is_secure, nbd_plain }, format!("{nbd}://{address}"));
            assert_eq!(policy.advertised_export(address, "db"), Some(format!("{uri}/db")));
            assert_eq!(policy.advertised_export("", "db"), None);
            if let Ok(tcp) = address.parse().map(Address::Tcp) {
                assert_eq!(policy.export(&tcp, "db"), format!("{uri}/db"));
                assert_eq!(policy.nbd_listener(&tcp), uri);
                assert_eq!(policy.api_listener(&tcp), format!("{api}://{address}"));
            }
        }
    }

    /// The files below `directory` whose product code formats a URI itself.
    fn offenders(directory: &Path) -> Vec<std::path::PathBuf> {
        let paths = directory.read_dir().unwrap().map(|it| it.unwrap().path());
        let search = |path: std::path::PathBuf| {
            if path.is_dir() {
                return offenders(&path);
            }
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let product = text.split("#[cfg(test)]").next().unwrap();
            let schemes = ["nbd", "nbds", "iscsi", "http", "https"];
            let is_offender = schemes.iter().any(|it| product.contains(&format!("{it}://{{")));
            Vec::from_iter((is_offender && !path.ends_with("uri.rs")).then_some(path))
        };
        paths.flat_map(search).collect()
    }

    #[test]
    fn no_other_module_formats_a_uri() {
        let daemon =
            ["local", "cluster", "volumes", "protect", "serving", "health", "agent", "node"];
        for name in daemon.into_iter().chain(["cli", "csi"]) {
            let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../{name}/src"));
            assert_eq!(offenders(&sources), Vec::<std::path::PathBuf>::new());
        }
    }
}
