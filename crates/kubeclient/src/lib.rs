//! Builds Kubernetes clients that connect through `holdfast-http` (ADR 0132).
//!
//! `kube` still reads the configuration, renews tokens and repeats requests.

mod identity;

use holdfast_http::{Authorities, Limits, Policy, Proxies};
use kube::{
    Client, Config, Error, Result,
    client::{Body, ConfigExt as _, retry::RetryPolicy},
    config::{Kubeconfig, NamedCluster},
};
use std::{net::IpAddr, time::Duration};
use tower::{BoxError, ServiceBuilder, retry::RetryLayer};

/// The longest timeout for each step of connecting. The controllers give up on a request after 30 s,
/// and could then not say which step has failed.
const CONNECT_MAX: Duration = Duration::from_secs(20);

/// Makes a client of the cluster that `KUBECONFIG` names, or that this process runs in.
///
/// # Errors
/// There is no usable configuration.
pub async fn connect() -> Result<Client> {
    client(infer().await?).await
}

/// Returns the configuration that [`connect`] uses.
///
/// # Errors
/// There is no configuration.
pub async fn infer() -> Result<Config> {
    let config = Config::infer().await.map_err(Error::InferConfig)?;
    let clusters = config.proxy_url.as_ref().and_then(|_| Kubeconfig::read().ok());
    Ok(with_proxy_of_kubectl(config, &clusters.unwrap_or_default().clusters))
}

/// Drops the proxy for an API server on this machine, as kubectl does, unless the server's entry in
/// `clusters` names that proxy. `kube` applies `HTTPS_PROXY` to every server.
#[must_use]
pub fn with_proxy_of_kubectl(mut config: Config, clusters: &[NamedCluster]) -> Config {
    let host = config.cluster_url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let parse = |url: &Option<String>| url.as_ref()?.parse::<hyper::Uri>().ok();
    let is_named = clusters.iter().filter_map(|it| it.cluster.as_ref()).any(|it| {
        parse(&it.server).as_ref() == Some(&config.cluster_url)
            && parse(&it.proxy_url) == config.proxy_url
    });
    if is_local && !is_named {
        config.proxy_url = None;
    }
    config
}

/// Makes a client, without sending a request.
///
/// # Errors
/// The credentials cannot be loaded, or the proxy's URL is invalid.
pub async fn client(config: Config) -> Result<Client> {
    // A credential plugin is a program, which may wait for a login.
    let built = tokio::task::spawn_blocking(move || build(&config)).await;
    built.map_err(|it| Error::Service(it.into()))?
}

fn build(config: &Config) -> Result<Client> {
    let http = holdfast_http::Client::<Body>::new(policy(config)?);
    let send = tower::service_fn(move |request| {
        let http = http.clone();
        async move { http.send(request).await.map_err(with_remedy) }
    });
    let retries = config.default_retry.then(|| RetryLayer::new(RetryPolicy::server_retry()));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(retries)
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .service(send);
    Ok(Client::new(service, &config.default_namespace))
}

fn policy(config: &Config) -> Result<Policy> {
    let proxies = config.proxy_url.as_ref().map(|url| Proxies::named(&url.to_string()));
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
        proxies: proxies.unwrap_or(Ok(Proxies::none())).map_err(|it| Error::Service(it.into()))?,
        authorities,
        server_name: config.tls_server_name.clone(),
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
