//! Validates a target's location and credentials, and sets up the client of its provider.

use super::{
    Store,
    adapter::{Adapter, REQUEST_MAX, RETRIES, causes},
    s3_locks::S3Locks,
    transport::Transport,
};
use crate::{Error, Result};
use holdfast_http::{Authorities, Proxies};
use object_store::{
    BackoffConfig, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key, Checksum},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    client::HttpConnector as _,
    gcp::GoogleCloudStorageBuilder,
    list::PaginatedListStore,
    local::LocalFileSystem,
    path::Path,
};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// The timeout for each step of connecting. The name lookup spends 5 s on a dead name server for each
/// of the search domains.
pub(super) const CONNECT_MAX: Duration = Duration::from_secs(25);

/// Where a target is.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Location {
    /// `s3://BUCKET`, `gs://BUCKET` or `azure://ACCOUNT/CONTAINER`, each with an optional `/PREFIX`,
    /// or `file:///DIRECTORY`.
    pub url: String,
    /// The store's address, if it is not the provider's default.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// PEM certificates of further authorities to trust.
    pub ca_certificates: Option<String>,
    /// The URL of an HTTP proxy, which can contain a password.
    pub proxy: Option<String>,
}

/// How to authenticate to a store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    /// No credentials, as for a directory.
    None,
    /// The process's `AWS_*`, `GOOGLE_*` or `AZURE_*` variables, or else its machine's identity.
    Environment,
    /// An S3 access key.
    AccessKey {
        /// The key's id.
        id: String,
        /// The key's secret.
        secret: String,
        /// The session token of temporary credentials.
        token: Option<String>,
    },
    /// The JSON key of a Google service account, or an Azure account key or shared access signature.
    Secret(String),
}

impl Credentials {
    /// The texts that must not appear in an error.
    fn secrets(&self) -> Vec<String> {
        match self {
            Self::AccessKey { secret, token, .. } => {
                token.iter().chain([secret]).cloned().collect()
            }
            Self::Secret(secret) => vec![signature(secret).unwrap_or(secret).to_owned()],
            Self::None | Self::Environment => Vec::new(),
        }
    }
}

/// The secret part of an Azure shared access signature, or `None` for any other text.
fn signature(token: &str) -> Option<&str> {
    token.split(['?', '&']).find_map(|pair| pair.strip_prefix("sig=")).filter(|it| !it.is_empty())
}

