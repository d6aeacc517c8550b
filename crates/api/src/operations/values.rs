//! Lets a client with forms, such as the console, use the parsers of the command line (ADR 0116).

use crate::{
    operation::{Json, Route, operations, query},
    types::Role::{Operator, Viewer},
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

operations! {
    /// Parses what people type.
    trait ValueApi, tag "values";

    /// Converts typed text into the fields that other operations take, or explains why it is invalid.
    fn parse_values(query typed: TypedValues) -> Json<ParsedValues>
        = Route::get("/v1/values").without_cluster().roles(&[Viewer, Operator]),
        within 10 s, depends on [];
}

/// At most one text of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields, default)]
pub struct TypedValues {
    /// The size of a volume or a disk, such as `10GiB`.
    pub size: Option<String>,
    /// A limit such as `100MiB/s`, or `none`.
    pub rate: Option<String>,
    /// A duration such as `1h 30m`.
    pub duration: Option<String>,
    /// A list of tags, or `none`.
    pub tags: Option<String>,
    /// A volume's name, or a selector such as `tier=gold,env=prod`.
    pub scope: Option<String>,
}

/// The values of the texts that were given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ParsedValues {
    /// The size, rounded up to whole blocks.
    pub size_bytes: Option<u64>,
    /// The bytes per second, or 0 for no limit.
    pub rate_bytes: Option<u64>,
    /// The duration in seconds.
    pub duration_s: Option<u64>,
    /// The items of the list of tags.
    pub tags: Vec<String>,
    /// The volume, if the scope is a name.
    pub volume: Option<String>,
    /// The labels, if the scope is a selector.
    pub selector: BTreeMap<String, String>,
}

query!(TypedValues, "give size=, rate=, duration=, tags= or scope=");
