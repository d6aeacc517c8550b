//! Carries the requests of `object_store` over the common HTTP client.

use super::location::CONNECT_MAX;
use holdfast_http::{Authorities, Client, DialError, Error, Limits, Policy, Proxies, Step};
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Method, StatusCode, Uri,
    header::{self, HeaderValue},
};
use object_store::{
    ClientConfigKey, ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
        HttpResponse, HttpResponseBody, HttpService,
    },
};
use std::{io, iter, time::Duration};
use url::Url;

/// The start of the error for a response that ends early.
pub(super) const CUT_OFF: &str = "the response body was cut off";
/// The number of redirects that one request follows.
const REDIRECTS_MAX: usize = 10;
/// The headers that a redirect does not take to another server.
const PRIVATE_HEADERS: [&str; 6] = [
    "authorization",
    "host",
    "x-amz-security-token",
    "x-amz-s3session-token",
    "x-aws-ec2-metadata-token",
    "x-identity-header",
];

/// The way to one target, and to the services that issue its credentials.
#[derive(Debug)]
pub(super) struct Transport {
    pub(super) proxies: Proxies,
    pub(super) authorities: Authorities,
}

impl HttpConnector for Transport {
    /// The library asks for plain HTTP and a short timeout when it fetches a machine's credentials.
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let limit = options.get_config_value(&ClientConfigKey::ConnectTimeout);
        let limit = limit.and_then(|it| humantime::parse_duration(&it).ok()).unwrap_or(CONNECT_MAX);
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let client = Client::new(Policy {
            proxies: self.proxies.clone(),
            authorities: self.authorities.clone(),
            ..Policy::direct(Limits { lookup: limit, connect: limit })
        });
        let allows_http = allows_http.as_deref() == Some("true");
        Ok(HttpClient::new(Service { client, limit, allows_http }))
    }
}

#[derive(Debug)]
struct Service {
    client: Client<HttpRequestBody>,
    limit: Duration,
    allows_http: bool,
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The library signs the normal form of the URL, in which the host has no capitals.
        let normal = Url::parse(&request.uri().to_string()).ok();
        let normal = normal.and_then(|it| it.as_str().parse().ok());
        *request.uri_mut() = normal.ok_or_else(|| refusal("the request's URL is invalid"))?;
        request.headers_mut().entry(header::ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        for _ in 0..=REDIRECTS_MAX {
            if !self.allows_http && request.uri().scheme_str() != Some("https") {
                return Err(refusal("plain HTTP is allowed only with an http:// endpoint"));
            }
            let response = self.client.send(request.clone()).await.map_err(|it| self.failed(it))?;
            if !follow(&mut request, response.status(), response.headers()) {
                return Ok(response.map(|body| HttpResponseBody::new(body.map_err(cut_off))));
            }
        }
        Err(refusal("the store redirects the request too often"))
    }
}

impl Service {
    /// The kind decides whether the library repeats the request.
    fn failed(&self, error: Error) -> HttpError {
        let kind = match &error {
            Error::Dial(DialError { step: Step::Certificate(_) | Step::Identity, .. }) => {
                HttpErrorKind::Unknown
            }
            // The request's deadline would end a second attempt, and hide which step has failed.
            Error::Dial(DialError { cause, .. })
                if cause.kind() == io::ErrorKind::TimedOut && self.limit >= CONNECT_MAX =>
            {
                HttpErrorKind::Unknown
            }
            Error::Dial(_) => HttpErrorKind::Connect,
            Error::Closed(_) => HttpErrorKind::Request,
            Error::Interrupted(_) => HttpErrorKind::Interrupted,
            Error::Other(_) => HttpErrorKind::Unknown,
        };
        HttpError::new(kind, error)
    }
}

fn cut_off(error: hyper::Error) -> HttpError {
    let text = format!("{CUT_OFF}: {}", Error::exchange(&error));
    HttpError::new(HttpErrorKind::Interrupted, io::Error::other(text))
}

fn refusal(text: &str) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(text))
}

/// Points `request` at the target of a redirect, and returns whether there is one to follow.
fn follow(request: &mut HttpRequest, status: StatusCode, headers: &HeaderMap) -> bool {
    let is_redirect = match status.as_u16() {
        301..=303 => matches!(*request.method(), Method::GET | Method::HEAD),
        307 | 308 => true,
        _ => false,
    };
    let target = || {
        let from = Url::parse(&request.uri().to_string()).ok()?;
        let to = from.join(headers.get(header::LOCATION)?.to_str().ok()?).ok()?;
        Some((to.as_str().parse::<Uri>().ok()?, from.origin() == to.origin()))
    };
    let Some((uri, is_same_server)) = is_redirect.then(target).flatten() else { return false };
    *request.uri_mut() = uri;
    for name in PRIVATE_HEADERS.into_iter().filter(|_| !is_same_server) {
        request.headers_mut().remove(name);
    }
    true
}

/// The failed connection behind an error of the library, if that is its cause.
pub(super) fn dial_error(error: &object_store::Error) -> Option<&DialError> {
    let error: &(dyn std::error::Error + 'static) = error;
    iter::successors(Some(error), |&it| it.source()).find_map(|it| match it.downcast_ref()? {
        Error::Dial(failed) => Some(failed),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_takes_no_credentials_to_another_server() {
        for (method, status, location, expected) in [
            (Method::GET, 302, "/b", Some(("https://store/b", true))),
            (Method::PUT, 307, "https://other/a", Some(("https://other/a", false))),
            (Method::GET, 301, "http://store/a", Some(("http://store/a", false))),
            (Method::PUT, 302, "/b", None),
            (Method::GET, 200, "/b", None),
        ] {
            let request = hyper::Request::builder().method(method).uri("https://store/a");
            let request = request.header("authorization", "secret");
            let mut request = request.body(HttpRequestBody::empty()).unwrap();
            let headers = HeaderMap::from_iter([(header::LOCATION, location.parse().unwrap())]);
            let follows = follow(&mut request, StatusCode::from_u16(status).unwrap(), &headers);
            let uri = request.uri().to_string();
            let keeps = request.headers().contains_key("authorization");
            assert_eq!(follows.then_some((&*uri, keeps)), expected, "{status} {location}");
        }
    }
}