impl Location {
    /// Prepares a client, without sending a request. Only [`Credentials::Environment`] lets the client
    /// ask a metadata service for credentials.
    ///
    /// # Errors
    /// A setting is invalid, the credentials are of another provider, or the directory does not exist.
    pub fn open(&self, credentials: &Credentials) -> Result<Arc<dyn Store>> {
        let ((store, pages), locks, prefix) = match self.url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                ((self.directory(path)?, None), None, "")
            }
            Some(("s3", rest)) => {
                let (bucket, prefix) = split_name(rest)?;
                let locks = self.amazon(bucket, credentials)?;
                let (store, pages) = clients(locks.store.clone());
                // A directory bucket of S3 Express takes no offset, and has no delete markers.
                ((store, pages.filter(|_| !bucket.ends_with("--x-s3"))), Some(locks), prefix)
            }
            Some(("gs" | "azure", _)) if self.region.is_some() => {
                return unusable("only an s3:// target has a region");
            }
            Some(("gs", rest)) => {
                let (bucket, prefix) = split_name(rest)?;
                (self.google(bucket, credentials)?, None, prefix)
            }
            Some(("azure", rest)) if rest.contains('/') => {
                let (account, rest) = split_name(rest)?;
                let (container, prefix) = split_name(rest)?;
                (self.azure(account, container, credentials)?, None, prefix)
            }
            _ => {
                return unusable(
                    "a target's URL is s3://BUCKET[/PREFIX], gs://BUCKET[/PREFIX], \
                     azure://ACCOUNT/CONTAINER[/PREFIX] or file:///DIRECTORY",
                );
            }
        };
        let prefix = Path::parse(prefix).or_else(|_| unusable("the URL's prefix is invalid"))?;
        let directory = self.url.starts_with("file:").then(|| self.url.clone());
        let secrets = credentials.secrets();
        Ok(Arc::new(Adapter { store, pages, locks, prefix, directory, secrets }))
    }

    fn directory(&self, path: &str) -> Result<Box<dyn ObjectStore>> {
        if *self != (Self { url: self.url.clone(), ..Self::default() }) {
            return unusable("a directory has no endpoint, region, proxy or certificates");
        }
        match LocalFileSystem::new_with_prefix(path) {
            Ok(store) if std::path::Path::new(path).is_dir() => {
                Ok(Box::new(store.with_fsync(true)))
            }
            _ => unusable(format!(
                "{path} is not a directory that can be opened; create or mount it on every node"
            )),
        }
    }

    fn amazon(&self, bucket: &str, credentials: &Credentials) -> Result<S3Locks> {
        // Accept only printable ASCII, because the library panics on an invalid header value.
        let is_header =
            |text: &String| !text.is_empty() && text.bytes().all(|it| it.is_ascii_graphic());
        let mut builder = match credentials {
            Credentials::Environment => AmazonS3Builder::from_env(),
            Credentials::AccessKey { id, secret, token } => {
                if !token.iter().chain([id, secret]).all(is_header) {
                    return unusable("S3 credentials consist of printable ASCII, without spaces");
                }
                let builder =
                    AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret);
                token.iter().fold(builder, AmazonS3Builder::with_token)
            }
            Credentials::None | Credentials::Secret(_) => {
                return unusable("an s3:// target needs an access key, or --node-credentials");
            }
        };
        // The target's settings take precedence over the process's variables.
        let region = self.region.clone().or_else(|| builder.get_config_value(&S3Key::Region));
        let region = region.filter(|it| !it.is_empty()).unwrap_or_else(|| "us-east-1".to_owned());
        check_name(&region)?;
        if let Some(endpoint) = self.endpoint() {
            builder = builder.with_config(S3Key::S3Endpoint, endpoint);
        }
        let (options, transport) = (self.options()?, self.transport()?);
        let client = transport.connect(&options).map_err(cannot_set_up)?;
        let built = builder
            .with_bucket_name(bucket)
            .with_region(&region)
            .with_client_options(options)
            .with_http_connector(transport)
            .with_retry(retry())
            // S3 refuses a write without a checksum in a bucket that has a default retention period.
            .with_checksum_algorithm(Checksum::SHA256)
            .build();
        Ok(S3Locks { store: built.map_err(cannot_set_up)?, client, region })
    }

    fn google(&self, bucket: &str, credentials: &Credentials) -> Result<Clients> {
        // Validate the key here, because the library's errors can quote the secret. Reject
        // `gcs_base_url`, which the library does not validate.
        let is_key = |text: &str| {
            let key: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
            key["private_key"].is_string() && key["gcs_base_url"].is_null()
        };
        let builder = match credentials {
            Credentials::Environment => GoogleCloudStorageBuilder::from_env(),
            Credentials::Secret(key) if is_key(key) => {
                GoogleCloudStorageBuilder::new().with_service_account_key(key)
            }
            _ => {
                return unusable(
                    "a gs:// target needs the JSON key of a service account in --credentials-file, \
                     or --node-credentials",
                );
            }
        };
        let builder = self.endpoint().into_iter().fold(builder, |it, url| it.with_base_url(url));
        let builder = builder.with_bucket_name(bucket).with_client_options(self.options()?);
        // Batches use the JSON API, which an `--endpoint` for the XML API need not serve.
        let builder = builder.with_http_connector(self.transport()?).with_disable_bulk_delete(true);
        Ok(clients(builder.with_retry(retry()).build().map_err(cannot_set_up)?))
    }

    fn azure(&self, account: &str, container: &str, credentials: &Credentials) -> Result<Clients> {
        let builder = match credentials {
            Credentials::Environment => MicrosoftAzureBuilder::from_env(),
            // A secret with semicolons is a connection string, which is not accepted.
            Credentials::Secret(secret) if !secret.is_empty() && !secret.contains(';') => {
                let kind =
                    signature(secret).map_or(AzureConfigKey::AccessKey, |_| AzureConfigKey::SasKey);
                MicrosoftAzureBuilder::new().with_config(kind, secret)
            }
            _ => {
                return unusable(
                    "an azure:// target needs an account key or a shared access signature in \
                     --credentials-file, or --node-credentials",
                );
            }
        };
        let builder =
            self.endpoint().into_iter().fold(builder, |it, url| it.with_endpoint(url.into()));
        let builder = builder.with_account(account).with_container_name(container);
        let builder = builder.with_client_options(self.options()?);
        let builder = builder.with_http_connector(self.transport()?);
        Ok(clients(builder.with_retry(retry()).build().map_err(cannot_set_up)?))
    }

    fn endpoint(&self) -> Option<&str> {
        self.endpoint.as_deref().map(|it| it.trim_end_matches('/'))
    }

    fn options(&self) -> Result<ClientOptions> {
        let allows_http = self.endpoint().map_or(Ok(false), check_endpoint)?;
        Ok(ClientOptions::new().with_connect_timeout(CONNECT_MAX).with_allow_http(allows_http))
    }

    fn transport(&self) -> Result<Transport> {
        let is_http =
            |it: &str| url::Url::parse(it).is_ok_and(|it| matches!(it.scheme(), "http" | "https"));
        let proxies = match self.proxy.as_deref().map(|it| (is_http(it), Proxies::named(it))) {
            None => Proxies::of_environment(),
            Some((true, Ok(named))) => named,
            Some(_) => {
                return unusable(
                    "a proxy is http://HOST[:PORT] or https://HOST[:PORT]; percent-encode any #, /, ? or \\ in its password",
                );
            }
        };
        let added = self.ca_certificates.as_ref().map_or(Ok(Vec::new()), |pem| {
            holdfast_http::certificates(pem.as_bytes())
                .or_else(|_| unusable("the file of authorities holds no PEM certificate"))
        })?;
        Ok(Transport { proxies, authorities: Authorities::SystemAnd(added) })
    }
}

