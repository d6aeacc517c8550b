//! What stands behind the `?`.

use crate::types::{ErrorBody, ErrorCode};
use axum::{
    Json,
    extract::Query,
    http::{HeaderMap, HeaderName, HeaderValue, Uri},
};
use serde::{Deserialize, de::DeserializeOwned};
use std::num::NonZeroU32;
use utoipa::IntoParams;

/// Says how the next page is asked for; absent on the last one.
const CONTINUE: HeaderName = HeaderName::from_static("holdfast-continue");

/// A list, or a page of it.
pub(crate) type ListResult<T> = Result<(HeaderMap, Json<Vec<T>>), ErrorBody>;

/// Takes a query apart. `remedy` says what there may be.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri, remedy: &str) -> Result<T, ErrorBody> {
    Query::try_from_uri(uri).map(|Query(query)| query).map_err(|error| {
        let message = format!("the query is invalid: {}", error.body_text());
        ErrorBody::new(ErrorCode::Invalid, message, remedy)
    })
}

/// Pagination of a list. Without a limit, the whole list is returned.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(crate) struct PageQuery {
    /// The maximum number of items to return.
    #[param(value_type = Option<u32>)]
    pub(crate) limit: Option<NonZeroU32>,
    /// The continuation token from the previous page's `holdfast-continue` header.
    #[serde(rename = "continue")]
    pub(crate) after: Option<String>,
}

/// Selects the events to return.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
pub(crate) struct SinceQuery {
    /// Omits events before this time, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    /// The maximum number of items to return.
    #[param(value_type = Option<u32>)]
    pub(crate) limit: Option<NonZeroU32>,
    /// The continuation token from the previous page's `holdfast-continue` header.
    #[serde(rename = "continue")]
    pub(crate) after: Option<String>,
}

impl SinceQuery {
    /// What there may be.
    pub(crate) const REMEDY: &str =
        "give since_ms=MILLISECONDS, limit=NUMBER, continue=TEXT or nothing";
}

impl PageQuery {
    /// What there may be.
    pub(crate) const REMEDY: &str =
        "give limit=NUMBER and, from the second page on, continue=TEXT, or nothing";

    /// Takes the page out of a list. `key` is unique, and pages are in its order: so one that comes between two pages is in one of
    /// them or in none, and nothing is in two.
    pub(crate) fn of<T>(self, mut all: Vec<T>, key: impl Fn(&T) -> String) -> ListResult<T> {
        let mut headers = HeaderMap::new();
        if self.limit.is_none() && self.after.is_none() {
            return Ok((headers, Json(all)));
        }
        all.sort_by_cached_key(&key);
        if let Some(after) = &self.after {
            let Some(after) = decode_cursor(after) else {
                let message = "continue is not the token that the previous page returned";
                return Err(ErrorBody::new(ErrorCode::Invalid, message, Self::REMEDY));
            };
            all.retain(|item| key(item) > after);
        }
        let limit = self.limit.map_or(usize::MAX, |limit| limit.get() as usize);
        if all.len() > limit {
            all.truncate(limit);
            let last =
                all.last().and_then(|last| HeaderValue::from_str(&encode_cursor(&key(last))).ok());
            headers.extend(last.map(|last| (CONTINUE, last)));
        }
        Ok((headers, Json(all)))
    }
}

/// A key as text that means nothing to others.
fn encode_cursor(key: &str) -> String {
    key.bytes().map(|byte| format!("{byte:02x}")).collect()
}

fn decode_cursor(text: &str) -> Option<String> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? << 4 | digit(*low)?).ok();
    String::from_utf8(pairs.iter().map(byte).collect::<Option<_>>()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(all: &[&str], limit: u32, after: Option<String>) -> (Vec<String>, Option<String>) {
        let page = PageQuery { limit: NonZeroU32::new(limit), after };
        let all = all.iter().map(ToString::to_string).collect();
        let (headers, Json(items)) = page.of(all, Clone::clone).unwrap();
        (items, headers.get(CONTINUE).map(|next| next.to_str().unwrap().to_owned()))
    }

    #[test]
    fn pages_are_together_what_there_is_all_the_time() {
        let all = ["d", "a", "c", "ä"];
        assert_eq!(page(&all, 0, None), (all.map(str::to_owned).to_vec(), None), "as it comes");
        let (first, next) = page(&all, 2, None);
        assert_eq!(first, ["a", "c"]);
        // One goes, and one comes.
        let (second, next) = page(&["ä", "d", "b"], 1, next);
        assert_eq!(second, ["d"]);
        assert_eq!(page(&["ä", "d", "b"], 1, next), (vec!["ä".to_owned()], None));
        for bad in ["x", "zz", "ff", "abc"] {
            let refused = PageQuery { limit: None, after: Some(bad.to_owned()) }
                .of(vec![1], ToString::to_string);
            assert_eq!(refused.unwrap_err().code, ErrorCode::Invalid, "{bad}");
        }
    }
}
