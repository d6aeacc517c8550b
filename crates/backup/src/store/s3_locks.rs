//! GetObjectLockConfiguration, GetObjectRetention and PutObjectRetention of the Amazon S3 API
//! Reference. `object_store` lacks these requests, but it signs and sends them.

use super::{
    ObjectLock,
    adapter::{RETRIES, element},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use object_store::{
    Error, Result,
    aws::{AmazonS3, AwsAuthorizer},
    client::{HttpClient, HttpRequest},
    path::Path,
    signer::Signer as _,
};
use std::{ops::Range, time::Duration};

/// The delay between retries. In total, the retries take about as long as those of `object_store`.
const RETRY: Duration = Duration::from_millis(500);
const COMPLIANCE: &str = "COMPLIANCE";

pub(super) struct S3Locks {
    pub(super) store: AmazonS3,
    pub(super) client: HttpClient,
    pub(super) region: String,
}

/// The status and the body of a response that a retry would not change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

/// The body of a successful response, or a refusal.
type Answer = std::result::Result<String, Refusal>;

impl S3Locks {
    /// Returns the bucket's default retention, or `None` if the request is refused. A refusal means
    /// that the bucket has no lock, that the store has no such feature, or that the credentials are
    /// not meant to manage locks.
    pub(super) async fn default_lock(&self) -> Result<Option<ObjectLock>> {
        let rule = self.request(&Path::default(), "object-lock", "").await?.unwrap_or_default();
        let number = |unit| element(&rule, unit)?.parse::<u32>().ok().filter(|it| *it > 0);
        let days = number("Days").or_else(|| number("Years")?.checked_mul(365));
        let is_compliance = element(&rule, "Mode") == Some(COMPLIANCE);
        Ok(days.map(|days| ObjectLock { is_compliance, days }))
    }

    pub(super) async fn extend(
        &self,
        path: &Path,
        lock: ObjectLock,
        until_ms: Range<u64>,
    ) -> Result<()> {
        let current = match self.request(path, "retention", "").await? {
            Err(refusal) if element(&refusal.0, "Code") == Some("NoSuchKey") => {
                return Err(Error::NotFound { path: path.to_string(), source: refusal.into() });
            }
            // An object that is older than the bucket's rule has no retention.
            Err(refusal) if refusal.0.contains("ObjectLockConfiguration") => String::new(),
            answer => answer.map_err(failed)?,
        };
        let time = |ms: u64| Timestamp::from_second((ms / 1000) as i64).map_err(failed);
        let end = element(&current, "RetainUntilDate").and_then(|it| it.parse::<Timestamp>().ok());
        if end >= Some(time(until_ms.start)?) {
            return Ok(());
        }
        let default_mode = if lock.is_compliance { COMPLIANCE } else { "GOVERNANCE" };
        let retention = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{}</Mode>\
             <RetainUntilDate>{}</RetainUntilDate></Retention>",
            element(&current, "Mode").unwrap_or(default_mode),
            time(until_ms.end)?
        );
        self.request(path, "retention", &retention).await?.map(drop).map_err(failed)
    }

    /// Reads a subresource, or replaces it if `body` is not empty.
    async fn request(&self, path: &Path, subresource: &str, body: &str) -> Result<Answer> {
        for _ in 0..RETRIES {
            match self.send(path, subresource, body).await {
                Ok(answer) => return Ok(answer),
                Err(_) => tokio::time::sleep(RETRY).await,
            }
        }
        self.send(path, subresource, body).await
    }

    async fn send(&self, path: &Path, subresource: &str, body: &str) -> Result<Answer> {
        let mut request = HttpRequest::new(body.to_owned().into());
        if !body.is_empty() {
            *request.method_mut() = "PUT".parse().map_err(failed)?;
            let digest = STANDARD.encode(Md5::digest(body));
            request.headers_mut().insert("content-md5", digest.parse().map_err(failed)?);
        }
        // The library reveals an object's address only in a presigned URL, whose query is replaced.
        let mut url =
            self.store.signed_url(request.method().clone(), path, Duration::from_secs(1)).await?;
        url.set_query(Some(&format!("{subresource}=")));
        *request.uri_mut() = url.as_str().parse().map_err(failed)?;
        let credential = self.store.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let response = self.client.execute(request).await.map_err(failed)?;
        let status = response.status();
        let bytes = response.into_body().bytes().await.map_err(failed)?;
        let text = String::from_utf8_lossy(&bytes);
        match status.as_u16() {
            200..300 => Ok(Ok(text.into_owned())),
            408 | 429 | 500 | 502.. => Err(failed(format!("{status}: {text}"))),
            _ => Ok(Err(Refusal(format!("{status}: {text}")))),
        }
    }
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic { store: "S3", source: cause.into() }
}
