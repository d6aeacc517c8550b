//! Selects the node that a command contacts.

use crate::{
    args::{ApiArgs, CallArgs, TokenArg},
    failure::Failure,
    secrets,
};
use holdfast_api::{
    SOCKET_NAME,
    client::{ApiEndpoint, Client, ClientError},
};
use std::{
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    str::FromStr,
    time::{Duration, Instant},
};

/// How long a command looks for the socket of a node that was started just before it, and how often.
const SOCKET_WAIT: Duration = Duration::from_secs(1);
const SOCKET_POLL: Duration = Duration::from_millis(20);

/// The value of `--api`. A node in the same environment also reads `HOLDFAST_API`, where `none`
/// disables TCP. A command then uses the node's Unix socket, as it does by default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    target: Option<ApiEndpoint>,
    /// Whether the URL began with `https://`.
    needs_tls: bool,
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = holdfast_values::trim(text);
        let of = |target| Self { target, needs_tls: text.starts_with("https://") };
        if holdfast_values::is_keyword(text, "none") {
            return Ok(of(None));
        }
        let path = text.strip_prefix("unix:").unwrap_or(text);
        let bare = text.strip_prefix("http://").or(text.strip_prefix("https://")).unwrap_or(text);
        let address = holdfast_values::address::endpoint(bare.trim_end_matches('/'));
        let is_path = address.is_err() && path.contains('/') && !text.contains("://");
        if text.starts_with("unix:") || is_path {
            let path = path.strip_prefix("//").unwrap_or(path);
            if path.is_empty() {
                return Err("unix: needs a path, such as unix:/run/holdfast/api.sock".to_owned());
            }
            return Ok(of(Some(ApiEndpoint::Unix(path.into()))));
        }
        match address {
            Ok(address) => Ok(of(Some(ApiEndpoint::Tcp(address)))),
            Err(cause) => {
                Err(format!("{cause}; the API takes http://HOST:PORT or the path of a socket"))
            }
        }
    }
}

impl Endpoint {
    /// Returns a client for this endpoint, or `None` for `none`.
    pub(crate) fn client(self, token: &TokenArg) -> Result<Option<Client>, Failure> {
        let Some(target) = self.target else { return Ok(None) };
        let file = token.token_file.clone();
        let token = secrets::token(file.as_deref(), "HOLDFAST_TOKEN");
        // The Unix socket needs no token. There it only serves to query other nodes, so an
        // unreadable one is ignored.
        let token =
            if matches!(target, ApiEndpoint::Unix(_)) { token.unwrap_or(None) } else { token? };
        match token {
            None if self.needs_tls => {
                Err("https needs a token: give HOLDFAST_TOKEN or --token-file".into())
            }
            token => Ok(Some(Client::new(target).with_token(token).with_witness_token_file(file))),
        }
    }
}

/// The sockets of the nodes that may run on a data directory: the directory's own, and
/// those of a quick start's nodes.
fn sockets(data_dir: &Path) -> Vec<PathBuf> {
    let own = data_dir.join(SOCKET_NAME);
    let nodes = crate::layout::node_dirs(data_dir).into_iter().map(|dir| dir.join(SOCKET_NAME));
    // A socket that this user cannot access is still tried, so that the error is reported.
    let may_exist = |socket: &PathBuf| socket.try_exists().unwrap_or(true);
    std::iter::once(own).chain(nodes).filter(may_exist).collect()
}

impl CallArgs {
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        self.api.client().await
    }
}

impl ApiArgs {
    /// Returns a client for the given node, which may start later, or else for the first local node
    /// that answers.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        if let Some(given) = self.given()? {
            return Ok(given);
        }
        let (dir, deadline) = (&self.dir.data_dir, Instant::now() + SOCKET_WAIT);
        let mut is_last = false;
        while !is_last {
            is_last = Instant::now() >= deadline;
            if let Some(client) = local_client(dir).await? {
                return Ok(client);
            }
            tokio::time::sleep(SOCKET_POLL).await;
        }
        Err(Failure::unavailable(format!(
            "no node runs on the data directory {}; start one with `holdfast`, or select one with --data-dir or --api",
            dir.display()
        )))
    }

    /// Returns a client for the node that the user named, without contacting it.
    pub(crate) fn given(&self) -> Result<Option<Client>, Failure> {
        self.api.clone().map_or(Ok(None), |api| api.client(&self.token))
    }
}

/// Returns a client for the first node on a data directory that accepts a connection.
pub(crate) async fn local_client(dir: &Path) -> Result<Option<Client>, Failure> {
    for socket in sockets(dir) {
        let client = Client::new(ApiEndpoint::Unix(socket.clone()));
        match client.version().await {
            Err(ClientError::NotRunning { source, .. })
                if source.kind() == ErrorKind::PermissionDenied =>
            {
                return Err(not_allowed(&socket).into());
            }
            Err(ClientError::NotRunning { .. }) => {}
            _ => return Ok(Some(client)),
        }
    }
    Ok(None)
}

fn not_allowed(socket: &Path) -> String {
    let owner = socket.ancestors().find_map(|path| path.metadata().ok()).map(|found| found.uid());
    let owner = match owner {
        None => String::new(),
        Some(0) => " (sudo)".to_owned(),
        Some(uid) => format!(" (sudo -u '#{uid}')"),
    };
    format!(
        "this user may not use the node's socket {}; run the command as the node's user{owner}, or connect over TCP with --api http://HOST:PORT",
        socket.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_and_paths_are_told_apart() {
        let parsed = |text: &str| text.parse::<Endpoint>().map(|endpoint| endpoint.target);
        for path in ["/run/x.sock", "unix:/run/x.sock", "unix:///run/x.sock"] {
            assert_eq!(parsed(path), Ok(Some(ApiEndpoint::Unix("/run/x.sock".into()))), "{path}");
        }
        assert_eq!(parsed("data/api.sock"), Ok(Some(ApiEndpoint::Unix("data/api.sock".into()))));
        assert_eq!(parsed("none"), Ok(None));
        for tcp in
            ["n1:10829", "n1:10829/", "http://n1:10829", "http://n1:10829/", "https://n1:10829"]
        {
            assert_eq!(parsed(tcp), Ok(Some(ApiEndpoint::Tcp("n1:10829".into()))), "{tcp}");
        }
        for released in ["::1:7", "[fe80::1%2]:7", "127.0.0.1:0"] {
            assert_eq!(parsed(released), Ok(Some(ApiEndpoint::Tcp(released.into()))));
        }
        for bad in ["", "unix:", "n1", "ftp://x", ":1", "n1:7,n2:7"] {
            assert!(parsed(bad).is_err(), "{bad}: {:?}", parsed(bad));
        }
    }
}
