//! Lists that a node gathers from all nodes, of which some may not answer.

use super::{Call, Documented, PageKey, Pages, Reply};
use crate::{client::escape, types::ErrorBody};
use axum::{
    http::HeaderMap,
    response::{IntoResponse as _, Response},
};
use percent_encoding::percent_decode_str;
use serde::{Serialize, de::DeserializeOwned};

/// The response header that names the nodes. The body is an array, so it cannot gain a field.
const UNANSWERED: &str = "holdfast-unanswered";

/// A list in the format of [`Pages`], with the nodes whose items it lacks.
#[derive(Debug)]
pub struct Gathered<T> {
    /// The items of the nodes that answered.
    pub items: Vec<T>,
    /// The names of the other nodes. Release 0.7 and earlier releases do not report them.
    pub unanswered: Option<Vec<String>>,
}

impl<T: PageKey + Serialize + DeserializeOwned + Documented> Reply for Gathered<T> {
    type Value = Self;

    fn encode(value: Self, call: &Call<'_>) -> Result<Response, ErrorBody> {
        let header = value.unanswered.map(|names| [(UNANSWERED, encode_names(&names))]);
        Ok((header, Pages::<T>::encode(value.items, call)?).into_response())
    }

    fn decode(body: &[u8]) -> serde_json::Result<Self> {
        Ok(Self { items: Pages::<T>::decode(body)?, unanswered: None })
    }

    fn with_headers(value: Self, headers: &HeaderMap) -> Self {
        let header = headers.get(UNANSWERED).and_then(|it| it.to_str().ok());
        Self { unanswered: header.map(decode_names), ..value }
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        Pages::<T>::describe(description);
        let about = "Comma-separated, percent-encoded names of the nodes whose items are missing";
        description.response_header(UNANSWERED, about);
    }
}

fn encode_names(names: &[String]) -> String {
    names.iter().map(String::as_str).map(escape).collect::<Vec<_>>().join(",")
}

fn decode_names(header: &str) -> Vec<String> {
    let names = header.split_terminator(',');
    names.map(|name| percent_decode_str(name).decode_utf8_lossy().into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_node_name_fits_in_the_header() {
        let names = ["node-1", "a,ä\n"].map(str::to_owned);
        assert_eq!(encode_names(&names), "node-1,a%2C%C3%A4%0A");
        assert_eq!(decode_names(&encode_names(&names)), names);
        assert!(decode_names("").is_empty());
    }
}
