//! Keeps foreign web pages away from the API, which a plain cluster serves without authentication.
//!
//! A page can send requests across origins, and with DNS rebinding it can also read the answers. Both checks depend
//! on headers that browsers add and that scripts cannot remove, so other programs may use any host name.

use crate::{
    RequestOrigin,
    types::{ErrorBody, ErrorCode},
};
use axum::http::{HeaderMap, uri::Authority};
use std::net::IpAddr;

/// Refuses a request that a foreign page caused. `advertised` is the node's API address as `HOST:PORT`.
pub(super) fn check(
    headers: &HeaderMap,
    via: RequestOrigin,
    advertised: &str,
) -> Result<(), ErrorBody> {
    let host = value(headers, "host").unwrap_or_default();
    if is_cross_origin(headers, host) {
        let message = "the API does not accept requests from web pages of another origin";
        let remedy = "use `holdfast` or curl; a reverse proxy must pass the Host header unchanged";
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, remedy));
    }
    // With TLS the certificate proves the name, and browsers cannot reach the unix socket.
    if matches!(via, RequestOrigin::Plain(_)) && is_browser(headers) && !is_own(host, advertised) {
        let message =
            "a browser reached the API by an unknown host name, which may be DNS rebinding";
        let remedy = "use the node's IP address or localhost, or give that name in --api-advertise";
        return Err(ErrorBody::new(ErrorCode::Forbidden, message, remedy));
    }
    Ok(())
}

/// A value that is not ASCII counts as empty, which matches nothing.
fn value<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether `Origin`, `Referer` or `Sec-Fetch-Site` shows another origin. All three are needed:
/// browsers send `Sec-Fetch-Site` only to HTTPS and loopback, and omit `Origin` from simple reads.
fn is_cross_origin(headers: &HeaderMap, host: &str) -> bool {
    let is_host = |url: &str| {
        let authority = url.split_once("://").and_then(|(_, rest)| rest.split('/').next());
        authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
    };
    let page = value(headers, "origin").or_else(|| value(headers, "referer"));
    page.is_some_and(|url| !is_host(url))
        || value(headers, "sec-fetch-site")
            .is_some_and(|site| !matches!(site, "same-origin" | "none"))
}

/// Whether the request comes from a browser. A page that uses DNS rebinding can suppress `Referer`,
/// and in Firefox it can replace `User-Agent`, but `Accept-Language` stays.
///
/// Two programs that resemble browsers are exempt. PowerShell calls itself Mozilla. Node.js sends
/// `Accept-Language`, but with a lone `Sec-Fetch-Mode`, which no browser sends and no script may
/// set.
fn is_browser(headers: &HeaderMap) -> bool {
    let has = |name: &str| headers.contains_key(name);
    let agent = value(headers, "user-agent").unwrap_or_default();
    ["origin", "referer", "sec-fetch-site"].into_iter().any(has)
        || (has("accept-language") && !has("sec-fetch-mode"))
        || (agent.starts_with("Mozilla/") && !agent.contains("PowerShell/"))
}

/// Whether `host` is safe from DNS rebinding: an IP address, `localhost` (RFC 6761 §6.3) or the
/// advertised name.
fn is_own(host: &str, advertised: &str) -> bool {
    let name = |address: &str| {
        let authority = address.parse::<Authority>().ok()?;
        Some(authority.host().trim_matches(['[', ']']).to_ascii_lowercase())
    };
    name(host).is_some_and(|host| {
        host.parse::<IpAddr>().is_ok() || host == "localhost" || Some(host) == name(advertised)
    })
}
