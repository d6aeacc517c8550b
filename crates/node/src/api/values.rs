//! Parses the fields of the console's forms (ADR 0116).

use super::ApiService;
use holdfast_api::{
    ValueApi,
    types::{ApiResult, ErrorBody, ErrorCode, ParsedValues, TypedValues},
};
use holdfast_values::{duration, list, selector, size};

#[deny(clippy::missing_trait_methods)]
impl ValueApi for ApiService {
    async fn parse_values(&self, typed: TypedValues) -> ApiResult<ParsedValues> {
        parse(&typed).map_err(|message| ErrorBody::new(ErrorCode::Invalid, message, ""))
    }
}

fn parse(typed: &TypedValues) -> Result<ParsedValues, String> {
    let scope = typed.scope.as_deref().map(selector::scope).transpose()?;
    let (volume, selector) = scope.unwrap_or_default();
    Ok(ParsedValues {
        size_bytes: typed.size.as_deref().map(size::whole_blocks).transpose()?,
        rate_bytes: typed.rate.as_deref().map(size::limit_with_unit).transpose()?,
        duration_s: typed.duration.as_deref().map(duration::seconds).transpose()?,
        tags: typed.tags.as_deref().map(list::tags).unwrap_or_default(),
        volume,
        selector,
    })
}
