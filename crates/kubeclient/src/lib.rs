//! Builds Kubernetes clients that connect through `holdfast-http` (ADR 0132).
//!
//! `kube` still parses the configuration, runs credential plugins and repeats requests.

mod identity;
mod token_file;

use holdfast_http::{Authorities, Limits, Policy, Proxies};
use hyper::{Request, header::AUTHORIZATION};
use kube::{
    Client, Config, Error, Result,
    client::{AuthError, Body, ConfigExt as _, retry::RetryPolicy},
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
};
use std::{env, error::Error as _, time::Duration};
use token_file::TokenFile;
use tokio::task::spawn_blocking;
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

/// Reads the user's kubeconfig. Like kubectl, it passes over the files in `KUBECONFIG` that do not exist.
/// This call blocks.
///
/// # Errors
/// There is no such file, or one of them is invalid.
pub fn read_kubeconfig() -> Result<Kubeconfig> {
    let listed = env::var_os("KUBECONFIG").unwrap_or_default();
    let mut files = env::split_paths(&listed).filter(|it| it.exists()).map(Kubeconfig::read_from);
    let first = files.next().unwrap_or_else(Kubeconfig::read);
    first.and_then(|first| files.try_fold(first, |all, next| all.merge(next?))).map_err(unusable)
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
        // `kube` reads the files that a kubeconfig names in an async function that blocks.
        let runtime = tokio::runtime::Handle::current();
        let of_user =
            spawn_blocking(move || runtime.block_on(Self::of_context(read_kubeconfig()?, None)));
        let mut access = of_user.await.map_err(other)?.or_else(|of_user| {
            let config = Config::incluster().map_err(|of_pod| {
                let of_user = of_user.source().map_or(of_user.to_string(), ToString::to_string);
                other(format!("no usable kubeconfig ({of_user}), and not in a pod ({of_pod})"))
            })?;
            // A pod reaches its own cluster directly.
            Ok::<_, Error>(Self { config, proxies: Proxies::none() })
        })?;
        access.config.apply_debug_overrides();
        Ok(access)
    }

    /// Uses a context of `kubeconfig`, by default the current one, and chooses the proxy as kubectl does.
    ///
    /// # Errors
    /// The context is incomplete, or its cluster's `proxy-url` is invalid.
    pub async fn of_context(mut kubeconfig: Kubeconfig, context: Option<String>) -> Result<Self> {
        let context = context.or(kubeconfig.current_context.clone());
        let named = kubeconfig.contexts.iter().find(|it| Some(&it.name) == context.as_ref());
        let name = named.and_then(|it| it.context.as_ref()).map(|it| &it.cluster);
        let entry = kubeconfig.clusters.iter_mut().find(|it| Some(&it.name) == name);
        let proxy = entry.and_then(|it| it.cluster.as_mut()).and_then(|cluster| {
            cluster.certificate_authority_data.take_if(|it| it.is_empty());
            // `kube` would parse this URL or else HTTPS_PROXY, and refuse special characters in a password.
            cluster.proxy_url.replace("unused".to_owned()).filter(|it| !it.is_empty())
        });
        let proxies = proxy.as_deref().map_or(Ok(Proxies::of_kubectl()), Proxies::named);
        let options = KubeConfigOptions { context, ..KubeConfigOptions::default() };
        let config = Config::from_custom_kubeconfig(kubeconfig, &options).await;
        let mut config = config.map_err(unusable)?;
        if config.cluster_url.scheme().is_none() {
            return Err(other("the cluster's server must begin with https:// or http://"));
        }
        if let Some(of_plugin) = config.auth_info.exec.as_mut().and_then(|it| it.cluster.as_mut()) {
            of_plugin.proxy_url = proxy;
        }
        Ok(Self { config, proxies: proxies.map_err(other)? })
    }

    /// Makes a client, without sending a request.
    ///
    /// # Errors
    /// The credentials cannot be loaded.
    pub async fn client(self) -> Result<Client> {
        // A credential plugin is a program, which may wait for a login.
        let built = spawn_blocking(move || build(self.config, self.proxies)).await;
        built.map_err(other)?.map_err(without_secrets)
    }
}

fn other(error: impl Into<BoxError>) -> Error {
    Error::Service(error.into())
}

/// After its first line, a syntax error quotes the kubeconfig, which holds credentials.
fn unusable(error: KubeconfigError) -> Error {
    other(error.to_string().lines().next().unwrap_or_default())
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
    let token_file = TokenFile::take_from(&mut config.auth_info).map_err(other)?;
    let config = &config;
    let http = holdfast_http::Client::<Body>::new(policy(config, proxies)?);
    let authorities = match config.root_cert_file {
        Some(_) => "the ConfigMap kube-root-ca.crt",
        None => "the kubeconfig's certificate-authority",
    };
    let send = tower::service_fn(move |mut request: Request<Body>| {
        let (http, token_file) = (http.clone(), token_file.clone());
        async move {
            if let Some(file) = token_file {
                let header = file.header().await;
                request.headers_mut().entry(AUTHORIZATION).or_insert(header);
            }
            http.send(request).await.map_err(|it| with_remedy(it, authorities))
        }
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

fn with_remedy(error: holdfast_http::Error, authorities: &str) -> BoxError {
    match error {
        holdfast_http::Error::Dial(failed) => {
            let remedy = failed.remedy("the API server", authorities);
            format!("{failed}; {remedy}").into()
        }
        other => other.into(),
    }
}
