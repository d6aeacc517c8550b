//! Formats addresses as URIs for other programs.
//!
//! The NBD URI specification follows RFC 3986: characters without a special meaning appear
//! literally, and all others are percent-encoded. A URI therefore contains no space or quote, and
//! an ordinary path stays readable.

use holdfast_frontend::iscsi::Target;
use holdfast_io::net::Address;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_encode};
use std::{os::unix::ffi::OsStrExt as _, path::Path};

/// Formats a listener as `SCHEME://HOST:PORT` or `SCHEME+unix://?socket=PATH`.
#[must_use]
pub fn of_listener(scheme: &str, address: &Address) -> String {
    match address {
        Address::Tcp(address) => format!("{scheme}://{address}"),
        Address::Unix(path) => format!("{scheme}+unix://?socket={}", escaped(path)),
    }
}

/// The URI of the NBD export `export` at `address`.
#[must_use]
pub fn of_export(address: &Address, export: &str) -> String {
    match address {
        Address::Tcp(address) => format!("nbd://{address}/{export}"),
        Address::Unix(path) => format!("nbd+unix:///{export}?socket={}", escaped(path)),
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
        let unix = |path: &str| Address::Unix(path.into());
        for (path, text) in [
            ("./holdfast-data/node1/nbd.sock", "./holdfast-data/node1/nbd.sock"),
            ("/srv/a b's 100%?#x&y=z/s", "/srv/a%20b%27s%20100%25%3F%23x%26y%3Dz/s"),
            ("/ä", "/%C3%A4"),
        ] {
            let export = of_export(&unix(path), "demo");
            assert_eq!(export, format!("nbd+unix:///demo?socket={text}"));
            assert_eq!(of_listener("http", &unix(path)), format!("http+unix://?socket={text}"));
        }
        let tcp = Address::Tcp("[::1]:7".parse().unwrap());
        assert_eq!(of_export(&tcp, "demo"), "nbd://[::1]:7/demo");
        assert_eq!(of_listener("nbd", &tcp), "nbd://[::1]:7");
    }
}
