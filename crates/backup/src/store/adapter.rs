//! Buckets and directories, through the `object_store` crate.

use super::{ObjectLock, PutMode, Store, StoreError, StoreFuture, s3_locks::S3Locks, transport};
use crate::target::{MARKER, PROBES, missing_marker};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    ListResult, ObjectMeta, ObjectStore, ObjectStoreExt as _,
    list::{PaginatedListOptions, PaginatedListStore},
    path::Path,
};
use std::{
    collections::BTreeSet,
    ops::Range,
    time::{Duration, Instant},
};

/// A request may take this long, plus the time for its bytes at [`SLOWEST_RATE`].
pub(super) const REQUEST_MAX: Duration = Duration::from_secs(30);
/// The slowest tolerated transfer rate, in bytes per second. Three uploads at this rate fit a link
/// of 2 Mbit/s.
const SLOWEST_RATE: u64 = 64 << 10;
/// The library repeats a failed request this often, within about three seconds. Transfers then
/// report the error and keep retrying.
pub(super) const RETRIES: usize = 5;
/// The limit of S3 on the keys in one delete request.
const DELETE_BATCH: usize = 1000;
/// The keys in the first delete request, before the store's pace is known.
const DELETE_BATCH_FIRST: usize = 100;
/// A store answers only after it has deleted every key, so batches are sized to take this long.
const DELETE_BATCH_TIME: Duration = Duration::from_secs(10);
const LISTING_NOT_FOUND: &str = "it answers a listing with 404 Not Found; check the endpoint";
/// The errors of S3 and Azure for an object in an archive tier.
const ARCHIVED: &[&str] = &["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];
/// The other errors that a read can get because of the object: MinIO's for a lost read quorum, those
/// for a server-side key, a server error that outlasts the retries, and EIO, EBADMSG and EUCLEAN.
const UNREADABLE: &[&str] = &[
    "is unreadable",
    "KMS.Disabled",
    "KMS.NotFound",
    "KMS.KMSInvalidState",
    "InternalError",
    "500 Internal Server Error",
    "(os error 5)",
    "(os error 74)",
    "(os error 117)",
];

pub(super) struct Adapter {
    pub(super) store: Box<dyn ObjectStore>,
    /// The same store, if it can list one page at a time from an offset.
    pub(super) pages: Option<Box<dyn PaginatedListStore>>,
    pub(super) locks: Option<S3Locks>,
    pub(super) prefix: Path,
    /// The URL, if the store is a directory.
    pub(super) directory: Option<String>,
    /// The secrets to redact from errors.
    pub(super) secrets: Vec<String>,
}

impl Adapter {
    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }

    async fn within<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T, StoreError> {
        let limit = REQUEST_MAX + Duration::from_secs(bytes / SLOWEST_RATE);
        match tokio::time::timeout(limit, request).await {
            Ok(result) => result.map_err(|error| self.classify(&error)),
            Err(_) => Err(StoreError::Failed(format!("no answer within {} s", limit.as_secs()))),
        }
    }

    /// Fails if a directory target lacks its marker. A write to a directory creates its missing
    /// parents. Without this check, it would succeed on an empty mount point, and data that the
    /// target never gets would count as stored.
    async fn check_mounted(&self, name: &str) -> Result<(), StoreError> {
        let initializes = name == MARKER || name.starts_with(PROBES);
        let Some(url) = self.directory.as_ref().filter(|_| !initializes) else { return Ok(()) };
        match self.within(0, self.store.head(&self.path(MARKER))).await {
            Err(StoreError::NotFound) => Err(StoreError::Refused(missing_marker(url))),
            found => found.map(drop),
        }
    }

    /// Passes each page of a listing to `take`. The time limit and the retries apply to one page,
    /// because a versioned bucket sends any number of empty pages while it skips delete markers.
    async fn list_pages(
        &self,
        pages: &dyn PaginatedListStore,
        directory: &Path,
        mut options: PaginatedListOptions,
        mut take: impl FnMut(ListResult),
    ) -> Result<(), StoreError> {
        let prefix = format!("{directory}/");
        loop {
            let list = || self.within(0, pages.list_paginated(Some(&prefix), options.clone()));
            let page = repeat_if_cut_off(list).await.map_err(|error| match error {
                // An empty directory has an empty listing, so this says nothing about any object.
                StoreError::NotFound => StoreError::Failed(LISTING_NOT_FOUND.to_owned()),
                error => error,
            })?;
            take(page.result);
            match page.page_token.filter(|token| !token.is_empty()) {
                None => return Ok(()),
                next if next == options.page_token => {
                    return Err(StoreError::Failed("its listing repeats a page".to_owned()));
                }
                next => options.page_token = next,
            }
        }
    }

    async fn delete_batch(&self, names: &[String]) -> Result<(), StoreError> {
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
        if let Some(failed) = transport::dial_error(error) {
            let remedy = failed.remedy("the store", "the target's --ca-file");
            return StoreError::Unconnected(format!("{failed}; {remedy}"));
        }
        let text = causes(error);
        let has = |marks: &[&str]| marks.iter().any(|mark| text.contains(mark));
        let cause = self.secrets.iter().fold(summarize(&text), |text, it| text.replace(it, "…"));
        match error {
            _ if has(&["<Code>NoSuchBucket<", "<Code>ContainerNotFound<"]) => {
                StoreError::Failed(format!("{cause}; create the bucket, or correct the URL"))
            }
            _ if has(&["QuotaExceeded", "StorageFull", "507 Insufficient Storage"])
                || has(&["(os error 28)", "(os error 122)"]) =>
            {
                StoreError::Full(cause)
            }
            _ if has(&["<Code>NotImplemented<", "501 Not Implemented"]) => {
                StoreError::Unsupported(cause)
            }
            // These come with the status of a missing permission or of a concurrent write.
            _ if has(ARCHIVED) => StoreError::Unreadable(cause),
            _ if has(&["RetentionPolicyNotMet", "ObjectUnderActiveHold", "BlobImmutableDueTo"]) => {
                StoreError::Immutable(cause)
            }
            E::NotFound { .. } => StoreError::NotFound,
            E::AlreadyExists { .. } => StoreError::Exists,
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => StoreError::Denied(cause),
            // Match on the text, because S3 reports bad tokens with status 400, and not every
            // request has typed errors.
            _ if has(&["ExpiredToken", "InvalidToken", "403 Forbidden", "401 Unauthorized"])
                || has(&["(os error 13)", "(os error 30)"]) =>
            {
                StoreError::Denied(cause)
            }
            _ if has(UNREADABLE) => StoreError::Unreadable(cause),
            _ => StoreError::Failed(cause),
        }
    }
}

