//! S3 buckets and directories, through the `object_store` crate.

use super::{PutMode, Store, StoreError, StoreFuture};
use crate::{Error, Result};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    BackoffConfig, Certificate, ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3Builder, Checksum},
    local::LocalFileSystem,
    path::Path,
};
use serde::{Deserialize, Serialize};
use std::{ops::Range, sync::Arc, time::Duration};

/// A request may take this long, plus the time for its bytes at [`SLOWEST_RATE`].
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// In bytes per second. Three uploads at this rate fit a link of 2 Mbit/s.
const SLOWEST_RATE: u64 = 64 << 10;
/// The library repeats a failed request this often, within about three seconds. Transfers then
/// report the error and go on trying.
const RETRIES: usize = 5;
/// The limit of S3 on the keys in one delete request.
const DELETE_BATCH: usize = 1000;

/// Where a target is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// `s3://BUCKET[/PREFIX]` or `file:///DIRECTORY`.
    pub url: String,
    /// The address of an S3-compatible store.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// PEM certificates of further authorities to trust.
    pub ca_certificates: Option<String>,
}

/// How to authenticate to an S3 store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credentials {
    /// A directory needs none.
    None,
    /// The process's `AWS_*` variables, or else its machine's instance profile.
    Environment,
    /// An access key.
    AccessKey {
        /// The key's id.
        id: String,
        /// The key's secret.
        secret: String,
        /// The session token of temporary credentials.
        token: Option<String>,
    },
}

impl Location {
    /// Prepares a client, without sending a request.
    ///
    /// # Errors
    /// The URL, the endpoint or the certificates are invalid, or the directory does not exist.
    pub fn open(&self, credentials: &Credentials) -> Result<Arc<dyn Store>> {
        let (store, prefix) = match self.url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => (self.directory(path)?, ""),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                (self.bucket(bucket, credentials)?, prefix)
            }
            _ => return unusable("a target's URL is s3://BUCKET[/PREFIX] or file:///DIRECTORY"),
        };
        let prefix = Path::parse(prefix).or_else(|_| unusable("the URL's prefix is invalid"))?;
        let secrets = match credentials {
            Credentials::AccessKey { secret, token, .. } => {
                token.iter().chain([secret]).cloned().collect()
            }
            Credentials::None | Credentials::Environment => Vec::new(),
        };
        Ok(Arc::new(Adapter { store, prefix, secrets }))
    }

    fn directory(&self, path: &str) -> Result<Box<dyn ObjectStore>> {
        if self.endpoint.is_some() || self.region.is_some() || self.ca_certificates.is_some() {
            return unusable("a directory has no endpoint, region or certificates");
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

    fn bucket(&self, bucket: &str, credentials: &Credentials) -> Result<Box<dyn ObjectStore>> {
        let is_plain = |text: &str| {
            !text.is_empty()
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        };
        let region = self.region.as_deref().unwrap_or("us-east-1");
        if !is_plain(bucket) || !is_plain(region) {
            return unusable(
                "a bucket's name and region consist of letters, digits, '-', '.' and '_'; \
                 credentials do not belong in the URL",
            );
        }
        // The library panics on a header value with other characters.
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
            Credentials::None => {
                return unusable("an s3:// target needs an access key, or --node-credentials");
            }
        };
        // `Adapter::within` times requests by their size.
        let mut options = ClientOptions::new().with_timeout_disabled();
        if let Some(endpoint) = &self.endpoint {
            options = options.with_allow_http(check_endpoint(endpoint)?);
            builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
        }
        if let Some(pem) = &self.ca_certificates {
            let bundle = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
            if bundle.is_empty() {
                return unusable("the file of authorities holds no PEM certificate");
            }
            options = bundle.into_iter().fold(options, ClientOptions::with_root_certificate);
        }
        let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..Default::default() };
        let built = builder
            .with_bucket_name(bucket)
            .with_region(region)
            .with_client_options(options)
            .with_retry(RetryConfig { backoff, max_retries: RETRIES, retry_timeout: REQUEST_MAX })
            // S3 refuses a write without a checksum in a bucket that has a default retention period.
            .with_checksum_algorithm(Checksum::SHA256)
            .build();
        match built {
            Ok(store) => Ok(Box::new(store)),
            Err(error) => unusable(format!("cannot set up the S3 client: {}", causes(&error))),
        }
    }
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

struct Adapter {
    store: Box<dyn ObjectStore>,
    prefix: Path,
    /// What must not appear in an error.
    secrets: Vec<String>,
}

impl Adapter {
    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    async fn within<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> std::result::Result<T, StoreError> {
        let limit = REQUEST_MAX + Duration::from_secs(bytes / SLOWEST_RATE);
        match tokio::time::timeout(limit, request).await {
            Ok(result) => result.map_err(|error| self.classify(&error)),
            Err(_) => Err(StoreError::Failed(format!("no answer within {} s", limit.as_secs()))),
        }
    }

