//! Takes the configuration from kubectl, and runs commands in pods through it. kubectl falls back
//! from WebSockets to SPDY, which some proxies in front of API servers need.

use crate::error::{Error, Result};
use holdfast_kubeclient::{Access, read_kubeconfig};
use kube::{Client, config::Kubeconfig};
use std::{process::Stdio, time::Duration};
use tokio::process::Command;

/// The limit for one request, in which a credential plugin may wait for a login in a browser.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) async fn in_time<T>(request: impl Future<Output = T>) -> Result<T> {
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
    answer.map_err(|_| Error::Timeout(REQUEST_TIMEOUT, "an answer from Kubernetes".to_owned()))
}

#[derive(Default)]
pub(crate) struct Kubectl {
    /// The user may switch contexts in another terminal during a long copy. A pod has no context.
    context: Option<String>,
    pub(crate) namespace: Option<String>,
}

impl Kubectl {
    /// Pins the current context and its namespace.
    pub(crate) async fn open(namespace: Option<String>) -> Result<(Self, Client)> {
        let shown = Self::default().view(&[]).await?;
        let mut kubectl =
            Self { context: shown.current_context.filter(|it| !it.is_empty()), namespace };
        let client = kubectl.client().await?;
        kubectl.namespace = Some(client.default_namespace().to_owned());
        Ok((kubectl, client))
    }

    /// Makes a client with new credentials. kubectl stores a renewed OIDC token when it sends a request.
    pub(crate) async fn renew(&self) -> Result<Client> {
        self.run(&["get", "--raw", "/version"]).await?;
        self.client().await
    }

    async fn client(&self) -> Result<Client> {
        let mut access = match self.context {
            None => Access::infer().await.map_err(unusable)?,
            Some(_) => {
                // Only kubectl knows its files, because distributions wrap it. It does not resolve the
                // relative paths of plugins and tokens for display, so the files are read too.
                let shown = self.view(&["--minify", "--flatten", "--raw"]).await?;
                let access = |kubeconfig| Access::of_context(kubeconfig, self.context.clone());
                let mut shown = access(shown).await.map_err(unusable)?;
                if let Ok(read) = access(read_kubeconfig().unwrap_or_default()).await
                    && read.config.cluster_url == shown.config.cluster_url
                {
                    shown.config = read.config;
                }
                shown
            }
        };
        if let Some(namespace) = &self.namespace {
            access.config.default_namespace.clone_from(namespace);
        }
        access.client().await.map_err(unusable)
    }

    async fn view(&self, options: &[&str]) -> Result<Kubeconfig> {
        let text = self.run(&[&["config", "view", "-o", "json"], options].concat()).await?;
        serde_json::from_str(&text).map_err(unusable)
    }

    pub(crate) async fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new("kubectl");
        command.args(self.context.iter().flat_map(|it| ["--context", it]));
        command.args(self.namespace.iter().flat_map(|it| ["--namespace", it]));
        // A credential plugin may ask a question on the terminal.
        command.args(args).stdin(Stdio::inherit()).kill_on_drop(true);
        let output = in_time(command.output()).await?.map_err(Error::NoKubectl)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(Error::Kubectl { status: output.status, message: text(&output.stderr) }),
        }
    }
}

fn unusable(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Config(Box::new(error))
}
