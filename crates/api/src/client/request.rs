//! Encodes an operation's arguments as an HTTP request.

use crate::operation::Route;
use holdfast_trust::Token;
use hyper::body::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Everything except the unreserved characters of RFC 3986 §2.3.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Escapes one path segment or query value.
pub(crate) fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// A request that the client has yet to send.
pub(crate) struct Request {
    pub(super) route: Route,
    /// The path and the query string.
    target: String,
    body: serde_json::Result<Vec<u8>>,
    /// Whether the operation accepts preconditions.
    pub(super) conditional: bool,
}

impl Request {
    pub(crate) fn new(route: Route) -> Self {
        Self { route, target: route.path.to_owned(), body: Ok(Vec::new()), conditional: false }
    }

    pub(crate) fn segment(self, name: &str, value: &str) -> Self {
        Self { target: self.target.replace(&format!("{{{name}}}"), &escape(value)), ..self }
    }

    pub(crate) fn conditional(self, conditional: bool) -> Self {
        Self { conditional: self.conditional || conditional, ..self }
    }

    pub(crate) fn query(self, query: String) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        Self { target: format!("{}{separator}{query}", self.target), ..self }
    }

    pub(crate) fn body(self, body: serde_json::Result<Vec<u8>>) -> Self {
        Self { body, ..self }
    }

    pub(super) fn into_http(
        self,
        token: Option<&Token>,
    ) -> Result<hyper::Request<Bytes>, super::exchange::Error> {
        let mut request = hyper::Request::builder()
            .method(self.route.method.as_str())
            .uri(self.target)
            .header("host", "holdfast")
            .header("content-type", "application/json");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {}", token.reveal()));
        }
        Ok(request.body(self.body?.into())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_segment() {
        let request = Request::new(Route::post("/v1/{name}/attach")).segment("name", "a-1/b ?ä");
        assert_eq!(request.target, "/v1/a-1%2Fb%20%3F%C3%A4/attach");
    }
}