/// The fields `store` and `pages` of an [`Adapter`].
type Clients = (Box<dyn ObjectStore>, Option<Box<dyn PaginatedListStore>>);

fn clients(bucket: impl ObjectStore + PaginatedListStore + Clone) -> Clients {
    (Box::new(bucket.clone()), Some(Box::new(bucket)))
}

fn retry() -> RetryConfig {
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..Default::default() };
    RetryConfig { backoff, max_retries: RETRIES, retry_timeout: REQUEST_MAX }
}

/// Splits the name of a bucket, an account or a container off the start of a URL's path.
fn split_name(path: &str) -> Result<(&str, &str)> {
    let (name, rest) = path.split_once('/').unwrap_or((path, ""));
    // Reject a shared access signature, which would be stored and shown as part of the prefix.
    match signature(rest) {
        Some(_) => unusable("credentials do not belong in the URL"),
        None => check_name(name).map(|()| (name, rest)),
    }
}

fn check_name(name: &str) -> Result<()> {
    if name.is_empty() || !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
    {
        return unusable(
            "the name of a bucket, account, container or region consists of letters, digits, '-', \
             '.' and '_'; credentials do not belong in the URL",
        );
    }
    Ok(())
}

fn cannot_set_up(error: object_store::Error) -> Error {
    Error::Unusable(format!("cannot set up the store's client: {}", causes(&error)))
}

/// Returns whether the endpoint is plain HTTP.
fn check_endpoint(endpoint: &str) -> Result<bool> {
    let is_valid = |url: &url::Url| {
        matches!(url.scheme(), "http" | "https")
            && endpoint.starts_with(&format!("{}://", url.scheme()))
            && endpoint.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._:/[]".contains(&it))
    };
    match url::Url::parse(endpoint).ok().filter(is_valid) {
        Some(url) => Ok(url.scheme() == "http"),
        None => unusable("an endpoint is https://HOST[:PORT] or http://HOST[:PORT]"),
    }
}

fn unusable<T>(message: impl Into<String>) -> Result<T> {
    Err(Error::Unusable(message.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_locations_are_refused_before_any_request() {
        let key =
            |id: &str| Credentials::AccessKey { id: id.into(), secret: "s".into(), token: None };
        let (local, secret) =
            (Some("http://127.0.0.1:1"), |it: &str| Credentials::Secret(it.into()));
        for (url, endpoint, credentials, expected) in [
            ("ftp://bucket", local, key("a"), "s3://BUCKET"),
            ("gs://bucket", local, Credentials::None, "JSON key"),
            ("gs://bucket", local, key("a"), "JSON key"),
            ("gs://bucket", local, secret("{}"), "JSON key"),
            ("azure://account", local, secret("AAAA"), "ACCOUNT/CONTAINER"),
            ("azure://account/box", local, Credentials::None, "account key"),
            ("azure://account/box", local, secret(""), "account key"),
            ("azure://account/box", local, secret("not base64"), "cannot set up"),
            ("azure://account/box/a?sig=b", local, secret("AAAA"), "do not belong in the URL"),
            ("file://relative", None, Credentials::None, "file:///DIRECTORY"),
            ("file:///no/such/directory", None, Credentials::None, "mount it"),
            ("s3://a:b@bucket", None, key("a"), "do not belong in the URL"),
            ("s3://bucket/a/../b", Some("http://127.0.0.1:1"), key("a"), "prefix"),
            ("s3://bucket", Some("127.0.0.1:1"), key("a"), "an endpoint is"),
            ("s3://bucket", Some("http://a:b@127.0.0.1"), key("a"), "an endpoint is"),
            ("s3://bucket", None, key("a\n"), "printable"),
            ("s3://bucket", None, Credentials::None, "needs an access key"),
        ] {
            let (url, endpoint) = (url.to_owned(), endpoint.map(str::to_owned));
            let location = Location { url, endpoint, ..Location::default() };
            let error = location.open(&credentials).err().unwrap().to_string();
            assert!(error.contains(expected), "{}: {error}", location.url);
        }
    }
}