/// Returns the error's message, followed by each cause that the message does not already include.
pub(super) fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(Some(error), |error| error.source());
    all.map(ToString::to_string).fold(String::new(), |text, cause| match text.contains(&cause) {
        true => text,
        false if text.is_empty() => cause,
        false => format!("{text}: {cause}"),
    })
}

/// The text of the first XML element with this name.
pub(super) fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    document.split_once(&format!("<{name}>"))?.1.split('<').next()
}

/// Keeps the code and message of an S3 error document, whose other elements can repeat the request's
/// session token. The result is one short line.
fn summarize(text: &str) -> String {
    let summary = match (element(text, "Code"), element(text, "Message")) {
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
            self.check_mounted(&name).await?;
            let put = self.store.put_opts(&path, parts.into_iter().collect(), mode.into());
            self.within(bytes, put).await?;
            // The mount may have gone away since the first check.
            self.check_mounted(&name).await
        })
    }

    fn get(&self, name: String, range: Range<u64>) -> StoreFuture<'_, Bytes> {
        Box::pin(async move {
            let path = self.path(&name);
            let options = object_store::GetOptions::new().with_range(Some(range.clone()));
            match self.within(0, self.store.get_opts(&path, options)).await {
                Ok(found) => self.within(found.range.end - found.range.start, found.bytes()).await,
                // Return no bytes for a range that starts beyond the object's end. The library has
                // no typed error for this case.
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
            let entry = |object: &ObjectMeta| {
                let name = object.location.as_ref().strip_prefix(path.as_ref())?;
                Some((name.strip_prefix('/')?.to_owned(), object.size))
            };
            let offset = self.path(&format!("{directory}/{after}"));
            if let Some(pages) = &self.pages {
                // Omit an empty offset, because SeaweedFS lists nothing after an offset that lies
                // outside the prefix.
                let offset = (!after.is_empty()).then(|| offset.to_string());
                let options = PaginatedListOptions { offset, ..PaginatedListOptions::default() };
                let take = |page: ListResult| found.extend(page.objects.iter().filter_map(entry));
                self.list_pages(&**pages, &path, options, take).await?;
            } else {
                let mut listing = self.store.list_with_offset(Some(&path), &offset);
                while let Some(object) = self.within(0, listing.try_next()).await? {
                    found.extend(entry(&object));
                }
            }
            Ok(found)
        })
    }

    fn directories(&self, directory: String) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            let (path, mut found) = (self.path(&directory), BTreeSet::new());
            let mut take = |page: ListResult| found.extend(page.common_prefixes);
            if let Some(pages) = &self.pages {
                let delimiter = Some("/".into());
                let options = PaginatedListOptions { delimiter, ..PaginatedListOptions::default() };
                self.list_pages(&**pages, &path, options, take).await?;
            } else {
                take(self.within(0, self.store.list_with_delimiter(Some(&path))).await?);
            }
            Ok(found.iter().filter_map(Path::filename).map(Into::into).collect())
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let (mut rest, mut size) = (&names[..], DELETE_BATCH_FIRST);
            while !rest.is_empty() {
                let ((batch, later), began) = (rest.split_at(size.min(rest.len())), Instant::now());
                let deleted = repeat_if_cut_off(|| self.delete_batch(batch)).await;
                let took = began.elapsed();
                match deleted {
                    Ok(()) => (rest, size) = (later, next_batch_size(batch.len(), took)),
                    // This client or a proxy may have given up on a store that was still working.
                    Err(StoreError::Failed(_)) if took >= DELETE_BATCH_TIME && batch.len() > 1 => {
                        size = batch.len().div_ceil(10);
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    fn modified_ms(&self, name: String) -> StoreFuture<'_, Option<u64>> {
        Box::pin(async move {
            let object = self.within(0, self.store.head(&self.path(&name))).await?;
            // The library reports the Unix epoch for a store that sends no date.
            Ok(u64::try_from(object.last_modified.timestamp_millis()).ok().filter(|ms| *ms > 0))
        })
    }

    fn default_lock(&self) -> StoreFuture<'_, Option<ObjectLock>> {
        Box::pin(async move {
            let Some(locks) = &self.locks else { return Ok(None) };
            self.within(0, locks.default_lock()).await
        })
    }

    fn extend_lock(
        &self,
        name: String,
        lock: ObjectLock,
        until_ms: Range<u64>,
    ) -> StoreFuture<'_, ()> {
        Box::pin(async move {
            let Some(locks) = &self.locks else { return Ok(()) };
            self.within(0, locks.extend(&self.path(&name), lock, until_ms)).await
        })
    }
}

