//! Decides which proxy, if any, leads to a destination.

use hyper::{Uri, header::HeaderValue};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::{env, net::IpAddr, sync::Arc};
use url::Url;

/// Instance metadata services bypass every proxy, which would fetch the credentials of its own machine.
const NEVER_PROXIED: &str = "169.254.0.0/16,fd00:ec2::/32,metadata.google.internal";

/// This machine, for which kubectl uses no proxy.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// A proxy's URL cannot be used. The message omits the URL, which can contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not http://HOST[:PORT], https://HOST[:PORT] or socks5://HOST[:PORT]")]
pub struct BadProxy(&'static str);

/// The proxies of one client.
#[derive(Clone, Debug)]
pub struct Proxies(Arc<Rules>);

#[derive(Debug)]
struct Rules {
    http: Rule,
    https: Rule,
    excluded: Vec<Exclusion>,
}

/// One entry of `NO_PROXY`: `*`, a network, or an address or domain with an optional port.
#[derive(Debug)]
struct Exclusion {
    /// Intercepts every host but the excluded ones. The library would apply `*` to names only.
    others: Option<Matcher>,
    port: Option<u16>,
}

impl Exclusion {
    fn parse(entry: &str) -> Self {
        let with_port = entry.rsplit_once(':').filter(|_| entry.parse::<IpAddr>().is_err());
        let with_port = with_port.and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
        let (host, port) = with_port.unwrap_or((entry, None));
        let domain = host.trim_start_matches('*').trim_end_matches('.').trim_matches(['[', ']']);
        let others =
            (host != "*").then(|| Matcher::builder().all("http://any").no(domain).build_lossy());
        Self { others, port }
    }

    fn covers(&self, destination: &Uri) -> bool {
        self.port.is_none_or(|port| port == crate::connector::port_of(destination))
            && self.others.as_ref().is_none_or(|it| it.intercept(destination).is_none())
    }
}

/// An unusable setting fails the requests that it concerns, which would otherwise go around the proxy.
type Rule = Result<Option<Intercept>, BadProxy>;

fn rule(setting: &'static str, url: &str) -> Rule {
    // `Url` escapes the special characters of a password. After a `/`, `?` or `#` it would take the
    // user's name for the host, which an error would then show with a part of the password.
    let url = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
    let is_whole = |it: &Url| !it[url::Position::BeforePath..].contains('@');
    let url = Url::parse(&url).ok().filter(is_whole).ok_or(BadProxy(setting))?;
    let matcher = Matcher::builder().all(url.as_str()).build_lossy();
    let parsed = matcher.intercept(&Uri::from_static("http://host"));
    let is_supported = |it: &Intercept| {
        matches!(it.uri().scheme_str(), Some("http" | "https" | "socks5" | "socks5h"))
    };
    parsed.filter(is_supported).map(Some).ok_or(BadProxy(setting))
}

impl Proxies {
    /// Every connection is direct.
    #[must_use]
    pub fn none() -> Self {
        Self::new(Ok(None), Ok(None), "")
    }

    /// Uses the proxy at `url`, whatever the environment says.
    ///
    /// # Errors
    /// The URL is invalid, or has an unknown scheme.
    pub fn named(url: &str) -> Result<Self, BadProxy> {
        let proxy = rule("the proxy", url)?;
        Ok(Self::new(Ok(proxy.clone()), Ok(proxy), ""))
    }

    /// Follows `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`, in upper or lower case.
    #[must_use]
    pub fn of_environment() -> Self {
        Self::of_variables(|name| env::var(name).ok(), "")
    }

    /// Like [`Self::of_environment`], but like kubectl it ignores `ALL_PROXY` and excludes this machine.
    #[must_use]
    pub fn of_kubectl() -> Self {
        let variable =
            |name: &str| env::var(name).ok().filter(|_| !name.eq_ignore_ascii_case("ALL_PROXY"));
        Self::of_variables(variable, LOOPBACK)
    }

    fn of_variables(variable: impl Fn(&str) -> Option<String>, excluded: &str) -> Self {
        let get = |name: &'static str| {
            let values = [variable(name), variable(&name.to_lowercase())];
            Some((name, values.into_iter().flatten().find(|it| !it.is_empty())?))
        };
        let of = |name| {
            get(name).or_else(|| get("ALL_PROXY")).map_or(Ok(None), |(name, url)| rule(name, &url))
        };
        let excluded = format!("{excluded},{}", get("NO_PROXY").unwrap_or_default().1);
        Self::new(of("HTTP_PROXY"), of("HTTPS_PROXY"), &excluded)
    }

    fn new(http: Rule, https: Rule, excluded: &str) -> Self {
        let entries = [NEVER_PROXIED, excluded].into_iter().flat_map(|it| it.split([',', ' ']));
        let excluded = entries.filter(|it| !it.is_empty()).map(Exclusion::parse).collect();
        Self(Arc::new(Rules { http, https, excluded }))
    }

    pub(crate) fn to(&self, destination: &Uri) -> Rule {
        match destination.scheme_str() {
            _ if self.0.excluded.iter().any(|it| it.covers(destination)) => Ok(None),
            Some("https") => self.0.https.clone(),
            _ => self.0.http.clone(),
        }
    }

    /// Whether a proxy reads and forwards the requests. Many refuse a tunnel to a port without TLS.
    pub(crate) fn forwards(&self, destination: &Uri) -> bool {
        let speaks_http = |it: Intercept| matches!(it.uri().scheme_str(), Some("http" | "https"));
        destination.scheme_str() == Some("http")
            && self.to(destination).ok().flatten().is_some_and(speaks_http)
    }

    /// The value of `Proxy-Authorization` for a request. Inside a tunnel, the server would get it.
    pub(crate) fn header_for(&self, destination: &Uri) -> Option<HeaderValue> {
        let proxy = self.to(destination).ok()?.filter(|_| self.forwards(destination))?;
        proxy.basic_auth().cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(variables: &str, destination: &'static str) -> String {
        let variable = |name: &str| {
            let mut all = variables.split(' ').filter_map(|it| it.split_once('='));
            all.find(|it| it.0 == name).map(|it| it.1.to_owned())
        };
        let proxies = Proxies::of_variables(variable, "");
        match proxies.to(&Uri::from_static(destination)) {
            Ok(proxy) => proxy.map_or("direct".to_owned(), |it| it.uri().to_string()),
            Err(BadProxy(setting)) => format!("bad {setting}"),
        }
    }

    #[test]
    fn the_variables_choose_the_proxy() {
        for (variables, destination, expected) in [
            ("", "https://s3", "direct"),
            ("HTTP_PROXY=http://p:1", "https://s3", "direct"),
            ("https_proxy=p:1", "https://s3", "http://p:1/"),
            ("HTTPS_PROXY= all_proxy=socks5://u:s@p:1", "https://s3", "socks5://p:1/"),
            ("HTTPS_PROXY=p:1 no_proxy=a,.corp", "https://s3.corp", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=10.0.0.0/8", "https://10.1.2.3:9000", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=*", "https://[fd00::1]", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=*.corp.,", "https://s3.corp", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=s3:443", "https://s3", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=s3:443", "https://s3:9000", "http://p:1/"),
            ("HTTPS_PROXY=p:1 NO_PROXY=fd00::1", "https://[fd00::1]:6443", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=[fd00::1]:6443", "https://[fd00::1]:6443", "direct"),
            ("HTTPS_PROXY=p:1 NO_PROXY=fd00::/8", "https://[fd00::1]", "direct"),
            ("HTTPS_PROXY= https_proxy=p:1", "https://s3", "http://p:1/"),
            ("HTTPS_PROXY=http://u:123#x@p", "https://s3", "bad HTTPS_PROXY"),
            ("HTTP_PROXY=p:1", "http://169.254.169.254", "direct"),
            ("HTTPS_PROXY=ftp://p", "https://s3", "bad HTTPS_PROXY"),
            ("HTTPS_PROXY=ftp://p", "http://s3", "direct"),
            ("HTTPS_PROXY=ftp://p NO_PROXY=s3", "https://s3", "direct"),
        ] {
            assert_eq!(choice(variables, destination), expected, "{variables} {destination}");
        }
    }

    #[test]
    fn a_password_needs_no_escaping() {
        for special in "@^|{}[]\"<> ä:;=".chars() {
            let (user, password) = ("me@corp", format!("p{special}ss"));
            let proxy = rule("", &format!("socks5://{user}:{password}@p:1")).unwrap().unwrap();
            assert_eq!(proxy.raw_auth(), Some((user, &*password)));
        }
    }

    #[test]
    fn only_the_proxy_gets_its_password() {
        let proxies = Proxies::named("http://user:hush@proxy:1").unwrap();
        let header = |url| proxies.header_for(&Uri::from_static(url));
        assert_eq!(header("http://s3").unwrap(), "Basic dXNlcjpodXNo");
        assert_eq!((header("https://s3"), header("http://169.254.169.254")), (None, None));
    }
}
