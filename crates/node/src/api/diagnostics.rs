//! Live figures, the health summary and diagnoses.

use super::ApiService;
use holdfast_api::DiagnosticsApi;

impl DiagnosticsApi for ApiService {}
