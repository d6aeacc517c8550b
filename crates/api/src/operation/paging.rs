//! Pagination of lists with `limit=` and `continue=`.

use super::{Call, Documented, Reply};
use crate::types::{ErrorBody, ErrorCode};
use axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{marker::PhantomData, num::NonZeroU32};

/// The response header with the continuation token. The last page has none.
const CONTINUE: &str = "holdfast-continue";
const REMEDY: &str = "give limit=NUMBER and, from the second page on, continue=TEXT, or nothing";

/// An item of a paginated list.
pub trait PageKey {
    /// A unique key. Pages are in key order, so no item appears on two pages.
    fn page_key(&self) -> String;
}

/// A JSON array with pagination. The client always requests the whole list.
#[derive(Debug)]
pub struct Pages<T>(PhantomData<T>);

impl<T: PageKey + Serialize + DeserializeOwned + Documented> Reply for Pages<T> {
    type Value = Vec<T>;

    fn encode(all: Vec<T>, call: &Call<'_>) -> Result<Response, ErrorBody> {
        let (page, next) = call.query::<PageQuery>(REMEDY)?.select(all, T::page_key)?;
        Ok((next.map(|next| [(CONTINUE, next)]), axum::Json(page)).into_response())
    }

    fn decode(body: &[u8]) -> serde_json::Result<Vec<T>> {
        serde_json::from_slice(body)
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.query::<PageQuery>();
        description.list_response::<T>();
        description.response_header(CONTINUE, "Continuation token for the next page");
    }
}

/// Without a limit, the whole list is returned.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(default)]
struct PageQuery {
    /// The maximum number of items to return.
    #[cfg_attr(test, param(value_type = Option<u32>))]
    limit: Option<NonZeroU32>,
    /// The continuation token from the previous page's `holdfast-continue` header.
    #[serde(rename = "continue")]
    after: Option<String>,
}

impl PageQuery {
    /// Returns the requested page and the token for the next one.
    fn select<T>(
        self,
        mut all: Vec<T>,
        key: fn(&T) -> String,
    ) -> Result<(Vec<T>, Option<String>), ErrorBody> {
        if self.limit.is_none() && self.after.is_none() {
            return Ok((all, None));
        }
        all.sort_by_cached_key(key);
        if let Some(after) = &self.after {
            let Some(after) = decode_cursor(after) else {
                let message = "continue is not the token that the previous page returned";
                return Err(ErrorBody::new(ErrorCode::Invalid, message, REMEDY));
            };
            all.retain(|item| key(item) > after);
        }
        let limit = self.limit.map_or(usize::MAX, |limit| limit.get() as usize);
        let has_more = all.len() > limit;
        all.truncate(limit);
        let next = all.last().filter(|_| has_more).map(|last| encode_cursor(&key(last)));
        Ok((all, next))
    }
}

/// Encodes a key as an opaque continuation token.
fn encode_cursor(key: &str) -> String {
    hex::encode(key)
}

fn decode_cursor(text: &str) -> Option<String> {
    String::from_utf8(hex::decode(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(all: &[&str], limit: u32, after: Option<String>) -> (Vec<String>, Option<String>) {
        let page = PageQuery { limit: NonZeroU32::new(limit), after };
        let all = all.iter().map(ToString::to_string).collect();
        page.select(all, Clone::clone).unwrap()
    }

    #[test]
    fn pages_return_each_item_that_is_not_deleted_exactly_once() {
        let all = ["d", "a", "c", "ä"];
        assert_eq!(
            page(&all, 0, None),
            (all.map(str::to_owned).to_vec(), None),
            "a list without a limit keeps its original order"
        );
        let (first, next) = page(&all, 2, None);
        assert_eq!(first, ["a", "c"]);
        // One item is deleted and another is created between the pages.
        let (second, next) = page(&["ä", "d", "b"], 1, next);
        assert_eq!(second, ["d"]);
        assert_eq!(page(&["ä", "d", "b"], 1, next), (vec!["ä".to_owned()], None));
        for bad in ["x", "zz", "ff", "abc"] {
            let refused = PageQuery { limit: None, after: Some(bad.to_owned()) }
                .select(vec![1], ToString::to_string);
            assert_eq!(refused.unwrap_err().code, ErrorCode::Invalid, "{bad}");
        }
    }
}
