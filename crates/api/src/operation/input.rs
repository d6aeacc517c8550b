//! Decodes an operation's arguments from an HTTP request.

use crate::{
    Caller, RequestOrigin,
    types::{ErrorBody, ErrorCode, Expect},
};
use axum::http::Uri;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, de::DeserializeOwned};
use std::num::NonZeroU32;

/// An authorized request.
#[derive(Debug)]
pub struct Call<'a> {
    pub(crate) route: super::Route,
    /// The declared path that the request matched.
    pub(crate) template: &'static str,
    pub(crate) uri: &'a Uri,
    pub(crate) body: &'a [u8],
    /// Absent for a public operation.
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) origin: RequestOrigin,
}

impl Call<'_> {
    /// The names and the still percent-encoded values of the path parameters.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = (&str, &str)> {
        let segments = self.template.split('/').zip(self.uri.path().split('/'));
        segments
            .filter_map(|(name, value)| Some((name.strip_prefix('{')?.strip_suffix('}')?, value)))
    }

    pub(crate) fn named(&self) -> crate::NamedObjects {
        let volume = ["name", "volume", "snapshot"].iter().find_map(|it| self.segment(it).ok());
        let in_body = || {
            let body: serde_json::Value = serde_json::from_slice(self.body).ok()?;
            body["node"].as_str().map(str::to_owned)
        };
        crate::NamedObjects {
            volume: volume.and_then(|it| it.split('@').next().map(str::to_owned)),
            node: self.segment("node").ok().or_else(in_body),
        }
    }

    pub(crate) fn segment(&self, name: &str) -> Result<String, ErrorBody> {
        let value = self.parameters().find(|(declared, _)| *declared == name);
        let value = value.and_then(|(_, value)| percent_decode_str(value).decode_utf8().ok());
        value.map(Into::into).ok_or_else(|| {
            let message = format!("the path parameter `{name}` is not valid UTF-8");
            ErrorBody::new(ErrorCode::Invalid, message, "")
        })
    }

    /// Parses the query string. `remedy` lists the valid parameters.
    pub(crate) fn query<T: DeserializeOwned>(&self, remedy: &str) -> Result<T, ErrorBody> {
        match self.route.was_released_without_query() {
            true => self.query_part(false, remedy),
            false => parse_query(self.uri, remedy),
        }
    }

    /// Parses either the preconditions in the query string, or its other parameters.
    fn query_part<T: DeserializeOwned>(
        &self,
        preconditions: bool,
        remedy: &str,
    ) -> Result<T, ErrorBody> {
        let pairs = self.uri.query().unwrap_or_default().split('&');
        let pairs: Vec<_> = pairs.filter(|pair| pair.starts_with("if_") == preconditions).collect();
        let uri = Uri::try_from(format!("/?{}", pairs.join("&")));
        parse_query(uri.as_ref().unwrap_or(self.uri), remedy)
    }

    /// Parses the body as JSON, whatever its content type. An empty body means `{}`.
    pub(crate) fn body<T: DeserializeOwned>(&self) -> Result<T, ErrorBody> {
        let body = if self.body.is_empty() { b"{}" } else { self.body };
        serde_json::from_slice(body).map_err(|error| {
            let message = format!("the request body is invalid: {error}");
            ErrorBody::new(ErrorCode::Invalid, message, "see /openapi.json for its schema")
        })
    }
}

fn parse_query<T: DeserializeOwned>(uri: &Uri, remedy: &str) -> Result<T, ErrorBody> {
    axum::extract::Query::try_from_uri(uri).map(|query| query.0).map_err(|error| {
        let message = format!("the query is invalid: {}", error.body_text());
        ErrorBody::new(ErrorCode::Invalid, message, remedy)
    })
}

/// A `context` argument: the service method receives it, but the client method does not take it.
pub trait Input: Sized {
    /// Whether the client sends the preconditions set by [`crate::client::Client::expecting`].
    const IS_PRECONDITION: bool = false;
    /// Extracts the argument from a request.
    fn decode(call: &Call<'_>) -> Result<Self, ErrorBody>;
    /// Adds the argument's parameters to the OpenAPI document.
    #[cfg(test)]
    fn describe(_: &mut crate::document::Description) {}
}

impl Input for Expect {
    const IS_PRECONDITION: bool = true;