    async fn delete_batch(&self, names: &[String]) -> std::result::Result<(), StoreError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
        loop {
            match self.within(0, deleted.try_next()).await {
                Ok(Some(_)) | Err(StoreError::NotFound) => {}
                Ok(None) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn classify(&self, error: &object_store::Error) -> StoreError {
        use object_store::Error as E;
        let text = causes(error);
        let has = |marks: &[&str]| marks.iter().any(|mark| text.contains(mark));
        let cause = self.secrets.iter().fold(summarize(&text), |text, it| text.replace(it, "…"));
        match error {
            _ if has(&["<Code>NoSuchBucket<"]) => {
                StoreError::Failed(format!("{cause}; create the bucket, or correct the URL"))
            }
            _ if has(&["QuotaExceeded", "StorageFull", "507 Insufficient Storage"])
                || has(&["(os error 28)", "(os error 122)"]) =>
            {
                StoreError::Full(cause)
            }
            E::NotFound { .. } => StoreError::NotFound,
            E::AlreadyExists { .. } => StoreError::Exists,
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => StoreError::Denied(cause),
            // S3 reports bad tokens with status 400, and listings have no typed errors.
            _ if has(&["ExpiredToken", "InvalidToken", "403 Forbidden", "401 Unauthorized"])
                || has(&["(os error 13)", "(os error 30)"]) =>
            {
                StoreError::Denied(cause)
            }
            _ => StoreError::Failed(cause),
        }
    }
}

/// The error's text with those of its causes that it does not contain.
fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(Some(error), |error| error.source());
    all.map(ToString::to_string).fold(String::new(), |text, cause| match text.contains(&cause) {
        true => text,
        false if text.is_empty() => cause,
        false => format!("{text}: {cause}"),
    })
}

/// Keeps the code and message of an S3 error document, whose other elements can repeat the request's
/// session token. The result is one short line.
fn summarize(text: &str) -> String {
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split('<').next()
    };
    let summary = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {}", message.trim_end_matches('.')),
        (Some(code), None) => code.to_owned(),
        _ => text.rsplit(" - ").next().unwrap_or(text).to_owned(),
    };
    summary.chars().map(|it| if it.is_control() { ' ' } else { it }).take(300).collect()
}

impl Store for Adapter {
    fn put(&self, name: String, parts: Vec<Bytes>, mode: PutMode) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let mode = match mode {
                PutMode::Create => object_store::PutMode::Create,
                PutMode::Overwrite => object_store::PutMode::Overwrite,
            };
            let (path, bytes) = (self.path(&name), parts.iter().map(|it| it.len() as u64).sum());
            let put = self.store.put_opts(&path, parts.into_iter().collect(), mode.into());
            self.within(bytes, put).await.map(drop)
        })
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        Box::pin(async move {
            let path = self.path(&name);
            let options = object_store::GetOptions::new().with_range(Some(range.clone()));
            match self.within(0, self.store.get_opts(&path, options)).await {
                Ok(found) => self.within(found.range.end - found.range.start, found.bytes()).await,
                // A range that starts beyond the object's end has no typed error.
                Err(StoreError::Failed(cause))
                    if ["InvalidRange", "416 Range", "range starting at"]
                        .iter()
                        .any(|mark| cause.contains(mark))
                        && self.within(0, self.store.head(&path)).await?.size <= range.start =>
                {
                    Ok(Bytes::new())
                }
                Err(error) => Err(error),
            }
        })
    }

    fn list(&self, directory: String, after: String) -> StoreFuture<'_, Vec<(String, u64)>> {
        Box::pin(async move {
            let (path, mut found) = (self.path(&directory), Vec::<(String, u64)>::new());
            let list_after = |name: &str| match name {
                // SeaweedFS lists nothing after an offset that lies outside the prefix.
                "" => self.store.list(Some(&path)),
                _ => self
                    .store
                    .list_with_offset(Some(&path), &self.path(&format!("{directory}/{name}"))),
            };
            let (mut listing, mut cuts) = (list_after(&after), 0);
            loop {
                match self.within(0, listing.try_next()).await {
                    Ok(Some(object)) => {
                        let name = object.location.as_ref().strip_prefix(path.as_ref());
                        let name = name.and_then(|name| name.strip_prefix('/'));
                        // In a versioned bucket, SeaweedFS also lists the offset itself.
                        let is_new =
                            |name: &&str| found.last().is_none_or(|(last, _)| last != name);
                        if let Some(name) = name.filter(is_new) {
                            found.push((name.to_owned(), object.size));
                            cuts = 0;
                        }
                    }
                    Ok(None) => return Ok(found),
                    // Only a bucket's listing can be cut off, and that is sorted.
                    Err(error) if is_cut_off(&error) && cuts < RETRIES => {
                        listing = list_after(found.last().map_or(&after, |(name, _)| name));
                        cuts += 1;
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    fn directories(&self, directory: String) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            let path = self.path(&directory);
            let list = || self.within(0, self.store.list_with_delimiter(Some(&path)));
            let listed = repeat_if_cut_off(list).await?;
            Ok(listed.common_prefixes.iter().filter_map(Path::filename).map(Into::into).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            for batch in names.chunks(DELETE_BATCH) {
                repeat_if_cut_off(|| self.delete_batch(batch)).await?;
            }
            Ok(())
        })
    }
}

/// The library resumes an object whose body breaks off, but not the answer to a listing or a deletion.
fn is_cut_off(error: &StoreError) -> bool {
    matches!(error, StoreError::Failed(cause) if cause.contains("response body"))
}

async fn repeat_if_cut_off<T, F: Future<Output = std::result::Result<T, StoreError>>>(
    request: impl Fn() -> F,
) -> std::result::Result<T, StoreError> {
    for _ in 0..RETRIES {
        match request().await {
            Err(error) if is_cut_off(&error) => {}
            result => return result,
        }
    }
    request().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_document_is_reduced_to_its_code_and_message() {
        let text = "Error performing GET - 400 Bad Request: <Error><Code>ExpiredToken</Code>\
                    <Message>The token\nhas expired.</Message><Token-0>hush</Token-0></Error>";
        assert_eq!(summarize(text), "ExpiredToken: The token has expired");
    }

    #[test]
    fn invalid_locations_are_refused_before_any_request() {
        let key =
            |id: &str| Credentials::AccessKey { id: id.into(), secret: "s".into(), token: None };
        for (url, endpoint, credentials, expected) in [
            ("gs://bucket", None, key("a"), "s3://BUCKET"),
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
            assert!(error.contains(expected), "{location:?}: {error}");
        }
    }
}
