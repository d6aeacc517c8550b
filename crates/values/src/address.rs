//! Network addresses. No parser here resolves a name.

use crate::{is_keyword, refusal, trim};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

fn in_brackets(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.strip_suffix(']')
}

/// Parses an IP address, which may be in brackets, or `localhost`.
pub fn ip(text: &str) -> Result<IpAddr, String> {
    if is_keyword(text, "localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    let text = trim(text);
    in_brackets(text).unwrap_or(text).parse::<IpAddr>().map_err(|_| {
        let form = "one without a port or a prefix length, such as 10.0.0.1";
        refusal(text, "an IP address", "it is neither IPv4 nor IPv6", form)
    })
}

/// Parses a network in CIDR notation, or a single address.
pub fn network(text: &str) -> Result<IpNet, String> {
    trim(text).parse::<IpNet>().or_else(|_| ip(text).map(IpNet::from)).map_err(|_| {
        let cause = "its address or its prefix length is invalid";
        refusal(text, "a network", cause, "an address or a network, such as 10.0.0.0/24")
    })
}

/// Parses an address to listen on.
pub fn socket(text: &str) -> Result<SocketAddr, String> {
    // Only the standard parser reads the scope of a link-local address.
    if let Ok(address) = trim(text).parse::<SocketAddr>() {
        return Ok(address);
    }
    let form = "IP:PORT, such as 127.0.0.1:10819 or [::]:10819";
    let refuse = |cause: &str| refusal(text, "an address", cause, form);
    let (host, port) = split(text).map_err(refuse)?;
    Ok(SocketAddr::new(ip(host).map_err(|_| refuse("its host is not an IP address"))?, port))
}

/// Parses an address that others connect to: a name or an IP address, and a port.
pub fn host_and_port(text: &str) -> Result<String, String> {
    let form = "HOST:PORT, such as n1.lan:10819";
    let refuse = |cause: &str| refusal(text, "an address to connect to", cause, form);
    match split(text).map_err(refuse)? {
        (_, 0) => Err(refuse("its port is 0")),
        _ => Ok(trim(text).to_owned()),
    }
}

/// Like [`host_and_port`], for the fields in which releases also accepted an IP address without
/// brackets, with a scope, or with port 0.
pub fn endpoint(text: &str) -> Result<String, String> {
    let is_ip_and_port = trim(text).rsplit_once(':').is_some_and(|(host, port)| {
        let host = in_brackets(host).unwrap_or(host);
        let unscoped = host.split_once('%').map_or(host, |(address, _)| address);
        ip(unscoped).is_ok() && port.parse::<u16>().is_ok()
    });
    if is_ip_and_port { Ok(trim(text).to_owned()) } else { host_and_port(text) }
}

fn split(text: &str) -> Result<(&str, u16), &'static str> {
    let text = trim(text);
    if text.contains('/') {
        return Err("it has a scheme, a path or a prefix length");
    }
    let parts = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
    let (host, port) = parts.ok_or("it has no port")?;
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || matches!(it, '.' | '-' | '_');
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    if is_ipv6(host) || is_ipv6(text) {
        Err("an IPv6 address needs brackets before its port")
    } else if host.is_empty() {
        Err("it has no host")
    } else if host.chars().all(is_in_name) || in_brackets(host).is_some_and(is_ipv6) {
        let port = port.parse::<u16>().map_err(|_| "its port is not a number up to 65535")?;
        Ok((host, port))
    } else {
        Err("its host is not one name or IP address")
    }
}
