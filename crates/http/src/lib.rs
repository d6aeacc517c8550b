//! The HTTP/1.1 client for buckets, Vault and Kubernetes (ADR 0132).
//!
//! A [`Policy`] says which proxy a client uses and whom it trusts. Names and addresses are left to
//! `holdfast-dial`, whose [`DialError`] also reports the steps of the proxy and of TLS. The client
//! follows no redirect.

mod authorities;
mod connector;
mod error;
mod identity;
mod proxies;
mod tunnel;
mod verifier;

pub use authorities::{Authorities, certificates};
pub use error::Error;
pub use holdfast_dial::{DialError, Limits, Step};
pub use identity::Identity;
pub use proxies::{BadProxy, Proxies};

use connector::Connector;
use hyper::{
    Request, Response, StatusCode,
    body::{Body, Incoming},
    header::{self, HeaderValue},
};
use hyper_timeout::TimeoutConnector;
use hyper_util::{
    client::legacy,
    rt::{TokioExecutor, TokioTimer},
};
use std::{error::Error as _, io, iter, sync::Arc, time::Duration};

const USER_AGENT: &str = concat!("holdfast/", env!("CARGO_PKG_VERSION"));

/// How a client connects.
#[derive(Clone, Debug)]
pub struct Policy {
    /// The time limits for connecting.
    pub limits: Limits,
    /// The longest silence of an open connection, including an idle one.
    pub read_max: Option<Duration>,
    /// The longest time for which a write may make no progress.
    pub write_max: Option<Duration>,
    /// The proxies.
    pub proxies: Proxies,
    /// Who may sign the server's certificate.
    pub authorities: Authorities,
    /// The name that the server's certificate must have, if it is not the host of the URL.
    pub server_name: Option<String>,
    /// The client's certificate.
    pub identity: Option<Identity>,
}

impl Policy {
    /// A policy without a proxy, which trusts the system's authorities.
    #[must_use]
    pub fn direct(limits: Limits) -> Self {
        Self {
            limits,
            read_max: None,
            write_max: None,
            proxies: Proxies::none(),
            authorities: Authorities::SystemAnd(Vec::new()),
            server_name: None,
            identity: None,
        }
    }
}

/// A pool of connections, for requests with a body of type `B`. Clones share the pool.
#[derive(Debug)]
pub struct Client<B> {
    pool: legacy::Client<TimeoutConnector<Connector>, B>,
    policy: Arc<Policy>,
}

impl<B> Clone for Client<B> {
    fn clone(&self) -> Self {
        Self { pool: self.pool.clone(), policy: self.policy.clone() }
    }
}

impl<B> Client<B>
where
    B: Body<Data: Send, Error: Into<tower::BoxError>> + Send + Unpin + 'static,
{
    /// Makes a client, without any I/O.
    #[must_use]
    pub fn new(policy: Policy) -> Self {
        let policy = Arc::new(policy);
        let mut connector = TimeoutConnector::new(Connector::new(policy.clone()));
        connector.set_read_timeout(policy.read_max);
        connector.set_write_timeout(policy.write_max);
        // Otherwise the time for which a connection was idle would count against its next request.
        connector.set_reset_reader_on_write(true);
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        Self { pool: builder.pool_timer(TokioTimer::new()).build(connector), policy }
    }

    /// Sends a request with an absolute URL, and returns the head of the response.
    ///
    /// # Errors
    /// No connection could be opened, or it failed before the response began.
    pub async fn send(&self, mut request: Request<B>) -> Result<Response<Incoming>, Error> {
        let password = self.policy.proxies.header_for(request.uri());
        let headers = request.headers_mut();
        headers.extend(password.map(|it| (header::PROXY_AUTHORIZATION, it)));
        headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        let uri = request.uri().clone();
        let failed =
            |step, cause| Error::Dial(DialError::new(step, &connector::address_of(&uri), cause));
        let response = self.pool.request(request).await.map_err(|error| {
            // With TLS 1.3, the server judges the client's certificate after the client's handshake.
            let causes = iter::successors(error.source(), |&it| it.source());
            match causes.filter_map(|it| it.downcast_ref()).find(|it| identity::is_refused(it)) {
                Some(alert) => failed(Step::Identity, io::Error::other(alert.to_string())),
                None => Error::exchange(&error),
            }
        })?;
        let status = response.status();
        if status == StatusCode::PROXY_AUTHENTICATION_REQUIRED && self.policy.proxies.forwards(&uri)
        {
            return Err(failed(Step::Proxy, tunnel::refusal(status)));
        }
        Ok(response)
    }
}