/// The number of keys that fit into [`DELETE_BATCH_TIME`]. A batch that has succeeded never shrinks,
/// because its time may be the latency of the request and not of its keys.
fn next_batch_size(deleted: usize, took: Duration) -> usize {
    let fitting = deleted as u128 * DELETE_BATCH_TIME.as_millis() / took.as_millis().max(1);
    (fitting as usize).clamp(deleted, DELETE_BATCH)
}

/// Whether the response body was truncated. The library resumes such a download by itself, but
/// listings and deletions must be retried here.
fn is_cut_off(error: &StoreError) -> bool {
    matches!(error, StoreError::Failed(cause) if cause.contains(transport::CUT_OFF))
}

async fn repeat_if_cut_off<T, F: Future<Output = Result<T, StoreError>>>(
    request: impl Fn() -> F,
) -> Result<T, StoreError> {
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
    fn delete_batches_follow_the_pace_of_the_store() {
        let sizes = [0, 4, 20].map(|seconds| next_batch_size(100, Duration::from_secs(seconds)));
        assert_eq!(sizes, [1000, 250, 100]);
    }

    #[test]
    fn an_error_document_is_reduced_to_its_code_and_message() {
        let text = "Error performing GET - 400 Bad Request: <Error><Code>ExpiredToken</Code>\
                    <Message>The token\nhas expired.</Message><Token-0>hush</Token-0></Error>";
        assert_eq!(summarize(text), "ExpiredToken: The token has expired");
    }

    #[tokio::test]
    async fn a_listing_that_is_not_found_does_not_count_as_a_missing_object() {
        struct WrongEndpoint;
        #[async_trait::async_trait]
        impl PaginatedListStore for WrongEndpoint {
            async fn list_paginated(
                &self,
                _: Option<&str>,
                _: PaginatedListOptions,
            ) -> object_store::Result<object_store::list::PaginatedListResult> {
                Err(object_store::Error::NotFound { path: String::new(), source: "404".into() })
            }
        }
        let store = Adapter {
            store: Box::new(object_store::memory::InMemory::new()),
            pages: Some(Box::new(WrongEndpoint)),
            locks: None,
            prefix: Path::default(),
            directory: None,
            secrets: Vec::new(),
        };
        let listed = Store::list(&store, "a".into(), String::new()).await;
        assert_eq!(listed, Err(StoreError::Failed(LISTING_NOT_FOUND.to_owned())));
    }

    #[tokio::test]
    async fn requests_to_a_hung_store_time_out() {
        use object_store::{
            memory::InMemory,
            throttle::{ThrottleConfig, ThrottledStore},
        };
        let delays = ThrottleConfig {
            wait_get_per_call: 3 * REQUEST_MAX,
            wait_put_per_call: 3 * REQUEST_MAX,
            ..ThrottleConfig::default()
        };
        let store = Adapter {
            store: Box::new(ThrottledStore::new(InMemory::new(), delays)),
            pages: None,
            locks: None,
            prefix: Path::default(),
            directory: None,
            secrets: Vec::new(),
        };
        let put = Store::put(&store, "a".into(), Vec::new(), PutMode::Create);
        let (put, got) = tokio::join!(put, Store::get(&store, "a".into(), 0..1));
        for error in [put.unwrap_err(), got.unwrap_err()] {
            assert_eq!(error, StoreError::Failed("no answer within 30 s".to_owned()));
        }
    }
}
