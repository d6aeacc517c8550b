//! The bucket's objects, and the operations on them.

use super::http::{Request, Response};
use super::{BUCKET, Faults};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The limit of S3 on a page of a listing, and on the keys of one DeleteObjects.
const KEYS_MAX: usize = 1000;

/// The versions of each key, oldest first. `None` is a delete marker.
#[derive(Debug, Default)]
pub(super) struct Bucket(BTreeMap<String, Vec<Option<Arc<Vec<u8>>>>>);

impl Bucket {
    pub(super) fn plant(&mut self, key: String) {
        self.0.entry(key).or_default().push(Some(Arc::new(vec![0])));
    }

    pub(super) fn current(&self) -> impl Iterator<Item = (&str, &Arc<Vec<u8>>)> {
        self.0.iter().filter_map(|(key, versions)| Some((&**key, versions.last()?.as_ref()?)))
    }

    pub(super) fn delete_markers(&self) -> usize {
        self.0.values().filter(|versions| matches!(versions.last(), Some(None))).count()
    }

    pub(super) fn damage(&mut self, key: &str, kept_bytes: Option<usize>) {
        let rest = self.find(key).zip(kept_bytes);
        let rest = rest.map(|(data, bytes)| Arc::new(data[..bytes.min(data.len())].to_vec()));
        self.0.insert(key.to_owned(), vec![rest]);
    }

    fn find(&self, key: &str) -> Option<&Arc<Vec<u8>>> {
        self.0.get(key)?.last()?.as_ref()
    }

    pub(super) fn execute(&mut self, request: &Request, faults: &Faults) -> Response {
        let path = request.path.trim_start_matches('/');
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let has = |parameter: &str| request.query.contains_key(parameter);
        match &*request.method {
            _ if bucket != BUCKET => {
                Response::error(404, "NoSuchBucket", "The specified bucket does not exist", "")
            }
            "GET" if key.is_empty() && has("list-type") => self.list(request, faults),
            "POST" if key.is_empty() && has("delete") => self.delete(request, faults),
            "GET" | "HEAD" if !key.is_empty() => self.get(key, request),
            "PUT" if !key.is_empty() => self.put(key, request, faults),
            "DELETE" if request.bearer_token().is_some() => match self.0.remove(key) {
                Some(_) => Response { status: 204, headers: String::new(), body: Vec::new() },
                None => Response::error(404, "NoSuchKey", "The specified key does not exist.", ""),
            },
            _ => Response::error(501, "NotImplemented", "The operation is not implemented.", ""),
        }
    }

    fn put(&mut self, key: &str, request: &Request, faults: &Faults) -> Response {
        if faults.locked && !has_checksum(request) {
            let message = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object \
                           requests with Object Lock parameters";
            return Response::error(400, "InvalidRequest", message, "");
        }
        let used = || self.current().map(|(_, data)| data.len()).sum::<usize>();
        if faults.full || faults.capacity_bytes.is_some_and(|it| used() + request.body.len() > it) {
            // Amazon S3 is never full. This is the answer of MinIO.
            let message = "Storage backend has reached its minimum free drive threshold.";
            return Response::error(507, "XMinioStorageFull", message, "");
        }
        let is_conditional = match request.bearer_token() {
            Some(_) => request.header("x-goog-if-generation-match") == "0",
            None => request.header("if-none-match") == "*",
        };
        if is_conditional && faults.rejects_conditions {
            let message = "A header you provided implies functionality that is not implemented";
            return Response::error(501, "NotImplemented", message, "");
        }
        if is_conditional && !faults.ignores_conditions && self.find(key).is_some() {
            let message = "At least one of the pre-conditions you specified did not hold";
            return Response::error(412, "PreconditionFailed", message, "");
        }
        let versions = self.0.entry(key.to_owned()).or_default();
        if !faults.locked {
            versions.clear();
        }
        versions.push(Some(Arc::new(request.body.clone())));
        Response { status: 200, headers: metadata(&request.body), body: Vec::new() }
    }

    fn get(&self, key: &str, request: &Request) -> Response {
        let Some(data) = self.find(key) else {
            return Response::error(404, "NoSuchKey", "The specified key does not exist.", "");
        };
        let (headers, size) = (metadata(data), data.len());
        match request.range().map(|range| range.start..range.end.min(size)) {
            None => Response { status: 200, headers, body: data.to_vec() },
            Some(range) if range.is_empty() => {
                Response::error(416, "InvalidRange", "The requested range is not satisfiable", "")
            }
            Some(range) => {
                let (first, last) = (range.start, range.end - 1);
                let headers = format!("{headers}content-range: bytes {first}-{last}/{size}\r\n");
                Response { status: 206, headers, body: data[range].to_vec() }
            }
        }
    }

    fn list(&self, request: &Request, faults: &Faults) -> Response {
        let parameter = |name: &str| request.query.get(name).map(String::as_str);
        let prefix = parameter("prefix").unwrap_or("");
        let after = parameter("continuation-token").or(parameter("start-after")).unwrap_or("");
        let mut entries = BTreeMap::new();
        for (key, data) in self.current().filter(|(key, _)| key.starts_with(prefix)) {
            let end = parameter("delimiter").and_then(|it| key[prefix.len()..].find(it));
            let name = end.map_or(key, |end| &key[..=prefix.len() + end]);
            let entry = match end {
                Some(_) => format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"),
                None => format!(
                    "<Contents><Key>{key}</Key><LastModified>2026-01-01T00:00:00.000Z\
                     </LastModified><Size>{}</Size></Contents>",
                    data.len()
                ),
            };
            entries.extend((name > after).then_some((name, entry)));
        }
        let page: Vec<_> = entries.iter().take(faults.page_keys.unwrap_or(KEYS_MAX)).collect();
        let next = page.last().filter(|_| page.len() < entries.len()).map(|(name, _)| name);
        let mut contents = format!("<IsTruncated>{}</IsTruncated>", next.is_some());
        contents
            .extend(next.map(|it| format!("<NextContinuationToken>{it}</NextContinuationToken>")));
        contents.extend(page.iter().map(|(_, entry)| entry.as_str()));
        Response::xml(200, "ListBucketResult", &contents)
    }

    fn delete(&mut self, request: &Request, faults: &Faults) -> Response {
        let body = String::from_utf8_lossy(&request.body);
        let keys = body.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next());
        let keys: Vec<_> = keys.collect();
        if !has_checksum(request) || keys.len() > KEYS_MAX {
            return Response::error(400, "InvalidRequest", "The request is not valid.", "");
        }
        let mut contents = String::new();
        for key in keys {
            match faults.locked {
                true => self.0.entry(key.to_owned()).or_default().push(None),
                false => drop(self.0.remove(key)),
            }
            contents += &format!("<Deleted><Key>{key}</Key></Deleted>");
        }
        Response::xml(200, "DeleteResult", &contents)
    }
}

fn has_checksum(request: &Request) -> bool {
    let names = ["content-md5", "x-amz-checksum-sha256", "x-amz-checksum-crc64nvme"];
    names.iter().any(|name| !request.header(name).is_empty())
}

fn metadata(data: &[u8]) -> String {
    format!("etag: \"{:x}\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n", data.len())
}
