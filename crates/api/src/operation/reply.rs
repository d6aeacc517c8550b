//! The kinds of successful response that an operation can declare. [`super::Pages`] and
//! [`super::Gathered`] are two more.

use super::{Call, Documented};
use crate::types::ErrorBody;
use axum::{
    http::{HeaderMap, header},
    response::{IntoResponse as _, Response},
};
use serde::{Serialize, de::DeserializeOwned};
use std::marker::PhantomData;

/// How the server encodes a result, the client decodes it, and the OpenAPI document describes it.
pub trait Reply {
    /// What the service and client methods return.
    type Value;
    /// Builds the response on the server.
    fn encode(value: Self::Value, call: &Call<'_>) -> Result<Response, ErrorBody>;
    /// Parses the response's body on the client.
    fn decode(body: &[u8]) -> serde_json::Result<Self::Value>;
    /// Completes a decoded value from the response's headers.
    fn with_headers(value: Self::Value, _: &HeaderMap) -> Self::Value {
        value
    }
    /// Adds the response to the OpenAPI document.
    #[cfg(test)]
    fn describe(description: &mut crate::document::Description);
}

/// A JSON object.
#[derive(Debug)]
pub struct Json<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned + Documented> Reply for Json<T> {
    type Value = T;

    fn encode(value: Self::Value, _: &Call<'_>) -> Result<Response, ErrorBody> {
        Ok(axum::Json(value).into_response())
    }

    fn decode(body: &[u8]) -> serde_json::Result<Self::Value> {
        serde_json::from_slice(body)
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.response::<T>();
    }
}

/// A JSON array without pagination.
#[derive(Debug)]
pub struct List<T>(PhantomData<T>);

impl<T: Serialize + DeserializeOwned + Documented> Reply for List<T> {
    type Value = Vec<T>;

    fn encode(value: Self::Value, _: &Call<'_>) -> Result<Response, ErrorBody> {
        Ok(axum::Json(value).into_response())
    }

    fn decode(body: &[u8]) -> serde_json::Result<Self::Value> {
        serde_json::from_slice(body)
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.list_response::<T>();
    }
}

/// No result. The body is JSON's `null`.
#[derive(Debug)]
pub struct Null;

impl Reply for Null {
    type Value = ();

    fn encode((): Self::Value, _: &Call<'_>) -> Result<Response, ErrorBody> {
        Ok(axum::Json(()).into_response())
    }

    fn decode(body: &[u8]) -> serde_json::Result<Self::Value> {
        if body.is_empty() { Ok(()) } else { serde_json::from_slice(body) }
    }

    #[cfg(test)]
    fn describe(_: &mut crate::document::Description) {}
}

/// No result and no body.
#[derive(Debug)]
pub struct Empty;

impl Reply for Empty {
    type Value = ();

    fn encode((): Self::Value, _: &Call<'_>) -> Result<Response, ErrorBody> {
        Ok(().into_response())
    }

    fn decode(_: &[u8]) -> serde_json::Result<Self::Value> {
        Ok(())
    }

    #[cfg(test)]
    fn describe(_: &mut crate::document::Description) {}
}

/// A page in the Prometheus text format.
#[derive(Debug)]
pub struct Text;

impl Reply for Text {
    type Value = String;

    fn encode(page: Self::Value, _: &Call<'_>) -> Result<Response, ErrorBody> {
        Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page)
            .into_response())
    }

    fn decode(body: &[u8]) -> serde_json::Result<Self::Value> {
        Ok(String::from_utf8_lossy(body).into_owned())
    }

    #[cfg(test)]
    fn describe(description: &mut crate::document::Description) {
        description.text_response();
    }
}
