//! Builds Kubernetes clients that connect through `holdfast-http` (ADR 0132).
//!
//! `kube` still reads the configuration, renews tokens and repeats requests.

mod identity;

use holdfast_http::{Authorities, Limits, Policy, Proxies};
use kube::{
    Client, Config, Error, Result,
    client::{AuthError, Body, ConfigExt as _, retry::RetryPolicy},
    config::{Kubeconfig, NamedCluster},
};
use std::time::Duration;
use tower::{BoxError, ServiceBuilder, retry::RetryLayer};

/// The longest timeout for each step of connecting. The controllers give up on a request after 30 s,
/// and could then not say which step has failed.
const CONNECT_MAX: Duration = Duration::from_secs(20);

/// Makes a client of the cluster that `KUBECONFIG` names, or that this process runs in.
///
/// # Errors
/// There is no usable configuration.
pub async fn connect() -> Result<Client> {
    Access::infer().await?.client().await
}

/// A cluster's configuration, and the way to its API server.
#[derive(Debug)]
pub struct Access {
    /// The configuration. Its `proxy_url` has no effect.
    pub config: Config,
    proxies: Proxies,
}

impl Access {
    /// Finds the cluster that [`connect`] uses.
    ///
    /// # Errors
    /// There is no usable configuration.
    pub async fn infer() -> Result<Self> {
        // After its first line, a syntax error quotes the file, which holds credentials.
        let first_line = |text: String| text.lines().next().unwrap_or_default().to_owned();
        let config = Config::infer().await.map_err(|it| other(first_line(it.to_string())))?;
        Self::new(config, &Kubeconfig::read().unwrap_or_default().clusters)
    }

    /// Chooses the proxy as kubectl does, for a configuration that was made of one of `clusters`.
    /// Any other is that of a pod, which reaches its own cluster directly.
    ///
    /// # Errors
    /// The cluster's `proxy-url` is invalid.
    pub fn new(config: Config, clusters: &[NamedCluster]) -> Result<Self> {
        let parse = |url: &Option<String>| url.as_ref()?.parse::<hyper::Uri>().ok();
        let entries = clusters.iter().filter_map(|it| it.cluster.as_ref());
        let entries: Vec<_> =
            entries.filter(|it| parse(&it.server).as_ref() == Some(&config.cluster_url)).collect();
        // `kube` has taken `proxy_url` from the entry, or else from the environment.
        let named = entries.iter().find(|it| parse(&it.proxy_url) == config.proxy_url);
        // The parsed URL has lost whatever followed a `#` in its password.
        let proxies = match named.and_then(|it| it.proxy_url.as_ref()).filter(|it| !it.is_empty()) {
            _ if entries.is_empty() => Proxies::none(),
            Some(url) => Proxies::named(url).map_err(other)?,
            None => Proxies::of_kubectl(),
        };
        Ok(Self { config, proxies })
    }

    /// Makes a client, without sending a request.
    ///
    /// # Errors
    /// The credentials cannot be loaded.
    pub async fn client(self) -> Result<Client> {
        // A credential plugin is a program, which may wait for a login.
        let built = tokio::task::spawn_blocking(move || build(self.config, self.proxies)).await;
        built.map_err(other)?.map_err(without_secrets)
    }
}

fn other(error: impl Into<BoxError>) -> Error {
    Error::Service(error.into())
}

/// The error of a failed credential plugin quotes its standard output, which can hold a token.
fn without_secrets(error: Error) -> Error {
    match error {
        Error::Auth(AuthError::AuthExecRun { out, .. }) => {
            let said = String::from_utf8_lossy(&out.stderr);
            other(format!("the credential plugin ended with {}; {}", out.status, said.trim()))
        }
        Error::Auth(AuthError::AuthExecParse(_)) => {
            other("the output of the credential plugin is not an ExecCredential")
        }
        error => error,
    }
}

fn build(mut config: Config, proxies: Proxies) -> Result<Client> {
    identity::trim_token(&mut config)?;
    let config = &config;
    let http = holdfast_http::Client::<Body>::new(policy(config, proxies)?);
    let send = tower::service_fn(move |request| {
        let http = http.clone();
        async move { http.send(request).await.map_err(with_remedy) }
    });
    let retries = config.default_retry.then(|| RetryLayer::new(RetryPolicy::server_retry()));
    let service = ServiceBuilder::new()
        .map_err(|error: BoxError| match error.downcast() {
            Ok(of_kube) => without_secrets(*of_kube).into(),
            Err(error) => error,
        })
        .layer(config.base_uri_layer())
        .option_layer(retries)
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .service(send);
    Ok(Client::new(service, &config.default_namespace))
}

fn policy(config: &Config, proxies: Proxies) -> Result<Policy> {
    let authorities = match (&config.root_cert_file, &config.root_cert) {
        _ if config.accept_invalid_certs => Authorities::Any,
        (Some(path), _) => Authorities::File(path.clone()),
        (None, Some(named)) => Authorities::Only(named.iter().cloned().map(Into::into).collect()),
        (None, None) => Authorities::SystemAnd(Vec::new()),
    };
    let limit = config.connect_timeout.unwrap_or(CONNECT_MAX).min(CONNECT_MAX);
    Ok(Policy {
        limits: Limits { lookup: limit, connect: limit },
        read_max: config.read_timeout,
        write_max: config.write_timeout,
        proxies,
        authorities,
        server_name: config.tls_server_name.clone().filter(|it| !it.is_empty()),
        identity: identity::of(config)?,
    })
}

fn with_remedy(error: holdfast_http::Error) -> BoxError {
    match error {
        holdfast_http::Error::Dial(failed) => {
            let remedy = failed.remedy("the API server", "the kubeconfig's certificate-authority");
            format!("{failed}; {remedy}").into()
        }
        other => other.into(),
    }
}