    fn decode(call: &Call<'_>) -> Result<Self, ErrorBody> {
        let remedy = "give if_id=, if_free=true, if_node=, if_attachment= or if_epoch=";
        if !call.route.was_released_without_query() {
            return call.query(remedy);
        }
        // Other parameters stay ignored, but a misspelled precondition is refused.
        call.query_part(true, remedy)
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.query::<Self>();
    }
}

impl Input for Caller {
    fn decode(call: &Call<'_>) -> Result<Self, ErrorBody> {
        let public = || ErrorBody::new(ErrorCode::Internal, "a public operation has no caller", "");
        call.caller.cloned().ok_or_else(public)
    }
}

impl Input for RequestOrigin {
    fn decode(call: &Call<'_>) -> Result<Self, ErrorBody> {
        Ok(call.origin)
    }
}

/// A `query` argument, which travels in the query string.
pub trait Query {
    /// What the client and service methods take.
    type Value;
    /// Returns the query string, without the `?`.
    fn encode(value: Self::Value) -> String;
    /// Extracts the argument from a request.
    fn decode(call: &Call<'_>) -> Result<Self::Value, ErrorBody>;
    /// Adds the argument's parameters to the OpenAPI document.
    #[cfg(test)]
    fn describe(description: &mut crate::document::Description);
}

/// Implements [`Query`] for a flat struct of optional parameters.
macro_rules! query {
    ($Type:ident, $remedy:literal) => {
        impl $crate::operation::Query for $Type {
            type Value = Self;

            fn encode(value: Self) -> String {
                $crate::operation::encode_query(&value)
            }

            fn decode(call: &$crate::operation::Call<'_>) -> $crate::types::ApiResult<Self> {
                call.query($remedy)
            }

            #[cfg(test)]
            fn describe(description: &mut $crate::document::Description) {
                description.query::<Self>();
            }
        }
    };
}
pub(crate) use query;

/// Encodes the fields of a flat struct as a query string, and omits those that are `None`.
pub(crate) fn encode_query(fields: &impl serde::Serialize) -> String {
    let fields = serde_json::to_value(fields).unwrap_or_default();
    let present = fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let pairs = present.map(|(name, value)| {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        format!("{name}={}", utf8_percent_encode(&text, NON_ALPHANUMERIC))
    });
    pairs.collect::<Vec<_>>().join("&")
}

/// The start of a time range, for a paginated log.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct Since {
    /// Omits events before this time, in milliseconds since the Unix epoch.
    since_ms: u64,
    // `Pages` documents and applies `limit` and `continue`, but they must not be rejected as
    // unknown here.
    #[cfg_attr(test, param(ignore, value_type = Option<u32>))]
    #[serde(rename = "limit")]
    _limit: Option<NonZeroU32>,
    #[cfg_attr(test, param(ignore))]
    #[serde(rename = "continue")]
    _after: Option<String>,
}

impl Query for Since {
    type Value = u64;

    fn encode(since_ms: u64) -> String {
        format!("since_ms={since_ms}")
    }

    fn decode(call: &Call<'_>) -> Result<u64, ErrorBody> {
        let remedy = "give since_ms=MILLISECONDS, limit=NUMBER, continue=TEXT or nothing";
        Ok(call.query::<Self>(remedy)?.since_ms)
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.query::<Self>();
    }
}

/// The `force` flag of a node's removal.
#[derive(Debug)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct Force {
    /// Set if the node is permanently lost
    pub force: Option<bool>,
}

impl Query for Force {
    type Value = bool;

    fn encode(force: bool) -> String {
        format!("force={force}")
    }

    fn decode(call: &Call<'_>) -> Result<bool, ErrorBody> {
        match call.uri.query() {
            None | Some("" | "force=false") => Ok(false),
            Some("force=true" | "force" | "force=") => Ok(true),
            Some(other) => {
                let message = format!("{other:?} is not a valid query for this path");
                Err(ErrorBody::new(ErrorCode::Invalid, message, "give force=true or nothing"))
            }
        }
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.query::<Self>();
    }
}
